//! Runs a program under strace, and turns the trace into operations of the disk model.
//!
//! Every system call is traced unless it is known to change no file. A call that names a file on the disk and that
//! this module cannot translate is an error.

use std::collections::HashMap;
use std::io::BufRead;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result, bail, ensure};

use super::disk::Operation;

/// Frequent calls that change no file. The gateway runs faster if strace does not stop at them.
const UNTRACED: &str = "read,pread64,recvfrom,sendto,futex,?epoll_wait,epoll_pwait,epoll_ctl,fcntl,sched_yield,\
    madvise,mprotect,munmap,rt_sigprocmask,getpid,?newfstatat,statx,?fstat,?stat,?lstat";
/// Traced calls that change neither content nor names. The model has no owners, modes or times.
const HARMLESS: &str = "access faccessat faccessat2 readlink readlinkat getdents64 statfs fstatfs flock fadvise64 \
    chmod fchmod fchmodat fchown utimensat execve";
/// Calls that can change or flush files without naming them.
const UNTRACEABLE: [&str; 4] = ["sync", "syncfs", "io_setup", "io_uring_setup"];

/// What strace does to the flushes of the program. Flushes are counted per thread.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Flushes {
    /// Each takes a few milliseconds, so that a confirmation that overtakes its flush reaches the client first.
    Slow,
    /// Each takes 30 ms, as on an SD card.
    SdCard,
    /// The flush with this number hangs for a second, and then fails with EIO.
    FailAt(u64),
    /// The program gets SIGKILL when it starts the flush with this number.
    KillAt(u64),
}

/// The command that runs `program` and writes its trace to the file `trace`.
pub(super) fn command(program: &str, trace: &Path, flushes: Flushes) -> Command {
    let mut strace = Command::new("strace");
    // With -xx, all strings and paths are hexadecimal, so they contain no quotes, commas or brackets.
    strace.args(["-f", "-qq", "-y", "-xx", "-s", "16777216", "-e", "signal=none", "-o"]).arg(trace);
    let injection = match flushes {
        Flushes::Slow => "delay_enter=3000".to_owned(),
        Flushes::SdCard => "delay_enter=30000".to_owned(),
        Flushes::FailAt(number) => format!("error=EIO:delay_enter=1000000:when={number}"),
        Flushes::KillAt(number) => format!("signal=KILL:when={number}"),
    };
    // The filter makes tracing faster, but strace cannot inject signals with it.
    if !matches!(flushes, Flushes::KillAt(_)) {
        strace.arg("--seccomp-bpf");
    }
    strace.args(["-e", &format!("trace=!{UNTRACED}"), "-e", &format!("inject=fsync,fdatasync:{injection}"), program]);
    strace
}

/// What a process did. Each entry has the length that the trace had when strace had written it.
#[derive(Debug, Default)]
pub(super) struct Trace {
    pub(super) operations: Vec<(u64, Operation)>,
    /// What the process wrote to standard output.
    pub(super) printed: Vec<(u64, String)>,
    /// Calls during which the process ended. They may have taken effect or not.
    pub(super) interrupted: Vec<Operation>,
}

/// Reads the trace of a process whose disk is the directory `root`, and whose standard output is the file `stdout`.
pub(super) fn parse(mut input: impl BufRead, root: &Path, stdout: &Path) -> Result<Trace> {
    let mut parser = Parser { root, stdout, offsets: HashMap::new(), trace: Trace::default() };
    // Calls that another thread's output interrupted, by thread: the start position and the first part.
    let mut unfinished: HashMap<u32, (u64, String)> = HashMap::new();
    let (mut line, mut end) = (String::new(), 0);
    loop {
        line.clear();
        let start = end;
        end += input.read_line(&mut line)? as u64;
        let Some((thread, text)) = line.trim().split_once(' ') else { break };
        let (thread, text) = (thread.parse()?, text.trim_start());
        if let Some(first_part) = text.strip_suffix(" <unfinished ...>") {
            unfinished.insert(thread, (start, first_part.to_owned()));
        } else if let Some(resumed) = text.strip_prefix("<... ") {
            let (start, first_part) = unfinished.remove(&thread).context("a call resumed that had not started")?;
            parser.add(thread, start, end, &(first_part + resumed.split_once('>').context("no call name")?.1))?;
        } else if !text.starts_with("+++") {
            parser.add(thread, start, end, text)?;
        }
    }
    for (thread, (start, first_part)) in unfinished {
        parser.add(thread, start, end, &(first_part + ") = ?"))?;
    }
    parser.trace.operations.sort_by_key(|(position, _)| *position);
    Ok(parser.trace)
}

