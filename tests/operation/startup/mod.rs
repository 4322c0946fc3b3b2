//! Startup and shutdown, and their errors.

mod all_errors;
mod compile_priority;
mod kafka_settings;
mod list_settings;

use std::fs;
use std::io::Write as _;
use std::path::Path;
use std::process::{Command, Stdio};

use serde_json::{Value, json};
use sqlx::migrate::Migrator;
use sqlx::sqlite::{SqliteAutoVacuum, SqliteConnectOptions, SqliteConnection, SqliteJournalMode};
use sqlx::{AssertSqlSafe, ConnectOptions as _, Connection as _};

use crate::harness::{ChildProcess, Gateway, PASSWORD, eventually, measurement, measurement_subscription, value_of};
use crate::storage::database::run_check;

/// Runs a command that must fail, and returns its standard error.
async fn run_failing(gateway: &Gateway, arguments: &[String], name: &str) -> String {
    let mut program = ChildProcess::spawn(arguments, &[], &gateway.path("."), name);
    let status = program.wait().await;
    assert!(!status.success(), "{arguments:?} ended with {status}");
    program.stderr()
}

/// Like [`run_failing`], and asserts that the error is a single line.
async fn one_line_error(gateway: &Gateway, arguments: &[String], name: &str) -> String {
    let error = run_failing(gateway, arguments, name).await;
    assert_eq!(error.trim_end().lines().count(), 1, "expected a single line, got:\n{error}");
    error
}

/// The value of `name` in a printed `export` line.
fn exported(text: &str, name: &str) -> String {
    let rest = text.split_once(&format!("{name}=")).unwrap_or_else(|| panic!("no {name} in:\n{text}")).1;
    rest.split_whitespace().next().unwrap().to_owned()
}

// The first start creates the database, the tenant `edge` and the user `admin`. It prints the password once, with
// commands to paste.
#[tokio::test]
async fn only_the_first_start_prints_the_password() {
    let mut gateway = Gateway::builder().without_password().start().await;
    let first = gateway.stdout();
    assert_eq!(exported(&first, "TIDEGATE_URL"), format!("http://{}", gateway.addr));
    assert_eq!(exported(&first, "TIDEGATE_USER"), "edge/admin");
    let password = exported(&first, "TIDEGATE_PASSWORD");
    assert!(password.len() >= 16, "{password}");
    assert!(first.contains("/console/") && first.contains(" import mosquitto "), "{first}");
    gateway.get("/metrics").user("edge/admin", &password).await.expect(200);
    gateway.get("/metrics").user("edge/admin", PASSWORD).await.expect(401);
    assert!(!gateway.stderr().contains(&password), "the log shows the password");

    gateway.restart().await;
    let second = gateway.stdout();
    assert!(second.contains(&gateway.addr.to_string()), "{second}");
    assert!(!second.contains("PASSWORD") && !second.contains(&password), "{second}");
    gateway.get("/metrics").user("edge/admin", &password).await.expect(200);
}

#[tokio::test]
async fn admin_password_variable_applies_only_once_and_is_not_printed() {
    let mut gateway = Gateway::start().await;
    assert!(!gateway.stdout().contains(PASSWORD));
    gateway.get("/metrics").await.expect(200);
    gateway.stop().await;
    let other = vec![("TIDEGATE_ADMIN_PASSWORD".to_owned(), "another one".to_owned())];
    let _program = ChildProcess::spawn(&gateway.serve_arguments(), &other, &gateway.path("."), "other");
    crate::harness::eventually("the gateway responds", async || gateway.get("/health/ready").send().await.ok()).await;
    gateway.get("/metrics").await.expect(200);
}

