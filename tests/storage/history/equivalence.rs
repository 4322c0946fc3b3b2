//! Sealing changes no response. Two gateways get the same random measurements, deletions and queries, and only one of
//! them is ever compacted. The run includes requests during sealing, expiry and a restart.
//!
//! `HISTORY_SEED` chooses other requests, and `HISTORY_STEPS` makes the run longer. Times are relative to today.

use std::collections::BTreeSet;

use jiff::Timestamp;
use serde_json::{Value, json};

use super::random_requests::{RandomRequests, VALUE_NAMES};
use super::sample::SUPERSEDED_ROWS;
use super::{DAY_MS, HOUR_MS, MEASUREMENTS, compact, select_number, time_text};
use crate::harness::{Gateway, GatewayBuilder, PASSWORD, SeededRng, TestResponse, USER, eventually};
use crate::storage::crash::switches::FaultSwitches;

const DEFAULT_SEED: u64 = 1;
const DEFAULT_STEPS: u64 = 400;
const OBJECTS: &str = "/inventory/managedObjects";
const COMPACT: &str = "/tidegate/v1/compact";
const RETENTION: &str = "/tidegate/v1/retention";
/// About a third of the measurements are older.
const RETENTION_DAYS: i64 = 6;
/// The fault point at which measurements are both in chunks and in rows.
const BEFORE_SWEEP: &str = "seal-committed";

struct GatewayPair {
    sealed: Gateway,
    unsealed: Gateway,
    switches: FaultSwitches,
    is_sealing_paused: bool,
    seed: u64,
}

impl GatewayPair {
    async fn start(seed: u64) -> Self {
        // The public URL makes the links of both gateways equal.
        let start = |builder: GatewayBuilder| {
            let builder = builder.env("TIDEGATE_HTTP__PUBLIC_URL", "http://localhost");
            builder.env("TIDEGATE_STORE__SEAL_INTERVAL_SECONDS", "0").start()
        };
        let switches = FaultSwitches::new();
        let (sealed, unsealed) = tokio::join!(start(switches.gateway()), start(Gateway::builder()));
        Self { sealed, unsealed, switches, is_sealing_paused: false, seed }
    }

    async fn seal_and_pause_before_sweep(&mut self) {
        self.switches.hold(BEFORE_SWEEP);
        let request = tokio::spawn(self.sealed.call("POST", COMPACT).send());
        self.switches.reached(BEFORE_SWEEP).await;
        // The compaction outlives its client.
        request.abort();
        self.is_sealing_paused = true;
        assert!(select_number(&self.sealed, SUPERSEDED_ROWS).await > 0);
    }

    fn resume_sealing(&mut self) {
        self.switches.release(BEFORE_SWEEP);
        self.is_sealing_paused = false;
    }

    async fn configure(&self, path: &str, settings: &Value) {
        let (sealed, unsealed) = self.send(USER, "PUT", path, &settings.to_string()).await;
        assert_eq!((sealed.status, unsealed.status), (200, 200), "{path}");
    }

    /// Shortens the retention time until both gateways have deleted what has expired.
    async fn expire_oldest_days(&self, users: [&str; 2]) {
        // The cutoff advances at each full hour. If one is near, empty the hour that only one gateway might expire.
        let cutoff_ms = Timestamp::now().as_millisecond() - RETENTION_DAYS * DAY_MS;
        let margin_ms = HOUR_MS / 20;
        let [earliest, latest] = [cutoff_ms - margin_ms, cutoff_ms + margin_ms].map(|ms| time_text(ms - ms % HOUR_MS));
        if earliest != latest {
            for user in users {
                self.compare(user, "DELETE", &format!("{MEASUREMENTS}?dateFrom={earliest}&dateTo={latest}"), "").await;
            }
        }
        let expired = format!("{MEASUREMENTS}?pageSize=1&dateTo={earliest}");
        let is_empty = |list: TestResponse| list.expect(200).json()["measurements"] == json!([]);
        assert!(!is_empty(self.compare(USER, "GET", &expired, "").await));
        self.configure(RETENTION, &json!({"measurementsDays": RETENTION_DAYS})).await;
        for user in users {
            eventually("the oldest days expire", async || {
                let (sealed, unsealed) = self.send(user, "GET", &expired, "").await;
                (is_empty(sealed) && is_empty(unsealed)).then_some(())
            })
            .await;
        }
        self.configure(RETENTION, &json!({})).await;
    }

