//! Compares the current values with a simple model: of the readings that are not deleted and not in the future, the one
//! with the latest time is current, and of two with the same time the one that arrived later.
#![cfg(debug_assertions)]

use jiff::Timestamp;

use super::*;
use crate::harness::SeededRng;
use crate::rules::StoppedClock;
use crate::storage::history::{compact, select_number};

const START: &str = "2027-07-01T12:00:00Z";
const HOUR_MS: i64 = 3_600_000;
const NAMES: [&str; 3] = ["a", "b", "c"];
const STEPS: u64 = 150;

struct ModelReading {
    device: usize,
    name: &'static str,
    time_ms: i64,
    /// Counts the readings, so it also orders their arrivals.
    number: u64,
    /// Known for what was posted to Cumulocity's API.
    id: Option<String>,
}

struct Site {
    gateway: Gateway,
    clock: StoppedClock,
    now_ms: i64,
    /// The address and the id of each device.
    devices: Vec<(&'static str, String)>,
    readings: Vec<ModelReading>,
}

fn time_text(time_ms: i64) -> String {
    Timestamp::from_millisecond(time_ms).unwrap().to_string()
}

impl Site {
    async fn send(&mut self, rng: &mut SeededRng, number: u64) {
        let device = rng.below(2) as usize;
        let (address, source) = &self.devices[device];
        // No two late readings have the same offset, which would count as the error of a clock.
        let hours = 1 + (number * 37 % STEPS) as i64;
        let time_ms = self.now_ms + *rng.choose(&[-1000, -1000, -1000, -hours * HOUR_MS, (1 + hours % 4) * HOUR_MS]);
        let mut names = NAMES.to_vec();
        names.retain(|_| rng.one_in(2));
        let mut id = None;
        let time = time_text(time_ms);
        // A reading on time comes first, so that the gateway does not take a forecast for a wrong clock.
        let present = json!({"source": {"id": source}, "type": "t", "time": time_text(self.now_ms - 1), "x": {"x": {"value": 0}}});
        self.gateway.post(MEASUREMENTS, &present).await.expect(201);
        if rng.one_in(2) {
            let mut body = json!({"source": {"id": source}, "type": "t", "time": time});
            names.iter().for_each(|name| body[name] = json!({*name: {"value": number}}));
            id = self.gateway.post(MEASUREMENTS, &body).await.expect(201).json()["id"].as_str().map(str::to_owned);
        } else {
            let mut body = json!({"time": time, "y": 0});
            names.iter().for_each(|name| body[name] = json!(number));
            publish(&mut connect(&self.gateway, address).await, &format!("sensors/{address}"), body.to_string()).await;
            let query = format!(
                "{MEASUREMENTS}?source={source}&valueFragmentType=y&dateFrom={time}&dateTo={time}&pageSize=200"
            );
            let count = 1 + self
                .readings
                .iter()
                .filter(|it| (it.device, it.name, it.time_ms) == (device, "y", time_ms))
                .count();
            eventually("the reading is stored", async || {
                (self.gateway.get(&query).await.json()["measurements"].as_array()?.len() == count).then_some(())
            })
            .await;
            names.push("y");
        }
        self.readings.extend(names.into_iter().map(|name| ModelReading {
            device,
            name,
            time_ms,
            number,
            id: id.clone(),
        }));
    }

    async fn delete(&mut self, rng: &mut SeededRng) {
        if self.readings.is_empty() {
            return;
        }
        let recent = &self.readings[self.readings.len().saturating_sub(6)..];
        let ModelReading { device, name, time_ms, id, .. } = rng.choose(recent);
        let (device, name, from_ms, id) = (*device, *name, *time_ms, id.clone());
        let (address, source) = &self.devices[device];
        let from = time_text(from_ms);
        if let Some(id) = id.filter(|_| rng.one_in(2)) {
            self.gateway.delete(&format!("{MEASUREMENTS}/{id}")).await.expect(204);
            self.readings.retain(|reading| reading.id.as_ref() != Some(&id));
        } else if name != "y" && rng.one_in(2) {
            self.gateway.delete(&format!("{DEVICES}/{address}/values/{name}")).await.expect(200);
            self.readings.retain(|reading| (reading.device, reading.name) != (device, name));
        } else {
            let of_source = if rng.one_in(2) { format!("&source={source}") } else { String::new() };
            let to = time_text(from_ms + 24 * HOUR_MS);
            self.gateway.delete(&format!("{MEASUREMENTS}?dateFrom={from}&dateTo={to}{of_source}")).await.expect(204);
            let is_deleted = |reading: &ModelReading| {
                (from_ms..from_ms + 24 * HOUR_MS).contains(&reading.time_ms)
                    && (of_source.is_empty() || reading.device == device)
            };
            self.readings.retain(|reading| !is_deleted(reading));
        }
    }

    fn expected(&self, device: usize) -> Value {
        let current = |name: &str| {
            let of_value =
                self.readings.iter().filter(|it| it.device == device && it.name == name && it.time_ms <= self.now_ms);
            Some((name.to_owned(), json!(of_value.max_by_key(|it| (it.time_ms, it.number))?.number)))
        };
        NAMES.into_iter().filter_map(current).collect()
    }

    async fn actual(&self, device: usize) -> Value {
        let mut values = numbers(&self.gateway, self.devices[device].0).await;
        values.as_object_mut().unwrap().retain(|name, _| NAMES.contains(&name.as_str()));
        values
    }
}

#[tokio::test]
async fn current_values_follow_the_model() {
    let mut rng = SeededRng::new("VALUES_SEED");
    let clock = StoppedClock::at(START);
    let gateway = clock.gateway().start().await;
    let mut input = json_input("sensors/+");
    input["decoder"]["settings"]["time"] = json!("/time");
    create_input(&gateway, "sensors", &input).await;
    let mut devices = Vec::new();
    for address in ["one", "two"] {
        devices.push((address, create_device(&gateway, address, SERIAL, address).await));
    }
    let now_ms = START.parse::<Timestamp>().unwrap().as_millisecond();
    let mut site = Site { gateway, clock, now_ms, devices, readings: Vec::new() };
    for step in 1..=STEPS {
        let action = rng.below(30);
        match action {
            0 => site.gateway.restart().await,
            1 | 2 => {
                site.gateway.kill9();
                site.gateway.start_process().await;
            }
            3 => {
                compact(&site.gateway).await;
            }
            4 | 5 => {
                // More than an hour, so that equal offsets ahead prove no error.
                let advance_ms = HOUR_MS + 7 * 60_000;
                site.clock.advance(advance_ms);
                site.now_ms += advance_ms;
                let sql = "SELECT ifnull(min(time), 1 << 62) FROM forecast";
                eventually("the forecasts are current", async || {
                    (select_number(&site.gateway, sql).await > site.now_ms).then_some(())
                })
                .await;
            }
            6..=10 => site.delete(&mut rng).await,
            _ => site.send(&mut rng, step).await,
        }
        // Some changes are followed by another one before anybody has read them.
        if !rng.one_in(3) {
            for device in 0..site.devices.len() {
                assert_eq!(
                    site.actual(device).await,
                    site.expected(device),
                    "seed {}, step {step}, action {action}",
                    rng.seed()
                );
            }
        }
    }
}
