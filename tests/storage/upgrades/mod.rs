//! Upgrading the databases of earlier releases.

mod inputs;
mod payload_units;
mod queues;
mod retention;
mod rule_units;
mod rules;
mod time_zone;

use std::fs::{self, File};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, UNIX_EPOCH};

use serde_json::{Value, json};
use sqlx::migrate::Migrator;
use sqlx::sqlite::{SqliteAutoVacuum, SqliteConnectOptions, SqliteJournalMode};
use sqlx::{AssertSqlSafe, ConnectOptions as _, Connection as _};

use crate::harness::{ChildProcess, Gateway, MockEndpoint, PASSWORD, eventually};
use crate::storage::database::run_check;
use crate::storage::history::sample::assert_passes_check;
use crate::storage::history::{MEASUREMENTS, compact, select_number};

/// The newest migration of version 1.0.0.
const FIRST_RELEASE_FORMAT: i64 = 12;

/// The rows that version 1.0.0 writes: objects of every kind, an uploaded script, a subscription, consumers with a
/// backlog that includes a held message, and a push consumer. `HASH` and `URI` are placeholders.
const FIRST_RELEASE_ROWS: &str = r#"
INSERT INTO user(tenant, name, hash, roles, profile) VALUES ('edge', 'admin', 'HASH', 'ROLE_INVENTORY_READ,ROLE_INVENTORY_ADMIN,ROLE_INVENTORY_CREATE,ROLE_IDENTITY_READ,ROLE_IDENTITY_ADMIN,ROLE_MEASUREMENT_READ,ROLE_MEASUREMENT_ADMIN,ROLE_EVENT_READ,ROLE_EVENT_ADMIN,ROLE_ALARM_READ,ROLE_ALARM_ADMIN,ROLE_DEVICE_CONTROL_READ,ROLE_DEVICE_CONTROL_ADMIN,ROLE_NOTIFICATION_2_ADMIN,ROLE_TENANT_STATISTICS_READ,ROLE_TENANT_MANAGEMENT_ADMIN,ROLE_USER_MANAGEMENT_ADMIN,ROLE_TIDEGATE_PLUGIN_ADMIN,ROLE_TIDEGATE_STREAM_ADMIN,ROLE_TIDEGATE_OPERATOR', '{"firstName":"Ann"}');
INSERT INTO managed_object(id, tenant, type, created, updated, body) VALUES
  (1000, 'edge', 'pump', 1793534400000, 1793534400000, CAST('"name":"pump 1","type":"pump","c8y_IsDevice":{},"owner":"admin"' AS BLOB)),
  (1001, 'edge', NULL, 1793534400000, 1793534400000, CAST('"name":"hall","owner":"admin"' AS BLOB));
INSERT INTO link(parent, kind, child) VALUES (1001, 1, 1000);
INSERT INTO external_id(tenant, type, value, object) VALUES ('edge', 'c8y_Serial', 'P-1', 1000);
INSERT INTO measurement(id, tenant, source, type, time, body) VALUES
  (1002, 'edge', 1000, 'c8y_Temperature', 1793534400000, CAST('"type":"c8y_Temperature","time":"2026-11-01T12:00:00.000Z","c8y_Temperature":{"T":{"value":21.5,"unit":"C"}}' AS BLOB));
INSERT INTO event(id, tenant, source, type, time, body, created, updated) VALUES
  (1003, 'edge', 1000, 'door', 1793534400000, CAST('"type":"door","text":"Open","time":"2026-11-01T12:00:00.000Z"' AS BLOB), 1793534400000, 1793534400000);
INSERT INTO alarm(id, tenant, source, type, time, first, count, created, updated, status, severity, body) VALUES
  (1004, 'edge', 1000, 'hot', 1793534400000, 1793534400000, 2, 1793534400000, 1793534400000, 'ACTIVE', 'MAJOR',
   CAST('"type":"hot","text":"Too hot","time":"2026-11-01T12:00:00.000Z","severity":"MAJOR","status":"ACTIVE"' AS BLOB));
INSERT INTO operation(id, tenant, source, type, time, status, body) VALUES
  (1005, 'edge', 1000, NULL, 1793534400000, 'PENDING', CAST('"description":"Restart","c8y_Restart":{},"status":"PENDING"' AS BLOB));