    async fn send(&self, user: &str, method: &str, path: &str, body: &str) -> (TestResponse, TestResponse) {
        let request = |gateway: &Gateway| {
            let request = gateway.call(method, path).user(user, PASSWORD).header("Accept", "*/*");
            request.body("application/json", body.to_owned()).into_future()
        };
        tokio::join!(request(&self.sealed), request(&self.unsealed))
    }

    /// Sends a request to both gateways, and returns the response on which they agree byte for byte.
    async fn compare(&self, user: &str, method: &str, path: &str, body: &str) -> TestResponse {
        let (sealed, unsealed) = self.send(user, method, path, body).await;
        let context = format!("HISTORY_SEED={}, {user}: {method} {path}", self.seed);
        let common = sealed.body.iter().zip(&unsealed.body).take_while(|(a, b)| a == b).count();
        let excerpt = |body: &[u8]| format!("{:.500}", String::from_utf8_lossy(&body[common.saturating_sub(200)..]));
        assert!(
            sealed.body == unsealed.body,
            "{context}\n  sealed: {}\nunsealed: {}",
            excerpt(&sealed.body),
            excerpt(&unsealed.body)
        );
        assert_eq!(sealed.status, unsealed.status, "{context}");
        for header in ["content-type", "link"] {
            assert_eq!(sealed.header(header), unsealed.header(header), "{context}");
        }
        // Two equal refusals would prove nothing.
        assert!(matches!(sealed.status, 200 | 201 | 204 | 404), "{context}: {}", sealed.text());
        sealed
    }

