//! Compares the current values with a simple model: of the readings that are not deleted and not in the future, the one
//! with the latest time is current, and of two with the same time the one that arrived later. A reading's time is that of
//! the gateway's clock. Retention spares the current reading, and a restore brings back the readings of its backup.
#![cfg(debug_assertions)]
#![allow(clippy::print_stdout, reason = "a failure shows the steps that have led to it")]

use jiff::Timestamp;
use tokio::net::TcpListener;

use super::*;
use crate::devices::drivers::guide::wait_for_connections;
use crate::devices::inputs::upload_script;
use crate::harness::SeededRng;
use crate::rules::StoppedClock;
use crate::storage::backup::{backup, prepare_restore};
use crate::storage::history::{compact, select_number};

const START: &str = "2027-07-01T12:00:00Z";
const HOUR_MS: i64 = 3_600_000;
const DAY_MS: i64 = 24 * HOUR_MS;
const NAMES: [&str; 3] = ["a", "b", "c"];
/// Each message of an input has this value, which shows when it is stored.
const MARKER: &str = "y";
const STEPS: u64 = 200;
const SECRET: &str = "a-secret-of-some-length";
/// The address of the device that InfluxDB's API writes to. Its values are called `m.a` and so on.
const SERIES: &str = "db:m";
/// The device of a site that reports over the link.
const REMOTE: &str = "north:device:fan";
/// Reports the values that a query gives it.
const DRIVER: &str = "export function onLine() {}
export function onQuery({ id, request }, context) { context.report(request.device, request.values); context.answer(id, {}); }";
/// The devices, each with the error of its clock.
const CLOCKS: [(&str, i64); 6] =
    [("one", 0), ("two", 0), ("slow", -130_000), ("fast", 2 * HOUR_MS), (SERIES, 0), (REMOTE, 0)];

#[derive(Clone, Copy, Debug, PartialEq)]
enum Way {
    CumulocityHttp,
    CumulocityMqtt,
    MqttInput,
    Webhook,
    Import,
    Influx,
    Driver,
    Link,
}

#[derive(Clone)]
struct ModelReading {
    device: usize,
    name: &'static str,
    /// By the device's clock.
    dated_ms: i64,
    /// Counts the readings, so it also orders their arrivals.
    number: u64,
    /// Known for what was posted to Cumulocity's API, and has not expired.
    id: Option<String>,
    /// The history no longer has it, so it cannot become current again.
    is_expired: bool,
}

impl ModelReading {
    fn time_ms(&self) -> i64 {
        self.dated_ms - CLOCKS[self.device].1
    }
}

struct Site {
    gateway: Gateway,
    clock: StoppedClock,
    now_ms: i64,
    site_key: String,
    /// The driver connects to it.
    _equipment: TcpListener,
    /// In the order of [`CLOCKS`].
    ids: Vec<String>,
    readings: Vec<ModelReading>,
    backed_up: Option<Vec<ModelReading>>,
}

fn time_text(time_ms: i64) -> String {
    Timestamp::from_millisecond(time_ms).unwrap().to_string()
}

fn value_name(device: usize, name: &str) -> String {
    if CLOCKS[device].0 == SERIES { format!("m.{name}") } else { name.to_owned() }
}

async fn send_over_link(gateway: &Gateway, key: &str, id: u64, measurement: &Value) {
    const STAMP: &str = "tidegate-link";
    let item = json!({"id": id, "device": "fan", "api": "measurements", "waitedSeconds": 0, "body": measurement});
    let body = json!({"data": {"output": 1, "items": [item]}});
    let request = || gateway.post("/tidegate/v1/link", &body).user("north", key);
    let unstamped = request().await.expect(412);
    request().header(STAMP, unstamped.header(STAMP).unwrap()).await.expect(204);
}

