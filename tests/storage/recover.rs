//! `tidegate recover`: saving the readable rows of a damaged database.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::hash::{DefaultHasher, Hasher as _};
use std::os::unix::fs::{FileExt as _, MetadataExt as _, chown};
use std::path::{Path, PathBuf};

use rusqlite::Connection;
use rusqlite::types::Value as Column;
use serde_json::json;

use crate::harness::{Gateway, eventually, measurement_subscription, value_of};

const PAGE_BYTES: u64 = 4096;
const STREAM: &str = "/tidegate/v1/streams/weather";
/// Enough for a tree of three levels, and a second page of the pointer map.
const MEASUREMENTS: usize = 2500;
const MESSAGES: u64 = 60;

/// Adds measurements, and events that need overflow pages. Deleted measurements stay behind on free pages.
const BULK_SQL: &str = r#"
WITH RECURSIVE n(i) AS (VALUES (1) UNION ALL SELECT i + 1 FROM n WHERE i < 2640)
INSERT INTO measurement(id, tenant, source, type, time, body)
SELECT 100000 + i, 'edge', (SELECT min(id) FROM managed_object), 'bulk', 1793534400000 + i,
  CAST('"type":"bulk","c8y_Bulk":{"B":{"value":' || i || '}},"padding":"' || hex(zeroblob(450)) || '"' AS BLOB) FROM n;
WITH RECURSIVE n(i) AS (VALUES (1) UNION ALL SELECT i + 1 FROM n WHERE i < 60)
INSERT INTO event(id, tenant, source, type, time, created, updated, body)
SELECT 200000 + i, 'edge', (SELECT min(id) FROM managed_object), 'bulk', i, -i, i << 40,
  CAST('"type":"bulk","text":"' || hex(zeroblob(100 * i)) || '"' AS BLOB) FROM n;
DELETE FROM measurement WHERE id BETWEEN 101001 AND 101200;
UPDATE meta SET v = 300000 WHERE k = 'object_id';
"#;

/// A stopped gateway with data of every kind, and an undamaged copy of its database.
struct RecoveryFixture {
    gateway: Gateway,
    device: String,
    original: Connection,
}

impl RecoveryFixture {
    async fn new() -> Self {
        let (mut gateway, device) = start_with_backlog().await;
        let serial = json!({"externalId": "P-1", "type": "c8y_Serial"});
        gateway.post(&format!("/identity/globalIds/{device}/externalIds"), &serial).await.expect(201);
        let child = json!({"managedObject": {"id": gateway.device("valve").await}});
        gateway.post(&format!("/inventory/managedObjects/{device}/childDevices"), &child).await.expect(201);
        gateway.put(STREAM, &json!({})).await.expect(201);
        for number in 0..40 {
            let record =
                json!({"key": format!("k{}", number % 4), "payload": format!("{number:0300}"), "retained": true});
            gateway.post(&format!("{STREAM}/records"), &record).await.expect(201);
        }
        gateway.post("/ngsi-ld/v1/entities", &json!({"id": "urn:a:1", "type": "Room"})).await.expect(201);
        let endpoint = json!({"endpoint": {"uri": "http://127.0.0.1:9/unused"}});
        let subscription = json!({"type": "Subscription", "entities": [{"type": "Absent"}], "notification": endpoint});
        gateway.post("/ngsi-ld/v1/subscriptions", &subscription).await.expect(201);
        gateway.stop().await;
        Connection::open(database(&gateway)).unwrap().execute_batch(BULK_SQL).unwrap();
        fs::copy(database(&gateway), gateway.path("sound.db")).unwrap();
        Self { original: Connection::open(gateway.path("sound.db")).unwrap(), gateway, device }
    }

    /// The numbers of the pages that match a condition on SQLite's `dbstat` table.
    fn pages(&self, condition: &str) -> Vec<u64> {
        let mut select = self.original.prepare(&format!("SELECT pageno FROM dbstat WHERE {condition}")).unwrap();
        let pages: Vec<_> =
            select.query_map([], |row| row.get::<_, u32>(0)).unwrap().map(|page| page.unwrap().into()).collect();
        assert!(!pages.is_empty(), "no page with {condition}");
        pages
    }

    /// Restores the undamaged database, and zeroes these pages.
    fn zero(&self, pages: &[u64]) {
        self.overwrite(pages, || 0);
    }

