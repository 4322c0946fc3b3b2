//! Parses the settings into units.

use std::collections::BTreeMap;
use std::rc::Rc;

use modbus_client::{MAX_BITS, MAX_REGISTERS, Options, Setup, Target, check_device, read_seconds};
use readings::settings::Settings;
use readings::text::excerpt;
use serde_json::Value;

use crate::built_in;
use crate::format::Order;
use crate::map::RegisterMap;
use crate::map_reader::MapReader;
use crate::plan::RequestLimits;

const MIN_SECONDS: f64 = 0.01;
const MAX_UNITS: usize = 1000;
const MAX_DEVICE_REGISTERS: usize = 2000;
/// A shared map counts once for each unit.
const MAX_POLLED_REGISTERS: usize = 100_000;
/// The gateway's limit on the values that a device can set.
pub const MAX_WRITABLE: usize = 64;

/// The settings that can be given for all units, and for each.
#[derive(Debug, Clone, Copy)]
pub(crate) struct UnitOptions {
    interval_ms: u64,
    pub(crate) order: Order,
    pub(crate) limits: RequestLimits,
    pub(crate) write_multiple: bool,
    pub(crate) write_interval_ms: u64,
}

impl UnitOptions {
    const FIELDS: [&str; 7] =
        ["seconds", "order", "maxRegisters", "maxBits", "maxGap", "writeMultiple", "writeSeconds"];
    const DEFAULT: Self = Self {
        interval_ms: 10_000,
        order: Order::Abcd,
        limits: RequestLimits { registers: MAX_REGISTERS, bits: MAX_BITS, gap: 0 },
        write_multiple: false,
        write_interval_ms: 5000,
    };

    fn read(settings: &Settings, defaults: Self) -> Result<Self, String> {
        let limits = RequestLimits {
            registers: read_integer(settings, "maxRegisters", 1, MAX_REGISTERS)?.unwrap_or(defaults.limits.registers),
            bits: read_integer(settings, "maxBits", 1, MAX_BITS)?.unwrap_or(defaults.limits.bits),
            gap: read_integer(settings, "maxGap", 0, MAX_BITS)?.unwrap_or(defaults.limits.gap),
        };
        Ok(Self {
            interval_ms: read_seconds(settings, "seconds", MIN_SECONDS)?.unwrap_or(defaults.interval_ms),
            order: settings.text("order", Order::parse)?.unwrap_or(defaults.order),
            limits,
            write_multiple: settings.flag("writeMultiple")?.unwrap_or(defaults.write_multiple),
            write_interval_ms: read_seconds(settings, "writeSeconds", 0.0)?.unwrap_or(defaults.write_interval_ms),
        })
    }
}

fn read_integer(settings: &Settings, name: &str, min: u16, max: u16) -> Result<Option<u16>, String> {
    settings.read(name, |number: f64| {
        let is_valid = number.fract() == 0.0 && (min.into()..=max.into()).contains(&number);
        is_valid.then_some(number as u16).ok_or_else(|| format!("must be a whole number from {min} to {max}"))
    })
}

/// An entry of the setting `units`.
#[derive(Debug)]
pub(crate) struct Unit {
    pub(crate) id: u8,
    device: String,
    pub(crate) options: UnitOptions,
    pub(crate) map: Rc<RegisterMap>,
}

impl Unit {
    /// Reads all fields but `registers`.
    fn parse(entry: &Value, defaults: UnitOptions, maps: &mut Vec<NamedMap>) -> Result<Self, String> {
        let known = [&["id", "device", "map", "registers"][..], &UnitOptions::FIELDS].concat();
        let settings = Settings::parse(&entry.to_string(), &known)?;
        let id =
            read_integer(&settings, "id", 0, u8::MAX.into())?.ok_or("id: missing; most equipment starts with 1")?;
        Ok(Self {
            id: id as u8,
            device: settings.text("device", check_device)?.ok_or("device: missing; choose a name, such as meter")?,
            options: UnitOptions::read(&settings, defaults)?,
            map: settings.text("map", |name| find_map(maps, name))?.unwrap_or_default(),
        })
    }

    fn target(&self) -> Target {
        Target { unit: self.id, device: self.device.clone(), interval_ms: self.options.interval_ms }
    }
}

/// The units that have registers, in the order of the driver's targets.
#[derive(Debug, Default)]
pub(crate) struct Units {
    pub(crate) list: Vec<Unit>,
    /// A device has several entries if its registers are polled at different intervals.
    by_device: BTreeMap<String, Vec<usize>>,
    register_count: usize,
}

impl Units {
    /// Returns the entries of a device with their indexes.
    pub(crate) fn of(&self, device: &str) -> impl Iterator<Item = (usize, &Unit)> + use<'_> {
        self.by_device.get(device).into_iter().flatten().map(|index| (*index, &self.list[*index]))
    }

    fn add(&mut self, unit: Unit) -> Result<(), String> {
        if let Some((_, other)) = self.of(&unit.device).find(|(_, other)| other.id != unit.id) {
            return Err(format!("device: {} is already unit {}; choose another name", excerpt(&unit.device), other.id));
        }
        self.register_count += unit.map.registers.len();
        if self.register_count > MAX_POLLED_REGISTERS {
            return Err(format!("the units of an input have at most {MAX_POLLED_REGISTERS} registers together"));
        }
        self.by_device.entry(unit.device.clone()).or_default().push(self.list.len());
        self.list.push(unit);
        Ok(())
    }

    fn check_device(&self, device: &str) -> Result<(), String> {
        let registers: Vec<_> = self.of(device).flat_map(|(_, unit)| &unit.map.registers).cloned().collect();
        let advice = "divide them between two devices with the same id";
        if registers.len() > MAX_DEVICE_REGISTERS {
            return Err(format!("has more than {MAX_DEVICE_REGISTERS} registers; {advice}"));
        }
        if registers.iter().filter(|register| register.access.is_writable()).count() > MAX_WRITABLE {
            return Err(format!("has more than {MAX_WRITABLE} writable registers; {advice}"));
        }
        if self.of(device).count() > 1 {
            RegisterMap::new(registers).map_err(|error| format!("has several entries, which conflict: {error}"))?;
        }
        Ok(())
    }
}

