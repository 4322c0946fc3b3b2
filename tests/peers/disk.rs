//! Full, read-only and failing disks, and the timing of flushes. tmpfs provides small disks, and strace injects errors
//! and records system calls. Both need root, or sudo without a password.

use std::fs::{self, File};
use std::io::Write as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;
use std::process::Command;
use std::time::{Duration, Instant};

use flowsdk::mqtt_serde::control_packet::MqttPacket;
use flowsdk::mqtt_serde::mqttv5::subscribe::{MqttSubscribe, TopicSubscription};
use flowsdk::mqtt_serde::mqttv5::will::Will;
use serde_json::{Value, json};

use crate::harness::{
    ChildProcess, Consumer, Gateway, Mqtt5Login, eventually, measurement, measurement_subscription, unique_filter,
    value_of,
};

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
    fn mount_over(gateway: &Gateway, options: &str) -> Self {
        Self::mount(gateway.data_dir(), options)
    }

    fn mount(directory: PathBuf, options: &str) -> Self {
        let mut mount = as_root("mount");
        mount.args(["-t", "tmpfs", "-o", &format!("mode=0777,{options}"), "tmpfs"]).arg(&directory);
        run(mount);
        Self(directory)
    }

    fn remount(&self, options: &str) {
        let mut mount = as_root("mount");
        mount.args(["-o", &format!("remount,{options}")]).arg(&self.0);
        run(mount);
    }

    /// Creates a file that takes up all free space.
    fn fill(&self) -> PathBuf {
        self.fill_leaving(0)
    }

    /// Creates a file that leaves `bytes` free.
    fn fill_leaving(&self, bytes: u64) -> PathBuf {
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
    let built_in = include_str!(concat!(repository_root!(), "/gateway/components/DIGESTS"));
    gateway.compiled_files().into_iter().filter(|file| !built_in.contains(file.split('-').next().unwrap())).collect()
}

fn large_measurement(device: &str, value: u64) -> Value {
    let mut large = measurement(device, "t", value);
    large["c8y_Ballast"] = json!("x".repeat(8000));
    large
}

/// Sends measurements one by one until one is rejected with `status` and `text`. Returns the accepted values.
async fn send_until_rejected(gateway: &Gateway, device: &str, from: u64, status: u16, text: &str) -> Vec<u64> {
    let mut accepted = Vec::new();
    for value in from..from + 10_000 {
        let response = gateway.post_measurement(&large_measurement(device, value)).await;
        if response.status != 201 {
            response.expect_error(status, text);
            return accepted;
        }
        accepted.push(value);
    }
    panic!("no measurement was rejected");
}