    fn overwrite(&self, pages: &[u64], mut byte: impl FnMut() -> u8) {
        fs::copy(self.gateway.path("sound.db"), database(&self.gateway)).unwrap();
        for page in pages {
            write_at(
                &database(&self.gateway),
                (page - 1) * PAGE_BYTES,
                &(0..PAGE_BYTES).map(|_| byte()).collect::<Vec<_>>(),
            );
        }
    }

    /// The rows of a table that have no byte on any of these pages.
    fn rows_outside(&self, table: &str, damaged: &[u64]) -> BTreeMap<i64, Vec<Column>> {
        let mut rows = rows(&self.original, table);
        let ids: Vec<_> = rows.keys().copied().collect();
        let select = "SELECT pageno, pagetype, ncell, path FROM dbstat WHERE name = ? ORDER BY path";
        let mut select = self.original.prepare(select).unwrap();
        let pages = select.query_map([table], |row| <(u32, String, u16, String)>::try_from(row)).unwrap();
        let mut leaf = 0..0;
        for (page, kind, cells, path) in pages.map(Result::unwrap) {
            let on_page = match &*kind {
                "leaf" => {
                    leaf = leaf.end..leaf.end + usize::from(cells);
                    &ids[leaf.clone()]
                }
                // The path ends with the number of the cell, a plus sign, and the position in the chain.
                "overflow" => {
                    let cell = path.rsplit(['/', '+']).nth(1).unwrap();
                    &ids[leaf.start + usize::from_str_radix(cell, 16).unwrap()..][..1]
                }
                _ => &[],
            };
            if damaged.contains(&page.into()) {
                on_page.iter().for_each(|id| drop(rows.remove(id)));
            }
        }
        rows
    }

    /// Asserts that exactly the rows outside the damaged pages were saved, unchanged.
    fn assert_saved(&self, tables: &[&str], damaged: &[u64]) {
        let recovered = Connection::open(database(&self.gateway)).unwrap();
        for table in tables {
            let (saved, expected) = (rows(&recovered, table), self.rows_outside(table, damaged));
            assert!(saved == expected, "{table}: {} rows of {}, pages {damaged:?}", saved.len(), expected.len());
        }
    }
}

/// Starts a gateway whose consumer `subA` has a backlog of measurements. Also returns the device id.
async fn start_with_backlog() -> (Gateway, String) {
    let gateway = Gateway::with_config("[push]\nallowed_networks = '127.0.0.1'").await;
    let device = gateway.device("pump").await;
    gateway.subscribe(&measurement_subscription("Sub1", &device)).await;
    gateway.consumer("Sub1", "subA").await.close().await;
    for value in 0..MESSAGES {
        gateway.measure(&device, "t", value).await;
    }
    (gateway, device)
}

/// Starts the gateway, and expects the backlog and then a new message with a much higher id.
async fn assert_delivers(gateway: &mut Gateway, device: &str) {
    gateway.start_process().await;
    assert_running_gateway_delivers(gateway, device).await;
}

async fn assert_running_gateway_delivers(gateway: &Gateway, device: &str) {
    let new = gateway.measure(device, "t", MESSAGES).await;
    assert!(new["id"].as_str().unwrap().parse::<u64>().unwrap() > 1_000_000_000, "{new}");
    let frames = gateway.consumer("Sub1", "subA").await.take(MESSAGES as usize + 1).await;
    let values: Vec<_> = frames.iter().map(|frame| value_of(&frame.json())).collect();
    assert_eq!(values, (0..=MESSAGES).collect::<Vec<_>>());
    assert!(frames.last().unwrap().message_id() > 1_000_000_000_000);
}

/// A repeatable source of numbers below a limit.
fn random(seed: u64) -> impl FnMut(u64) -> u64 {
    let mut state = DefaultHasher::new();
    move |limit| {
        state.write_u64(seed);
        state.finish() % limit
    }
}

pub(crate) fn database(gateway: &Gateway) -> PathBuf {
    gateway.data_dir().join("tidegate.db")
}

pub(crate) fn write_at(file: &Path, offset: u64, bytes: &[u8]) {
    File::options().write(true).open(file).unwrap().write_all_at(bytes, offset).unwrap();
}

fn rows(database: &Connection, table: &str) -> BTreeMap<i64, Vec<Column>> {
    let mut select = database.prepare(&format!("SELECT rowid, * FROM {table}")).unwrap();
    let columns = select.column_count();
    let rows = select.query_map([], |row| Ok((row.get(0)?, (1..columns).map(|at| row.get_unwrap(at)).collect())));
    rows.unwrap().map(Result::unwrap).collect()
}