INSERT INTO plugin(tenant, name, version, world, language, digest, size, author, created, body) VALUES
  ('edge', 'hot', 1, 'filter', 'javascript', 'cd6ba74056d9a6d0154590c409f6c9c57c969616f71a70c356b11042ffe4f649', 76, 'admin', 1793534400000,
   CAST('(message, settings) => message.body.c8y_Temperature.T.value > settings.limit' AS BLOB));
INSERT INTO plugin_name(tenant, name, version) VALUES ('edge', 'hot', 1);
INSERT INTO subscription(id, tenant, source, body) VALUES
  (1006, 'edge', 1000, '{"id":1006,"context":"mo","source":1000,"subscription":"Sub1","non_persistent":false,"apis":["measurements"],"type_filter":"c8y_Temperature","fragments_to_copy":["c8y_Temperature"],"gap_messages":null,"filters":[{"plugin":"threshold","settings":{"value": "/c8y_Temperature/T/value", "above": 20}}],"transforms":[],"on_fault":"hold","canary":null,"rolled_back":null}');
INSERT INTO topic(id, tenant, name) VALUES (1, 'edge', 'Sub1');
INSERT INTO topic_setting(tenant, name, non_persistent, quota_bytes, ttl_seconds, on_full, gap_messages) VALUES
  ('edge', 'Sub1', 0, 1048576, NULL, 'evict-oldest', 1);
INSERT INTO consumer(id, topic, name, created) VALUES (1, 1, 'subA', 1793534400000), (2, 1, 'pushed', 1793534400000);
INSERT INTO cursor(consumer, hi, holes, settled, parked) VALUES (1, 4, '[2]', 1793534400000, 0), (2, 4, '[]', NULL, 0);
INSERT INTO push(id, tenant, topic, non_persistent, consumer, created, target) VALUES
  (1007, 'edge', 'Sub1', 0, 'pushed', 1793534400000, '{"headers":{"x-plant":"north"},"uri":"URI"}');
INSERT INTO msg(id, topic, slot, ts, held, body)
  SELECT value, 1, 24431, unixepoch() * 1000, iif(value = 5, '{"subscription":1006,"step":0,"api":"measurements","type":"c8y_Temperature","time":"2026-11-01T12:00:00.000Z"}', NULL),
    CAST('/edge/measurements/1000' || x'0a' || 'CREATE' || x'0a0a' || '{"id":"9","source":{"id":"1000"},"type":"c8y_Temperature","time":"2026-11-01T12:00:00.000Z","c8y_Temperature":{"T":{"value":' || (20 + value) || '}}}' AS BLOB)
  FROM json_each('[2,4,5]');
UPDATE meta SET v = 66536 WHERE k = 'object_id';
UPDATE meta SET v = 6 WHERE k = 'message_id';
"#;

