//! Complete backups, daily backups, and `tidegate restore`.

use std::fs;
use std::io::Write as _;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use age::secrecy::ExposeSecret as _;
use serde_json::json;

use crate::harness::{Gateway, PASSWORD, binary, eventually, loopback, measurement_subscription};

const SITE: &str = r#"
plugins.pass.file = "pass.js"
destinations."127.0.0.1:9" = {}
outputs.hook = { uri = "http://127.0.0.1:9/", apis = ["operations"], headers.Authorization = { env = "HOOK" } }
"#;

fn succeed(gateway: &Gateway, arguments: &[&str]) -> String {
    let (succeeded, output, error) = gateway.run(arguments, "");
    assert!(succeeded, "{arguments:?}: {output}{error}");
    output
}

fn refuse(gateway: &Gateway, arguments: &[&str], reason: &str) {
    let (succeeded, output, error) = gateway.run(arguments, "");
    assert!(!succeeded && error.contains(reason), "{arguments:?}: {output}{error}");
}

fn files_in(directory: &Path) -> Vec<PathBuf> {
    let mut files: Vec<_> = fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path()).collect();
    files.sort();
    files
}

async fn measurement_count(gateway: &Gateway) -> usize {
    gateway.get("/measurement/measurements").await.expect(200).json()["measurements"].as_array().unwrap().len()
}