impl Site {
    async fn start() -> Self {
        let clock = StoppedClock::at(START);
        let gateway =
            clock.gateway().default_retention().config("[push]\nallowed_networks = '127.0.0.0/8'").start().await;
        let decoder = json!({"plugin": "json", "settings": {"device": "{1}", "time": "/time"}});
        create_input(&gateway, "sensors", &json!({"topic": "sensors/+", "decoder": decoder})).await;
        let webhook = json!({"topic": "sensors/+", "webhook": {"secret": SECRET}, "decoder": decoder});
        create_input(&gateway, "hook", &webhook).await;
        gateway.call("POST", "/influx/query?q=CREATE+DATABASE+db").await.expect(200);
        gateway.call("POST", "/influx/write?db=db").body("text/plain", "m x=0").await.expect(204);
        let equipment = TcpListener::bind("127.0.0.1:0").await.unwrap();
        upload_script(&gateway, "probe&world=driver", DRIVER).await.expect(201);
        let url = format!("tcp://{}", equipment.local_addr().unwrap());
        create_input(&gateway, "probe", &json!({"connect": url, "driver": {"plugin": "probe"}})).await;
        let enrolled = gateway.post("/tidegate/v1/sites", &json!({"name": "north"})).await.expect(201).json();
        let site_key = enrolled["key"].as_str().unwrap().to_owned();
        send_over_link(&gateway, &site_key, 1, &json!({"type": "t", "time": START, "x": {"x": {"value": 0}}})).await;
        let mut ids = Vec::new();
        for (address, _) in CLOCKS {
            ids.push(match address {
                SERIES | REMOTE => get_device(&gateway, address).await["objectId"].as_str().unwrap().to_owned(),
                _ => create_device(&gateway, address, SERIAL, address).await,
            });
        }
        let now_ms = START.parse::<Timestamp>().unwrap().as_millisecond();
        let mut site = Self {
            gateway,
            clock,
            now_ms,
            site_key,
            _equipment: equipment,
            ids,
            readings: Vec::new(),
            backed_up: None,
        };
        // The error of a clock shows with its second reading.
        for _ in 0..2 {
            site.advance(6000).await;
            for device in (0..CLOCKS.len()).filter(|device| CLOCKS[*device].1 != 0) {
                site.send_present(device).await;
            }
        }
        let count_errors = async || select_number(&site.gateway, "SELECT count(*) FROM source_clock").await;
        eventually("both errors are stored", async || (count_errors().await == 2).then_some(())).await;
        site
    }

    async fn advance(&mut self, mut ms: i64) {
        // The gateway may take a reading up to a minute early, so the clock does not stop there.
        while self.readings.iter().any(|reading| (1..=60_000).contains(&(reading.time_ms() - self.now_ms - ms))) {
            ms += 60_000;
        }
        self.clock.advance(ms);
        self.now_ms += ms;
        let sql = "SELECT ifnull(min(time), 1 << 62) FROM forecast";
        let are_current = async || (select_number(&self.gateway, sql).await > self.now_ms).then_some(());
        eventually("the forecasts are current", are_current).await;
    }

    async fn send_present(&self, device: usize) {
        let time = time_text(self.now_ms + CLOCKS[device].1 - 1);
        let body = json!({"source": {"id": self.ids[device]}, "type": "t", "time": time, "x": {"x": {"value": 0}}});
        self.gateway.post(MEASUREMENTS, &body).await.expect(201);
    }

    async fn send(&mut self, rng: &mut SeededRng, number: u64) {
        use Way::{CumulocityHttp, CumulocityMqtt, Driver, Import, Influx, Link, MqttInput, Webhook};

        let device = rng.below(CLOCKS.len() as u64) as usize;
        let (address, error_ms) = CLOCKS[device];
        let ways = [CumulocityHttp, CumulocityMqtt, MqttInput, Webhook, Import, Driver];
        let way = match address {
            SERIES => Influx,
            REMOTE => Link,
            _ => *rng.choose(&ways[..if error_ms == 0 { 6 } else { 4 }]),
        };
        // No two late or future readings have the same offset, which would count as the error of a clock.
        let unique = 1 + (number * 37 % STEPS) as i64;
        let offsets = [-1000, -1000, -1000, -unique * HOUR_MS, HOUR_MS + unique * 60_000];
        let offset_ms = match way {
            _ if error_ms != 0 => error_ms - 1,
            Import | Link => *rng.choose(&offsets[2..4]),
            Driver => 0,
            _ => *rng.choose(&offsets),
        };
        if error_ms != 0 {
            self.advance(6000).await;
        } else if !matches!(way, Influx | Link) {
            // A reading on time comes first, so that the gateway does not take a forecast for a wrong clock.
            self.send_present(device).await;
        }
        let dated_ms = self.now_ms + offset_ms;
        let mut names = NAMES.to_vec();
        names.remove(rng.below(3) as usize);
        names.truncate(1 + rng.below(2) as usize);
        let template = ModelReading { device, name: MARKER, dated_ms, number, id: None, is_expired: false };
        println!("{number}: {way:?} sends {names:?} of {address}, dated {}", time_text(dated_ms));
        let id = self.deliver(way, &template, &names).await;
        let has_time = |reading: &ModelReading| (reading.device, reading.dated_ms) == (device, dated_ms);
        match way {
            MqttInput | Webhook | Driver => names.push(MARKER),
            Import => names.retain(|name| !self.readings.iter().any(|old| has_time(old) && old.name == *name)),
            Influx => self.readings.retain(|old| !has_time(old) || !names.contains(&old.name)),
            CumulocityHttp | CumulocityMqtt | Link => {}
        }
        self.readings.extend(names.into_iter().map(|name| ModelReading { name, id: id.clone(), ..template.clone() }));
    }

