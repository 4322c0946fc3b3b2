//! Full, read-only and failing disks, and the timing of flushes. tmpfs provides small disks, and strace injects errors
//! and records system calls. Both need root, or sudo without a password.

use std::fs::{self, File};
use std::io::Write as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;
use std::process::Command;
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use crate::harness::{Consumer, Gateway, Program, eventually, filter_with, forwarded, measurement, value_of};

fn as_root(program: &str) -> Command {
    if fs::metadata("/proc/self").unwrap().uid() == 0 {
        return Command::new(program);
    }
    let mut command = Command::new("sudo");
    command.args(["-n", program]);
    command
}

fn run(mut command: Command) {
    assert!(command.status().unwrap().success(), "{command:?}");
}

/// A small tmpfs mounted over the data directory of a stopped gateway.
struct SmallDisk(PathBuf);

impl SmallDisk {
    fn over(gateway: &Gateway, options: &str) -> Self {
        let mut mount = as_root("mount");
        mount.args(["-t", "tmpfs", "-o", &format!("mode=0777,{options}"), "tmpfs"]).arg(gateway.data());
        run(mount);
        Self(gateway.data())
    }

    fn remount(&self, options: &str) {
        let mut mount = as_root("mount");
        mount.args(["-o", &format!("remount,{options}")]).arg(&self.0);
        run(mount);
    }

    /// Creates a file that takes up all free space.
    fn fill(&self) -> PathBuf {
        self.fill_but(0)
    }

    /// Creates a file that leaves `bytes` free.
    fn fill_but(&self, bytes: u64) -> PathBuf {
        let path = self.0.join("others");
        let mut file = File::create(&path).unwrap();
        while file.write_all(&[0; 4096]).is_ok() {}
        let length = file.metadata().unwrap().len();
        file.set_len(length - bytes).unwrap();
        path
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        let mut umount = as_root("umount");
        umount.arg("--lazy").arg(&self.0);
        let _ = umount.status();
    }
}

/// The compiled code of uploaded plugins. Excludes the built-in plugins, which are compiled ten seconds after startup
/// regardless of the test.
fn compiled_uploads(gateway: &Gateway) -> Vec<String> {
    let built_in = include_str!("../../gateway/components/DIGESTS");
    gateway.compiled().into_iter().filter(|file| !built_in.contains(file.split('-').next().unwrap())).collect()
}

fn large(device: &str, value: u64) -> Value {
    let mut large = measurement(device, "t", value);
    large["c8y_Ballast"] = json!("x".repeat(8000));
    large
}

/// Sends measurements one by one until one is rejected with `status` and `text`. Returns the accepted values.
async fn send_until(gateway: &Gateway, device: &str, from: u64, status: u16, text: &str) -> Vec<u64> {
    let mut accepted = Vec::new();
    for value in from..from + 10_000 {
        let answer = gateway.post_measurement(&large(device, value)).await;
        if answer.status != 201 {
            answer.error(status, text);
            return accepted;
        }
        accepted.push(value);
    }
    panic!("no measurement was rejected");
}

async fn accepted_again(gateway: &Gateway, device: &str, value: u64) {
    eventually("measurements are accepted again", async || {
        (gateway.post_measurement(&measurement(device, "t", value)).await.status == 201).then_some(())
    })
    .await;
}

async fn receive_all(consumer: &mut Consumer, values: &[u64]) {
    for value in values {
        assert_eq!(value_of(&consumer.receive().await.json()), *value);
    }
}

/// Asserts that acknowledged messages are not redelivered, even after a kill.
async fn nothing_comes_again(gateway: &mut Gateway, consumers: &[&str]) {
    for name in consumers {
        gateway.owes("Sub1", name, 0).await;
    }
    gateway.kill9();
    gateway.restart_process().await;
    for name in consumers {
        let mut consumer = gateway.reconnect("Sub1", name).await;
        assert_eq!(consumer.rest().await, [], "{name}: an acknowledged message was redelivered");
    }
}

