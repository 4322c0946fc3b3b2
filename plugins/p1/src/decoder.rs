//! Turns the listener's messages into values.
//!
//! Telegrams repeat a sub-meter's reading for up to an hour, and for ever once its battery is empty. It is stored only
//! once, so that it never looks newer than it is. The state has a line for each reading of the previous telegram.

use readings::Object;
use readings::measurement::{Budget, Measurement};

use crate::electricity;
use crate::listener::{DISCARDED_TOPIC, OFFLINE_TOPIC};
use crate::settings::MeterSettings;
use crate::sub_meters::{self, SubMeterReading};
use crate::telegram::{Quantity, Telegram};

/// The result of one message.
#[derive(Debug, Default)]
pub struct DecodedMessage {
    /// The numbers of a telegram.
    pub measurement: Option<Object>,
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
    match topic {
        OFFLINE_TOPIC => Ok(DecodedMessage { is_online: Some(false), ..DecodedMessage::default() }),
        DISCARDED_TOPIC => {
            let notice = (topic.to_owned(), String::from_utf8_lossy(payload).into_owned());
            Ok(DecodedMessage { notices: vec![notice], ..DecodedMessage::default() })
        }
        _ => decode_telegram(&settings.device, payload, state),
    }
}

fn decode_telegram(device: &str, payload: &[u8], state: &mut Vec<u8>) -> Result<DecodedMessage, String> {
    let telegram = Telegram::parse(payload).map_err(|damage| format!("the telegram {}", damage.describe()))?;
    let mut unreadable = Vec::new();
    let mut quantities = electricity::read(&telegram, &mut unreadable);
    let sub_meters = sub_meters::read(&telegram, &mut unreadable);
    quantities.extend(keep_new(sub_meters, state));

    let mut decoded = DecodedMessage { is_online: Some(true), ..DecodedMessage::default() };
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

fn keep_new(readings: Vec<SubMeterReading>, state: &mut Vec<u8>) -> Vec<Quantity> {
    let previous = std::mem::take(state);
    let mut new = Vec::new();
    for SubMeterReading { quantity, time } in readings {
        let line = format!("{} {time} {}\n", quantity.name, quantity.thousandths);
        state.extend(line.bytes());
        if !previous.split_inclusive(|byte| *byte == b'\n').any(|known| known == line.as_bytes()) {
            new.push(quantity);
        }
    }
    new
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