/// Runs a command on the data directory; returns whether it succeeded, and its standard output and error.
async fn run(gateway: &Gateway, command: &str, env: &[(&str, &str)]) -> (bool, String, String) {
    let _ = fs::remove_file(gateway.path("command.err"));
    gateway.command(&[command, "--data", "data"], env, "command").await
}

/// Runs `recover`, expects `check` to pass afterwards, and returns the report with runs of spaces collapsed.
pub(crate) async fn recover(gateway: &Gateway) -> String {
    let (recovered, report, errors) = run(gateway, "recover", &[]).await;
    assert!(recovered && report.contains("has been recovered"), "{report}{errors}");
    let (is_intact, findings, _) = run(gateway, "check", &[]).await;
    assert!(is_intact, "{findings}");
    report.split(' ').filter(|word| !word.is_empty()).collect::<Vec<_>>().join(" ")
}

#[track_caller]
pub(crate) fn assert_contains(report: &str, lines: &[&str]) {
    lines.iter().for_each(|line| assert!(report.contains(line), "{line:?} is not in:\n{report}"));
}

fn file_names(gateway: &Gateway) -> BTreeSet<String> {
    fs::read_dir(gateway.data_dir()).unwrap().map(|file| file.unwrap().file_name().into_string().unwrap()).collect()
}

#[tokio::test]
async fn damaged_page_loses_only_its_rows() {
    let mut fixture = RecoveryFixture::new().await;
    let damaged = [fixture.pages("name = 'measurement' AND pagetype = 'leaf' AND ncell = 4")[100]];
    fixture.zero(&damaged);
    let before = fs::read(database(&fixture.gateway)).unwrap();
    // Only root can change a file's owner.
    let owner = chown(database(&fixture.gateway), Some(12_345), None).map(|()| 12_345);
    assert_contains(&run(&fixture.gateway, "check", &[]).await.2, &["`tidegate recover`"]);

    let report = recover(&fixture.gateway).await;
    let measurements = format!("measurements {} about 5 (1 unreadable page)\n", MEASUREMENTS - 4);
    assert_contains(&report, &[&measurements, "waiting messages 60 0\n", "kept as damaged-1.db"]);
    fixture.assert_saved(&["measurement", "event", "msg"], &damaged);
    assert!(fs::read(fixture.gateway.data_dir().join("damaged-1.db")).unwrap() == before);
    assert_contains(
        &fs::read_to_string(fixture.gateway.data_dir().join("damaged-1.txt")).unwrap(),
        &["unreadable page"],
    );
    let new = fs::metadata(database(&fixture.gateway)).unwrap();
    assert_eq!((new.mode() & 0o777, new.uid()), (0o600, owner.unwrap_or(new.uid())));

    assert_delivers(&mut fixture.gateway, &fixture.device).await;
    let get = async |path: &str| fixture.gateway.get(path).await.expect(200).text();
    assert_contains(&get("/inventory/managedObjects?text=pump").await, &["\"pump\""]);
    assert_contains(
        &get(&format!("/inventory/managedObjects/{}/supportedSeries", fixture.device)).await,
        &["c8y_Bulk.B"],
    );
    assert_contains(&get(&format!("/measurement/measurements?source={}", fixture.device)).await, &["\"102640\""]);
    assert_contains(&get("/ngsi-ld/v1/entities?type=Room").await, &["urn:a:1"]);
    let record = fixture.gateway.post(&format!("{STREAM}/records"), &json!({"key": "k0", "payload": "new"})).await;
    assert!(record.expect(201).json()["offset"].as_u64().unwrap() > 1_000_000_000);
}

