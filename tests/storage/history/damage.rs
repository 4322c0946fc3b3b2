//! Damaged chunks: in a running gateway, in backups, and in `tidegate check` and `tidegate recover`.

use std::fs;

use rusqlite::Connection;
use serde_json::{Value, json};

use super::sample::{all_measurements, assert_passes_check, assert_same, id_of, list, post_sample, sample_day};
use super::{MEASUREMENTS, compact, reading};
use crate::harness::Gateway;
use crate::storage::database::run_check;
use crate::storage::recover::{assert_contains, database, recover, write_at};

const PAGE_BYTES: usize = 4096;
/// Selects the chunk that most tests damage: that of the first device in January.
const FIRST_CHUNK: &str = "id = (SELECT id FROM measurement_chunk ORDER BY source, first_time LIMIT 1)";
const LEAVES: &str = "name = 'measurement_chunk' AND pagetype = 'leaf'";

/// A stopped gateway whose measurements are all sealed.
struct SealedStore {
    gateway: Gateway,
    devices: [String; 2],
    measurements: Vec<Value>,
}

impl SealedStore {
    async fn new(noise_bytes: usize) -> Self {
        let mut gateway = Gateway::start().await;
        let devices = post_sample(&gateway, noise_bytes).await;
        let serial = json!({"externalId": "P-1", "type": "c8y_Serial"});
        gateway.post(&format!("/identity/globalIds/{}/externalIds", devices[0]), &serial).await.expect(201);
        let measurements = all_measurements(&gateway, &devices).await;
        assert_eq!(compact(&gateway).await["sealed"], 600);
        gateway.stop().await;
        Self { gateway, devices, measurements }
    }

    fn open(&self) -> Connection {
        Connection::open(database(&self.gateway)).unwrap()
    }

    fn execute(&self, sql: &str) {
        self.open().execute_batch(sql).unwrap();
    }

    fn edit_first_chunk(&self, column: &str, edit: impl Fn(&mut Vec<u8>)) {
        let select = format!("SELECT {column} FROM measurement_chunk WHERE {FIRST_CHUNK}");
        let mut blob = self.open().query_row(&select, [], |row| row.get(0)).unwrap();
        edit(&mut blob);
        self.open().execute(&format!("UPDATE measurement_chunk SET {column} = ? WHERE {FIRST_CHUNK}"), [blob]).unwrap();
    }

    /// The file offsets of the pages that match a condition on SQLite's `dbstat` table, in key order.
    fn pages(&self, condition: &str) -> Vec<usize> {
        let database = self.open();
        let mut select = database.prepare(&format!("SELECT pageno FROM dbstat WHERE {condition}")).unwrap();
        let numbers = select.query_map([], |row| row.get::<_, u32>(0)).unwrap();
        numbers.map(|number| (number.unwrap() as usize - 1) * PAGE_BYTES).collect()
    }

    fn zero(&self, pages: &[usize]) {
        for &offset in pages {
            write_at(&database(&self.gateway), offset as u64, &[0; PAGE_BYTES]);
        }
    }

    /// How messages identify [`FIRST_CHUNK`].
    fn first_extent(&self) -> String {
        format!("device id:{} from 2026-01-10T00:00:00.000Z to 2026-01-10T01:39:00.000Z", self.devices[0])
    }

    fn expect_loss_of_first_chunk(&mut self) {
        let is_in_january = |measurement: &Value| measurement["time"].as_str().unwrap().starts_with("2026-01");
        self.measurements.retain(|it| !(it["source"]["id"] == self.devices[0] && is_in_january(it)));
    }

    async fn findings(&self) -> String {
        let (is_intact, findings, errors) = run_check(&self.gateway, &["--data", "data"]).await;
        assert!(!is_intact && errors.contains("`tidegate recover`"), "{findings}{errors}");
        findings
    }

    async fn start_and_compare(&mut self) {
        self.gateway.start_process().await;
        assert_same(&all_measurements(&self.gateway, &self.devices).await, &self.measurements);
    }

    async fn get(&self, path: &str) -> String {
        self.gateway.get(path).await.expect(200).text()
    }