    async fn create_device(&self, user: &str) -> TestDevice {
        // The responses differ in their creation time.
        let (sealed, unsealed) = self.send(user, "POST", OBJECTS, r#"{"name":"pump","c8y_IsDevice":{}}"#).await;
        let id = id_of(&sealed.expect(201).json());
        assert_eq!(id, id_of(&unsealed.expect(201).json()));
        TestDevice { user: user.to_owned(), id }
    }
}

fn id_of(object: &Value) -> String {
    object["id"].as_str().unwrap().to_owned()
}

#[derive(Clone)]
struct TestDevice {
    user: String,
    id: String,
}

struct EquivalenceRun {
    pair: GatewayPair,
    rng: SeededRng,
    requests: RandomRequests,
    devices: Vec<TestDevice>,
    /// Includes deleted measurements, and those of all tenants.
    measurement_ids: Vec<String>,
    /// The kinds of query that have succeeded at least once.
    answered: BTreeSet<&'static str>,
}

impl EquivalenceRun {
    /// Posts to all of the user's devices at once, so that their ids are interleaved.
    async fn post(&mut self, user: &str, count: u64) {
        let devices = Vec::from_iter(self.devices.iter().filter(|device| device.user == user));
        let bodies = Vec::from_iter((0..count).map(|_| self.requests.measurement(&self.rng.choose(&devices).id)));
        let body = format!(r#"{{"measurements":[{}]}}"#, bodies.join(","));
        let created = self.pair.compare(user, "POST", MEASUREMENTS, &body).await.expect(201).json();
        self.measurement_ids.extend(created["measurements"].as_array().unwrap().iter().map(id_of));
    }

    async fn step(&mut self) {
        let TestDevice { user, id } = self.rng.choose(&self.devices).clone();
        // This device may belong to another tenant.
        let id = if self.rng.one_in(20) { self.rng.choose(&self.devices).id.clone() } else { id };
        match self.rng.below(100) {
            0..2 if !self.pair.is_sealing_paused => self.query_while_compacting(&user, &id).await,
            2..8 => {
                let count = 1 + self.rng.below(30);
                self.post(&user, count).await;
            }
            8..13 => {
                let path = format!("{MEASUREMENTS}/{}", self.rng.choose(&self.measurement_ids));
                self.pair.compare(&user, "DELETE", &path, "").await;
                self.pair.compare(&user, "GET", &path, "").await.expect(404);
            }
            13..16 => {
                self.pair.compare(&user, "DELETE", &self.requests.deletion(&id), "").await;
            }
            16..19 => {
                let values = json!({"v": format!("id:{id}/{}", self.rng.choose(&VALUE_NAMES))});
                let rule = json!({"values": values, "when": "v > 20", "then": [{"alarm": "High"}]});
                let [from_ms, to_ms] = self.requests.time_range();
                let trial = json!({"rule": rule, "from": time_text(from_ms), "to": time_text(to_ms + 1)});
                self.pair.compare(&user, "POST", "/tidegate/v1/rule-trials", &trial.to_string()).await.expect(200);
            }
            _ => self.query(&user, &id).await,
        }
    }

    async fn run_steps(&mut self, count: u64) {
        for _ in 0..count {
            self.step().await;
        }
    }

    async fn query_while_compacting(&mut self, user: &str, device: &str) {
        let compaction = tokio::spawn(self.pair.sealed.call("POST", COMPACT).send());
        // A fixed number, so that the later requests do not depend on timing.
        for _ in 0..5 {
            self.query(user, device).await;
        }
        let report = compaction.await.unwrap().unwrap().text();
        assert!(report.contains(r#""phase":"done""#), "{report}");
    }

    async fn query(&mut self, user: &str, device: &str) {
        let (kind, path) = match self.rng.below(16) {
            0..5 => ("list", self.requests.list(device)),
            5..7 => ("by id", format!("{MEASUREMENTS}/{}", self.rng.choose(&self.measurement_ids))),
            7..9 => ("series", self.requests.series(device)),
            9 => ("supported", format!("{OBJECTS}/{device}/supported{}", self.rng.choose(&["Series", "Measurements"]))),
            10 => ("device", format!("/tidegate/v1/devices/id:{device}")),
            11 => ("devices", "/tidegate/v1/devices".to_owned()),
            _ => ("history", self.requests.history(device, &self.rng.choose(&self.devices).id)),
        };
        let response = self.pair.compare(user, "GET", &path, "").await;
        if response.status == 200 {
            self.answered.insert(kind);
        }
        if let Some(link) = response.header("link") {
            let next_page = &link[link.find(MEASUREMENTS).unwrap()..link.find('>').unwrap()];
            self.pair.compare(user, "GET", next_page, "").await.expect(200);
        }
    }

    async fn compare_all_measurements(&self, user: &str) {
        for page in 1.. {
            let path = format!("{MEASUREMENTS}?pageSize=2000&currentPage={page}&withTotalElements=true");
            if self.pair.compare(user, "GET", &path, "").await.expect(200).json()["measurements"] == json!([]) {
                break;
            }
        }
    }

    async fn compact_and_expect_chunks(&self) {
        compact(&self.pair.sealed).await;
        let in_chunks = "SELECT coalesce(sum(count), 0) FROM measurement_chunk";
        let sealed = select_number(&self.pair.sealed, in_chunks).await;
        let rows = select_number(&self.pair.sealed, "SELECT count(*) FROM measurement").await;
        assert!(sealed > rows, "HISTORY_SEED={}: {sealed} sealed, {rows} rows", self.pair.seed);
        assert_eq!(select_number(&self.pair.unsealed, in_chunks).await, 0);
    }
}

#[tokio::test]
async fn a_sealed_and_an_unsealed_store_give_the_same_responses() {
    let mut rng = SeededRng::with_default("HISTORY_SEED", DEFAULT_SEED);
    let steps = std::env::var("HISTORY_STEPS").map_or(DEFAULT_STEPS, |steps| steps.parse().unwrap());
    let pair = GatewayPair::start(rng.seed()).await;
    let (other_user, _) = tokio::join!(pair.sealed.tenant("plant"), pair.unsealed.tenant("plant"));
    let mut devices = Vec::new();
    for user in [USER, USER, USER, &other_user] {
        devices.push(pair.create_device(user).await);
    }
    let requests = RandomRequests::new(rng.split());
    let mut run =
        EquivalenceRun { pair, rng, requests, devices, measurement_ids: Vec::new(), answered: BTreeSet::new() };

    // In the second half, the existing chunks may no longer end at the site's midnight.
    for half in 0..2 {
        let settings = json!({"timeZone": run.requests.time_zone()});
        run.pair.configure("/tidegate/v1/site/settings", &settings).await;
        run.post(USER, 140).await;
        run.post(&other_user, 50).await;
        run.compact_and_expect_chunks().await;
        run.run_steps(steps / 6).await;

        run.post(USER, 80).await;
        run.pair.seal_and_pause_before_sweep().await;
        run.run_steps(steps / 6).await;
        if half == 0 {
            run.pair.expire_oldest_days([USER, &other_user]).await;
            run.compare_all_measurements(USER).await;
            // Both restart, because that skips ids.
            tokio::join!(run.pair.sealed.restart(), run.pair.unsealed.restart());
        }
        run.pair.resume_sealing();
        run.run_steps(steps / 6).await;

        run.pair.compare(USER, "DELETE", &format!("{OBJECTS}/{}", run.devices[0].id), "").await.expect(204);
        run.devices[0] = run.pair.create_device(USER).await;
        run.compare_all_measurements(USER).await;
        run.compare_all_measurements(&other_user).await;
    }
    assert_eq!(Vec::from_iter(run.answered), ["by id", "device", "devices", "history", "list", "series", "supported"]);
}