#[tokio::test]
async fn damage_to_pages_without_rows_loses_nothing() {
    let mut fixture = RecoveryFixture::new().await;
    let interior = fixture.pages("pagetype = 'internal' AND name IN ('measurement', 'event', 'msg', 'stream_record')");
    let indexes = fixture.pages(
        "name IN (SELECT name FROM sqlite_schema WHERE type = 'index') OR name GLOB 'managed_object_*'
         OR name GLOB 'measurement_*' AND name <> 'measurement_chunk' OR name GLOB 'ngsi_type*'",
    );
    let schema = fixture.pages("name IN ('sqlite_schema', '_sqlx_migrations')");
    let pointer_map = [2, 822];
    let without_map = [&interior[..], &pointer_map].concat();
    for (damaged, is_certain) in
        [(interior, true), (indexes, true), (vec![1], true), (without_map, false), (schema, false)]
    {
        fixture.zero(&damaged);
        let report = recover(&fixture.gateway).await;
        assert!(!is_certain || report.contains("No data was lost."), "{damaged:?}: {report}");
        let tables = ["measurement", "event", "msg", "managed_object", "subscription", "topic", "consumer", "cursor"];
        fixture.assert_saved(&tables, &[]);
        fixture.assert_saved(&["stream", "stream_record", "ngsi_entity", "ngsi_subscription"], &[]);
    }
    assert!(file_names(&fixture.gateway).contains("damaged-5.db"), "an earlier damaged file was overwritten");
    fixture.gateway.start_process().await;
    // Users whose pages are uncertain are not recovered, because they may have been deleted.
    fixture.gateway.replace_generated_password().await;
    assert_running_gateway_delivers(&fixture.gateway, &fixture.device).await;
}

#[tokio::test]
async fn kafka_spool_survives_and_rows_of_lost_streams_are_removed() {
    const TABLES: [&str; 4] = ["kafka_spool", "kafka_run", "kafka_position", "kafka_deletion"];
    let mut gateway = Gateway::start().await;
    gateway.put(STREAM, &json!({})).await.expect(201);
    gateway.stop().await;
    let open = || Connection::open(database(&gateway)).unwrap();
    let number = |sql: &str| open().query_row(sql, [], |row| row.get::<_, i64>(0)).unwrap();
    // Recovery does not decode the blobs, so any bytes will do.
    let add_rows = |stream: i64, after_seq: i64| {
        let sql = format!(
            "WITH RECURSIVE n(i) AS (VALUES (1) UNION ALL SELECT i + 1 FROM n WHERE i < 40)
             INSERT INTO kafka_spool
               SELECT {after_seq} + i, {stream}, 'dsh', 0, unhex(printf('%.*c', 400 * i, 'f')) FROM n;
             INSERT INTO kafka_run VALUES ({stream}, {after_seq}, -7, 0);
             INSERT INTO kafka_position VALUES ({stream}, 'dsh', 0, x'08ff01');
             INSERT INTO kafka_deletion VALUES ({stream}, -1, 0, 'dsh', 0);"
        );
        open().execute_batch(&sql).unwrap();
    };
    add_rows(number("SELECT id FROM stream"), 1 << 50);
    let expected = TABLES.map(|table| rows(&open(), table));
    add_rows(999, 1000);
    open().execute_batch("INSERT INTO stream_superseded VALUES (999 << 40)").unwrap();
    let (is_intact, findings, _) = run(&gateway, "check", &[]).await;
    assert!(!is_intact, "{findings}");
    assert_contains(&findings, &["spool of stream 999", "runs of", "positions of", "deletions of"]);

    // Without the root, the spool's other pages must be recognized by their content.
    let root = number("SELECT pageno FROM dbstat WHERE name = 'kafka_spool' AND path = '/' AND pagetype = 'internal'");
    write_at(&database(&gateway), (root.cast_unsigned() - 1) * PAGE_BYTES, &[0; PAGE_BYTES as usize]);
    assert_contains(&recover(&gateway).await, &["Kafka spool removed because their stream is lost: 40\n"]);
    for (table, expected) in TABLES.iter().zip(expected) {
        assert!(rows(&open(), table) == expected, "{table}");
    }
    assert_eq!(number("SELECT count(*) FROM stream_superseded"), 0);
    assert!(number("SELECT v FROM meta WHERE k = 'record_seq'") > (1 << 50) + 40);
}

