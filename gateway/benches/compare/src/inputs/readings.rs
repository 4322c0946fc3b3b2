//! The readings that the plugs publish, and the measurements that they must become.

use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};

use anyhow::{Result, ensure};
use memchr::memmem;
use serde_json::Value;

/// The filter that matches the topics of all plugs with Tasmota.
pub(crate) const FILTER: &str = "tele/+/SENSOR";

/// The format of the plugs' topics and payloads.
#[derive(Clone, Copy)]
pub(crate) enum Firmware {
    Tasmota,
    Zigbee2Mqtt,
}

impl Firmware {
    pub(super) fn filter(self) -> &'static str {
        match self {
            Self::Tasmota => FILTER,
            Self::Zigbee2Mqtt => "zigbee2mqtt/+",
        }
    }

    pub(super) fn topic(self, plug: usize) -> String {
        match self {
            Self::Tasmota => format!("tele/plug{plug}/SENSOR"),
            Self::Zigbee2Mqtt => format!("zigbee2mqtt/plug{plug}"),
        }
    }

    pub(super) fn payload(self, time: &str, number: u64) -> String {
        match self {
            Self::Tasmota => tasmota_payload(time, number),
            Self::Zigbee2Mqtt => zigbee_payload(time, number),
        }
    }

    /// The numbers that are the same in each reading, by their path in the measurement.
    fn constant_series(self) -> &'static [(&'static str, f64)] {
        match self {
            Self::Tasmota => &TASMOTA_SERIES,
            Self::Zigbee2Mqtt => &[("/energy/energy", 12.345), ("/power/power", 45.0), ("/state/state", 1.0)],
        }
    }
}

/// The mapping of the decoder `json`, for a reading whose numbers are one level deep. The JavaScript decoder and
/// Node-RED's function node both run this code.
pub(super) const MAPPING: &str = "
function toMeasurement(reading, time) {
  const measurement = { type: 'telemetry', time };
  for (const name in reading) {
    const sensor = reading[name];
    if (typeof sensor !== 'object') continue;
    const fragment = (measurement[name] = {});
    for (const series in sensor) {
      if (typeof sensor[series] === 'number') fragment[series] = { value: sensor[series] };
    }
  }
  return measurement;
}
";

const TASMOTA_SERIES: [(&str, f64); 5] = [
    ("/ENERGY/Total", 12.345),
    ("/ENERGY/Power", 45.0),
    ("/ENERGY/Voltage", 230.0),
    ("/ENERGY/Current", 0.196),
    ("/DS18B20/Temperature", 21.5),
];

/// A reading with a text that is the same in each message. Its counter is the sequence number.
fn zigbee_payload(time: &str, number: u64) -> String {
    format!(
        concat!(
            r#"{{"last_seen":"{}Z","C1":{},"energy":12.345,"power":45,"voltage":230,"linkquality":120,"#,
            r#""state":"ON","power_on_behavior":"previous"}}"#
        ),
        time, number
    )
}

/// A reading in Tasmota's format. Its counter is the sequence number.
fn tasmota_payload(time: &str, number: u64) -> String {
    format!(
        concat!(
            r#"{{"Time":"{}","COUNTER":{{"C1":{}}},"#,
            r#""ENERGY":{{"Total":12.345,"Power":45,"Voltage":230,"Current":0.196}},"#,
            r#""DS18B20":{{"Id":"0316A2794B21","Temperature":21.5}},"TempUnit":"C"}}"#
        ),
        time, number
    )
}

/// Formats a time as Tasmota does, without a zone.
pub(super) fn format_time(time: jiff::Timestamp) -> String {
    time.strftime("%Y-%m-%dT%H:%M:%S").to_string()
}

/// Finds the sequence number in a reading or its measurement. Parsing all of it would take CPU time from the servers.
pub(super) fn sequence_number(payload: &[u8]) -> Option<u64> {
    const MARKER: &[u8] = br#""C1":"#;
    let rest = &payload[memmem::find(payload, MARKER)? + MARKER.len()..];
    // In a measurement from Zigbee2MQTT, the fragment has the same name as its series.
    let rest = rest.strip_prefix(br#"{"C1":"#).unwrap_or(rest);
    let rest = rest.strip_prefix(br#"{"value":"#).unwrap_or(rest);
    let digits = rest.iter().take_while(|byte| byte.is_ascii_digit()).count();
    std::str::from_utf8(&rest[..digits]).ok()?.parse().ok()
}

/// Checks that a system has applied the whole mapping.
pub(super) fn check_measurement(body: &[u8], firmware: Firmware) -> Result<()> {
    let measurement: Value = serde_json::from_slice(body)?;
    let has_series =
        |(path, value): &(&str, f64)| measurement.pointer(path).is_some_and(|series| series["value"] == *value);
    let is_complete = measurement["type"] == "telemetry"
        && measurement["time"].is_string()
        && firmware.constant_series().iter().all(has_series)
        && sequence_number(body).is_some();
    ensure!(is_complete, "the measurement does not match the reading: {measurement}");
    Ok(())
}

/// The numbers of `count` plugs in a random order, which is the same in each run.
pub(super) fn shuffled_plugs(count: usize) -> Vec<usize> {
    let mut numbers: Vec<usize> = (0..count).collect();
    numbers.sort_by_cached_key(|number| BuildHasherDefault::<DefaultHasher>::new().hash_one(number));
    numbers
}
