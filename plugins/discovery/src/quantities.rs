//! Labels, units and classes for the values of Tasmota and Shelly, which announce none of them.
//!
//! The names are those of the decoder `json` with a `family`. Its units are fixed by the history that it has stored, so
//! further ones are added here.

use readings::family::Family;
use readings::text::is_one_of;
use readings::units::TasmotaUnits;

use crate::names::{label, value_name};
use crate::wit::{AnnouncedValue, ValueClass};

fn is_index(key: &str) -> bool {
    key.bytes().all(|byte| byte.is_ascii_digit())
}

/// Returns the last key that is not an index.
pub(crate) fn quantity<'a>(keys: &[&'a str]) -> &'a str {
    keys.iter().rfind(|key| !is_index(key)).copied().unwrap_or_default()
}

/// Returns `None` for a field of `SENSOR` that is not a reading.
pub(crate) fn tasmota(keys: &[&str], units: &TasmotaUnits) -> Option<AnnouncedValue> {
    let (&sensor, path) = keys.split_first()?;
    let key = quantity(keys);
    if matches!(key, "Time" | "Epoch" | "Id" | "TotalStartTime") || key.ends_with("Unit") {
        return None;
    }
    let unit = match key {
        "ApparentPower" => Some("VA"),
        "ReactivePower" => Some("var"),
        "Period" if sensor == "ENERGY" => Some("Wh"),
        "Frequency" => Some("Hz"),
        "Illuminance" => Some("lx"),
        "CarbonDioxide" | "eCO2" => Some("ppm"),
        "TVOC" => Some("ppb"),
        "PM1" | "PM2.5" | "PM10" => Some("µg/m³"),
        "Moisture" | "Battery" => Some("%"),
        _ => keys.iter().find_map(|key| units.get(key)).or_else(|| Family::Tasmota.unit(sensor, key, key)),
    };
    let label = match (sensor, path.join(" ")) {
        (_, path) if path.is_empty() => sensor.to_owned(),
        ("ENERGY", path) if unit == Some("kWh") => format!("Energy {}", path.to_ascii_lowercase()),
        ("ENERGY", path) => path,
        (_, path) => format!("{path} ({sensor})"),
    };
    let is_diagnostic = sensor == "ESP32" || (sensor == "ENERGY" && !matches!(key, "Power" | "Today" | "Total"));
    Some(AnnouncedValue { is_diagnostic, ..AnnouncedValue::new(&value_name(keys), &label, unit) })
}

/// Knows the totals of energy, and of the pulses with which gas and water meters count.
pub(crate) fn tasmota_class(keys: &[&str]) -> Option<ValueClass> {
    let is_counter = match (*keys.first()?, quantity(keys)) {
        ("COUNTER", _) => true,
        ("ENERGY", "Total" | "Today" | "TotalTariff" | "ExportTariff" | "ImportActive" | "ExportActive") => true,
        // The usual names in the scripts for smart meters, and the total of a Zigbee plug.
        (_, key) => is_one_of(key, &["Total_in", "Total_out", "EnergyTotal"]),
    };
    is_counter.then_some(ValueClass::Counter)
}

/// Knows the totals of energy and of pulses.
pub(crate) fn shelly_class(keys: &[&str]) -> Option<ValueClass> {
    let key = quantity(keys);
    let is_total = matches!(key, "total" | "xtotal" | "total_returned" | "total_act" | "total_act_ret" | "energy");
    (is_total || key.ends_with("_energy")).then_some(ValueClass::Counter)
}

/// `keys` begins with the component, such as `switch:0` in Gen2 or `relay` and `0` in Gen1.
pub(crate) fn shelly(keys: &[&str]) -> AnnouncedValue {
    let name = value_name(keys);
    let first = keys.first().copied().unwrap_or_default();
    let gen1_channel = keys.get(1).copied().filter(|key| is_index(key)).unwrap_or("0");
    let (component, channel) = first.split_once(':').unwrap_or((first, gen1_channel));
    let key = quantity(keys);
    let unit = shelly_unit(component, key).or_else(|| Family::Shelly.unit(component, &name, key));
    let main_label = shelly_main_label(component, key, keys);
    let label = match main_label {
        Some(main) if channel == "0" => main.to_owned(),
        Some(main) => format!("{main} {channel}"),
        None => label(&keys.join(" ").replace(":0", "")),
    };
    AnnouncedValue { is_diagnostic: main_label.is_none(), ..AnnouncedValue::new(&name, &label, unit) }
}

/// Returns a label for the values that the device is there for.
fn shelly_main_label(component: &str, key: &str, keys: &[&str]) -> Option<&'static str> {
    Some(match (component, key) {
        ("switch", "output") | (_, "relay") => "Switch",
        (_, "output" | "light" | "color" | "white") => "Light",
        (_, "brightness") => "Brightness",
        (_, "current_pos" | "pos") => "Position",
        (_, "apower" | "act_power" | "total_act_power" | "power") => "Power",
        (_, "total") if !keys.contains(&"ret_aenergy") && component != "input" => "Energy",
        (_, "total_act" | "total_act_energy") => "Energy",
        ("temperature", "tC") | ("sensor", "temperature") | (_, "ext_temperature") => "Temperature",
        (_, "rh" | "humidity" | "ext_humidity") => "Humidity",
        (_, "lux") => "Illuminance",
        ("voltmeter", "voltage") | (_, "adc") => "Voltage",
        ("sensor" | "cover", "state") | (_, "roller") => "State",
        ("input", "state" | "percent" | "input") => "Input",
        (_, "alarm" | "flood" | "smoke" | "gas") => "Alarm",
        (_, "motion") => "Motion",
        _ => return None,
    })
}

fn shelly_unit(component: &str, key: &str) -> Option<&'static str> {
    Some(match key {
        "brightness" | "current_pos" | "pos" | "percent" | "battery" | "humidity" | "ext_humidity" => "%",
        "temperature" | "ext_temperature" => "°C",
        "energy" | "returned_energy" => "Wmin",
        "total" | "total_returned" if component == "emeter" => "Wh",
        "total_act" | "total_act_ret" => "Wh",
        "lux" => "lx",
        "rssi" => "dBm",
        "V" | "adc" => "V",
        // The phases of a meter, such as `a_voltage`.
        _ if key.ends_with("_act_power") => "W",
        _ if key.ends_with("aprt_power") => "VA",
        _ if key.ends_with("_energy") => "Wh",
        _ if key.ends_with("_voltage") => "V",
        _ if key.ends_with("_current") => "A",
        _ => return None,
    })
}