/// Additional rows for later formats: the first format that has them, the SQL, the path that reads them, and a text
/// that the response must contain.
pub(crate) const LATER_ROWS: [(i64, &str, &str, &str); 6] = [
    (
        14,
        r#"INSERT INTO managed_object(id, tenant, type, created, updated, body) VALUES (1010, 'edge', 'text/plain', 1793534400000, 1793534400000,
             CAST('"name":"a.txt","type":"text/plain","c8y_IsBinary":"","contentType":"text/plain","length":5,"owner":"admin"' AS BLOB));
           INSERT INTO binary(id, owner, length) VALUES (1011, 1010, 5);
           INSERT INTO binary_piece(binary, number, bytes) VALUES (1011, 0, CAST('hello' AS BLOB));"#,
        "/inventory/binaries/1010",
        "hello",
    ),
    (
        17,
        r#"INSERT INTO new_device(tenant, id, status, token, owner, created, body) VALUES
             ('edge', 'imei-1', 'WAITING_FOR_CONNECTION', NULL, 'admin', 1793534400000, '{"customProperties":{}}');"#,
        "/devicecontrol/newDeviceRequests/imei-1",
        r#""status":"WAITING_FOR_CONNECTION""#,
    ),
    (
        18,
        r#"INSERT INTO stream(id, name, created, body) VALUES (1, 'weather', 1793534400000,
             '{"canRetain":true,"partitioner":{"kind":"topicLevel","topicLevel":1},"partitions":4,"retention":{"bytes":104857600,"seconds":86400}}');
           INSERT INTO stream_partition(id, stream, origin, number, next, saved, bytes) VALUES (1, 1, 'edge', 0, 0, 0, 0);
           INSERT INTO stream_record(id, seq, time, key, data) VALUES
             (1099511627776, 1, unixepoch() * 1000, x'0a130a0d0a0465646765120561646d696e100118011203612f62', x'0a023231');
           UPDATE meta SET v = 2 WHERE k = 'record_seq';
           UPDATE user SET roles = roles || ',ROLE_TIDEGATE_STREAM_DATA';"#,
        "/tidegate/v1/streams/weather/latest",
        r#""payload":"21""#,
    ),
    (
        19,
        r#"INSERT INTO api_client(id, generation, acl, key_hash, created) VALUES
             ('plant', 720091943, '[{"action":"subscribe","stream":"weather","topic":"a/+"}]', NULL, 1793534400000);"#,
        "/tidegate/v1/api-clients/plant",
        r#""hasKey":false"#,
    ),
    (
        20,
        r#"INSERT INTO ngsi_entity(id, tenant, name, body) VALUES (1012, 'edge', 'urn:ngsi-ld:Pump:1',
             '{"id":"urn:ngsi-ld:Pump:1","type":["https://uri.etsi.org/ngsi-ld/default-context/Pump"],"created":1793534400000,"modified":1793534400000,"attributes":[{"name":"https://uri.etsi.org/ngsi-ld/default-context/flow","instances":[{"type":"Property","value":3,"created":1793534400000,"modified":1793534400000}]}]}');
           INSERT INTO ngsi_type(tenant, type, entity) VALUES ('edge', 'https://uri.etsi.org/ngsi-ld/default-context/Pump', 1012);"#,
        "/ngsi-ld/v1/entities?local=true",
        r#""value":3"#,
    ),
    (24, "INSERT INTO ngsi_type(tenant, type, entity) VALUES ('edge', '', 1012);", "/ngsi-ld/v1/types", r#"["Pump"]"#),
];

/// Starts a gateway that may push to 127.0.0.1, and the endpoint of its push consumer.
async fn start_with_endpoint(config: &str) -> (Gateway, MockEndpoint) {
    let gateway =
        Gateway::with_config(&format!("[push]\nallowed_networks = '127.0.0.1'\nretry_seconds = 1\n{config}")).await;
    (gateway, MockEndpoint::start().await)
}

async fn migrations() -> Migrator {
    Migrator::new(Path::new(repository_root!()).join("migrations")).await.unwrap()
}

/// Stops the gateway, and replaces its database with one whose newest migration is `format`.
async fn install_old_database(gateway: &mut Gateway, endpoint: &MockEndpoint, format: i64) {
    gateway.stop().await;
    write_old_database(gateway, &endpoint.url("/in"), format).await;
}

/// Replaces the database of a stopped gateway with one of `format`, whose push consumer sends to `push_url`.
pub(crate) async fn write_old_database(gateway: &Gateway, push_url: &str, format: i64) {
    let mut rows = FIRST_RELEASE_ROWS.replace("URI", push_url);
    LATER_ROWS.iter().filter(|(since, ..)| *since <= format).for_each(|(_, sql, ..)| rows.push_str(sql));
    write_database(gateway, format, &rows).await;
}

/// Replaces the database of a stopped gateway. In `rows`, `HASH` stands for the hash of the administrator's password,
/// and `'ROLES'` for the administrator's roles.
pub(crate) async fn write_database(gateway: &Gateway, format: i64, rows: &str) {
    let mut database = gateway.database().await;
    let admin = sqlx::query_as("SELECT hash, roles FROM user WHERE name = 'admin'");
    let (hash, roles): (String, String) = admin.fetch_one(&mut database).await.unwrap();
    database.close().await.unwrap();
    let rows = rows.replace("'ROLES'", &format!("'{roles}'")).replace("HASH", &hash);
    let file = gateway.data_dir().join("tidegate.db");
    fs::remove_file(&file).unwrap();
    let options = SqliteConnectOptions::new().filename(file).create_if_missing(true);
    let options = options.auto_vacuum(SqliteAutoVacuum::Incremental).journal_mode(SqliteJournalMode::Wal);
    let mut database = options.connect().await.unwrap();
    let mut all = migrations().await;
    all.migrations.to_mut().retain(|one| one.version <= format);
    all.run(&mut database).await.unwrap();
    sqlx::raw_sql(AssertSqlSafe(rows)).execute(&mut database).await.unwrap();
    database.close().await.unwrap();
}