type NamedMap = (String, Rc<RegisterMap>);

/// Adds a built-in map to `maps` when it is first used.
fn find_map(maps: &mut Vec<NamedMap>, name: &str) -> Result<Rc<RegisterMap>, String> {
    if let Some((_, map)) = maps.iter().find(|(known, _)| known == name) {
        return Ok(map.clone());
    }
    if let Some(csv) = built_in::find(name) {
        let registers = MapReader::default().read(&csv.into(), &format!("the built-in map {name}"))?;
        let map = Rc::new(RegisterMap::new(registers)?);
        maps.push((name.to_owned(), map.clone()));
        return Ok(map);
    }
    let names: Vec<_> = maps.iter().map(|(known, _)| excerpt(known)).collect();
    let known = if names.is_empty() { "is empty".to_owned() } else { format!("has {}", names.join(", ")) };
    Err(format!("{} is not in the setting `maps`, which {known}; {} are built in", excerpt(name), built_in::NAMES))
}

/// Reads the settings, except the entries of `units` whose indexes are in `skipped`.
pub(crate) fn parse(mut root: Value, skipped: &[usize]) -> Result<(Units, Setup), String> {
    let maps = take(&mut root, "maps");
    let entries = take(&mut root, "units");
    let known = [&["units", "maps"][..], &UnitOptions::FIELDS, &Options::FIELDS].concat();
    let settings = Settings::parse(&root.to_string(), &known)?;
    let options = Options::read(&settings)?;
    let defaults = UnitOptions::read(&settings, UnitOptions::DEFAULT)?;

    let mut reader = MapReader::default();
    let maps = read_maps(maps, &mut reader)?;
    let units = read_units(entries, skipped, defaults, maps, &mut reader)?;
    for device in units.by_device.keys() {
        units.check_device(device).map_err(|error| format!("units: the device {} {error}", excerpt(device)))?;
    }
    let targets = units.list.iter().map(Unit::target).collect();
    let warnings =
        reader.warnings.into_iter().enumerate().map(|(index, text)| (format!("map:{index}"), text)).collect();
    Ok((units, Setup { options, targets, warnings }))
}

/// Parses the text of a driver's settings, which may be empty.
pub fn parse_json(text: &str) -> Result<Value, String> {
    match text.trim() {
        "" => Ok(Value::Null),
        json => serde_json::from_str(json).map_err(|error| format!("the settings are not JSON: {error}")),
    }
}

/// Moves a large field out of an object, because [`Settings`] would copy it.
fn take(object: &mut Value, field: &str) -> Value {
    object.get_mut(field).map(Value::take).unwrap_or_default()
}

fn read_maps(value: Value, reader: &mut MapReader) -> Result<Vec<NamedMap>, String> {
    let sources = match value {
        Value::Null => return Ok(Vec::new()),
        Value::Object(sources) if sources.len() <= MAX_UNITS => sources,
        _ => return Err(format!("maps: must be an object with up to {MAX_UNITS} maps by their names")),
    };
    let mut maps = Vec::new();
    for (name, source) in sources {
        // Each register keeps a copy of the path.
        let path = format!("maps.{}", excerpt(&name).trim_matches('`'));
        let map = RegisterMap::new(reader.read(&source, &path)?)?;
        maps.push((name, Rc::new(map)));
    }
    Ok(maps)
}

fn read_units(
    value: Value,
    skipped: &[usize],
    defaults: UnitOptions,
    mut maps: Vec<NamedMap>,
    reader: &mut MapReader,
) -> Result<Units, String> {
    let entries = match value {
        Value::Null => Vec::new(),
        Value::Array(entries) if entries.len() <= MAX_UNITS => entries,
        _ => return Err(format!("units: must be a list of up to {MAX_UNITS} units")),
    };
    let mut units = Units::default();
    for (index, mut entry) in entries.into_iter().enumerate().filter(|(index, _)| !skipped.contains(index)) {
        let locate = |message| format!("units[{index}]: {message}");
        let own = reader.read(&take(&mut entry, "registers"), &format!("units[{index}].registers"))?;
        let mut unit = Unit::parse(&entry, defaults, &mut maps).map_err(locate)?;
        if !own.is_empty() {
            unit.map = Rc::new(RegisterMap::new([&unit.map.registers[..], &own].concat())?);
        }
        if unit.map.registers.is_empty() {
            reader.warnings.push(locate("is not polled; give it `registers` or a `map`".to_owned()));
        } else if unit.map.polled.is_empty() {
            let advice = "add one that can be read, which shows whether the unit is online";
            return Err(locate(format!("has only write-only registers; {advice}")));
        } else {
            units.add(unit).map_err(locate)?;
        }
    }
    Ok(units)
}