/// Starts a gateway on a tmpfs, with a device whose measurements are forwarded to `Sub1`.
async fn on_small_disk(config: &str, options: &str) -> (Gateway, SmallDisk, String) {
    let mut gateway = Gateway::with(config).await;
    gateway.stop().await;
    let disk = SmallDisk::over(&gateway, options);
    gateway.restart_process().await;
    let device = gateway.device("pump").await;
    gateway.subscribe(&forwarded("Sub1", &device)).await;
    (gateway, disk, device)
}

// `store.reserve_bytes`: a full disk gives producers a clear error, and the gateway recovers when there is space again.
// Acknowledgements and deletions work even after another process has used the last byte.
#[tokio::test]
#[ignore = "needs programs that .ci/run installs"]
async fn a_disk_that_fills_up_refuses_producers_until_there_is_room() {
    let (mut gateway, disk, device) = on_small_disk("[store]\nreserve_bytes = 4194304", "size=24m").await;
    let mut reader = gateway.consumer("Sub1", "reader").await;
    gateway.consumer("Sub1", "late").await.close().await;
    let mut accepted = send_until(&gateway, &device, 0, 507, "the store is full").await;
    assert!(accepted.len() > 100, "{}", accepted.len());
    receive_all(&mut reader, &accepted).await;

    let others = disk.fill();
    let mut late = gateway.reconnect("Sub1", "late").await;
    receive_all(&mut late, &accepted).await;
    gateway.delete(&format!("/measurement/measurements?source={device}")).await.expect(204);
    // Deleting all messages and measurements frees space inside the database, although the disk is still full.
    accepted_again(&gateway, &device, 1_000).await;
    accepted = vec![1_000];
    accepted.extend(send_until(&gateway, &device, 1_001, 507, "the store is full").await);
    fs::remove_file(others).unwrap();
    accepted_again(&gateway, &device, 2_000).await;
    accepted.push(2_000);
    receive_all(&mut reader, &accepted).await;
    receive_all(&mut late, &accepted).await;
    nothing_comes_again(&mut gateway, &["reader", "late"]).await;
}

// Without a reserve, SQLite itself runs out of space.
#[tokio::test]
#[ignore = "needs programs that .ci/run installs"]
async fn a_disk_that_is_full_to_the_last_byte_refuses_producers_until_there_is_room() {
    let (mut gateway, disk, device) = on_small_disk("[store]\nreserve_bytes = 0", "size=16m").await;
    let mut reader = gateway.consumer("Sub1", "reader").await;
    let mut accepted = send_until(&gateway, &device, 0, 507, "the store is full").await;
    receive_all(&mut reader, &accepted).await;
    disk.remount("size=32m");
    accepted_again(&gateway, &device, 1_000).await;
    accepted = vec![1_000];
    receive_all(&mut reader, &accepted).await;
    nothing_comes_again(&mut gateway, &["reader"]).await;
}