fn temperature(message: &Value) -> f64 {
    message["c8y_Temperature"]["T"]["value"].as_f64().unwrap_or_else(|| panic!("no temperature in {message}"))
}

/// Asserts that all data from [`install_old_database`] is intact, and that delivery continues.
async fn assert_data_is_intact(gateway: &Gateway, endpoint: &mut MockEndpoint, format: i64) {
    let get = async |path: &str| gateway.get(path).await.expect(200).json();
    assert_eq!(get("/inventory/managedObjects/1000").await["name"], "pump 1");
    let asset = get("/inventory/managedObjects/1001").await["childAssets"]["references"][0].clone();
    assert_eq!(asset["managedObject"]["id"], "1000");
    assert_eq!(get("/identity/externalIds/c8y_Serial/P-1").await["managedObject"]["id"], "1000");
    assert_eq!(get("/inventory/managedObjects?text=pump").await["managedObjects"][0]["id"], "1000");
    assert_eq!(temperature(&get("/measurement/measurements?source=1000").await["measurements"][0]), 21.5);
    assert_eq!(get("/event/events?source=1000").await["events"][0]["text"], "Open");
    assert_eq!(get("/alarm/alarms?source=1000").await["alarms"][0]["count"], 2);
    assert_eq!(get("/devicecontrol/operations?deviceId=1000").await["operations"][0]["status"], "PENDING");
    assert_eq!(get("/user/currentUser").await["firstName"], "Ann");
    assert_eq!(get("/tidegate/v1/topics/persistent/Sub1").await["settings"]["quotaBytes"], 1 << 20);
    for (_, _, path, found) in LATER_ROWS.iter().filter(|(since, ..)| *since <= format) {
        let response = gateway.get(path).await.expect(200).text();
        assert!(response.contains(found), "{found} is not in {response}");
    }
    assert_eq!(get("/tidegate/v1/plugins/hot").await["versions"][0]["language"], "javascript");
    eventually("the held message is processed", async || {
        let topic = get("/tidegate/v1/topics/persistent/Sub1").await;
        (topic["figures"]["heldMessages"] == 0).then_some(())
    })
    .await;
    for value in [19, 30] {
        let time = "2026-11-01T12:00:00.000Z";
        let measurement = json!({
            "source": {"id": "1000"}, "type": "c8y_Temperature", "time": time, "c8y_Temperature": {"T": {"value": value}},
        });
        gateway.post_measurement(&measurement).await.expect(201);
    }
    let mut consumer = gateway.consumer("Sub1", "subA").await;
    let frames = consumer.take(4).await;
    let values: Vec<_> = frames.iter().map(|frame| temperature(&frame.json())).collect();
    assert_eq!(values, [22.0, 24.0, 25.0, 30.0]);
    consumer.close().await;
    let pushed = endpoint.take(3).await;
    assert_eq!(pushed.iter().map(|one| temperature(&one.json())).collect::<Vec<_>>(), [24.0, 25.0, 30.0]);
    assert_eq!(pushed[0].header("x-plant"), "north");
}

#[tokio::test]
async fn every_earlier_format_is_upgraded_without_loss() {
    let formats: Vec<_> =
        migrations().await.iter().map(|one| one.version).filter(|one| *one >= FIRST_RELEASE_FORMAT).collect();
    assert!(formats.len() > 1);
    for format in formats {
        let (mut gateway, mut endpoint) = start_with_endpoint("").await;
        install_old_database(&mut gateway, &endpoint, format).await;
        gateway.start_process().await;
        assert_data_is_intact(&gateway, &mut endpoint, format).await;
        gateway.stop().await;
        let data = gateway.data_dir().into_os_string().into_string().unwrap();
        let (is_intact, found, stderr) = run_check(&gateway, &["--data", &data]).await;
        assert!(is_intact, "{format}: {found}{stderr}");
    }
}

