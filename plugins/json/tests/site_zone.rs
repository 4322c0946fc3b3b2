//! Times without a zone at a site in Berlin, from devices whose clocks show local time or UTC.
#![allow(clippy::unwrap_used, reason = "tests")]

use json::Json;
use readings::{RawMessage, time};
use serde_json::{Value, json};
use vectors::RecordingHost;

/// One source, whose state lasts from message to message. All times are on one day.
struct Device {
    day: &'static str,
    host: RecordingHost,
}

impl Device {
    fn on(day: &'static str) -> Self {
        Self { day, host: RecordingHost { site_zone: Some(vectors::berlin_offset), ..RecordingHost::default() } }
    }

    /// Sends the readings of one message, and returns their times of day in UTC.
    fn send_all(&self, arrival: &str, written: &[&str]) -> Vec<String> {
        let readings: Vec<_> =
            written.iter().map(|time| json!({"ts": format!("{} {time}", self.day), "t": 1})).collect();
        let payload = if let [only] = &readings[..] { only.to_string() } else { json!(readings).to_string() };
        let time = time::parse(&format!("{}T{arrival}Z", self.day)).unwrap();
        let message = RawMessage { time, ..vectors::raw_message(payload.as_bytes(), &self.host) };
        let objects = Json::parse(r#"{"time":"/ts"}"#).unwrap().decode(&message).unwrap().objects;
        let bodies = objects.iter().map(|object| serde_json::from_str::<Value>(&object.body.to_json()).unwrap());
        bodies.map(|body| body["time"].as_str().unwrap()[11..16].to_owned()).collect()
    }

    /// Each step has the arrival, the written time, and the time that must be stored.
    #[track_caller]
    fn assert_steps(&self, steps: &[(&str, &str, &str)]) {
        for (arrival, written, stored) in steps {
            assert_eq!(self.send_all(arrival, &[written]), [*stored], "{written} at {arrival}");
        }
    }
}

const SUMMER: &str = "2026-07-01";

#[test]
fn time_is_local_without_other_evidence() {
    Device::on(SUMMER).assert_steps(&[("12:00", "09:15", "07:15"), ("12:00", "14:00", "12:00")]);
    Device::on("2026-01-15").assert_steps(&[("12:00", "13:00", "12:00")]);
    // The hour that occurs twice.
    Device::on("2026-10-25").assert_steps(&[("00:31", "02:30", "00:30"), ("01:31", "02:30", "01:30")]);
}

#[test]
fn device_that_sends_utc_keeps_it_for_its_backlog() {
    let device = Device::on(SUMMER);
    device.assert_steps(&[("08:00", "08:00", "08:00")]);
    let state = device.host.state.borrow().clone();
    device.assert_steps(&[("12:00", "09:15", "09:15"), ("12:01", "12:01", "12:01")]);
    assert_eq!(*device.host.state.borrow(), state, "an ordinary reading must cost no write");
}

#[test]
fn backlog_of_local_times_is_not_taken_for_utc() {
    let backlog = [("12:00", "11:00", "09:00"), ("12:00", "12:00", "10:00"), ("12:00", "13:00", "11:00")];
    let device = Device::on(SUMMER);
    device.assert_steps(&[("08:00", "10:00", "08:00")]);
    device.assert_steps(&backlog);
    assert_eq!(Device::on(SUMMER).send_all("12:00", &["12:00", "13:00", "14:00"]), ["10:00", "11:00", "12:00"]);
    assert_eq!(Device::on(SUMMER).send_all("12:00", &["12:00", "11:00", "10:00"]), ["12:00", "11:00", "10:00"]);
}

#[test]
fn device_can_change_its_zone() {
    let to_utc = [("08:00", "10:00", "08:00"), ("09:00", "09:00", "07:00"), ("09:10", "09:10", "09:10")];
    let device = Device::on(SUMMER);
    device.assert_steps(&to_utc);
    device.assert_steps(&[("10:00", "12:00", "10:00")]);
}