// On a full disk, writes get 507 and store nothing. They are accepted again as soon as space is freed, but an upload
// that is larger than the freed space is still rejected, without affecting producers.
#[tokio::test]
#[ignore = "needs programs that .ci/run installs"]
async fn a_plugin_that_finds_the_disk_full_leaves_nothing_behind_and_is_taken_when_there_is_room() {
    const PLUGIN: &str = "/tidegate/v1/plugins/mine";
    let (gateway, disk, device) = on_small_disk("[store]\nreserve_bytes = 4194304", "size=32m").await;
    let wasm = filter_with(&"x".repeat(3 << 20));
    let upload = || gateway.call("POST", "/tidegate/v1/plugins?name=mine").body("application/wasm", wasm.clone());
    let (mut reader, compiled) = (gateway.consumer("Sub1", "reader").await, compiled_uploads(&gateway));
    for value in 0..200 {
        gateway.post_measurement(&large(&device, value)).await.expect(201);
    }
    // First with enough space for the compiled code, then without.
    let others = disk.fill_but(2 << 20);
    let (uploaded, measured) = tokio::join!(upload(), gateway.post_measurement(&measurement(&device, "t", 200)));
    uploaded.error(507, "the store is full");
    measured.error(507, "the store is full");
    receive_all(&mut reader, &(0..200).collect::<Vec<_>>()).await;
    accepted_again(&gateway, &device, 200).await;
    for (room, value) in [(2 << 20, 201), (0, 211)] {
        fs::remove_file(&others).unwrap();
        disk.fill_but(room);
        let measure = async {
            for value in value..value + 10 {
                gateway.measure(&device, "t", value).await;
            }
        };
        let (uploaded, ()) = tokio::join!(upload(), measure);
        uploaded.error(507, "the store is full");
        gateway.get(PLUGIN).await.error(404, "no plugin 'mine'");
        assert_eq!(compiled_uploads(&gateway), compiled, "{room}");
    }
    receive_all(&mut reader, &(200..221).collect::<Vec<_>>()).await;

    fs::remove_file(others).unwrap();
    assert_eq!(upload().await.expect(201).json()["version"], 1);
    assert_eq!(compiled_uploads(&gateway).len(), compiled.len() + 1);
    let mut filtered = forwarded("Sub2", &device);
    filtered["tidegate"] = json!({"filters": [{"plugin": "mine", "settings": 1}]});
    gateway.subscribe(&filtered).await;
    let mut consumer = gateway.consumer("Sub2", "reader").await;
    for (kind, value) in [("t", 300), ("1", 301)] {
        gateway.measure(&device, kind, value).await;
    }
    receive_all(&mut consumer, &[301]).await;
}

#[tokio::test]
#[ignore = "needs programs that .ci/run installs"]
async fn a_data_directory_on_a_read_only_disk_is_refused() {
    let (mut gateway, disk, _) = on_small_disk("", "size=64m").await;
    gateway.stop().await;
    disk.remount("ro");
    let (succeeded, _, said) = gateway
        .command(&gateway.serve_arguments().iter().map(String::as_str).collect::<Vec<_>>(), &[], "read-only")
        .await;
    // The mount is world-writable so that any user can run this test, which causes a warning.
    assert!(!succeeded && said.lines().filter(|line| !line.contains(" WARN ")).count() == 1, "{said}");
    assert!(said.contains("cannot be written") && said.contains("Read-only file system"), "{said}");
}

#[tokio::test]
#[ignore = "needs programs that .ci/run installs"]
async fn a_gateway_starts_on_a_full_disk_and_delivers_what_is_waiting() {
    for clean_stop in [true, false] {
        let (mut gateway, disk, device) = on_small_disk("", "size=64m").await;
        gateway.consumer("Sub1", "reader").await.close().await;
        for value in 0..100 {
            gateway.post_measurement(&large(&device, value)).await.expect(201);
        }
        if clean_stop {
            gateway.stop().await;
        } else {
            gateway.kill9();
        }
        disk.fill();
        gateway.restart_process().await;
        gateway.post_measurement(&large(&device, 100)).await.error(507, "the store is full");
        let mut reader = gateway.reconnect("Sub1", "reader").await;
        receive_all(&mut reader, &(0..100).collect::<Vec<_>>()).await;
        gateway.owes("Sub1", "reader", 0).await;
    }
}

#[tokio::test]
#[ignore = "needs programs that .ci/run installs"]
async fn a_start_without_any_space_says_that_the_disk_is_full() {
    let (mut gateway, disk, device) = on_small_disk("", "size=64m").await;
    gateway.stop().await;
    let _ = fs::remove_file(gateway.data().join("start-reserve"));
    let others = disk.fill();
    let arguments = gateway.serve_arguments();
    let (started, _, log) =
        gateway.command(&arguments.iter().map(String::as_str).collect::<Vec<_>>(), &[], "full").await;
    assert!(!started && log.contains("the disk is full: free a few megabytes"), "{log}");
    fs::remove_file(others).unwrap();
    gateway.restart_process().await;
    gateway.measure(&device, "t", 1).await;
}