/// One system call, as in `pwrite64(5<\x2f\x61>, "\x00", 1, 4096) = 1`.
struct Call<'a> {
    name: String,
    /// A string is replaced by `"` and its index in `strings`.
    arguments: Vec<String>,
    strings: Vec<&'a str>,
    /// `None` if the process ended during the call; negative after an error.
    result: Option<i64>,
}

impl<'a> Call<'a> {
    fn parse(text: &'a str) -> Option<Self> {
        let (mut outline, mut strings) = (String::new(), Vec::new());
        for (index, part) in text.split('"').enumerate() {
            if index % 2 == 0 {
                outline.push_str(part);
            } else {
                outline.push_str(&format!("\"{}", strings.len()));
                strings.push(part);
            }
        }
        let (name, rest) = outline.split_once('(')?;
        let (arguments, result) = rest.rsplit_once(" = ")?;
        let arguments = arguments.trim_end().strip_suffix(')')?.trim_end_matches(" <unfinished ...>");
        let result = result.split([' ', '<']).next()?;
        // An address, which mmap returns, only matters as a success.
        let result = (result != "?").then(|| result.parse().unwrap_or(0));
        let arguments = arguments.split(", ").map(str::to_owned).collect();
        Some(Self { name: name.to_owned(), arguments, strings, result })
    }

    fn number(&self, index: usize) -> Result<usize> {
        Ok(self.arguments[index].split('<').next().unwrap_or_default().parse()?)
    }

    fn string(&self, index: usize) -> Option<Vec<u8>> {
        Some(decode(self.strings[self.arguments[index].strip_prefix('"')?.parse::<usize>().ok()?]))
    }

    /// The file behind a descriptor, unless it was deleted.
    fn descriptor(&self, index: usize) -> Option<PathBuf> {
        let path = self.arguments.get(index)?.split_once('<')?.1.strip_suffix('>')?;
        Some(String::from_utf8(decode(path)).ok()?.into())
    }

    /// A path argument. In calls such as `openat`, it is relative to the descriptor before it.
    fn path(&self, index: usize) -> Option<PathBuf> {
        let directory = index.checked_sub(1).and_then(|before| self.descriptor(before)).unwrap_or_default();
        Some(directory.join(String::from_utf8(self.string(index)?).ok()?))
    }
}

/// Decodes `\x41\x42`. A plain loop, because iterators are too slow for megabytes in a debug build.
fn decode(text: &str) -> Vec<u8> {
    let (text, mut bytes) = (text.as_bytes(), vec![0; text.len() / 4]);
    let decoded = &mut bytes[..];
    let count = text.len() / 4;
    let mut index = 0;
    while index < count {
        let (high, low) = (text[4 * index + 2], text[4 * index + 3]);
        decoded[index] = ((high & 15) + 9 * (high >> 6)) << 4 | ((low & 15) + 9 * (low >> 6));
        index += 1;
    }
    bytes
}

struct Parser<'a> {
    root: &'a Path,
    stdout: &'a Path,
    /// The file offset of each open descriptor on the disk.
    offsets: HashMap<usize, usize>,
    trace: Trace,
}