    /// Returns once the reading is stored, with its id if the way tells that.
    async fn deliver(&self, way: Way, reading: &ModelReading, names: &[&str]) -> Option<String> {
        let ModelReading { device, dated_ms, number, .. } = *reading;
        let (gateway, address, source, time) =
            (&self.gateway, CLOCKS[device].0, &self.ids[device], time_text(dated_ms));
        let mut measurement = json!({"source": {"id": source}, "type": "t", "time": time});
        let mut message = json!({"time": time, MARKER: 0});
        for name in names {
            measurement[name] = json!({*name: {"value": number}});
            message[name] = json!(number);
        }
        match way {
            Way::CumulocityHttp => {
                return gateway.post(MEASUREMENTS, &measurement).await.expect(201).json()["id"]
                    .as_str()
                    .map(str::to_owned);
            }
            Way::CumulocityMqtt => {
                let mut client = connect(gateway, &format!("d:{address}")).await;
                publish(&mut client, "measurement/measurements/create", measurement.to_string()).await;
            }
            Way::MqttInput => {
                publish(&mut connect(gateway, address).await, &format!("sensors/{address}"), message.to_string()).await;
                self.wait_for_marker(reading).await;
            }
            Way::Webhook => {
                let path = format!("/tidegate/v1/webhooks/edge/hook/sensors/{address}");
                gateway.post(&path, &message).bearer(SECRET).await.expect(202);
                self.wait_for_marker(reading).await;
            }
            Way::Driver => {
                message.as_object_mut().unwrap().remove("time");
                let query = json!({"device": address, "values": message});
                wait_for_connections(gateway, "probe", 1).await;
                gateway.post("/tidegate/v1/inputs/probe/query", &query).await.expect(200);
                self.wait_for_marker(reading).await;
            }
            Way::Link => send_over_link(gateway, &self.site_key, 1 + number, &measurement).await,
            Way::Import => {
                let values: Value =
                    names.iter().map(|name| json!({"name": name, "readings": [[dated_ms, number]]})).collect();
                gateway
                    .post("/tidegate/v1/import/readings", &json!({"device": address, "values": values}))
                    .await
                    .expect(200);
            }
            Way::Influx => {
                let fields: Vec<_> = names.iter().map(|name| format!("{name}={number}")).collect();
                let line = format!("m {} {dated_ms}", fields.join(","));
                gateway.call("POST", "/influx/write?db=db&precision=ms").body("text/plain", line).await.expect(204);
            }
        }
        None
    }

    async fn wait_for_marker(&self, new: &ModelReading) {
        let (source, time) = (&self.ids[new.device], time_text(new.dated_ms));
        let query = format!(
            "{MEASUREMENTS}?source={source}&valueFragmentType={MARKER}&dateFrom={time}&dateTo={time}&pageSize=200"
        );
        let is_twin = |old: &&ModelReading| (old.device, old.name, old.dated_ms) == (new.device, MARKER, new.dated_ms);
        let count = 1 + self.readings.iter().filter(is_twin).count();
        eventually("the reading is stored", async || {
            (self.gateway.get(&query).await.json()["measurements"].as_array()?.len() == count).then_some(())
        })
        .await;
    }