/// strace attached to a running gateway until this is dropped.
struct Trace {
    program: Program,
}

impl Trace {
    async fn of(gateway: &Gateway, arguments: &[&str]) -> Self {
        let mut strace = as_root("strace");
        strace.args(["-f", "-p", &gateway.id().to_string()]).args(arguments);
        let program = Program::spawn_command(strace, &[], &gateway.path("."), "strace");
        let trace = Self { program };
        eventually("strace has attached", async || trace.text().contains("attached").then_some(())).await;
        trace
    }

    /// Makes the system calls in `calls` fail with `error` on the database and its WAL.
    async fn failing(gateway: &Gateway, calls: &str, error: &str) -> Self {
        let file = |name: &str| gateway.data().join(name).into_os_string().into_string().unwrap();
        let inject = format!("inject={calls}:error={error}");
        let trace = format!("trace={calls}");
        Self::of(gateway, &["-P", &file("tidegate.db"), "-P", &file("tidegate.db-wal"), "-e", &trace, "-e", &inject])
            .await
    }

    fn text(&self) -> String {
        self.program.stderr()
    }

    /// Detaches from the gateway and returns the trace.
    async fn end(mut self) -> String {
        self.program.signal("INT");
        self.program.wait().await;
        self.text()
    }
}

// A read-only disk gives producers a clear error, and the gateway recovers by itself. The backlog is delivered in the
// meantime.
#[tokio::test]
#[ignore = "needs programs that .ci/run installs"]
async fn a_disk_that_takes_no_writes_refuses_producers_until_it_does() {
    let mut gateway = Gateway::start().await;
    let device = gateway.device("pump").await;
    gateway.subscribe(&forwarded("Sub1", &device)).await;
    gateway.consumer("Sub1", "reader").await.close().await;
    for value in 0..20 {
        gateway.measure(&device, "t", value).await;
    }
    let read_only = Trace::failing(&gateway, "write,pwrite64", "EROFS").await;
    let answer = gateway.post_measurement(&measurement(&device, "t", 100)).await;
    assert_eq!(answer.header("retry-after"), Some("1"));
    answer.error(503, "the disk rejects writes; it may be mounted read-only");
    let mut reader = gateway.reconnect("Sub1", "reader").await;
    receive_all(&mut reader, &(0..20).collect::<Vec<_>>()).await;
    // After the ping, the gateway has read the acknowledgements. After the next request, it has tried to write them.
    reader.ping().await;
    gateway.post_measurement(&measurement(&device, "t", 100)).await.error(503, "rejects writes");
    read_only.end().await;
    accepted_again(&gateway, &device, 200).await;
    receive_all(&mut reader, &[200]).await;
    nothing_comes_again(&mut gateway, &["reader"]).await;
}

#[tokio::test]
#[ignore = "needs programs that .ci/run installs"]
async fn a_database_file_that_takes_no_writes_fails_readiness_and_bounds_the_log() {
    let mut gateway = Gateway::with("[store]\nwal_bytes = 16777216").await;
    let device = gateway.device("pump").await;
    let database = gateway.data().join("tidegate.db");
    let arguments = ["-P", database.to_str().unwrap(), "-e", "trace=pwrite64", "-e", "inject=pwrite64:error=EIO"];
    let failing = Trace::of(&gateway, &arguments).await;
    let ready = async |gateway: &Gateway| gateway.get("/health/ready").anonymous().await;
    let mut stored = 0;
    while stored < 100 {
        gateway.post_measurement(&large(&device, stored)).await.expect(201);
        stored += 1;
    }
    let reason =
        eventually("the gateway is not ready", async || Some(ready(&gateway).await).filter(|it| it.status == 503));
    assert!(reason.await.text().contains("the write-ahead log cannot be copied into the database file"));
    assert!(!gateway.run(&["status"], "").0);
    stored += send_until(&gateway, &device, stored, 503, "the disk rejects writes").await.len() as u64;
    assert!(fs::metadata(gateway.data().join("tidegate.db-wal")).unwrap().len() < 17 << 20);

    failing.end().await;
    eventually("the gateway is ready again", async || (ready(&gateway).await.status == 200).then_some(())).await;
    gateway.restart().await;
    let list = gateway.get("/measurement/measurements?pageSize=1&withTotalElements=true").await.expect(200).json();
    assert_eq!(list["statistics"]["totalElements"], stored);
}