#[tokio::test]
async fn messages_survive_the_loss_of_topics_consumers_and_devices() {
    let mut fixture = RecoveryFixture::new().await;
    fixture.zero(&fixture.pages(
        "name IN ('meta', 'tenant', 'topic', 'consumer', 'cursor', 'managed_object', 'external_id', 'link', 'stream',
                  'stream_partition', 'ngsi_terms')",
    ));
    let report = recover(&fixture.gateway).await;
    assert_contains(
        &report,
        &[
            "topics 2 0\n",
            "consumer positions 0 unknown (1 unreadable page)\n",
            "restart at the oldest waiting message, and may get some messages twice: 2\n",
            "only their id, name, type and owner: 2\n",
            "stream records 40 0\n",
            "NGSI-LD subscriptions 0 1\n",
        ],
    );
    assert_delivers(&mut fixture.gateway, &fixture.device).await;
    let get = async |path: &str| fixture.gateway.get(path).await.expect(200).json();
    assert_eq!(get("/identity/externalIds/c8y_Serial/P-1").await["managedObject"]["id"], fixture.device);
    let device = get(&format!("/inventory/managedObjects/{}", fixture.device)).await;
    assert_eq!((&device["name"], &device["c8y_IsDevice"]), (&json!("pump"), &json!({})));
    assert_eq!(device["childDevices"]["references"].as_array().unwrap().len(), 1);
    assert_eq!(get(STREAM).await["tenants"], json!(["edge"]));
    assert_eq!(get(&format!("{STREAM}/latest")).await["values"].as_array().unwrap().len(), 4);
}

#[tokio::test]
async fn measurements_survive_the_loss_of_the_start_of_the_file() {
    let mut fixture = RecoveryFixture::new().await;
    // The header, the first pointer map, the roots of all tables, and the schema.
    let damaged = [vec![2], fixture.pages("path = '/' OR name = 'sqlite_schema'")].concat();
    fixture.zero(&damaged);
    let report = recover(&fixture.gateway).await;
    assert_contains(&report, &["whose table is unknown", "may have been deleted", "No user is left"]);
    let saved = rows(&Connection::open(database(&fixture.gateway)).unwrap(), "measurement");
    assert!(rows(&fixture.original, "measurement").iter().all(|(id, row)| saved.get(id) == Some(row)));
    fixture.gateway.start_process().await;
    fixture.gateway.replace_generated_password().await;
    let id: i64 = fixture.gateway.device("new").await.parse().unwrap();
    assert!(id > *saved.keys().last().unwrap());
}

#[tokio::test]
async fn random_damage_loses_exactly_the_rows_on_damaged_pages() {
    let mut fixture = RecoveryFixture::new().await;
    let count = fs::metadata(database(&fixture.gateway)).unwrap().len() / PAGE_BYTES;
    let number = |name, default| std::env::var(name).map_or(default, |number| number.parse().unwrap());
    let first = number("RECOVER_SEED", 1);
    for seed in first..first + number("RECOVER_ROUNDS", 6) {
        let mut below = random(seed);
        // Scattered pages, some of the early pages that hold table roots, and a contiguous run as from a failed flash
        // erase block.
        let mut damaged: Vec<_> = (0..20).map(|_| 1 + below(count)).collect();
        damaged.extend((0..8).map(|_| 3 + below(90)));
        damaged.extend((100 + below(count - 132)..).take(32));
        let fill = [Some(0), Some(0xff), None][seed as usize % 3];
        fixture.overwrite(&damaged, || fill.unwrap_or_else(|| below(256) as u8));
        recover(&fixture.gateway).await;
        fixture.assert_saved(&["measurement", "event", "subscription", "ngsi_entity"], &damaged);
        fixture.gateway.start_process().await;
        fixture.gateway.stop().await;
    }
}

#[tokio::test]
async fn recovery_tolerates_garbled_rows_and_pointers() {
    let fixture = RecoveryFixture::new().await;
    let pages = fixture.pages("name IN ('measurement', 'event') AND (pagetype = 'internal' OR pageno % 8 = 0)");
    let mut below = random(1);
    fixture.zero(&[]);
    for page in &pages {
        // Page headers and cell pointers come first, cells last.
        for at in [below(24), PAGE_BYTES - 1 - below(1000)] {
            write_at(&database(&fixture.gateway), (page - 1) * PAGE_BYTES + at, &[below(256) as u8]);
        }
    }
    recover(&fixture.gateway).await;
    let recovered = Connection::open(database(&fixture.gateway)).unwrap();
    let leaves = fixture.pages("pagetype <> 'internal' AND pageno % 8 = 0");
    for table in ["measurement", "event"] {
        let saved = rows(&recovered, table);
        assert!(fixture.rows_outside(table, &leaves).iter().all(|(id, row)| saved.get(id) == Some(row)), "{table}");
    }
}

