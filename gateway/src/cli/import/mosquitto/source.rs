//! Finds Mosquitto's files, splits them into lines, and collects findings for the report.

use std::collections::BTreeSet;
use std::fmt::Display;
use std::fs::{self, File};
use std::io::{self, ErrorKind, Read as _};
use std::path::{Path, PathBuf};

use tidegate_base::text::file_kind::ExpectedFile;
use tidegate_base::text::text_encoding::{BYTE_ORDER_MARK, decode, open_file};

const MAX_TEXT_BYTES: u64 = 8 << 20;

/// The lines of an import's report about what was not carried over.
#[derive(Default)]
pub(in crate::cli::import) struct Findings {
    /// Differences that leave the import complete.
    pub(in crate::cli::import) notes: Vec<String>,
    /// Why a user, a right, a bridge or a message is missing.
    pub(in crate::cli::import) problems: Vec<String>,
}

impl Findings {
    pub(in crate::cli::import) fn note(&mut self, origin: &str, text: impl Display) {
        self.notes.push(format!("{origin}: {text}"));
    }

    pub(in crate::cli::import) fn problem(&mut self, origin: &str, text: impl Display) {
        self.problems.push(format!("{origin}: {text}"));
    }

    /// Listeners that share a file find the same problems in it.
    pub(super) fn remove_repeated_problems(&mut self) {
        let mut seen = BTreeSet::new();
        self.problems.retain(|problem| seen.insert(problem.clone()));
    }
}

/// A line that is neither empty nor a comment, without the white space around it.
#[derive(Clone)]
pub(super) struct SourceLine {
    /// `FILE:NUMBER`.
    pub(super) origin: String,
    pub(super) text: String,
}

impl SourceLine {
    pub(super) fn check_encoding(&self) -> Result<(), String> {
        if self.text.contains([char::REPLACEMENT_CHARACTER, '\0']) {
            return Err("the line is not UTF-8 text".to_owned());
        }
        if self.text.contains('\r') {
            return Err("the line contains a carriage return; save the file with one kind of line ending".to_owned());
        }
        Ok(())
    }
}

/// Splits off the first word. The rest keeps its inner spaces.
pub(super) fn split_word(text: &str) -> (&str, &str) {
    let (word, rest) = text.split_once([' ', '\t']).unwrap_or((text, ""));
    (word, rest.trim_ascii_start())
}

/// The words before a comment.
pub(super) fn words(text: &str) -> impl Iterator<Item = &str> {
    text.split_ascii_whitespace().take_while(|word| !word.starts_with('#'))
}

pub(super) fn parse_bool(value: &str) -> Result<bool, String> {
    match split_word(value).0 {
        "true" | "1" => Ok(true),
        "false" | "0" => Ok(false),
        _ => Err("the value must be true or false".to_owned()),
    }
}

/// Opens a regular file. Opening a pipe could wait forever. A directory gets its error from `open_file`.
pub(super) fn open(path: &Path) -> io::Result<File> {
    let metadata = fs::metadata(path).map_err(suggest_sudo)?;
    if !metadata.is_file() && !metadata.is_dir() {
        return Err(io::Error::other("it is not a regular file"));
    }
    open_file(path).map_err(suggest_sudo)
}

fn suggest_sudo(error: io::Error) -> io::Error {
    match error.kind() {
        kind @ ErrorKind::PermissionDenied => io::Error::new(kind, "permission denied (run the import with sudo)"),
        _ => error,
    }
}

/// Explains why a file that the configuration names cannot be read.
pub(super) fn describe_failure(path: &Path, error: &io::Error) -> String {
    match error.kind() {
        ErrorKind::NotFound => format!("{} does not exist (if it is elsewhere, use --map-path)", path.display()),
        _ => format!("cannot read {}: {error}", path.display()),
    }
}

/// Reads a text file. Bytes of a legacy code page spoil only their line, which is usually a comment.
pub(super) fn read_text(path: &Path, expected: &ExpectedFile) -> io::Result<String> {
    let mut bytes = Vec::new();
    open(path)?.take(MAX_TEXT_BYTES + 1).read_to_end(&mut bytes)?;
    expected.check(&bytes)?;
    if bytes.len() as u64 > MAX_TEXT_BYTES {
        return Err(io::Error::other(format!("it is larger than {} MiB", MAX_TEXT_BYTES >> 20)));
    }
    let text = decode(bytes).unwrap_or_else(|error| String::from_utf8_lossy(error.as_bytes()).into_owned());
    // For Mosquitto, a lone CR does not end a comment.
    Ok(if text.contains('\n') { text.replace("\r\n", "\n") } else { text.replace('\r', "\n") })
}

pub(super) fn read_lines(path: &Path) -> io::Result<Vec<SourceLine>> {
    read_lines_of_kind(path, &ExpectedFile::TEXT)
}

pub(super) fn read_lines_of_kind(path: &Path, expected: &ExpectedFile) -> io::Result<Vec<SourceLine>> {
    let mut lines = Vec::new();
    for (index, line) in read_text(path, expected)?.lines().enumerate() {
        // Files that were joined have byte order marks in the middle.
        let text = line.trim_start_matches(BYTE_ORDER_MARK).trim_start().trim_ascii_end();
        if !text.is_empty() && !text.starts_with('#') {
            lines.push(SourceLine { origin: format!("{}:{}", path.display(), index + 1), text: text.to_owned() });
        }
    }
    Ok(lines)
}

/// The files of an `include_dir` in Mosquitto's order, which is `A`, `a`, `B`, `b` for each character.
pub(super) fn included_files(directory: &Path) -> io::Result<Vec<PathBuf>> {
    let mut files = Vec::new();
    for entry in fs::read_dir(directory).map_err(suggest_sudo)? {
        files.push(entry?.path());
    }
    files.retain(|file| file.extension().is_some_and(|extension| extension == "conf"));
    files.sort_by_cached_key(|file| {
        let bytes = file.as_os_str().as_encoded_bytes();
        bytes.iter().map(|byte| (byte.to_ascii_uppercase(), *byte)).collect::<Vec<_>>()
    });
    Ok(files)
}

/// Turns the paths in a configuration into paths on this machine.
pub(super) struct PathResolver<'a> {
    pub(super) config_file: &'a Path,
    pub(super) mappings: &'a [(PathBuf, PathBuf)],
}

impl PathResolver<'_> {
    /// A relative path depends on where Mosquitto was started, which is unknown. The configuration file's folder is
    /// tried first, and then the current one.
    pub(super) fn resolve(&self, path: impl AsRef<Path>) -> PathBuf {
        let path = path.as_ref();
        for (from, to) in self.mappings {
            if let Ok(rest) = path.strip_prefix(from) {
                return to.components().chain(rest.components()).collect();
            }
        }
        let beside_config = self.config_file.with_file_name("").join(path);
        if !beside_config.exists() && path.exists() { path.to_owned() } else { beside_config }
    }
}