#[tokio::test]
async fn damaged_database_of_every_format_is_recovered_without_loss() {
    for format in migrations().await.iter().map(|one| one.version).filter(|one| *one >= FIRST_RELEASE_FORMAT) {
        let (mut gateway, mut endpoint) = start_with_endpoint("").await;
        install_old_database(&mut gateway, &endpoint, format).await;
        let file = gateway.data_dir().join("tidegate.db");
        let mut content = fs::read(&file).unwrap();
        // The file header and the pointer map.
        content[..100].fill(0);
        content[4096..8192].fill(0);
        fs::write(&file, content).unwrap();
        crate::storage::recover::recover(&gateway).await;
        assert_eq!(read_format(&file).await, format);
        gateway.start_process().await;
        assert_data_is_intact(&gateway, &mut endpoint, format).await;
    }
}

/// The newest migration of each released version.
const RELEASED_FORMATS: [i64; 5] = [FIRST_RELEASE_FORMAT, 20, 30, 44, 54];

/// 600 measurements of two sources over four days, out of order, with several shapes, number spellings and offsets.
const OLD_HISTORY: &str = r#"
WITH RECURSIVE n(i, seconds) AS (
  VALUES (0, 1790000000) UNION ALL SELECT i + 1, 1790000000 + (i + 1) * 7 % 600 * 577 FROM n WHERE i < 599)
INSERT INTO measurement(id, tenant, source, type, time, body)
SELECT 2000 + i, 'edge', 1000 + i % 2, 't' || (i % 3), seconds * 1000, CAST(printf(
  '"type":"t%d","time":"%s","c8y_Temperature":{"T":{"value":%s,"unit":"C"}}%s', i % 3,
  iif(i % 5, strftime('%FT%T.000Z', seconds, 'unixepoch'), strftime('%FT%T+02:00', seconds + 7200, 'unixepoch')),
  printf(CASE i % 7 WHEN 0 THEN '%.2f' WHEN 1 THEN '%.3e' ELSE '%g' END, i / 4.0 - 20),
  iif(i % 11, '', ',"note":"caf\u00e9 ' || i || '"')) AS BLOB)
FROM n;
"#;

async fn history_responses(gateway: &Gateway) -> Vec<String> {
    let range = "dateFrom=2026-09-22T10:00:00Z&dateTo=2026-09-24T10:00:00Z";
    let paths = [
        format!("{MEASUREMENTS}?pageSize=2000&withTotalElements=true"),
        format!("{MEASUREMENTS}?source=1000&type=t1&currentPage=3&withTotalPages=true"),
        format!("{MEASUREMENTS}?source=1001&{range}&revert=true&pageSize=100"),
        format!("{MEASUREMENTS}/series?source=1000&{range}&aggregationType=HOURLY"),
        format!("{MEASUREMENTS}/1002"),
        format!("{MEASUREMENTS}/2330"),
        "/inventory/managedObjects/1000/supportedSeries".to_owned(),
    ];
    let mut responses = Vec::new();
    for path in paths {
        responses.push(gateway.get(&path).await.expect(200).text());
    }
    responses
}

#[tokio::test]
async fn history_of_each_release_is_sealed_without_changing_a_response() {
    for format in RELEASED_FORMATS {
        let (mut gateway, mut endpoint) = start_with_endpoint("").await;
        install_old_database(&mut gateway, &endpoint, format).await;
        let mut database = gateway.database().await;
        sqlx::raw_sql(OLD_HISTORY).execute(&mut database).await.unwrap();
        let bodies = sqlx::query_scalar("SELECT CAST(body AS TEXT) FROM measurement ORDER BY time DESC, id DESC");
        let bodies: Vec<String> = bodies.fetch_all(&mut database).await.unwrap();
        database.close().await.unwrap();

        gateway.start_process().await;
        let unsealed = history_responses(&gateway).await;
        // The start has sealed nothing, so it is not delayed by a long history.
        assert_eq!(compact(&gateway).await["sealed"], 601, "{format}");
        assert_eq!(select_number(&gateway, "SELECT count(*) FROM measurement").await, 0, "{format}");
        gateway.restart().await;
        let sealed = history_responses(&gateway).await;
        assert_eq!(sealed, unsealed, "{format}");
        let mut rest = &*sealed[0];
        for body in bodies {
            (_, rest) = rest.split_once(&body).unwrap_or_else(|| panic!("{format}: {body} has changed"));
        }
        assert_data_is_intact(&gateway, &mut endpoint, format).await;
        assert_passes_check(&gateway).await;
    }
}