#[tokio::test]
#[ignore = "needs programs that .ci/run installs"]
async fn reads_that_keep_failing_fail_readiness() {
    for (error, reason) in [("EIO", "check the disk"), ("ESTALE", "reads from the database keep failing")] {
        let mut gateway = Gateway::start().await;
        let device = gateway.device("pump").await;
        gateway.measure(&device, "t", 1).await;
        gateway.restart().await;
        let _failing = Trace::failing(&gateway, "pread64", error).await;
        for _ in 0..3 {
            gateway.get("/measurement/measurements").await.expect(500);
        }
        let text = gateway.get("/health/ready").anonymous().await.expect(503).text();
        assert!(text.contains(reason), "{error}: {text}");
    }
}

// A commit needs its space twice: in the WAL and in the database. One that fits only once could never be checkpointed,
// and would block all later commits.
#[tokio::test]
#[ignore = "needs programs that .ci/run installs"]
async fn a_commit_that_could_not_be_moved_into_the_database_is_refused() {
    let (mut gateway, _disk, device) = on_small_disk("", "size=24500k").await;
    let topics: Vec<String> = (0..14).map(|number| format!("Fan{number}")).collect();
    for topic in &topics {
        gateway.subscribe(&forwarded(topic, &device)).await;
        gateway.consumer(topic, "one").await.close().await;
    }
    let mut reader = gateway.consumer("Sub1", "reader").await;
    let mut huge = measurement(&device, "t", 0);
    huge["c8y_Ballast"] = json!("x".repeat(900_000));
    gateway.post_measurement(&huge).await.error(507, "the store is full");
    gateway.measure(&device, "t", 1).await;
    let accepted = send_until(&gateway, &device, 2, 507, "the store is full").await;
    receive_all(&mut reader, &[1]).await;
    receive_all(&mut reader, &accepted).await;
    for topic in &topics {
        let mut consumer = gateway.reconnect(topic, "one").await;
        receive_all(&mut consumer, &[1]).await;
        receive_all(&mut consumer, &accepted).await;
    }
    accepted_again(&gateway, &device, 10_000).await;
    gateway.stop().await;
    gateway.restart_process().await;
    receive_all(&mut gateway.reconnect("Sub1", "reader").await, &[10_000]).await;
}

// An external reader blocks checkpoints. The space that the checkpoint will need counts as used in the meantime.
#[tokio::test]
#[ignore = "needs programs that .ci/run installs"]
async fn a_disk_that_fills_up_while_somebody_reads_recovers_when_that_ends() {
    let (mut gateway, _disk, device) = on_small_disk("[store]\nreserve_bytes = 4194304", "size=32m").await;
    let mut reader = gateway.consumer("Sub1", "reader").await;
    let database = gateway.data().join("tidegate.db");
    let options = sqlx::sqlite::SqliteConnectOptions::new().filename(&database).read_only(true);
    let mut outside = sqlx::ConnectOptions::connect(&options).await.unwrap();
    sqlx::raw_sql("BEGIN; SELECT count(*) FROM msg").execute(&mut outside).await.unwrap();
    let accepted = send_until(&gateway, &device, 0, 507, "the store is full").await;
    assert!(accepted.len() > 100, "{}", accepted.len());
    sqlx::Connection::close(outside).await.unwrap();
    receive_all(&mut reader, &accepted).await;
    accepted_again(&gateway, &device, 10_000).await;
    receive_all(&mut reader, &[10_000]).await;
    nothing_comes_again(&mut gateway, &["reader"]).await;
    gateway.stop().await;
}

