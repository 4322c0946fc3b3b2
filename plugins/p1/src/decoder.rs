//! Turns the listener's messages into values.
//!
//! Telegrams repeat a sub-meter's reading for up to an hour, and for ever once its battery is empty. It is stored only
//! once, so that it never looks newer than it is.
//!
//! The state has a line for each value that is available: its name, and for a sub-meter also its time and reading.

use std::collections::BTreeMap;

use readings::Object;
use readings::measurement::{Budget, Measurement};

use crate::electricity::{self, ElectricityValues};
use crate::listener::{DISCARDED_TOPIC, OFFLINE_TOPIC, UNREACHABLE_TOPIC};
use crate::settings::MeterSettings;
use crate::sub_meters::{self, SubMeterReading};
use crate::telegram::{Quantity, Telegram};

/// The time and reading of each sub-meter, and an empty text for each value of the electricity meter.
type AvailableValues = BTreeMap<String, String>;

/// What a value is, unless it is a plain gauge.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ValueKind {
    /// A total of the electricity meter.
    Counter,
    /// The total of a gas, water or heat meter.
    SubMeter,
    /// A code.
    State,
}

/// The result of one message.
#[derive(Debug, Default)]
pub struct DecodedMessage {
    /// The numbers of a telegram.
    pub measurement: Option<Object>,
    /// The kinds of some of them.
    pub kinds: Vec<(String, ValueKind)>,
    /// The values that have just become unavailable.
    pub unavailable: Vec<String>,
    /// The meter's availability, if the message shows it.
    pub is_online: Option<bool>,
    /// The subject and the text of each notice.
    pub notices: Vec<(String, String)>,
}

/// Decodes a message, and updates the state.
///
/// # Errors
/// If the message is not an intact telegram.
pub fn decode(
    settings: &MeterSettings,
    topic: &str,
    payload: &[u8],
    state: &mut Vec<u8>,
) -> Result<DecodedMessage, String> {
    let mut available = parse_state(state);
    let mut decoded = DecodedMessage::default();
    match topic {
        UNREACHABLE_TOPIC => decoded.is_online = Some(false),
        OFFLINE_TOPIC => {
            decoded.is_online = Some(false);
            // A sub-meter's reading holds for longer, and the next telegram would not store it again.
            let lost = available.extract_if(.., |_, reading| reading.is_empty());
            decoded.unavailable = lost.map(|(name, _)| name).collect();
        }
        DISCARDED_TOPIC => decoded.notices.push((topic.to_owned(), String::from_utf8_lossy(payload).into_owned())),
        _ => decoded = decode_telegram(&settings.device, payload, &mut available)?,
    }
    *state = available.iter().flat_map(|(name, reading)| format!("{name} {reading}\n").into_bytes()).collect();
    Ok(decoded)
}

fn parse_state(state: &[u8]) -> AvailableValues {
    let text = String::from_utf8_lossy(state);
    let lines = text.lines().filter_map(|line| line.split_once(' '));
    lines.map(|(name, reading)| (name.to_owned(), reading.to_owned())).collect()
}

fn decode_telegram(device: &str, payload: &[u8], available: &mut AvailableValues) -> Result<DecodedMessage, String> {
    let telegram = Telegram::parse(payload).map_err(|damage| format!("the telegram {}", damage.describe()))?;
    let mut decoded = DecodedMessage { is_online: Some(true), ..DecodedMessage::default() };
    let mut unreadable = Vec::new();
    let ElectricityValues { mut quantities, unavailable } = electricity::read(&telegram, &mut unreadable);
    for Quantity { name, .. } in &quantities {
        available.insert(name.clone(), String::new());
        if electricity::is_counter(name) {
            decoded.kinds.push((name.clone(), ValueKind::Counter));
        } else if name == "tariff" {
            decoded.kinds.push((name.clone(), ValueKind::State));
        }
    }

    let sub_meters = sub_meters::read(&telegram, &mut unreadable);
    let lost = available.extract_if(.., |name, reading| {
        let has_vanished = !reading.is_empty() && !sub_meters.iter().any(|meter| meter.quantity.name == *name);
        has_vanished || unavailable.contains(name)
    });
    decoded.unavailable = lost.map(|(name, _)| name).collect();
    for SubMeterReading { quantity, time } in sub_meters {
        let reading = format!("{time} {}", quantity.thousandths);
        if available.get(&quantity.name) != Some(&reading) {
            available.insert(quantity.name.clone(), reading);
            decoded.kinds.push((quantity.name.clone(), ValueKind::SubMeter));
            quantities.push(quantity);
        }
    }

    unreadable.sort_unstable();
    unreadable.dedup();
    for code in unreadable {
        let text = format!("the line {code} is left out, because it has no valid reading; the last frames show it");
        decoded.notices.push((code, text));
    }
    if quantities.is_empty() {
        let text = "the telegram has no known value; this driver reads DSMR and e-MUCS meters";
        decoded.notices.push(("empty".to_owned(), text.to_owned()));
    } else {
        decoded.measurement = Some(to_measurement(device, &quantities)?);
    }
    Ok(decoded)
}

fn to_measurement(device: &str, quantities: &[Quantity]) -> Result<Object, String> {
    let mut measurement = Measurement::default();
    let mut budget = Budget::default();
    for Quantity { name, thousandths, unit } in quantities {
        let number = *thousandths as f64 / 1000.0;
        measurement.add((name, name), &number.to_string(), *unit, &mut budget)?;
    }
    Ok(measurement.finish(device.to_owned(), "telemetry", None))
}