    /// Stores a measurement inside the range of the first device's chunk of this month.
    async fn post_late(&mut self, month: i64) {
        let late = reading(&self.devices[0], "flow", sample_day(month) + 1, -1.0);
        self.measurements.push(self.gateway.post_measurement(&late).await.expect(201).json());
    }
}

#[tokio::test]
async fn damaged_chunk_is_reported_and_loses_only_itself() {
    let mut store = SealedStore::new(0).await;
    store.edit_first_chunk("data", |data| data[20] ^= 1);
    store.expect_loss_of_first_chunk();
    let extent = store.first_extent();
    let finding = format!("sealed history: {extent} is damaged (its checksum is wrong); measurements lost: 100\n");
    assert_eq!(store.findings().await, finding);

    store.gateway.start_process().await;
    store.post_late(0).await;
    store.post_late(1).await;
    assert_eq!(compact(&store.gateway).await["sealed"], 1);
    assert_eq!(list(&store.gateway, "").await.len(), 502);
    assert_contains(&store.get("/tidegate/v1/status").await, &[r#""damaged""#, &extent, "`tidegate recover`"]);
    assert_eq!(store.gateway.metric("tidegate_store_damaged_chunks").await, 1.0);
    assert_eq!(store.gateway.stderr().matches(&extent).count(), 1);
    store.get("/health/ready").await;
    let backup = store.gateway.call("POST", "/tidegate/v1/backup").await.expect(200);

    // The warning ends when the chunk is deleted.
    store.gateway.delete(&format!("{MEASUREMENTS}?dateTo=2026-02-01T00:00:00Z")).await.expect(204);
    assert!(!store.get("/tidegate/v1/status").await.contains("damaged"));
    assert_eq!(store.gateway.metric("tidegate_store_damaged_chunks").await, 0.0);

    store.gateway.stop().await;
    fs::write(database(&store.gateway), &backup.body).unwrap();
    let report = recover(&store.gateway).await;
    assert_contains(&report, &["chunks of sealed history 5 1\n", &format!("- {extent}\n"), "saved chunks: 501."]);
    store.start_and_compare().await;
}

#[tokio::test]
async fn wrong_summaries_columns_and_duplicates_are_repaired_without_loss() {
    let mut store = SealedStore::new(0).await;
    store.edit_first_chunk("summary", |summary| summary[10] ^= 1);
    store.execute(
        "CREATE TEMP TABLE copy AS SELECT * FROM measurement_chunk WHERE id = 6;
         UPDATE copy SET id = 7;
         INSERT INTO measurement_chunk SELECT * FROM copy;
         UPDATE measurement_chunk SET count = -1, first_id = -1 WHERE id = 2;
         UPDATE measurement_chunk SET tenant = 'edgd' WHERE id = 3;
         UPDATE measurement_chunk SET id_span = 1 WHERE id = 4;
         INSERT INTO measurement(id, tenant, source, type, time, body)
           SELECT first_id, tenant, source, 'flow', first_time, x'' FROM measurement_chunk WHERE id = 5;
         UPDATE meta SET v = 1005 WHERE k = 'object_id';",
    );
    let findings = store.findings().await;
    assert_eq!(findings.matches("has a damaged summary").count(), 2, "{findings}");
    assert_eq!(findings.matches("indexed under the wrong tenant, times or ids").count(), 2, "{findings}");
    assert_contains(&findings, &["history that overlap", "stored twice: 1", "a sealed measurement whose id"]);

    let report = recover(&store.gateway).await;
    assert_contains(
        &report,
        &["sealed history 6 0\n", "their measurements: 2\n", "their device: 1\n", "No data was lost."],
    );
    store.start_and_compare().await;
}

#[tokio::test]
async fn unreadable_pages_lose_only_their_chunks() {
    // Each chunk has several overflow pages.
    let mut store = SealedStore::new(128).await;
    let overflow = store.pages("name = 'measurement_chunk' AND pagetype = 'overflow'");
    let others = store.pages("name IN ('meta', 'measurement_series') OR name GLOB 'managed_object*'");
    store.zero(&overflow[..1]);
    store.expect_loss_of_first_chunk();
    let extent = store.first_extent();
    assert_contains(&store.findings().await, &[&format!("{extent} is damaged (one of its pages is unreadable)")]);

    store.zero(&others);
    let report = recover(&store.gateway).await;
    assert_contains(&report, &[&format!("history:\n- {extent}\n\n"), "created again for their sealed history: 2\n"]);
    store.start_and_compare().await;
    let device = format!("/inventory/managedObjects/{}", store.devices[0]);
    assert_contains(&store.get(&format!("{device}/supportedSeries")).await, &["flow.flow"]);
    assert_contains(&store.get("/tidegate/v1/devices/P-1").await, &["74.75"]);
    let new_id: u64 = store.gateway.device("new").await.parse().unwrap();
    assert!(new_id > 1_000_000_000 + id_of(store.measurements.last().unwrap()));
}

#[tokio::test]
async fn earlier_versions_of_chunks_on_free_pages_duplicate_nothing() {
    // Each chunk fills most of a page.
    let mut store = SealedStore::new(24).await;
    let earlier = fs::read(database(&store.gateway)).unwrap();
    let earlier_leaves = store.pages(LEAVES);
    assert_eq!(earlier_leaves.len(), 6);
    store.gateway.start_process().await;
    let deleted = store.measurements.remove(500);
    store.gateway.delete(&format!("{MEASUREMENTS}/{}", id_of(&deleted))).await.expect(204);
    store.post_late(2).await;
    compact(&store.gateway).await;
    store.gateway.stop().await;

    let first_leaf = store.pages(LEAVES)[0];
    let root = store.pages("name = 'measurement_chunk' AND path = '/'")[0];
    let mut damaged = fs::read(database(&store.gateway)).unwrap();
    for offset in earlier_leaves {
        damaged.extend_from_slice(&earlier[offset..offset + PAGE_BYTES]);
    }
    // Without the file header and the pointer map, any page that no root leads to might be free.
    damaged[..100].fill(0);
    damaged[PAGE_BYTES..2 * PAGE_BYTES].fill(0);

    // An earlier copy replaces the lost page, but does not undo the deletion in a chunk that is known to be current.
    fs::write(database(&store.gateway), &damaged).unwrap();
    store.zero(&[first_leaf]);
    recover(&store.gateway).await;
    store.start_and_compare().await;
    store.gateway.stop().await;

    // Without the root, either version may be current, so the measurements of both are kept.
    fs::write(database(&store.gateway), &damaged).unwrap();
    store.zero(&[root]);
    assert_contains(&recover(&store.gateway).await, &["\nmeasurements 1 0\n", "may have been deleted"]);
    store.measurements.insert(500, deleted);
    store.start_and_compare().await;
    assert_eq!(compact(&store.gateway).await["sealed"], 1);
    assert_passes_check(&store.gateway).await;
}

/// Changes the format version in a blob's first byte, and corrects the checksum that follows it.
fn change_version(source: u64, blob: &mut [u8], difference: i8) {
    blob[0] = blob[0].wrapping_add_signed(difference);
    let mut checksum = flate2::Crc::new();
    checksum.update(&[&source.to_le_bytes()[..], &blob[..1], &blob[5..]].concat());
    blob[1..5].copy_from_slice(&checksum.sum().to_le_bytes());
}

#[tokio::test]
async fn chunk_of_a_newer_version_is_kept() {
    let mut store = SealedStore::new(0).await;
    let source: u64 = store.devices[0].parse().unwrap();
    store.edit_first_chunk("data", |data| change_version(source, data, 1));
    let (is_intact, findings, errors) = run_check(&store.gateway, &["--data", "data"]).await;
    assert!(is_intact && errors.contains("a newer version sealed them: 1"), "{findings}{errors}");

    // The start recovers the database.
    write_at(&database(&store.gateway), 0, &[0; 100]);
    store.gateway.start_process().await;
    assert_contains(&store.gateway.stderr(), &["No data was lost.", "a newer version sealed them: 1."]);
    store.post_late(0).await;
    compact(&store.gateway).await;
    assert_eq!(list(&store.gateway, "").await.len(), 501);
    assert_contains(&store.get("/tidegate/v1/status").await, &[&store.first_extent(), "upgrade to read it"]);

    store.gateway.stop().await;
    store.edit_first_chunk("data", |data| change_version(source, data, -1));
    store.start_and_compare().await;
}