// The disk becomes read-only while commits wait for their flush. As with `durability = "commit"`, this is not fatal.
#[tokio::test]
#[ignore = "needs programs that .ci/run installs"]
async fn a_flush_that_meets_a_read_only_disk_refuses_producers_and_is_tried_again() {
    let mut gateway = Gateway::with("[store]\ndurability = 'second'").await;
    let device = gateway.device("pump").await;
    gateway.subscribe(&forwarded("Sub1", &device)).await;
    let wal = gateway.data().join("tidegate.db-wal");
    eventually("the WAL is preallocated", async || (fs::metadata(&wal).unwrap().len() > 4 << 20).then_some(())).await;
    let mut reader = gateway.consumer("Sub1", "reader").await;
    let read_only = Trace::failing(&gateway, "fsync,fdatasync", "EROFS").await;
    gateway.measure(&device, "t", 1).await;
    let ready = async || gateway.get("/health/ready").anonymous().await;
    let refusing = async || (ready().await.status == 503).then_some(());
    eventually("the gateway is not ready", refusing).await;
    receive_all(&mut reader, &[1]).await;
    read_only.end().await;
    accepted_again(&gateway, &device, 2).await;
    receive_all(&mut reader, &[2]).await;
    ready().await.expect(200);
    nothing_comes_again(&mut gateway, &["reader"]).await;
}

// A failed fsync must not be ignored: after it, the contents of the disk are unknown.
#[tokio::test]
#[ignore = "needs programs that .ci/run installs"]
async fn a_flush_that_fails_ends_the_process_and_loses_nothing_that_was_answered() {
    for durability in ["commit", "second"] {
        let mut gateway = Gateway::with(&format!("[store]\ndurability = '{durability}'")).await;
        let device = gateway.device("pump").await;
        gateway.subscribe(&forwarded("Sub1", &device)).await;
        gateway.consumer("Sub1", "reader").await.close().await;
        let failing = Trace::failing(&gateway, "fsync,fdatasync", "EIO").await;
        let mut accepted = Vec::new();
        for value in 0..1_000 {
            match gateway.post_measurement(&measurement(&device, "t", value)).send().await {
                Ok(answer) if answer.status == 201 => accepted.push(value),
                _ => break,
            }
        }
        assert!(accepted.len() < 1_000 && (durability == "second" || accepted.is_empty()), "{accepted:?}");
        let (code, said) = gateway.ended_badly().await;
        assert_eq!(code, Some(1), "{said}");
        assert!(
            said.contains("tidegate: the disk failed (") && said.contains("check the disk, then start again"),
            "{said}"
        );
        drop(failing);
        gateway.restart_process().await;
        let mut reader = gateway.reconnect("Sub1", "reader").await;
        receive_all(&mut reader, &accepted).await;
    }
}