/// Kills the gateway, so that its last commit is only in the WAL, and damages a table that has no rows.
async fn kill_and_damage() -> (Gateway, String) {
    let (mut gateway, device) = start_with_backlog().await;
    gateway.stop().await;
    let root = "SELECT rootpage FROM sqlite_schema WHERE name = 'alarm'";
    let root: u32 = Connection::open(database(&gateway)).unwrap().query_row(root, [], |row| row.get(0)).unwrap();
    gateway.start_process().await;
    gateway.device("only in the log").await;
    gateway.kill9();
    write_at(&database(&gateway), u64::from(root - 1) * PAGE_BYTES, &[0; PAGE_BYTES as usize]);
    (gateway, device)
}

#[tokio::test]
async fn kill_at_any_step_loses_nothing() {
    let (mut gateway, device) = kill_and_damage().await;
    let names = ["tidegate.db", "tidegate.db-wal"];
    let damaged = names.map(|name| fs::read(gateway.data_dir().join(name)).unwrap());
    let steps = ["row:20", "repair:3", "install:1", "install:2", "install:3", "install:4"];
    for step in steps {
        for name in file_names(&gateway).iter().filter(|name| name.starts_with("damaged-")) {
            fs::remove_file(gateway.data_dir().join(name)).unwrap();
        }
        names
            .iter()
            .zip(&damaged)
            .for_each(|(name, content)| fs::write(gateway.data_dir().join(name), content).unwrap());
        let fault = format!("kill-at:recover-{step}");
        let (finished, report, errors) = run(&gateway, "recover", &[("TIDEGATE_FAULT", &fault)]).await;
        // A slow machine prints progress.
        let has_error = errors.lines().any(|line| !line.ends_with(" ..."));
        assert!(!finished && !has_error, "{step}: {report}{errors}");
        let (finished, report, errors) = run(&gateway, "recover", &[]).await;
        assert!(finished, "{step}: {errors}");
        assert_contains(&report, &[if step == "install:4" { "is sound" } else { "has been recovered" }]);
        let kept = ["damaged-1.db", "damaged-1.db-wal"].map(|name| fs::read(gateway.data_dir().join(name)).unwrap());
        assert!(kept == damaged, "{step}");
        let remaining = file_names(&gateway);
        assert!(
            !remaining.iter().any(|name| name.starts_with("recovering") || name.starts_with("tidegate.db-")),
            "{remaining:?}"
        );
        assert_eq!(rows(&Connection::open(database(&gateway)).unwrap(), "managed_object").len(), 2, "{step}");
    }
    assert_delivers(&mut gateway, &device).await;
}

#[tokio::test]
async fn commits_after_a_damaged_wal_frame_are_saved() {
    const FRAME_BYTES: usize = 24 + PAGE_BYTES as usize;
    let (mut gateway, device) = start_with_backlog().await;
    gateway.kill9();
    let file = gateway.data_dir().join("tidegate.db-wal");
    let log = fs::read(&file).unwrap();
    // Pick a frame in the second half of the WAL whose page is written again later.
    let pages: Vec<_> = log[32..]
        .as_chunks::<FRAME_BYTES>()
        .0
        .iter()
        .filter(|frame| frame[8..16] == log[16..24])
        .map(|frame| &frame[..4])
        .collect();
    let frame = (pages.len() / 2..).find(|&frame| pages[frame + 1..].contains(&pages[frame])).unwrap();
    let at = 32 + frame * FRAME_BYTES + 2000;
    write_at(&file, at as u64, &[log[at] ^ 1]);
    assert_contains(&recover(&gateway).await, &["measurements 60 0\n", "Damaged pages in the write-ahead log: 1."]);
    assert_delivers(&mut gateway, &device).await;
}

#[tokio::test]
async fn slow_recovery_shows_progress() {
    let (gateway, _) = kill_and_damage().await;
    let (recovered, _, progress) = run(&gateway, "recover", &[("TIDEGATE_FAULT", "slow-at:recover-repair")]).await;
    assert!(recovered && progress.lines().next().is_some_and(|line| line.ends_with(" ...")), "{progress}");
}