// The ready file is JSON with the bound addresses, written atomically.
#[tokio::test]
async fn ready_file_names_the_bound_addresses() {
    let gateway = Gateway::start().await;
    let ready: Value = serde_json::from_slice(&fs::read(gateway.path("ready.json")).unwrap()).unwrap();
    let mqtt = gateway.listener_addr("mqtt").to_string();
    assert_eq!(ready, serde_json::json!({"http": gateway.addr.to_string(), "mqtt": mqtt}));
    assert_ne!(gateway.addr.port(), 0);
    let neighbours: Vec<_> = fs::read_dir(gateway.path(".")).unwrap().map(|entry| entry.unwrap().file_name()).collect();
    assert!(neighbours.iter().all(|name| !name.to_string_lossy().contains("tmp")), "{neighbours:?}");
}

// A clean shutdown stops accepting connections, drains, closes consumers with code 1001, checkpoints, and exits with 0.
#[tokio::test]
async fn sigterm_and_sigint_close_consumers_with_1001_and_exit_0() {
    let mut gateway = Gateway::start().await;
    let device = gateway.device("pump").await;
    gateway.subscribe(&measurement_subscription("Sub1", &device)).await;
    for signal in ["TERM", "INT"] {
        let mut consumer = gateway.consumer("Sub1", "subA").await;
        gateway.measure(&device, "t", 1).await;
        consumer.receive().await;
        gateway.signal(signal);
        assert_eq!(consumer.wait_for_close().await, Some(1001), "SIG{signal}");
        gateway.wait_for_exit().await;
        assert!(!gateway.data_dir().join("tidegate.db-wal").exists(), "the write-ahead log was not removed");
        gateway.start_process().await;
    }
}

#[tokio::test]
async fn sighup_without_https_changes_nothing() {
    let gateway = Gateway::start().await;
    gateway.signal("HUP");
    eventually("the signal is logged", async || gateway.stderr().contains("SIGHUP has no effect").then_some(())).await;
    gateway.get("/health/ready").await.expect(200);
}

#[tokio::test]
async fn data_directory_and_port_cannot_be_used_twice() {
    let gateway = Gateway::start().await;
    let error = one_line_error(&gateway, &gateway.serve_arguments(), "second").await;
    assert!(error.contains("in use by another gateway"), "{error}");

    let elsewhere = gateway.path("elsewhere").into_os_string().into_string().unwrap();
    let http = gateway.addr.to_string();
    let arguments = ["serve", "--data", &elsewhere, "--http", &http].map(str::to_owned);
    let error = one_line_error(&gateway, &arguments, "third").await;
    assert!(error.contains(&http) && error.contains("in use") && error.contains("choose another port"), "{error}");

    gateway.get("/health/ready").await.expect(200);
}

// `check` reads the file without locks while there is no WAL, as is the case just before a gateway starts.
#[tokio::test]
async fn check_during_startup_reports_no_false_damage() {
    let mut gateway = Gateway::start().await;
    let device = gateway.device("pump").await;
    let many = json!({"measurements": vec![measurement(&device, "t", 1); 200]});
    let file = gateway.data_dir().join("tidegate.db").into_os_string().into_string().unwrap();
    for round in 0..5 {
        gateway.stop().await;
        let directory = gateway.path(".");
        let arguments = ["check", &file];
        let mut checks: Vec<_> =
            (0..3).map(|at| ChildProcess::spawn(&arguments, &[], &directory, &format!("check{round}{at}"))).collect();
        gateway.start_process().await;
        checks.push(ChildProcess::spawn(&arguments, &[], &directory, &format!("check{round}")));
        for mut program in checks {
            while program.exit_status().is_none() {
                gateway.post("/measurement/measurements", &many).await.expect(201);
            }
            assert!(
                program.stdout().ends_with("passed the integrity check\n"),
                "{}{}",
                program.stdout(),
                program.stderr()
            );
        }
    }
}

#[tokio::test]
async fn unknown_setting_error_suggests_the_nearest_key() {
    let mut gateway = Gateway::start().await;
    gateway.stop().await;
    fs::write(gateway.path("config.toml"), "[consumer]\nwindwo = 10\n").unwrap();
    let error = one_line_error(&gateway, &gateway.serve_arguments(), "key").await;
    assert!(error.contains("consumer.windwo") && error.contains("consumer.window"), "{error}");
    fs::write(gateway.path("config.toml"), "[consumer\n").unwrap();
    let error = run_failing(&gateway, &gateway.serve_arguments(), "syntax").await;
    assert!(error.contains("not valid TOML"), "{error}");
}