#[tokio::test]
async fn a_destroyed_machine_is_replaced_with_one_command() {
    let site = tempfile::tempdir().unwrap();
    fs::write(site.path().join("site.toml"), SITE).unwrap();
    fs::write(site.path().join("pass.js"), "export default function filter() { return true; }").unwrap();
    let addr = loopback().to_string();
    let mut gateway = Gateway::builder()
        .env("TIDEGATE_SITE", site.path().join("site.toml").to_str().unwrap())
        .env("HOOK", "Bearer $ecret")
        .env("TIDEGATE_NETWORK__TLS", "true")
        .env("TIDEGATE_HTTP__HTTPS_ADDR", &addr)
        .env("TIDEGATE_MQTT__MQTTS_ADDR", &addr)
        .start()
        .await;
    let device = gateway.device("pump").await;
    gateway.subscribe(&measurement_subscription("Sub1", &device)).await;
    gateway.consumer("Sub1", "reader").await.close().await;
    let token = gateway.token("Sub1", "reader").await;
    gateway.measure(&device, "t", 1).await;
    let ca = gateway.get("/ca.pem").await.expect(200).text();
    #[allow(deprecated, reason = "`age-keygen` creates such keys")]
    let identity = age::x25519::Identity::generate();
    succeed(&gateway, &["backup", "--complete", "--recipient", &identity.to_public().to_string(), "box.age"]);
    assert_eq!(fs::metadata(gateway.path("box.age")).unwrap().permissions().mode() & 0o777, 0o600);
    let audit = succeed(&gateway, &["audit"]);
    assert!(audit.contains("backup complete"), "{audit}");
    gateway.kill9();
    drop(site);
    fs::remove_dir_all(gateway.data_dir()).unwrap();

    let restore = ["restore", "box.age", "--data", "data", "--config-dir", "etc", "--identity", "key"];
    refuse(&gateway, &restore[..6], "--identity");
    assert!(!gateway.data_dir().exists() && !gateway.path("etc").exists());
    fs::write(gateway.path("key"), identity.to_string().expose_secret()).unwrap();
    succeed(&gateway, &["check", "box.age", "--identity", "key"]);
    let output = succeed(&gateway, &restore);
    assert!(output.contains("network.tls = true") && output.contains("site.env"), "{output}");
    let environment = fs::read_to_string(gateway.path("etc/site/site.env")).unwrap();
    assert!(environment.contains(r#"HOOK="Bearer \$ecret""#), "{environment}");

    fs::copy(gateway.path("etc/tidegate.toml"), gateway.path("config.toml")).unwrap();
    gateway.set_env("TIDEGATE_SITE", gateway.path("etc/site/site.toml").to_str().unwrap());
    gateway.start_process().await;
    assert_eq!(gateway.get("/ca.pem").await.expect(200).text(), ca);
    assert_eq!(gateway.consumer_with_token(&token).await.unwrap().drain().await.len(), 1);
    assert_eq!(measurement_count(&gateway).await, 1);
}

#[tokio::test]
async fn restore_takes_either_form_and_replaces_data_only_if_asked() {
    let mut gateway = Gateway::start().await;
    let device = gateway.device("pump").await;
    gateway.measure(&device, "t", 1).await;
    let piped = gateway.cli_command(&["backup", "-"], "").output().unwrap().stdout;
    fs::write(gateway.path("plain.db"), &piped).unwrap();
    fs::write(gateway.path("short.db"), &piped[..piped.len() / 2]).unwrap();
    succeed(&gateway, &["backup", "--complete", "--without-history", "setup.tar"]);
    gateway.measure(&device, "t", 2).await;
    refuse(&gateway, &["restore", "plain.db", "--data", "data", "--force"], "the gateway is running");
    gateway.stop().await;
    succeed(&gateway, &["backup", "--complete", "--data", "data", "stopped.tar"]);

    let before = files_in(&gateway.data_dir());
    refuse(&gateway, &["restore", "plain.db", "--data", "data"], "--force");
    refuse(&gateway, &["restore", "short.db", "--data", "data", "--force"], "cut short");
    refuse(&gateway, &["restore", "config.toml", "--data", "data", "--force"], "a file that `tidegate backup`");
    assert_eq!(files_in(&gateway.data_dir()), before);

    for (file, count) in [("plain.db", 1), ("setup.tar", 0), ("stopped.tar", 2)] {
        succeed(&gateway, &["check", file]);
        succeed(&gateway, &["restore", file, "--data", "data", "--force"]);
        gateway.start_process().await;
        assert_eq!(measurement_count(&gateway).await, count, "{file}");
        let found = gateway.get("/inventory/managedObjects?text=pump").await.expect(200).json();
        assert_eq!(found["managedObjects"][0]["id"], json!(device), "{file}");
        let current = gateway.get(&format!("/tidegate/v1/devices/id:{device}")).await.expect(200).json();
        assert_eq!(current["values"]["c8y_Reading.R"]["value"], count.max(1), "{file}: {current}");
        gateway.measure(&device, "t", 3).await;
        gateway.stop().await;
    }
    succeed(&gateway, &["check", "--data", "data/before-restore-1"]);
}

#[tokio::test]
async fn a_signal_leaves_no_unpacked_backup_behind() {
    let gateway = Gateway::start().await;
    succeed(&gateway, &["backup", "--complete", "box.tar"]);
    let archive = fs::read(gateway.path("box.tar")).unwrap();
    let target = gateway.path("restored");
    for signal in ["TERM", "INT", "HUP"] {
        // A pipe keeps the command in the middle of the archive.
        let mut command = Command::new("env");
        command.arg("--default-signal").arg(binary()).args(["restore", "-", "--data"]).arg(&target);
        let mut restore = command.stdin(Stdio::piped()).stderr(Stdio::null()).spawn().unwrap();
        let mut input = restore.stdin.take().unwrap();
        input.write_all(&archive[..archive.len() / 2]).unwrap();
        let has_files = || target.exists() && files_in(&target).iter().any(|staging| !files_in(staging).is_empty());
        eventually("the backup is being unpacked", async || has_files().then_some(())).await;
        assert!(
            Command::new("sh").args(["-c", &format!("kill -{signal} {}", restore.id())]).status().unwrap().success()
        );
        assert_eq!(restore.wait().unwrap().code(), Some(1), "{signal}");
        assert_eq!(files_in(&target), Vec::<PathBuf>::new(), "{signal}");
    }
}

// A consumer that has seen the messages of one restored gateway would drop those of the next as duplicates, and a reader
// of a stream would skip its records.
#[tokio::test]
async fn ids_increase_from_one_restore_of_a_backup_to_the_next() {
    const STREAM: &str = "/tidegate/v1/streams/weather";
    let mut gateway = Gateway::start().await;
    let device = gateway.device("pump").await;
    gateway.subscribe(&measurement_subscription("Sub1", &device)).await;
    gateway.put(STREAM, &json!({})).await.expect(201);
    succeed(&gateway, &["backup", "plain.db"]);
    let mut previous = [0; 3];
    for is_new_machine in [true, true, false] {
        gateway.stop().await;
        if is_new_machine {
            fs::remove_dir_all(gateway.data_dir()).unwrap();
        }
        succeed(&gateway, &["restore", "plain.db", "--data", "data", "--force"]);
        gateway.start_process().await;
        let mut consumer = gateway.consumer("Sub1", "reader").await;
        let object_id: u64 = gateway.measure(&device, "t", 1).await["id"].as_str().unwrap().parse().unwrap();
        let record = gateway.post(&format!("{STREAM}/records"), &json!({"key": "k", "payload": "1"})).await;
        let offset = record.expect(201).json()["offset"].as_u64().unwrap();
        let ids = [consumer.receive().await.message_id(), object_id, offset];
        assert!(ids.iter().zip(&previous).all(|(id, before)| id > before), "{previous:?} and then {ids:?}");
        previous = ids;
    }
}

#[tokio::test]
async fn an_interrupted_restore_can_be_repeated() {
    // The clock alone does not advance the ids this far.
    const USED_ID: i64 = 900_000_000_000;
    let mut gateway = Gateway::start().await;
    let device = gateway.device("pump").await;
    succeed(&gateway, &["backup", "--complete", "box.tar"]);
    gateway.stop().await;
    let database = rusqlite::Connection::open(gateway.data_dir().join("tidegate.db")).unwrap();
    database.execute("UPDATE meta SET v = ? WHERE k = 'object_id'", [USED_ID]).unwrap();
    drop(database);
    gateway.start_process().await;
    gateway.kill9();
    let restore = ["restore", "box.tar", "--data", "data", "--config-dir", "etc", "--force"];
    for step in 1..=2 {
        let fault = format!("kill-at:restore-install:{step}");
        assert!(!gateway.command(&restore, &[("TIDEGATE_FAULT", &fault)], "restore").await.0);
        assert!(!gateway.data_dir().join("tidegate.db").exists());
    }
    succeed(&gateway, &restore);
    succeed(&gateway, &["check", "--data", "data/before-restore-1"]);
    assert!(!format!("{:?}", files_in(&gateway.data_dir())).contains("restore.tmp"));
    gateway.start_process().await;
    gateway.get(&format!("/inventory/managedObjects/{device}")).await.expect(200);
    let new_id: i64 = gateway.device("valve").await.parse().unwrap();
    assert!(new_id > USED_ID, "{new_id}");
}

#[tokio::test]
async fn daily_backups_rotate_and_a_missing_directory_is_a_problem() {
    let disk = tempfile::tempdir().unwrap();
    let directory = disk.path().join("backups");
    let clock = disk.path().join("clock");
    let builder = Gateway::builder().config(&format!("[backup]\ndirectory = {directory:?}\nkeep = 1"));
    let mut gateway = builder.env("TIDEGATE_FAULT_CLOCK", clock.to_str().unwrap()).start().await;
    assert!(gateway.wait_for_status("backup", "failing").await.contains("mount or create it"));

    fs::create_dir(&directory).unwrap();
    eventually("the first backup", async || gateway.wait_for_status("backup", "ok").await.find("-00001-")).await;
    gateway.restart().await;
    assert!(gateway.wait_for_status("backup", "ok").await.contains("-00001-"), "the gateway remembers it");
    fs::write(&clock, (25 * 3_600_000).to_string()).unwrap();
    eventually("the next day's backup", async || gateway.wait_for_status("backup", "ok").await.find("-00002-")).await;
    let [file] = &files_in(&directory)[..] else { panic!("{:?}", files_in(&directory)) };
    succeed(&gateway, &["check", file.to_str().unwrap()]);
    assert!(gateway.metric("tidegate_backup_timestamp_seconds").await > 0.0);
}

#[tokio::test]
async fn gateways_restored_from_one_backup_do_not_delete_each_others_backups() {
    let directory = tempfile::tempdir().unwrap();
    let config = format!("[backup]\ndirectory = {:?}\nkeep = 1", directory.path());
    let mut gateway = Gateway::builder().config(&config).start().await;
    let has_backup = async |gateway: &Gateway| gateway.wait_for_status("backup", "ok").await.find("-00001-");
    eventually("the first backup", async || has_backup(&gateway).await).await;
    let first = files_in(directory.path()).remove(0);
    for expected_count in [2, 3] {
        gateway.stop().await;
        fs::remove_dir_all(gateway.data_dir()).unwrap();
        succeed(&gateway, &["restore", first.to_str().unwrap(), "--data", "data"]);
        gateway.start_process().await;
        eventually("the first backup of a new series", async || has_backup(&gateway).await).await;
        assert_eq!(files_in(directory.path()).len(), expected_count);
    }
}

#[cfg(debug_assertions)]
#[tokio::test]
async fn the_setup_is_copied_daily_by_default_and_can_be_restored() {
    const STREAM: &str = "/tidegate/v1/streams/weather";
    let mut clock = crate::rules::StoppedClock::at("2027-07-01T12:00:00Z");
    let mut gateway = clock.gateway().config("[backup]\nkeep = 1").start().await;
    let status = succeed(&gateway, &["status"]);
    assert!(status.contains("history has no daily backup; set backup.directory"), "{status}");
    let device = gateway.device("pump").await;
    gateway.subscribe(&measurement_subscription("Sub1", &device)).await;
    gateway.consumer("Sub1", "reader").await.close().await;
    gateway.measure(&device, "t", 1).await;
    let event = json!({"source": {"id": device}, "type": "door", "text": "Open", "time": "2027-07-01T12:00:00Z"});
    gateway.post("/event/events", &event).await.expect(201);
    gateway.put(STREAM, &json!({})).await.expect(201);
    gateway.post(&format!("{STREAM}/records"), &json!({"key": "k", "payload": "1"})).await.expect(201);
    for (hours, number) in [(1, "-00001-"), (24, "-00002-")] {
        clock.advance(hours * 3_600_000);
        eventually("the copy", async || gateway.wait_for_status("backup", "ok").await.find(number)).await;
    }
    let directory = gateway.data_dir().join("backups");
    let [file] = &files_in(&directory)[..] else { panic!("{:?}", files_in(&directory)) };
    assert_eq!([&directory, file].map(|path| fs::metadata(path).unwrap().permissions().mode() & 0o777), [0o700, 0o600]);

    gateway.kill9();
    let file = file.to_str().unwrap();
    succeed(&gateway, &["check", file]);
    let output = succeed(&gateway, &["restore", file, "--data", "data", "--force"]);
    assert!(output.contains("has no history, so keep that directory"), "{output}");
    gateway.start_process().await;
    assert_eq!(measurement_count(&gateway).await, 0);
    assert_eq!(gateway.get("/event/events").await.expect(200).json()["events"], json!([]));
    gateway.post(&format!("{STREAM}/records"), &json!({"key": "k", "payload": "2"})).await.expect(201);
    let mut consumer = gateway.consumer("Sub1", "reader").await;
    gateway.measure(&device, "t", 2).await;
    assert_eq!(consumer.drain().await.len(), 1, "the subscription is back, without its waiting message");
}

#[tokio::test]
async fn a_restore_revives_no_revoked_access() {
    const DEVICES: &str = "/inventory/managedObjects";
    const NEW_PASSWORD: &str = "a newer password";
    let mut gateway = Gateway::start().await;
    for name in ["ann", "bob"] {
        gateway.add_user("edge", name, "ROLE_INVENTORY_READ,ROLE_ALARM_READ").await;
    }
    succeed(&gateway, &["site", "create", "north"]);
    succeed(&gateway, &["api-client", "create", "app", "--nothing"]);
    succeed(&gateway, &["mqtt", "allow", "ann", "--publish", "doors/#"]);
    succeed(&gateway, &["backup", "--complete", "box.tar"]);
    gateway.delete("/user/edge/users/bob").await.expect(204);
    gateway.put("/user/edge/users/ann", &json!({"password": NEW_PASSWORD})).await.expect(200);
    succeed(&gateway, &["user", "update", "ann", "--remove-roles", "ROLE_ALARM_READ"]);
    succeed(&gateway, &["mqtt", "revoke", "ann"]);
    succeed(&gateway, &["site", "revoke", "north"]);
    gateway.delete("/tidegate/v1/api-clients/app").await.expect(204);

    for _ in 0..2 {
        gateway.kill9();
        let output = succeed(&gateway, &["restore", "box.tar", "--data", "data", "--force"]);
        for text in ["stay deleted: edge/bob.", "stay deleted: app.", "stay revoked: north.", "tidegate user password"]
        {
            assert!(output.contains(text), "{output}");
        }
        gateway.start_process().await;
        for (name, password, status) in [("ann", NEW_PASSWORD, 200), ("ann", PASSWORD, 401), ("bob", PASSWORD, 401)] {
            gateway.get(DEVICES).user(name, password).await.expect(status);
        }
        gateway.get("/alarm/alarms").user("ann", NEW_PASSWORD).await.expect(403);
        gateway.get("/tidegate/v1/api-clients/app").await.expect(404);
        assert!(!succeed(&gateway, &["mqtt", "permissions"]).contains("doors/#"));
        assert_eq!(gateway.get("/tidegate/v1/sites/north").await.expect(200).json()["state"], "revoked");
    }
    let log = gateway.get("/tidegate/v1/audit?kind=user&action=delete").await.expect(200).json();
    assert_eq!(log["entries"].as_array().unwrap().len(), 1, "{log}");

    // The way in for an operator who does not know the newer password.
    gateway.stop().await;
    succeed(&gateway, &["user", "--data", "data", "update", "ann", "--add-roles", "ROLE_ALARM_READ"]);
    let reset = ["user", "--data", "data", "password", "ann"];
    assert!(gateway.command(&reset, &[("TIDEGATE_NEW_PASSWORD", PASSWORD)], "reset").await.0);
    gateway.start_process().await;
    gateway.get("/alarm/alarms").user("ann", PASSWORD).await.expect(200);
}