    async fn delete(&mut self, rng: &mut SeededRng) {
        let is_current =
            |old: &ModelReading| self.current(old.device, old.name).is_some_and(|it| it.number == old.number);
        self.readings = self.readings.iter().filter(|old| !old.is_expired || is_current(old)).cloned().collect();
        if self.readings.is_empty() {
            return;
        }
        let recent = &self.readings[self.readings.len().saturating_sub(6)..];
        let ModelReading { device, name, dated_ms: from_ms, id, .. } = rng.choose(recent).clone();
        if let Some(id) = id.filter(|_| rng.one_in(2)) {
            self.request_deletion(&format!("{MEASUREMENTS}/{id}"), 204).await;
            self.readings.retain(|reading| reading.id.as_ref() != Some(&id));
        } else if name != MARKER && rng.one_in(2) {
            let value = format!("{}/values/{}", path(CLOCKS[device].0), value_name(device, name));
            self.request_deletion(&value, 200).await;
            self.readings.retain(|reading| (reading.device, reading.name) != (device, name));
        } else {
            let of_source = if rng.one_in(2) { format!("&source={}", self.ids[device]) } else { String::new() };
            let (from, to) = (time_text(from_ms), time_text(from_ms + DAY_MS - 1));
            self.request_deletion(&format!("{MEASUREMENTS}?dateFrom={from}&dateTo={to}{of_source}"), 204).await;
            let is_deleted = |reading: &ModelReading| {
                (from_ms..from_ms + DAY_MS).contains(&reading.dated_ms)
                    && (of_source.is_empty() || reading.device == device)
            };
            self.readings.retain(|reading| !is_deleted(reading));
        }
    }

    async fn request_deletion(&self, path: &str, status: u16) {
        println!("DELETE {path}");
        self.gateway.delete(path).await.expect(status);
    }

    async fn expire_history(&mut self) {
        self.advance(40 * DAY_MS).await;
        // The gateway saves its numbers by its uptime, which does not follow the stopped clock.
        self.gateway.restart().await;
        let retention = "/tidegate/v1/retention";
        self.gateway.put(retention, &json!({"measurementsDays": 30})).await.expect(200);
        let is_expired =
            async || self.gateway.get(MEASUREMENTS).await.json()["measurements"].as_array()?.is_empty().then_some(());
        eventually("the history has expired", is_expired).await;
        self.gateway.put(retention, &json!({})).await.expect(200);
        let current = (0..CLOCKS.len()).flat_map(|device| NAMES.map(|name| self.current(device, name))).flatten();
        self.readings = current.map(|reading| ModelReading { id: None, is_expired: true, ..reading.clone() }).collect();
    }

    async fn back_up_or_restore(&mut self) {
        let file = self.gateway.path("backup.db");
        if let Some(readings) = self.backed_up.take() {
            prepare_restore(&mut self.gateway, &file);
            self.gateway.start_process().await;
            std::fs::remove_file(file).unwrap();
            self.readings = readings;
            self.advance(0).await;
        } else {
            backup(&self.gateway, &file).await;
            self.backed_up = Some(self.readings.clone());
        }
    }

    fn current(&self, device: usize, name: &str) -> Option<&ModelReading> {
        let of_value = self.readings.iter().filter(|it| it.device == device && it.name == name);
        of_value.filter(|it| it.time_ms() <= self.now_ms).max_by_key(|it| (it.time_ms(), it.number))
    }

    async fn compare(&self, context: &str) {
        for (device, (address, _)) in CLOCKS.into_iter().enumerate() {
            let values = numbers(&self.gateway, address).await;
            let actual = NAMES.map(|name| values[value_name(device, name)].as_f64());
            let expected = NAMES.map(|name| Some(self.current(device, name)?.number as f64));
            assert_eq!(actual, expected, "the values of {address}, {context}");
        }
    }
}

#[tokio::test]
async fn current_values_follow_the_model() {
    let mut rng = SeededRng::with_default("VALUES_SEED", 1);
    let seed = rng.seed();
    let mut site = Site::start().await;
    for step in 1..=STEPS {
        let action = rng.below(60);
        println!("step {step}, action {action}, at {}", time_text(site.now_ms));
        match action {
            0 => site.gateway.restart().await,
            1..=3 => {
                site.gateway.kill9();
                site.gateway.start_process().await;
            }
            4 | 5 => {
                compact(&site.gateway).await;
            }
            6 => site.back_up_or_restore().await,
            7 => site.expire_history().await,
            8..=11 => site.advance(HOUR_MS + 7 * 60_000).await,
            12..=20 => site.delete(&mut rng).await,
            _ => site.send(&mut rng, step).await,
        }
        // Some changes are followed by another one before anybody has read them.
        if !rng.one_in(3) {
            site.compare(&format!("seed {seed}")).await;
        }
    }
}