#[tokio::test]
async fn health_is_public_and_metrics_are_not() {
    let gateway = Gateway::start().await;
    gateway.get("/health/live").anonymous().await.expect(200);
    gateway.get("/health/ready").anonymous().await.expect(200);
    gateway.get("/metrics").anonymous().await.expect_error(401, "Bad credentials");
}

// Compiled components are cached by digest and engine.
#[tokio::test]
async fn second_start_compiles_nothing() {
    let mut gateway = Gateway::builder().cold_cache().start().await;
    assert!(gateway.metric("tidegate_plugin_compilations_total").await >= 2.0);
    gateway.restart().await;
    assert_eq!(gateway.metric("tidegate_plugin_compilations_total").await, 0.0);
    let device = gateway.device("pump").await;
    gateway.subscribe(&crate::harness::typed_subscription("Sub1", &device, "'t'")).await;
    assert_eq!(gateway.metric("tidegate_plugin_compilations_total").await, 0.0);
}

// Plugins are compiled in a child process with resource limits.
#[tokio::test]
async fn compiler_child_process_reports_errors() {
    let gateway = Gateway::builder().cold_cache().start().await;
    // The gateway accepted the child's output, so both use the same engine configuration.
    assert!(gateway.metric("tidegate_plugin_compilations_total").await >= 2.0);
    for (wasm, expected) in [(&b"\0asm\x01\0\0\0"[..], "component"), (b"(not wasm", "expected")] {
        let mut child = Command::new(crate::harness::binary())
            .args(["compile-plugin", "--stack-bytes", "262144", "--seconds", "60", "--bytes", "1073741824"])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        child.stdin.take().unwrap().write_all(wasm).unwrap();
        let output = child.wait_with_output().unwrap();
        let text = String::from_utf8_lossy(&output.stderr);
        assert!(!output.status.success() && output.stdout.is_empty() && text.contains(expected), "{text}");
    }
}

/// Replaces the stopped gateway's database with one that has only the first `migrations` migrations.
async fn create_old_database(gateway: &Gateway, migrations: usize) -> SqliteConnection {
    for end in ["", "-wal", "-shm"] {
        let _ = fs::remove_file(gateway.data_dir().join(format!("tidegate.db{end}")));
    }
    let options = SqliteConnectOptions::new().filename(gateway.data_dir().join("tidegate.db")).create_if_missing(true);
    let options = options.auto_vacuum(SqliteAutoVacuum::Incremental).journal_mode(SqliteJournalMode::Wal);
    let mut database = options.connect().await.unwrap();
    let all = Path::new(repository_root!()).join("migrations");
    let mut first = Migrator::new(all).await.unwrap();
    first.migrations.to_mut().truncate(migrations);
    first.run(&mut database).await.unwrap();
    database
}