async fn wait_until_accepted(gateway: &Gateway, device: &str, value: u64) {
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
async fn assert_no_redelivery(gateway: &mut Gateway, consumers: &[&str]) {
    for name in consumers {
        gateway.wait_for_backlog("Sub1", name, 0).await;
    }
    gateway.kill9();
    gateway.start_process().await;
    for name in consumers {
        let mut consumer = gateway.reconnect("Sub1", name).await;
        assert_eq!(consumer.drain().await, [], "{name}: an acknowledged message was redelivered");
    }
}

/// Starts a gateway on a tmpfs, with a device whose measurements are forwarded to `Sub1`.
async fn start_on_small_disk(config: &str, options: &str) -> (Gateway, SmallDisk, String) {
    let mut gateway = Gateway::with_config(config).await;
    gateway.stop().await;
    let disk = SmallDisk::mount_over(&gateway, options);
    gateway.start_process().await;
    let device = gateway.device("pump").await;
    gateway.subscribe(&measurement_subscription("Sub1", &device)).await;
    (gateway, disk, device)
}

// `store.reserve_bytes`: a full disk gives producers a clear error, and the gateway recovers when there is space again.
// Acknowledgements and deletions work even after another process has used the last byte.
#[tokio::test]
#[ignore = "needs programs that .ci/run installs"]
async fn full_disk_rejects_producers_until_space_is_freed() {
    let (mut gateway, disk, device) = start_on_small_disk("[store]\nreserve_bytes = 4194304", "size=24m").await;
    let mut reader = gateway.consumer("Sub1", "reader").await;
    gateway.consumer("Sub1", "late").await.close().await;
    let mut accepted = send_until_rejected(&gateway, &device, 0, 507, "the store is full").await;
    assert!(accepted.len() > 100, "{}", accepted.len());
    receive_all(&mut reader, &accepted).await;

    let filler = disk.fill();
    let mut late = gateway.reconnect("Sub1", "late").await;
    receive_all(&mut late, &accepted).await;
    gateway.delete(&format!("/measurement/measurements?source={device}")).await.expect(204);
    // Deleting all messages and measurements frees space inside the database, although the disk is still full.
    wait_until_accepted(&gateway, &device, 1_000).await;
    accepted = vec![1_000];
    accepted.extend(send_until_rejected(&gateway, &device, 1_001, 507, "the store is full").await);
    fs::remove_file(filler).unwrap();
    wait_until_accepted(&gateway, &device, 2_000).await;
    accepted.push(2_000);
    receive_all(&mut reader, &accepted).await;
    receive_all(&mut late, &accepted).await;
    assert_no_redelivery(&mut gateway, &["reader", "late"]).await;
}

// Zigbee2MQTT replaces its retained state whenever it connects, and cannot work until that is acknowledged.
#[tokio::test]
#[ignore = "needs programs that .ci/run installs"]
async fn full_disk_lets_clients_replace_retained_messages() {
    let (mut gateway, disk, _) = start_on_small_disk("", "size=64m").await;
    let addr = gateway.listener_addr("mqtt");
    let bridge = Mqtt5Login::new("bridge").will(Will::new("bridge/state".into(), "offline".into(), 1, true));
    let mut client = bridge.connect(addr).await;
    client.retain("bridge/state", "online").await;
    client.retain("bridge/devices", "[]").await;
    let mut panel = Mqtt5Login::new("panel").persistent(3_600).connect(addr).await;
    assert_eq!((panel.subscribe("bridge/state", 1).await, panel.subscribe("button", 0).await), (1, 0));
    panel.receive().await;

    let mut filler = fs::OpenOptions::new().append(true).open(disk.fill()).unwrap();
    let devices = |round: usize| "x".repeat(round * 40_000);
    for round in 1..=5 {
        drop(client);
        assert_eq!(panel.receive().await.payload, b"offline");
        client = bridge.connect(addr).await;
        assert_eq!(client.retain("bridge/state", "online").await, 0);
        assert!(client.retain("bridge/devices", devices(round)).await < 0x80);
        client.publish("button", 0, "pressed").await;
        assert_eq!(panel.receive().await.payload, b"online");
        assert_eq!(panel.receive().await.payload, b"pressed");
        // The other program takes whatever becomes free.
        while filler.write_all(&[0; 4096]).is_ok() {}
    }
    // Together, these writes are larger than the write-ahead log, so checkpoints must work too.
    for round in 0..60 {
        assert!(client.retain("bridge/devices", vec![round; 200_000]).await < 0x80);
    }
    client.disconnect().await;

    gateway.kill9();
    gateway.start_process().await;
    let mut reader = Mqtt5Login::new("reader").connect(gateway.listener_addr("mqtt")).await;
    reader.subscribe("bridge/devices", 0).await;
    assert!(reader.receive().await.payload == [59; 200_000], "what was acknowledged was written");
}

#[tokio::test]
#[ignore = "needs programs that .ci/run installs"]
async fn full_disk_refuses_a_new_subscription_but_not_the_stored_one() {
    let (gateway, disk, _) = start_on_small_disk("", "size=64m").await;
    let addr = gateway.listener_addr("mqtt");
    let login = Mqtt5Login::new("panel").persistent(3_600);
    assert_eq!(login.connect(addr).await.subscribe("stored", 1).await, 1);
    disk.fill();
    let mut panel = login.connect(addr).await;
    panel.send(&MqttSubscribe::new_simple(1, vec![TopicSubscription::new_simple("new".into(), 1)])).await;
    assert!(matches!(panel.next().await, Some(MqttPacket::Disconnect5(_))));
    let mut panel = login.connect(addr).await;
    assert_eq!(panel.subscribe("stored", 1).await, 1);
    assert_eq!(panel.publish("new", 1, "x").await, 0x10, "the refused filter matches nothing");
}

// Without a reserve, SQLite itself runs out of space.
#[tokio::test]
#[ignore = "needs programs that .ci/run installs"]
async fn full_disk_without_reserve_recovers() {
    let (mut gateway, disk, device) = start_on_small_disk("[store]\nreserve_bytes = 0", "size=16m").await;
    let mut reader = gateway.consumer("Sub1", "reader").await;
    let mut accepted = send_until_rejected(&gateway, &device, 0, 507, "the store is full").await;
    receive_all(&mut reader, &accepted).await;
    disk.remount("size=32m");
    wait_until_accepted(&gateway, &device, 1_000).await;
    accepted = vec![1_000];
    receive_all(&mut reader, &accepted).await;
    assert_no_redelivery(&mut gateway, &["reader"]).await;
}

// On a full disk, writes get 507 and store nothing. They are accepted again as soon as space is freed, but an upload
// that is larger than the freed space is still rejected, without affecting producers.
#[tokio::test]
#[ignore = "needs programs that .ci/run installs"]
async fn plugin_upload_to_a_full_disk_leaves_nothing_behind() {
    const PLUGIN: &str = "/tidegate/v1/plugins/mine";
    let (gateway, disk, device) = start_on_small_disk("[store]\nreserve_bytes = 4194304", "size=32m").await;
    let wasm = unique_filter(&"x".repeat(3 << 20));
    let upload = || gateway.call("POST", "/tidegate/v1/plugins?name=mine").body("application/wasm", wasm.clone());
    let (mut reader, compiled) = (gateway.consumer("Sub1", "reader").await, compiled_uploads(&gateway));
    for value in 0..200 {
        gateway.post_measurement(&large_measurement(&device, value)).await.expect(201);
    }
    // First with enough space for the compiled code, then without.
    let filler = disk.fill_leaving(2 << 20);
    let (uploaded, measured) = tokio::join!(upload(), gateway.post_measurement(&measurement(&device, "t", 200)));
    uploaded.expect_error(507, "the store is full");
    measured.expect_error(507, "the store is full");
    receive_all(&mut reader, &(0..200).collect::<Vec<_>>()).await;
    wait_until_accepted(&gateway, &device, 200).await;
    for (free_bytes, value) in [(2 << 20, 201), (0, 211)] {
        fs::remove_file(&filler).unwrap();
        disk.fill_leaving(free_bytes);
        let measure = async {
            for value in value..value + 10 {
                gateway.measure(&device, "t", value).await;
            }
        };
        let (uploaded, ()) = tokio::join!(upload(), measure);
        uploaded.expect_error(507, "the store is full");
        gateway.get(PLUGIN).await.expect_error(404, "no plugin 'mine'");
        assert_eq!(compiled_uploads(&gateway), compiled, "{free_bytes}");
    }
    receive_all(&mut reader, &(200..221).collect::<Vec<_>>()).await;

    fs::remove_file(filler).unwrap();
    assert_eq!(upload().await.expect(201).json()["version"], 1);
    assert_eq!(compiled_uploads(&gateway).len(), compiled.len() + 1);
    let mut filtered = measurement_subscription("Sub2", &device);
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
async fn gateway_starts_degraded_on_a_read_only_or_full_disk_and_returns_by_itself() {
    let run = async |is_read_only: bool| {
        let (mut gateway, disk, device) = start_on_small_disk("", "size=64m").await;
        gateway.consumer("Sub1", "reader").await.close().await;
        gateway.measure(&device, "t", 1).await;
        let (status, reason) = if is_read_only {
            gateway.kill9();
            disk.remount("ro");
            (503, "read-only")
        } else {
            gateway.stop().await;
            fs::remove_file(gateway.data_dir().join("start-reserve")).unwrap();
            disk.fill();
            (507, "is full")
        };
        gateway.start_process().await;
        assert!(gateway.wait_for_status("gateway", "degraded").await.contains(reason));
        gateway.post_measurement(&measurement(&device, "t", 2)).await.expect_error(status, reason);
        receive_all(&mut gateway.reconnect("Sub1", "reader").await, &[1]).await;
        let mut client = Mqtt5Login::new("panel").connect(gateway.listener_addr("mqtt")).await;
        client.subscribe("button", 0).await;
        client.publish("button", 0, "pressed").await;
        assert_eq!(client.receive().await.payload, b"pressed");

        disk.remount("rw,size=128m");
        gateway.wait_until_ready().await;
        gateway.measure(&device, "t", 3).await;
        receive_all(&mut gateway.reconnect("Sub1", "reader").await, &[3]).await;
        gateway.wait_for_status("gateway", "ok").await;
    };
    tokio::join!(run(true), run(false));
}

#[tokio::test]
#[ignore = "needs programs that .ci/run installs"]
async fn a_backup_directory_whose_mount_is_gone_is_a_problem() {
    let directory = tempfile::tempdir().unwrap();
    let disk = SmallDisk::mount(directory.path().to_owned(), "size=64m");
    let gateway = Gateway::with_config(&format!("[backup]\ndirectory = {:?}", directory.path())).await;
    eventually("the first backup", async || gateway.wait_for_status("backup", "ok").await.find("-00001-")).await;
    drop(disk);
    assert!(gateway.wait_for_status("backup", "failing").await.contains("is no longer mounted"));
}

#[tokio::test]
#[ignore = "needs programs that .ci/run installs"]
async fn gateway_starts_on_a_full_disk_and_delivers_its_backlog() {
    for clean_stop in [true, false] {
        let (mut gateway, disk, device) = start_on_small_disk("", "size=64m").await;
        gateway.consumer("Sub1", "reader").await.close().await;
        for value in 0..100 {
            gateway.post_measurement(&large_measurement(&device, value)).await.expect(201);
        }
        if clean_stop {
            gateway.stop().await;
        } else {
            gateway.kill9();
        }
        disk.fill();
        gateway.start_process().await;
        gateway.post_measurement(&large_measurement(&device, 100)).await.expect_error(507, "the store is full");
        let mut reader = gateway.reconnect("Sub1", "reader").await;
        receive_all(&mut reader, &(0..100).collect::<Vec<_>>()).await;
        gateway.wait_for_backlog("Sub1", "reader", 0).await;
    }
}

/// strace attached to a running gateway until this is dropped.
struct Strace {
    program: ChildProcess,
}

impl Strace {
    async fn attach(gateway: &Gateway, arguments: &[&str]) -> Self {
        let mut strace = as_root("strace");
        strace.args(["-f", "-p", &gateway.pid().to_string()]).args(arguments);
        let program = ChildProcess::spawn_command(strace, &[], &gateway.path("."), "strace");
        let trace = Self { program };
        eventually("strace has attached", async || trace.text().contains("attached").then_some(())).await;
        trace
    }

    /// Makes the system calls in `calls` fail with `error` on the database and its WAL.
    async fn inject_error(gateway: &Gateway, calls: &str, error: &str) -> Self {
        let file = |name: &str| gateway.data_dir().join(name).into_os_string().into_string().unwrap();
        let inject = format!("inject={calls}:error={error}");
        let trace = format!("trace={calls}");
        Self::attach(
            gateway,
            &["-P", &file("tidegate.db"), "-P", &file("tidegate.db-wal"), "-e", &trace, "-e", &inject],
        )
        .await
    }

    fn text(&self) -> String {
        self.program.stderr()
    }

    /// Detaches from the gateway and returns the trace.
    async fn detach(mut self) -> String {
        self.program.signal("INT");
        self.program.wait().await;
        self.text()
    }
}

// A read-only disk gives producers a clear error, and the gateway recovers by itself. The backlog is delivered in the
// meantime.
#[tokio::test]
#[ignore = "needs programs that .ci/run installs"]
async fn read_only_disk_rejects_producers_until_writable() {
    let mut gateway = Gateway::start().await;
    let device = gateway.device("pump").await;
    gateway.subscribe(&measurement_subscription("Sub1", &device)).await;
    gateway.consumer("Sub1", "reader").await.close().await;
    for value in 0..20 {
        gateway.measure(&device, "t", value).await;
    }
    let read_only = Strace::inject_error(&gateway, "write,pwrite64", "EROFS").await;
    let response = gateway.post_measurement(&measurement(&device, "t", 100)).await;
    assert_eq!(response.header("retry-after"), Some("1"));
    response.expect_error(503, "the disk rejects writes; it may be mounted read-only");
    let mut reader = gateway.reconnect("Sub1", "reader").await;
    receive_all(&mut reader, &(0..20).collect::<Vec<_>>()).await;
    // After the ping, the gateway has read the acknowledgements. After the next request, it has tried to write them.
    reader.ping().await;
    gateway.post_measurement(&measurement(&device, "t", 100)).await.expect_error(503, "rejects writes");
    read_only.detach().await;
    wait_until_accepted(&gateway, &device, 200).await;
    receive_all(&mut reader, &[200]).await;
    assert_no_redelivery(&mut gateway, &["reader"]).await;
}

#[tokio::test]
#[ignore = "needs programs that .ci/run installs"]
async fn unwritable_database_fails_readiness_and_limits_the_wal() {
    let mut gateway = Gateway::with_config("[store]\nwal_bytes = 16777216").await;
    let device = gateway.device("pump").await;
    let database = gateway.data_dir().join("tidegate.db");
    let arguments = ["-P", database.to_str().unwrap(), "-e", "trace=pwrite64", "-e", "inject=pwrite64:error=EIO"];
    let failing = Strace::attach(&gateway, &arguments).await;
    let ready = async |gateway: &Gateway| gateway.get("/health/ready").anonymous().await;
    let mut stored = 0;
    while stored < 100 {
        gateway.post_measurement(&large_measurement(&device, stored)).await.expect(201);
        stored += 1;
    }
    let reason =
        eventually("the gateway is not ready", async || Some(ready(&gateway).await).filter(|it| it.status == 503));
    assert!(reason.await.text().contains("the write-ahead log cannot be copied into the database file"));
    assert!(!gateway.run(&["status"], "").0);
    stored += send_until_rejected(&gateway, &device, stored, 503, "the disk rejects writes").await.len() as u64;
    assert!(fs::metadata(gateway.data_dir().join("tidegate.db-wal")).unwrap().len() < 17 << 20);

    failing.detach().await;
    eventually("the gateway is ready again", async || (ready(&gateway).await.status == 200).then_some(())).await;
    gateway.restart().await;
    let list = gateway.get("/measurement/measurements?pageSize=1&withTotalElements=true").await.expect(200).json();
    assert_eq!(list["statistics"]["totalElements"], stored);
}

#[tokio::test]
#[ignore = "needs programs that .ci/run installs"]
async fn repeated_read_errors_fail_readiness() {
    for (error, reason) in [("EIO", "check the disk"), ("ESTALE", "reads from the database keep failing")] {
        let mut gateway = Gateway::start().await;
        let device = gateway.device("pump").await;
        gateway.measure(&device, "t", 1).await;
        gateway.restart().await;
        let _failing = Strace::inject_error(&gateway, "pread64", error).await;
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
async fn commit_too_large_to_checkpoint_is_rejected() {
    let (mut gateway, _disk, device) = start_on_small_disk("", "size=24500k").await;
    let topics: Vec<String> = (0..14).map(|number| format!("Fan{number}")).collect();
    for topic in &topics {
        gateway.subscribe(&measurement_subscription(topic, &device)).await;
        gateway.consumer(topic, "one").await.close().await;
    }
    let mut reader = gateway.consumer("Sub1", "reader").await;
    let mut huge = measurement(&device, "t", 0);
    huge["c8y_Ballast"] = json!("x".repeat(900_000));
    gateway.post_measurement(&huge).await.expect_error(507, "the store is full");
    gateway.measure(&device, "t", 1).await;
    let accepted = send_until_rejected(&gateway, &device, 2, 507, "the store is full").await;
    receive_all(&mut reader, &[1]).await;
    receive_all(&mut reader, &accepted).await;
    for topic in &topics {
        let mut consumer = gateway.reconnect(topic, "one").await;
        receive_all(&mut consumer, &[1]).await;
        receive_all(&mut consumer, &accepted).await;
    }
    wait_until_accepted(&gateway, &device, 10_000).await;
    gateway.stop().await;
    gateway.start_process().await;
    receive_all(&mut gateway.reconnect("Sub1", "reader").await, &[10_000]).await;
}

// An external reader blocks checkpoints. The space that the checkpoint will need counts as used in the meantime.
#[tokio::test]
#[ignore = "needs programs that .ci/run installs"]
async fn disk_filled_during_an_external_read_recovers() {
    let (mut gateway, _disk, device) = start_on_small_disk("[store]\nreserve_bytes = 4194304", "size=32m").await;
    let mut reader = gateway.consumer("Sub1", "reader").await;
    let database = gateway.data_dir().join("tidegate.db");
    let options = sqlx::sqlite::SqliteConnectOptions::new().filename(&database).read_only(true);
    let mut outside = sqlx::ConnectOptions::connect(&options).await.unwrap();
    sqlx::raw_sql("BEGIN; SELECT count(*) FROM msg").execute(&mut outside).await.unwrap();
    let accepted = send_until_rejected(&gateway, &device, 0, 507, "the store is full").await;
    assert!(accepted.len() > 100, "{}", accepted.len());
    sqlx::Connection::close(outside).await.unwrap();
    receive_all(&mut reader, &accepted).await;
    wait_until_accepted(&gateway, &device, 10_000).await;
    receive_all(&mut reader, &[10_000]).await;
    assert_no_redelivery(&mut gateway, &["reader"]).await;
    gateway.stop().await;
}

// The disk becomes read-only while commits wait for their flush.
#[tokio::test]
#[ignore = "needs programs that .ci/run installs"]
async fn unflushed_commits_survive_a_disk_that_becomes_read_only() {
    let mut gateway = Gateway::with_config("[store]\ndurability = 'second'").await;
    let device = gateway.device("pump").await;
    gateway.subscribe(&measurement_subscription("Sub1", &device)).await;
    let wal = gateway.data_dir().join("tidegate.db-wal");
    eventually("the WAL is preallocated", async || (fs::metadata(&wal).unwrap().len() > 4 << 20).then_some(())).await;
    let mut reader = gateway.consumer("Sub1", "reader").await;
    let read_only = Strace::inject_error(&gateway, "fsync,fdatasync", "EROFS").await;
    gateway.measure(&device, "t", 1).await;
    let ready = async || gateway.get("/health/ready").anonymous().await;
    let is_unready = async || (ready().await.status == 503).then_some(());
    eventually("the gateway is not ready", is_unready).await;
    receive_all(&mut reader, &[1]).await;
    gateway.wait_for_backlog("Sub1", "reader", 0).await;
    read_only.detach().await;
    gateway.wait_until_ready().await;
    gateway.measure(&device, "t", 2).await;
    receive_all(&mut gateway.reconnect("Sub1", "reader").await, &[2]).await;
    assert_no_redelivery(&mut gateway, &["reader"]).await;
}

// A failed fsync must not be ignored: after it, the contents of the disk are unknown.
#[tokio::test]
#[ignore = "needs programs that .ci/run installs"]
async fn failed_flush_degrades_without_losing_accepted_data() {
    let run = async |durability: &str| {
        let gateway = Gateway::with_config(&format!("[store]\ndurability = '{durability}'")).await;
        let device = gateway.device("pump").await;
        gateway.subscribe(&measurement_subscription("Sub1", &device)).await;
        gateway.consumer("Sub1", "reader").await.close().await;
        let failing = Strace::inject_error(&gateway, "fsync,fdatasync", "EIO").await;
        let mut accepted = Vec::new();
        for value in 0..1_000 {
            match gateway.post_measurement(&measurement(&device, "t", value)).send().await {
                Ok(response) if response.status == 201 => accepted.push(value),
                _ => break,
            }
        }
        assert!(accepted.len() < 1_000 && (durability == "second" || accepted.is_empty()), "{accepted:?}");
        assert!(gateway.wait_for_status("gateway", "degraded").await.contains("the disk has failed"));
        failing.detach().await;
        gateway.wait_until_ready().await;
        gateway.measure(&device, "t", 1_000).await;
        accepted.push(1_000);
        receive_all(&mut gateway.reconnect("Sub1", "reader").await, &accepted).await;
    };
    tokio::join!(run("commit"), run("second"));
}

/// A system call from the trace. Flushes are ordered by their end, writes by their start.
struct TraceEvent {
    seconds: f64,
    kind: TraceEventKind,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum TraceEventKind {
    WalWritten,
    WalFlushed,
    Responded,
}

fn parse_trace(log: &str) -> Vec<TraceEvent> {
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
        let kind = if flush && call.contains("tidegate.db-wal>") {
            if call.contains("<unfinished") {
                flushing.push(thread);
                continue;
            }
            TraceEventKind::WalFlushed
        } else if call.starts_with("<... f") && flushing.contains(&thread) {
            flushing.retain(|other| *other != thread);
            TraceEventKind::WalFlushed
        } else if call.contains("tidegate.db-wal>") {
            TraceEventKind::WalWritten
        } else if call.contains("HTTP/1.1 201") {
            TraceEventKind::Responded
        } else {
            continue;
        };
        all.push(TraceEvent { seconds, kind });
    }
    all
}

/// Traces WAL writes, flushes and responses while measurements are sent sequentially: at least `count`, for at least
/// `min_duration`.
async fn trace_requests(durability: &str, count: u64, min_duration: Duration) -> Vec<TraceEvent> {
    let gateway = Gateway::with_config(&format!("[store]\ndurability = '{durability}'")).await;
    let device = gateway.device("pump").await;
    gateway.subscribe(&measurement_subscription("Sub1", &device)).await;
    let _consumer = gateway.consumer("Sub1", "reader").await;
    let calls = "trace=write,pwrite64,writev,sendto,sendmsg,fsync,fdatasync";
    let trace = Strace::attach(&gateway, &["-y", "-ttt", "-s", "16", "-e", calls]).await;
    let (started, mut posted) = (Instant::now(), 0);
    while posted < count || started.elapsed() < min_duration {
        gateway.measure(&device, "t", posted).await;
        posted += 1;
    }
    let events = parse_trace(&trace.detach().await);
    let responses = events.iter().filter(|events| events.kind == TraceEventKind::Responded).count();
    assert!(responses as u64 >= posted, "strace recorded {responses} of {posted} responses");
    events
}

// `store.durability = "commit"`: a 201 is sent only after the WAL has been written and then flushed.
#[tokio::test]
#[ignore = "needs programs that .ci/run installs"]
async fn response_follows_the_flush() {
    let events = trace_requests("commit", 100, Duration::ZERO).await;
    for commit in events.split_inclusive(|seen| seen.kind == TraceEventKind::Responded) {
        let order: Vec<_> = commit.iter().map(|seen| seen.kind).collect();
        let Some(before) = order.strip_suffix(&[TraceEventKind::Responded]) else { continue };
        // Only the padding in the next block is written after the flush: the rest of a frame's header, and of its page.
        let writes_since_flush = before.iter().rev().position(|kind| *kind == TraceEventKind::WalFlushed);
        assert!(
            writes_since_flush.is_some_and(|writes| writes <= 2),
            "a response was sent before the flush: {order:?}"
        );
    }
}

// `store.durability = "second"`: under load, flushes are at most about a second apart.
#[tokio::test]
#[ignore = "needs programs that .ci/run installs"]
async fn accepted_data_is_flushed_within_about_a_second() {
    let events = trace_requests("second", 200, Duration::from_secs(4)).await;
    let times = |kind: TraceEventKind| {
        events.iter().filter(move |seen| seen.kind == kind).map(|seen| seen.seconds).collect::<Vec<_>>()
    };
    let (responded, flushed) = (times(TraceEventKind::Responded), times(TraceEventKind::WalFlushed));
    let (first, last) = (responded[0], responded[responded.len() - 1]);
    assert!(flushed.len() * 10 < responded.len(), "{} flushes for {} responses", flushed.len(), responded.len());
    let mut since = first;
    for flush in flushed.into_iter().chain([last]) {
        assert!(flush - since < 3.0, "{} s without a flush", flush - since);
        since = flush;
    }
}