#[tokio::test]
async fn nothing_changes_if_recovery_is_unnecessary_or_impossible() {
    let mut gateway = Gateway::start().await;
    assert_contains(&run(&gateway, "recover", &[]).await.2, &["the gateway is running: stop it first"]);
    gateway.stop().await;
    let (file, names) = (database(&gateway), file_names(&gateway));
    let expect = async |content: &[u8], succeeds: bool, message: &str| {
        fs::write(&file, content).unwrap();
        let (succeeded, report, errors) = run(&gateway, "recover", &[]).await;
        assert_contains(&format!("{report}{errors}"), &[message]);
        assert_eq!((succeeded, &file_names(&gateway)), (succeeds, &names));
        assert!(fs::read(&file).unwrap() == content);
    };
    let mut content = fs::read(&file).unwrap();
    expect(&content, true, "The database is sound; nothing was changed.").await;
    expect(&vec![0xa5; content.len()], false, "no row of tidegate.db is readable").await;
    expect(&[], false, "no row of tidegate.db is readable").await;

    fs::write(&file, &content).unwrap();
    let newer = "INSERT INTO _sqlx_migrations VALUES (9999, 'x', '', 1, x'00', 0)";
    Connection::open(&file).unwrap().execute_batch(newer).unwrap();
    content = fs::read(&file).unwrap();
    content[..PAGE_BYTES as usize].fill(0);
    expect(&content, false, "written by a newer version").await;

    // A sparse file that is larger than the free space.
    let disk = nix::sys::statvfs::statvfs(&gateway.data_dir()).unwrap();
    #[allow(clippy::useless_conversion, reason = "these types have 32 bits on some targets")]
    let size = u64::from(disk.blocks_available()) * u64::from(disk.fragment_size()) + (1 << 30);
    File::options().write(true).open(&file).unwrap().set_len(size).unwrap();
    assert_contains(&run(&gateway, "recover", &[]).await.2, &["bytes of free disk space, but only"]);
    assert_eq!(file_names(&gateway), names);

    let (recovered, _, errors) = gateway.command(&["recover", "--data", "absent"], &[], "absent").await;
    assert!(!recovered && errors.contains("there is no tidegate.db") && !gateway.path("absent").exists(), "{errors}");
}

#[tokio::test]
async fn check_and_recovery_keep_the_state_of_rules() {
    const RULE: &str = "/tidegate/v1/rules/tick";
    let mut gateway = Gateway::start().await;
    let rule = json!({"every": "1s", "cooldown": "1d", "then": [{"publish": "tick", "payload": "1"}]});
    gateway.put(RULE, &rule).await.expect(201);
    let last_fired = async |gateway: &Gateway| gateway.get(RULE).await.expect(200).json()["status"]["lastFired"].take();
    let fired =
        eventually("the rule fires", async || Some(last_fired(&gateway).await).filter(|at| !at.is_null())).await;
    gateway.stop().await;
    let (is_intact, findings, _) = run(&gateway, "check", &[]).await;
    assert!(is_intact, "{findings}");

    write_at(&database(&gateway), 0, &[0; 100]);
    assert_contains(&recover(&gateway).await, &["\nrules 1"]);
    gateway.start_process().await;
    assert_eq!(last_fired(&gateway).await, fired);

    gateway.stop().await;
    Connection::open(database(&gateway)).unwrap().execute_batch("DELETE FROM rule_site").unwrap();
    assert_contains(&recover(&gateway).await, &["site settings reset to their defaults: 1"]);
    gateway.start_process().await;
    gateway.get(RULE).await.expect(200);
}

#[tokio::test]
async fn recovery_keeps_bridges_with_their_queues_and_imported_users() {
    let mut gateway = Gateway::start().await;
    let silent_broker = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let destination = silent_broker.local_addr().unwrap();
    gateway.call("PUT", &format!("/tidegate/v1/allowed-destinations/{destination}")).await.expect(204);
    let bridge = json!({"uri": format!("mqtt://{destination}"), "out": ["a/#"]});
    gateway.put("/tidegate/v1/bridges/office", &bridge).await.expect(201);
    gateway.stop().await;
    let execute = |sql: &str| Connection::open(database(&gateway)).unwrap().execute_batch(sql).unwrap();
    execute("INSERT INTO user(tenant, name, hash, roles, mqtt_only) VALUES ('edge', 'plug', '$7$101$a$b', '', 1)");

    write_at(&database(&gateway), 0, &[0; 100]);
    let report = recover(&gateway).await;
    assert_contains(&report, &["\nusers 2", "\nallowed destinations 1", "\nbridges 1", "\nMQTT sessions 1"]);
    assert!(!report.contains("removed because"), "{report}");

    execute("DELETE FROM mqtt_bridge");
    write_at(&database(&gateway), 0, &[0; 100]);
    assert_contains(&recover(&gateway).await, &["queues removed because their bridge is lost: 1"]);
}