const BACKUP_CONFIG: &str = "[store]\nbackup_before_upgrade = true\n";

/// The pre-upgrade backups in the data directory.
fn backup_copies(gateway: &Gateway) -> Vec<PathBuf> {
    let files = fs::read_dir(gateway.data_dir()).unwrap().map(|file| file.unwrap().path());
    files.filter(|file| file.file_name().unwrap().to_str().unwrap().starts_with("before-upgrade-0")).collect()
}

/// The newest migration of a database that is not in use.
async fn read_format(file: &Path) -> i64 {
    let mut database = SqliteConnectOptions::new().filename(file).connect().await.unwrap();
    let sql = "SELECT max(version) FROM _sqlx_migrations";
    let format = sqlx::query_scalar(sql).fetch_one(&mut database).await.unwrap();
    database.close().await.unwrap();
    format
}

#[tokio::test]
async fn backup_before_upgrade_can_be_restored() {
    let (mut gateway, mut endpoint) = start_with_endpoint("").await;
    assert_eq!(backup_copies(&gateway).len(), 0, "there was nothing to copy");
    install_old_database(&mut gateway, &endpoint, FIRST_RELEASE_FORMAT).await;
    fs::write(gateway.data_dir().join("before-upgrade-0009.db"), "of an earlier upgrade").unwrap();
    let operator_file = gateway.data_dir().join("before-upgrade-mine.db");
    fs::write(&operator_file, "of the operator").unwrap();
    gateway.start_process().await;
    assert!(operator_file.exists());
    let copy = gateway.data_dir().join("before-upgrade-0012.db");
    assert_eq!(backup_copies(&gateway), [copy.as_path()], "the older backup is deleted");
    assert_eq!(fs::metadata(&copy).unwrap().permissions().mode() & 0o777, 0o600);
    let stderr = gateway.stderr();
    assert!(stderr.contains(&format!("{} is a copy from before the upgrade", copy.display())), "{stderr}");
    let (is_intact, found, stderr) = run_check(&gateway, &[copy.to_str().unwrap()]).await;
    assert!(is_intact, "{found}{stderr}");
    assert_data_is_intact(&gateway, &mut endpoint, FIRST_RELEASE_FORMAT).await;
    gateway.restart().await;
    assert_eq!(read_format(&copy).await, FIRST_RELEASE_FORMAT, "a start without an upgrade makes no new backup");

    gateway.stop().await;
    File::open(&copy).unwrap().set_modified(UNIX_EPOCH + Duration::from_secs(1_700_000_000)).unwrap();
    let (succeeded, output, error) = gateway.run(&["restore", copy.to_str().unwrap(), "--data", "data", "--force"], "");
    assert!(succeeded && output.contains("dated 2023-11-14T22:13:20"), "{output}{error}");
    assert_eq!(read_format(&gateway.data_dir().join("tidegate.db")).await, FIRST_RELEASE_FORMAT);
    // The current binary stands in for the earlier release.
    gateway.start_process().await;
    assert_data_is_intact(&gateway, &mut endpoint, FIRST_RELEASE_FORMAT).await;
}

#[tokio::test]
async fn offline_command_announces_that_it_upgrades_the_database() {
    let (mut gateway, endpoint) = start_with_endpoint("").await;
    install_old_database(&mut gateway, &endpoint, FIRST_RELEASE_FORMAT).await;
    for upgrades in [true, false] {
        let (succeeded, _, error) = gateway.run(&["user", "list", "--data", "data"], "");
        assert!(succeeded, "{error}");
        assert_eq!(error.contains("upgraded the database"), upgrades, "{error}");
    }
}

