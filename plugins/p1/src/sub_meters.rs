//! The gas, water and heat meters that report through the electricity meter, on its M-Bus channels.

use crate::telegram::{Quantity, Telegram, parse_scaled};

const CHANNELS: [u8; 4] = [1, 2, 3, 4];
/// The reading in DSMR 4 and 5, that of Belgian gas meters, and that in DSMR 2.2 and 3.
const READING_CODES: [&str; 3] = ["24.2.1", "24.2.3", "24.3.0"];
/// The serial number in DSMR and in e-MUCS.
const SERIAL_CODES: [&str; 2] = ["96.1.0", "96.1.1"];
const DEVICE_TYPE_CODE: &str = "24.1.0";

#[derive(Debug)]
pub(crate) struct SubMeterReading<'a> {
    pub(crate) quantity: Quantity,
    /// When the sub-meter was read, as `YYMMDDhhmmss` and possibly a letter.
    pub(crate) time: &'a str,
}

/// Returns the readings. Adds the codes of unreadable lines to `unreadable`.
pub(crate) fn read<'a>(telegram: &Telegram<'a>, unreadable: &mut Vec<String>) -> Vec<SubMeterReading<'a>> {
    let mut media = Vec::new();
    let mut readings = Vec::new();
    for channel in CHANNELS {
        let code = |suffix: &str| format!("0-{channel}:{suffix}");
        let device_type = telegram.value(&code(DEVICE_TYPE_CODE));
        let line = READING_CODES.into_iter().map(code).find_map(|code| Some((telegram.fields(&code)?, code)));
        // The channel of a removed meter keeps its type, but has no serial number.
        let is_removed = SERIAL_CODES.iter().any(|suffix| telegram.value(&code(suffix)) == Some(""));
        if is_removed || (device_type.is_none() && line.is_none()) {
            continue;
        }
        // A meter without a reading keeps its name, or the next one's counter would continue its history.
        let medium = medium(device_type);
        let name = if media.contains(&medium) { format!("{medium}_{channel}") } else { medium.to_owned() };
        media.push(medium);
        let Some((fields, code)) = line else { continue };
        match parse_reading(name, fields) {
            Some(reading) => readings.push(reading),
            None => unreadable.push(code),
        }
    }
    readings
}

/// Names an M-Bus device type.
fn medium(device_type: Option<&str>) -> &'static str {
    match device_type.and_then(|text| text.parse::<u8>().ok()) {
        Some(3) => "gas",
        Some(4 | 12) => "heat",
        Some(6) => "warm_water",
        Some(7) => "water",
        Some(10 | 11) => "cooling",
        _ => "sub_meter",
    }
}

fn parse_reading<'a>(name: String, fields: &[&'a str]) -> Option<SubMeterReading<'a>> {
    let (time, (number, unit)) = match *fields {
        [time, value] => (time, value.split_once('*')?),
        [time, _status, _period, _count, _code, unit, number] => (time, (number, unit)),
        _ => return None,
    };
    // A sub-meter that has not been read yet has a reading of 0, at a time such as 632525252525W.
    let month: u8 = time.get(2..4)?.parse().ok()?;
    if !(1..=12).contains(&month) {
        return None;
    }
    let unit = match unit {
        "m3" => "m³",
        "GJ" => "GJ",
        "kWh" => "kWh",
        _ => return None,
    };
    let quantity = Quantity { name, thousandths: parse_scaled(number, 3)?, unit: Some(unit) };
    Some(SubMeterReading { quantity, time })
}