impl Parser<'_> {
    fn add(&mut self, thread: u32, start: u64, end: u64, text: &str) -> Result<()> {
        let call = Call::parse(text).with_context(|| format!("cannot parse {text:.200}"))?;
        ensure!(!UNTRACEABLE.contains(&&*call.name), "the disk model does not support {}", call.name);
        if call.name == "write" && call.descriptor(0).as_deref() == Some(self.stdout) {
            self.trace.printed.push((end, String::from_utf8(call.string(1).unwrap_or_default())?));
        } else if matches!(&*call.name, "fsync" | "fdatasync") {
            let Some(path) = self.on_disk(call.descriptor(0)) else { return Ok(()) };
            self.trace.operations.push((start + 1, Operation::FlushStarted { path: path.clone(), thread }));
            let ended = call.result.map(|result| Operation::FlushEnded { path, thread, succeeded: result == 0 });
            self.trace.operations.extend(ended.map(|ended| (end, ended)));
        } else if let Some(path) = self.first_file_on_disk(&call) {
            let context = format!("{} of {path:?}", call.name);
            match call.result {
                Some(..0) => {}
                Some(0..) => {
                    let operations = self.translate(&call, path).context(context)?;
                    self.trace.operations.extend(operations.into_iter().map(|operation| (end, operation)));
                }
                None => {
                    let operations = self.translate(&call, path).context(context)?;
                    self.trace.interrupted.extend(operations);
                }
            }
        }
        Ok(())
    }

    fn on_disk(&self, path: Option<PathBuf>) -> Option<PathBuf> {
        Some(path?.strip_prefix(self.root).ok()?.to_owned())
    }

    fn first_file_on_disk(&self, call: &Call<'_>) -> Option<PathBuf> {
        // The second argument of a write is data. That of the `*at` calls is a path relative to the first.
        match &*call.name {
            "write" | "pwrite64" => self.on_disk(call.descriptor(0)),
            "openat" | "mkdirat" | "unlinkat" => self.on_disk(call.path(1)),
            _ => (0..call.arguments.len()).find_map(|index| self.on_disk(call.descriptor(index).or(call.path(index)))),
        }
    }

    fn translate(&mut self, call: &Call<'_>, path: PathBuf) -> Result<Vec<Operation>> {
        let result = call.result.map(|result| result as usize);
        let operation = match &*call.name {
            "open" | "openat" => {
                let flags: Vec<_> = call.arguments[if call.name == "open" { 1 } else { 2 }].split('|').collect();
                let unsupported = ["O_APPEND", "O_SYNC", "O_DSYNC", "O_DIRECT", "O_TMPFILE"];
                ensure!(!unsupported.iter().any(|flag| flags.contains(flag)), "the disk model lacks one of {flags:?}");
                self.offsets.extend(result.map(|descriptor| (descriptor, 0)));
                let create = flags.contains(&"O_CREAT").then(|| Operation::CreateFile(path.clone()));
                let truncate = flags.contains(&"O_TRUNC").then_some(Operation::Truncate(path, 0));
                return Ok(create.into_iter().chain(truncate).collect());
            }
            "lseek" => {
                self.offsets.insert(call.number(0)?, result.unwrap_or_default());
                return Ok(Vec::new());
            }
            "write" | "pwrite64" => {
                let mut bytes = call.string(1).context("strace has shortened the data")?;
                bytes.truncate(result.unwrap_or(bytes.len()));
                let offset = if call.name == "write" {
                    let offset = self.offsets.get_mut(&call.number(0)?).context("unknown file offset")?;
                    std::mem::replace(offset, *offset + bytes.len())
                } else {
                    call.number(3)?
                };
                Operation::Write { path, offset, bytes }
            }
            "ftruncate" => Operation::Truncate(path, call.number(1)?),
            "fallocate" if call.arguments[1] == "0" => Operation::Allocate(path, call.number(2)? + call.number(3)?),
            "mkdir" | "mkdirat" => Operation::CreateDirectory(path),
            "unlink" | "unlinkat" | "rmdir" => Operation::Remove(path),
            "rename" | "renameat" | "renameat2" if call.arguments.last().unwrap() != "RENAME_EXCHANGE" => {
                let [from, to] = if call.name == "rename" { [0, 1] } else { [1, 3] };
                let path = |index| self.on_disk(call.path(index)).context("a rename to or from another disk");
                Operation::Rename(path(from)?, path(to)?)
            }
            "mmap" if !call.arguments[3].contains("MAP_SHARED") || is_shared_memory(&path) => return Ok(Vec::new()),
            name if name == "close" || HARMLESS.split(' ').any(|harmless| harmless == name) => return Ok(Vec::new()),
            _ => bail!("the disk model does not support this call"),
        };
        Ok(vec![operation])
    }
}