#[tokio::test]
async fn upgrade_goes_on_without_space_for_the_default_copy() {
    let (mut gateway, endpoint) = start_with_endpoint("").await;
    install_old_database(&mut gateway, &endpoint, FIRST_RELEASE_FORMAT).await;
    gateway.set_env("TIDEGATE_STORE__RESERVE_BYTES", &(1u64 << 40).to_string());
    gateway.start_process().await;
    assert!(gateway.stderr().contains("upgraded without a copy"), "{}", gateway.stderr());
    assert_eq!(backup_copies(&gateway).len(), 0);
}

#[tokio::test]
async fn upgrade_is_refused_without_space_for_the_backup() {
    let (mut gateway, endpoint) = start_with_endpoint(BACKUP_CONFIG).await;
    install_old_database(&mut gateway, &endpoint, FIRST_RELEASE_FORMAT).await;
    let assert_refused = async |before: &str, reserve_bytes: u64, reason: &str| {
        let mut command = Command::new("sh");
        command.args(["-c", &format!("{before} exec \"$0\" \"$@\""), crate::harness::binary()]);
        command.args(gateway.serve_arguments());
        let env = [("TIDEGATE_STORE__RESERVE_BYTES".to_owned(), reserve_bytes.to_string())];
        let mut program =
            ChildProcess::spawn_command(command, &env, &gateway.path("."), reason.split(' ').next().unwrap());
        let status = program.wait().await;
        let stderr = program.stderr();
        assert_eq!(status.code(), Some(1), "{stderr}");
        assert_eq!(stderr.trim_end().lines().count(), 1, "expected a single line, got:\n{stderr}");
        for part in ["was not upgraded", reason, "set store.backup_before_upgrade = false"] {
            assert!(stderr.contains(part), "{part:?} is not in {stderr:?}");
        }
        assert_eq!(
            (read_format(&gateway.data_dir().join("tidegate.db")).await, backup_copies(&gateway).len()),
            (FIRST_RELEASE_FORMAT, 0)
        );
        assert!(!gateway.data_dir().join("backup.tmp").exists());
    };
    assert_refused("", 1 << 40, "bytes of free space next to the database, ").await;
    // Simulate a disk that fills up during the copy: no file may exceed 50 KiB (100 KiB with some shells).
    assert_refused("ulimit -f 100;", 0, "disk is not writable").await;
    gateway.start_process().await;
    assert_eq!(backup_copies(&gateway).len(), 1);
}

// The backup is created atomically, and is not overwritten by a backup of a partly migrated database.
#[cfg(debug_assertions)]
#[tokio::test]
async fn crash_during_an_upgrade_keeps_the_original_backup() {
    let (mut gateway, mut endpoint) = start_with_endpoint(BACKUP_CONFIG).await;
    install_old_database(&mut gateway, &endpoint, FIRST_RELEASE_FORMAT).await;
    let copy = gateway.data_dir().join("before-upgrade-0012.db");
    let start_and_crash = async |at: &str| {
        let env = [("TIDEGATE_FAULT", at), ("TIDEGATE_ADMIN_PASSWORD", PASSWORD)];
        let env = env.map(|(name, value)| (name.to_owned(), value.to_owned()));
        let mut program = ChildProcess::spawn(&gateway.serve_arguments(), &env, &gateway.path("."), "killed");
        let status = eventually("the crash", async || program.exit_status()).await;
        assert_eq!(status.code(), None, "{}", program.stderr());
    };
    start_and_crash("kill-at:upgrade-copy").await;
    assert_eq!(backup_copies(&gateway).len(), 0);
    assert_eq!(read_format(&gateway.data_dir().join("tidegate.db")).await, FIRST_RELEASE_FORMAT);
    start_and_crash("kill-at:migration:3").await;
    assert!(read_format(&gateway.data_dir().join("tidegate.db")).await > FIRST_RELEASE_FORMAT);
    start_and_crash("kill-at:migration:2").await;
    gateway.start_process().await;
    assert_eq!(backup_copies(&gateway), [copy.as_path()]);
    assert_eq!(read_format(&copy).await, FIRST_RELEASE_FORMAT);
    assert_data_is_intact(&gateway, &mut endpoint, FIRST_RELEASE_FORMAT).await;
}