// Migration 0012 temporarily needs extra space.
#[tokio::test]
async fn full_database_keeps_its_deletion_reserve_after_an_upgrade() {
    const ROWS: u64 = 300_000;
    const MEASUREMENTS: &str = "/measurement/measurements";
    let mut gateway = Gateway::start().await;
    gateway.stop().await;
    let mut database = create_old_database(&gateway, 11).await;
    sqlx::raw_sql(AssertSqlSafe(format!(
        r#"INSERT INTO managed_object VALUES (1000, 'edge', 't', 1, 1, CAST('"name":"pump","owner":"admin"' AS BLOB));
           WITH RECURSIVE n(i) AS (VALUES (1) UNION ALL SELECT i + 1 FROM n WHERE i < {ROWS})
           INSERT INTO measurement SELECT 100000 + i, 'edge', 1000, 't', unixepoch() * 1000 + i, CAST('"type":"t"' AS BLOB) FROM n;
           UPDATE meta SET v = 1000000 WHERE k = 'object_id'; UPDATE meta SET v = 3 WHERE k = 'message_id';"#
    )))
    .execute(&mut database)
    .await
    .unwrap();
    database.close().await.unwrap();
    let data = gateway.data_dir().into_os_string().into_string().unwrap();
    let (is_intact, found, stderr) = run_check(&gateway, &["--data", &data]).await;
    assert!(is_intact, "{found}{stderr}");
    let file = gateway.data_dir().join("tidegate.db");
    let max_bytes = fs::metadata(&file).unwrap().len() + 40 * 4096;
    gateway.set_env("TIDEGATE_STORE__MAX_BYTES", &max_bytes.to_string());
    gateway.start_process().await;
    for count in [1000, 100, 10, 1] {
        let all = json!({"measurements": vec![measurement("1000", "t", 1); count]});
        while gateway.post(MEASUREMENTS, &all).await.status == 201 {}
    }
    for id in 100_001..=100_300 {
        gateway.delete(&format!("{MEASUREMENTS}/{id}")).await.expect(204);
    }
    gateway.stop().await;
    let length = fs::metadata(&file).unwrap().len();
    assert!(length <= max_bytes + (4 << 20), "{length}, {max_bytes}");
}

// After migrating, the first release's data is intact and its backlog is delivered.
#[tokio::test]
async fn database_of_the_first_release_opens() {
    let mut gateway = Gateway::start().await;
    gateway.stop().await;
    let mut database = create_old_database(&gateway, 1).await;
    sqlx::raw_sql(
        r#"INSERT INTO managed_object VALUES (1000, 'edge', 't', 1, 1, CAST('"name":"pump","owner":"admin"' AS BLOB));
           INSERT INTO measurement VALUES (1002, 'edge', 1000, 't', 1, CAST('"type":"t","time":"1970-01-01T00:00:00.001Z"' AS BLOB));
           INSERT INTO subscription VALUES (1001, 'edge', 1000, '{"id":1001,"context":"mo","source":1000,"subscription":"Sub1"}');
           INSERT INTO topic VALUES (1, 'edge', 'Sub1');
           INSERT INTO consumer VALUES (1, 1, 'subA', 0);
           INSERT INTO cursor VALUES (1, 2, '[]');
           INSERT INTO msg VALUES (1, 1, unixepoch() * 1000, CAST('/edge/measurements/1000' || x'0a' || 'CREATE' || x'0a0a' || '{"n":1}' AS BLOB)),
             (2, 1, unixepoch() * 1000, CAST('/edge/measurements/1000' || x'0a' || 'CREATE' || x'0a0a' || '{"n":2}' AS BLOB));
           UPDATE meta SET v = 66536 WHERE k = 'object_id'; UPDATE meta SET v = 3 WHERE k = 'message_id';"#,
    )
    .execute(&mut database)
    .await
    .unwrap();
    database.close().await.unwrap();
    gateway.start_process().await;
    let mut consumer = gateway.consumer("Sub1", "subA").await;
    assert_eq!(consumer.receive().await.json()["n"], 2);
    assert_eq!(gateway.get("/inventory/managedObjects/1000").await.expect(200).json()["name"], "pump");
    let found = gateway.get("/inventory/managedObjects?text=pumps&query=name+eq+'P*'").await.expect(200).json();
    assert_eq!(found["managedObjects"][0]["id"], "1000");
    let measurements = gateway.get("/measurement/measurements?source=1000").await.expect(200).json();
    assert_eq!(measurements["measurements"][0]["id"], "1002");
    let subscription = gateway.get("/notification2/subscriptions/1001").await.expect(200).json();
    assert_eq!(subscription["nonPersistent"], false);
    gateway.measure("1000", "t", 3).await;
    assert_eq!(value_of(&consumer.receive().await.json()), 3);
}
