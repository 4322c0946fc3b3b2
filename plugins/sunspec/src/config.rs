//! The driver's settings.

use modbus_client::{MAX_REGISTERS, Options, check_device, read_seconds};
use readings::settings::Settings;
use readings::text::excerpt;
use serde_json::Value;

const FIELDS: [&str; 5] = ["units", "seconds", "maxRegisters", "writeSeconds", "writeMultiple"];
const UNIT_FIELDS: [&str; 3] = ["id", "device", "writable"];
const DEFAULT_INTERVAL_MS: u64 = 10_000;
const MIN_SECONDS: f64 = 0.01;
const DEFAULT_WRITE_INTERVAL_MS: u64 = 5000;
/// The size of the longest point.
const MIN_REGISTERS: u16 = 16;

#[derive(Debug)]
pub(crate) struct UnitConfig {
    pub(crate) id: u8,
    pub(crate) device: String,
    pub(crate) is_writable: bool,
}

#[derive(Debug)]
pub(crate) struct Config {
    pub(crate) options: Options,
    /// Ids are unique, so there are at most 256.
    pub(crate) units: Vec<UnitConfig>,
    pub(crate) interval_ms: u64,
    pub(crate) max_registers: u16,
    pub(crate) write_interval_ms: u64,
    pub(crate) write_multiple: bool,
}

impl Config {
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        let settings = Settings::parse(text, &[FIELDS, Options::FIELDS].concat())?;
        let max_registers = settings.read("maxRegisters", |count| whole_number(count, MIN_REGISTERS, MAX_REGISTERS))?;
        Ok(Self {
            options: Options::read(&settings)?,
            units: read_units(&settings)?,
            interval_ms: read_seconds(&settings, "seconds", MIN_SECONDS)?.unwrap_or(DEFAULT_INTERVAL_MS),
            max_registers: max_registers.unwrap_or(MAX_REGISTERS),
            write_interval_ms: read_seconds(&settings, "writeSeconds", 0.0)?.unwrap_or(DEFAULT_WRITE_INTERVAL_MS),
            write_multiple: settings.flag("writeMultiple")?.unwrap_or(true),
        })
    }
}

fn read_units(settings: &Settings) -> Result<Vec<UnitConfig>, String> {
    let Some(entries) = settings.read::<Vec<Value>, _>("units", Ok)? else {
        return Ok(vec![UnitConfig { id: 1, device: "inverter".to_owned(), is_writable: false }]);
    };
    if entries.is_empty() {
        return Err(r#"units: list at least one, such as {"id": 1, "device": "inverter"}"#.to_owned());
    }
    let mut units = Vec::new();
    for (index, entry) in entries.iter().enumerate() {
        let unit = parse_unit(entry, &units).map_err(|error| format!("units[{index}]: {error}"))?;
        units.push(unit);
    }
    Ok(units)
}

fn parse_unit(entry: &Value, earlier: &[UnitConfig]) -> Result<UnitConfig, String> {
    let settings = Settings::parse(&entry.to_string(), &UNIT_FIELDS)?;
    let id = settings.read("id", |id| whole_number(id, 0, u8::MAX.into()))?;
    let id = id.ok_or("id: the unit id is required; it is often 1")? as u8;
    let device = settings.text("device", check_device)?.ok_or("device: a name is required, such as `inverter`")?;
    if earlier.iter().any(|unit| unit.id == id) {
        return Err(format!("id: {id} is listed twice"));
    }
    if earlier.iter().any(|unit| unit.device == device) {
        return Err(format!("device: {} is listed twice; give each unit its own name", excerpt(&device)));
    }
    Ok(UnitConfig { id, device, is_writable: settings.flag("writable")?.unwrap_or(false) })
}

fn whole_number(number: f64, min: u16, max: u16) -> Result<u16, String> {
    if number.fract() != 0.0 || !(min.into()..=max.into()).contains(&number) {
        return Err(format!("must be a whole number from {min} to {max}"));
    }
    Ok(number as u16)
}