/// A system call from the trace. Flushes are ordered by their end, writes by their start.
struct Seen {
    seconds: f64,
    what: What,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum What {
    WalWritten,
    WalFlushed,
    Answered,
}

fn seen(log: &str) -> Vec<Seen> {
    let mut flushing: Vec<&str> = Vec::new();
    let mut all = Vec::new();
    for line in log.lines() {
        // "[pid 123] 1700000000.123456 fdatasync(14</…/tidegate.db-wal>) = 0"
        let (thread, rest) = match line.strip_prefix("[pid ").and_then(|rest| rest.split_once("] ")) {
            Some((thread, rest)) => (thread.trim(), rest),
            None => ("", line),
        };
        let Some((time, call)) = rest.split_once(' ') else { continue };
        let Ok(seconds) = time.parse() else { continue };
        let flush = call.starts_with("fdatasync(") || call.starts_with("fsync(");
        let what = if flush && call.contains("tidegate.db-wal>") {
            if call.contains("<unfinished") {
                flushing.push(thread);
                continue;
            }
            What::WalFlushed
        } else if call.starts_with("<... f") && flushing.contains(&thread) {
            flushing.retain(|other| *other != thread);
            What::WalFlushed
        } else if call.contains("tidegate.db-wal>") {
            What::WalWritten
        } else if call.contains("HTTP/1.1 201") {
            What::Answered
        } else {
            continue;
        };
        all.push(Seen { seconds, what });
    }
    all
}

/// Traces WAL writes, flushes and responses while measurements are sent sequentially: at least `count`, for at least
/// `min_duration`.
async fn traced(durability: &str, count: u64, at_least: Duration) -> Vec<Seen> {
    let gateway = Gateway::with(&format!("[store]\ndurability = '{durability}'")).await;
    let device = gateway.device("pump").await;
    gateway.subscribe(&forwarded("Sub1", &device)).await;
    let _consumer = gateway.consumer("Sub1", "reader").await;
    let calls = "trace=write,pwrite64,writev,sendto,sendmsg,fsync,fdatasync";
    let trace = Trace::of(&gateway, &["-y", "-ttt", "-s", "16", "-e", calls]).await;
    let (began, mut posted) = (Instant::now(), 0);
    while posted < count || began.elapsed() < at_least {
        gateway.measure(&device, "t", posted).await;
        posted += 1;
    }
    let seen = seen(&trace.end().await);
    let answers = seen.iter().filter(|seen| seen.what == What::Answered).count();
    assert!(answers as u64 >= posted, "strace recorded {answers} of {posted} responses");
    seen
}

// `store.durability = "commit"`: a 201 is sent only after the WAL has been written and then flushed.
#[tokio::test]
#[ignore = "needs programs that .ci/run installs"]
async fn what_is_answered_is_flushed_before() {
    let seen = traced("commit", 100, Duration::ZERO).await;
    for commit in seen.split_inclusive(|seen| seen.what == What::Answered) {
        let order: Vec<_> = commit.iter().map(|seen| seen.what).collect();
        let Some(before) = order.strip_suffix(&[What::Answered]) else { continue };
        // Only the padding in the next block is written after the flush: the rest of a frame's header, and of its page.
        let writes_since_flush = before.iter().rev().position(|what| *what == What::WalFlushed);
        assert!(
            writes_since_flush.is_some_and(|writes| writes <= 2),
            "a response was sent before the flush: {order:?}"
        );
    }
}

// Two writes for all pages, and three for the padding. Unmodified SQLite makes two writes for each page.
#[tokio::test]
#[ignore = "needs programs that .ci/run installs"]
async fn a_commit_takes_five_writes() {
    let seen = traced("commit", 100, Duration::ZERO).await;
    let commits = seen.split(|seen| seen.what == What::Answered);
    let mut writes: Vec<_> =
        commits.map(|commit| commit.iter().filter(|seen| seen.what == What::WalWritten).count()).collect();
    writes.sort_unstable();
    assert_eq!(writes[writes.len() / 2], 5, "{writes:?}");
}

// `store.durability = "second"`: under load, flushes are at most about a second apart.
#[tokio::test]
#[ignore = "needs programs that .ci/run installs"]
async fn what_is_answered_is_flushed_within_about_a_second() {
    let seen = traced("second", 200, Duration::from_secs(4)).await;
    let times =
        |what: What| seen.iter().filter(move |seen| seen.what == what).map(|seen| seen.seconds).collect::<Vec<_>>();
    let (answered, flushed) = (times(What::Answered), times(What::WalFlushed));
    let (first, last) = (answered[0], answered[answered.len() - 1]);
    assert!(flushed.len() * 10 < answered.len(), "{} flushes for {} responses", flushed.len(), answered.len());
    let mut since = first;
    for flush in flushed.into_iter().chain([last]) {
        assert!(flush - since < 3.0, "{} s without a flush", flush - since);
        since = flush;
    }
}
