//! The driver's settings. Maps, registers and the units with `sunspec = false` are passed on to `modbus`.

use modbus::{MAX_WRITABLE, Modbus, parse_json};
use modbus_client::{MAX_REGISTERS, Options, Output, Setup, Target, check_device, read_seconds};
use readings::settings::Settings;
use readings::text::excerpt;
use serde_json::Value;

use crate::catalog::{POWER_LIMIT, POWER_LIMIT_ENABLED};

const FIELDS: [&str; 6] = ["units", "maps", "seconds", "maxRegisters", "writeSeconds", "writeMultiple"];
const UNIT_FIELDS: [&str; 6] = ["id", "device", "writable", "sunspec", "map", "registers"];
const LIMIT_NAMES: [&str; 2] = [POWER_LIMIT, POWER_LIMIT_ENABLED];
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
    /// Ids are unique, so there are at most 256.
    pub(crate) units: Vec<UnitConfig>,
    pub(crate) interval_ms: u64,
    pub(crate) max_registers: u16,
    pub(crate) write_interval_ms: u64,
    pub(crate) write_multiple: bool,
}

impl Config {
    /// Also returns the driver of the plain registers, whose targets follow those of `units`.
    pub(crate) fn parse(text: &str) -> Result<(Self, Modbus, Setup), String> {
        let mut root = parse_json(text)?;
        let (units, without_registers) = read_units(&mut root)?;
        let settings = parse_scalar_fields(&root, &[&FIELDS[..], &Options::FIELDS].concat())?;
        let max_registers = settings.read("maxRegisters", |count| whole_number(count, MIN_REGISTERS, MAX_REGISTERS))?;
        let config = Self {
            units,
            interval_ms: read_seconds(&settings, "seconds", MIN_SECONDS)?.unwrap_or(DEFAULT_INTERVAL_MS),
            max_registers: max_registers.unwrap_or(MAX_REGISTERS),
            write_interval_ms: read_seconds(&settings, "writeSeconds", 0.0)?.unwrap_or(DEFAULT_WRITE_INTERVAL_MS),
            write_multiple: settings.flag("writeMultiple")?.unwrap_or(true),
        };
        let (plain, mut setup) = Modbus::with_settings(root, &without_registers)?;
        let mut targets = Vec::new();
        for unit in &config.units {
            let locate = |error| format!("units: the device {} {error}", excerpt(&unit.device));
            check_plain_registers(unit, &plain, &setup.targets).map_err(locate)?;
            targets.push(Target { unit: unit.id, device: unit.device.clone(), interval_ms: config.interval_ms });
        }
        setup.targets = [targets, setup.targets].concat();
        Ok((config, plain, setup))
    }
}

/// Checks the fields of an object, without copying its lists of registers.
fn parse_scalar_fields(object: &Value, known: &[&str]) -> Result<Settings, String> {
    let Value::Object(fields) = object else { return Settings::parse(&object.to_string(), known) };
    let mut small = Value::Null;
    for (name, value) in fields {
        let is_large = matches!(name.as_str(), "units" | "maps" | "registers");
        small[name] = if is_large { Value::Null } else { value.clone() };
    }
    Settings::parse(&small.to_string(), known)
}

/// Returns the SunSpec units, and the indexes of those without plain registers. Removes what `modbus` does not know.
fn read_units(root: &mut Value) -> Result<(Vec<UnitConfig>, Vec<usize>), String> {
    let entries = match root.get_mut("units") {
        None | Some(Value::Null) => {
            return Ok((vec![UnitConfig { id: 1, device: "inverter".to_owned(), is_writable: false }], Vec::new()));
        }
        Some(Value::Array(entries)) if !entries.is_empty() => entries,
        _ => return Err(r#"units: list at least one, such as {"id": 1, "device": "inverter"}"#.to_owned()),
    };
    let mut units = Vec::new();
    let mut without_registers = Vec::new();
    for (index, entry) in entries.iter_mut().enumerate() {
        match remove(entry, "sunspec") {
            Value::Bool(false) => continue,
            Value::Bool(true) | Value::Null => {}
            _ => return Err(format!("units[{index}]: sunspec: must be true or false")),
        }
        let unit = parse_unit(entry, &units).map_err(|error| format!("units[{index}]: {error}"))?;
        units.push(unit);
        remove(entry, "writable");
        if entry["map"].is_null() && entry["registers"].is_null() {
            without_registers.push(index);
        }
    }
    Ok((units, without_registers))
}

fn remove(object: &mut Value, field: &str) -> Value {
    object.as_object_mut().and_then(|fields| fields.remove(field)).unwrap_or_default()
}

fn check_plain_registers(unit: &UnitConfig, plain: &Modbus, targets: &[Target]) -> Result<(), String> {
    if let Some(other) = targets.iter().find(|target| target.device == unit.device && target.unit != unit.id) {
        return Err(format!("is both unit {} and unit {}; give each unit its own name", unit.id, other.unit));
    }
    if !unit.is_writable {
        return Ok(());
    }
    if let Some(name) = plain.names(&unit.device).find(|name| is_power_limit(name)) {
        return Err(format!("has a register `{name}`, which is a name of SunSpec's power limit; rename it"));
    }
    let mut declared = Output::default();
    plain.declare(&unit.device, &mut declared);
    let max = MAX_WRITABLE - LIMIT_NAMES.len();
    if declared.settables.is_some_and(|settables| settables.len() > max) {
        return Err(format!("has more than {max} writable registers besides its power limit; use a second device"));
    }
    Ok(())
}

/// Includes the names for further inverters, such as `inverter2_power_limit`.
fn is_power_limit(name: &str) -> bool {
    let unprefixed = name.strip_prefix("inverter").and_then(|rest| rest.split_once('_'));
    LIMIT_NAMES.contains(&unprefixed.map_or(name, |(_, rest)| rest))
}

fn parse_unit(entry: &Value, earlier: &[UnitConfig]) -> Result<UnitConfig, String> {
    let settings = parse_scalar_fields(entry, &UNIT_FIELDS)?;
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