/// SQLite writes the index of its write-ahead log through a mapping, which strace cannot see. The first connection
/// rebuilds it, so the recorder only samples its header.
pub(super) fn is_shared_memory(path: &Path) -> bool {
    path.to_string_lossy().ends_with("-shm")
}

mod tests {
    use super::*;

    /// Parses a trace after hex-encoding the text between `{` and `}`.
    fn parse_text(text: &str) -> Result<Trace> {
        let encode = |(index, part): (usize, &str)| match index % 2 {
            0 => part.to_owned(),
            _ => part.bytes().map(|byte| format!("\\x{byte:02x}")).collect(),
        };
        let text: String = text.split(['{', '}']).enumerate().map(encode).collect();
        parse(text.as_bytes(), Path::new("/disk"), Path::new("/out"))
    }

    #[test]
    fn calls_of_several_threads_keep_their_order() {
        let trace = parse_text(
            r#"1 openat(AT_FDCWD<{/}>, "{/disk/f}", O_WRONLY|O_CREAT, 0600) = 3<{/disk/f}>
               1 write(3<{/disk/f}>, "{abc}", 3) = 2
               2 fsync(3<{/disk/f}> <unfinished ...>
               1 write(3<{/disk/f}>, "{z}", 1) = 1
               1 write(4<{/elsewhere}>, "{/disk/f}", 7) = 7
               2 <... fsync resumed>)   = -1 EIO (Input/output error) (INJECTED)
               1 unlink("{/disk/g}") = -1 ENOENT (No such file or directory)
               1 ftruncate(3<{/disk/f}>, 0 <unfinished ...>"#,
        )
        .unwrap();
        let path = || PathBuf::from("f");
        let expected = [
            Operation::CreateFile(path()),
            Operation::Write { path: path(), offset: 0, bytes: b"ab".into() },
            Operation::FlushStarted { path: path(), thread: 2 },
            Operation::Write { path: path(), offset: 2, bytes: b"z".into() },
            Operation::FlushEnded { path: path(), thread: 2, succeeded: false },
        ];
        assert_eq!(trace.operations.into_iter().map(|(_, operation)| operation).collect::<Vec<_>>(), expected);
        assert_eq!(trace.interrupted, [Operation::Truncate(path(), 0)]);
    }

    #[test]
    fn unsupported_calls_on_the_disk_are_errors() {
        for call in [
            "copy_file_range(4<{/elsewhere}>, NULL, 3<{/disk/f}>, NULL, 9, 0) = 9",
            r#"link("{/elsewhere}", "{/disk/f}") = 0"#,
            r#"rename("{/elsewhere}", "{/disk/f}") = 0"#,
            r#"openat(AT_FDCWD<{/}>, "{disk/f}", O_WRONLY|O_APPEND) = 3<{/disk/f}>"#,
            "mmap(NULL, 9, PROT_READ|PROT_WRITE, MAP_SHARED, 3<{/disk/f}>, 0) = 0x7f00",
            "sync() = 0",
        ] {
            assert!(parse_text(&format!("1 {call}")).is_err(), "{call}");
            assert_eq!(parse_text(&format!("1 {}", call.replace("disk", "other"))).is_ok(), call != "sync() = 0");
        }
    }
}
