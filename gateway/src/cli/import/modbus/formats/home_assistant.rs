//! Home Assistant's `modbus` integration: a whole configuration, a package, or an included list of hubs.

use anyhow::{Context as _, anyhow, bail, ensure};
use serde_json::Value;

use crate::cli::import::modbus::conversion::{Conversion, REGISTER_TABLE_ADVICE, UnitKey};
use crate::cli::import::modbus::fields::{
    check_known, check_unambiguous, first_of, integer, list, number, shorten, text, to_integer, unsupported, words,
};
use crate::cli::import::modbus::map::{Label, MAX_REGISTERS};
use crate::cli::import::modbus::register::{Encoding, Register, Table, class_of, parse_type};
use crate::cli::import::modbus::site_file::{Connection, serial_address};
use crate::cli::import::modbus::yaml::YamlLoader;

const PLATFORMS: [&str; 7] = ["sensors", "binary_sensors", "switches", "lights", "fans", "climates", "covers"];
const ENTITY_FIELDS: &str = "name address slave device_address scan_interval unique_id device_class lazy_error_count";
const INPUT_FIELDS: &str = "input_type slave_count virtual_count";
const SENSOR_FIELDS: &str = "data_type count structure swap scale offset precision nan_value zero_suppress \
    unit_of_measurement state_class";
const SWITCH_FIELDS: &str = "write_type command_on command_off verify";

pub(super) fn convert(root: Value, loader: &mut YamlLoader) -> anyhow::Result<Conversion> {
    let mut conversion = Conversion::default();
    for (connection, hub) in find_sections(root, loader)?.iter().flat_map(list).enumerate() {
        conversion.connections.push(read_connection(hub));
        let sections = hub.as_object().context("`modbus` must be a list of hubs")?;
        let unknown = sections.iter().filter(|(key, value)| value.is_array() && !PLATFORMS.contains(&key.as_str()));
        for platform in PLATFORMS.into_iter().chain(unknown.map(|(key, _)| key.as_str())) {
            for entity in list(&hub[platform]) {
                let unit = UnitKey { connection, id: unit_id(entity) };
                add_entity(&mut conversion, &unit, platform, entity)?;
            }
        }
    }
    Ok(conversion)
}

/// Returns the contents of each `modbus:`, with their includes loaded.
fn find_sections(mut root: Value, loader: &mut YamlLoader) -> anyhow::Result<Vec<Value>> {
    let is_hub = |value: &Value| PLATFORMS.iter().any(|platform| value.get(platform).is_some());
    // YAML reads the rows of a CSV file as one text.
    ensure!(!root.is_string(), "the file is not a configuration; {REGISTER_TABLE_ADVICE}");
    let mut sections = take_sections(&mut root);
    if let Some(core) = root.get_mut("homeassistant") {
        loader.resolve(core)?;
        if let Some(packages) = core.get_mut("packages") {
            loader.resolve(packages)?;
            for package in values_mut(packages) {
                loader.resolve(package)?;
                sections.extend(take_sections(package));
            }
        }
    } else if sections.is_empty() && list(&root).iter().any(is_hub) {
        sections.push(root);
    } else if sections.is_empty() {
        // A file for `!include_dir_merge_named` has the names of its packages at the top.
        sections.extend(values_mut(&mut root).flat_map(take_sections));
    }
    ensure!(
        !sections.is_empty(),
        "found neither Home Assistant's `modbus:`, Solarman's `parameters:` nor Telegraf's [[inputs.modbus]]; \
         for a list of sensors, give the file that includes it"
    );
    for section in &mut sections {
        loader.resolve_all(section, 0)?;
    }
    Ok(sections)
}

fn values_mut(mapping: &mut Value) -> impl Iterator<Item = &mut Value> {
    mapping.as_object_mut().into_iter().flatten().map(|(_, value)| value)
}

/// A key can have a label, as in `modbus cellar:`.
fn take_sections(package: &mut Value) -> Vec<Value> {
    let fields = package.as_object_mut().into_iter().flatten();
    fields.filter(|(key, _)| key.split(' ').next() == Some("modbus")).map(|(_, section)| section.take()).collect()
}

fn read_connection(hub: &Value) -> Connection {
    let address = hub["port"].as_str().and_then(|port| match hub["type"].as_str()? {
        "tcp" | "rtuovertcp" => Some(format!("tcp://{}:{port}", hub["host"].as_str()?)),
        "serial" if hub["method"] != "ascii" => serial_address(port, hub, ["baudrate", "bytesize", "stopbits"]),
        _ => None,
    });
    let name = shorten(hub["name"].as_str().unwrap_or("modbus"));
    Connection { name, address, is_rtu_over_tcp: hub["type"] == "rtuovertcp", units: Vec::new() }
}

fn unit_id(entity: &Value) -> String {
    match first_of(entity, &["slave", "device_address"]) {
        Value::Null => "1".to_owned(),
        id => to_integer::<u8>(id, "slave").map_or_else(|_| text(id), |id| id.to_string()),
    }
}

fn add_entity(conversion: &mut Conversion, unit: &UnitKey, platform: &str, entity: &Value) -> anyhow::Result<()> {
    let name = text(&entity["name"]);
    let label = |name| Label { name, group: String::new() };
    let first = match platform {
        "sensors" => read_sensor(entity),
        "binary_sensors" => read_binary_sensor(entity),
        "switches" | "lights" | "fans" => read_switch(entity),
        _ => Err(anyhow!("`{}` is not supported; add the registers by hand", shorten(platform))),
    };
    let first = check_unambiguous(&unit.id, "slave").and(first);
    match first.and_then(|first| repeat(entity, &first)) {
        Err(reason) => conversion.add(unit, label(name), Err(reason)),
        Ok(registers) => registers.into_iter().enumerate().try_for_each(|(index, register)| {
            let name = if index == 0 { name.clone() } else { format!("{name} {index}") };
            conversion.add(unit, label(name), Ok(register))
        }),
    }
}

/// Returns an entity's register, and those that `virtual_count` adds after it.
fn repeat(entity: &Value, first: &Register) -> anyhow::Result<Vec<Register>> {
    let count: u16 = integer(entity, "virtual_count")?.or(integer(entity, "slave_count")?).unwrap_or(0);
    let last = count.checked_mul(first.length).and_then(|distance| first.address.checked_add(distance));
    ensure!(last.is_some() && usize::from(count) < MAX_REGISTERS, "`virtual_count: {count}` is out of range");
    Ok((0..=count).map(|index| Register { address: first.address + index * first.length, ..first.clone() }).collect())
}

fn read_table(entity: &Value, name: &str, default: Table) -> anyhow::Result<Table> {
    let Some(table) = entity.get(name) else { return Ok(default) };
    match text(table).to_ascii_lowercase().as_str() {
        "holding" | "holdings" => Ok(Table::Holding),
        "input" => Ok(Table::Input),
        "coil" | "coils" => Ok(Table::Coil),
        "discrete_input" => Ok(Table::Discrete),
        other => Err(unsupported(name, other)),
    }
}

fn read_sensor(entity: &Value) -> anyhow::Result<Register> {
    check_known(entity, &[ENTITY_FIELDS, INPUT_FIELDS, SENSOR_FIELDS])?;
    for name in ["data_type", "swap", "scale", "offset"] {
        ensure!(entity.get(name) != Some(&Value::Null), "`{name}` is empty");
    }
    let swap = text(&entity["swap"]);
    ensure!(matches!(swap.as_str(), "" | "none" | "byte" | "word" | "word_byte"), unsupported("swap", &swap));
    let (encoding, length) = read_type(entity)?;
    let is_little_endian = text(&entity["structure"]).starts_with('<');
    let mut register = Register {
        table: read_table(entity, "input_type", Table::Holding)?,
        address: to_integer(&entity["address"], "address")?,
        encoding,
        length,
        swaps_words: swap.contains("word") != is_little_endian,
        swaps_bytes: swap.contains("byte") != is_little_endian,
        scale: number(entity, "scale")?,
        offset: number(entity, "offset")?,
        unit: text(&entity["unit_of_measurement"]),
        class: class_of(&text(&entity["state_class"])),
        ..Register::default()
    };
    ensure!(!register.table.has_bits(), "a sensor needs a holding or input register");
    ensure!(encoding != Encoding::Text || !register.swaps_words, "the words of a string cannot be swapped");
    register.check()?;
    if let Some(marker) = integer(entity, "nan_value")? {
        register.missing = markers(marker, &register);
        // For a float, a hexadecimal marker can also mean a bit pattern.
        let is_hexadecimal = text(&entity["nan_value"]).contains(['x', 'X']);
        if encoding == Encoding::Float && is_hexadecimal && !register.missing.is_empty() {
            register.missing.push(format!("{marker:#x}"));
        }
    }
    if !entity["zero_suppress"].is_null() {
        register.notes.push("small readings are kept, without `zero_suppress`");
    }
    Ok(register)
}

fn read_type(entity: &Value) -> anyhow::Result<(Encoding, u16)> {
    let count = integer(entity, "count")?;
    let name = text(&entity["data_type"]);
    let structure = text(&entity["structure"]);
    ensure!(structure.is_empty() || name == "custom", "`structure` needs `data_type: custom`");
    let (encoding, length) = match name.as_str() {
        "" => (Encoding::Signed, 1),
        "string" => (Encoding::Text, count.context("`count` is missing")?),
        "custom" => parse_structure(&structure).ok_or_else(|| unsupported("structure", &structure))?,
        // Older versions took the size from `count`.
        "int" => (Encoding::Signed, count.unwrap_or(1)),
        "uint" => (Encoding::Unsigned, count.unwrap_or(1)),
        "float" => (Encoding::Float, count.unwrap_or(1)),
        _ => parse_type(&name).ok_or_else(|| unsupported("data_type", &name))?,
    };
    ensure!(count.is_none_or(|count| count == length), "`count` does not fit the data type");
    Ok((encoding, length))
}

/// Reads a format of Python's module `struct` that has a byte order and one number.
fn parse_structure(structure: &str) -> Option<(Encoding, u16)> {
    let code = structure.strip_prefix(['>', '!', '<'])?;
    parse_type(match code.strip_prefix('1').unwrap_or(code) {
        "h" => "int16",
        "H" => "uint16",
        "i" | "l" => "int32",
        "I" | "L" => "uint32",
        "q" => "int64",
        "Q" => "uint64",
        "f" => "float32",
        "d" => "float64",
        _ => return None,
    })
}

/// Also matches the negated `nan_value`, as Home Assistant does. Drops values outside the type's range.
fn markers(marker: i128, register: &Register) -> Vec<String> {
    let size = || 1_i128 << (16 * register.length);
    let possible = match register.encoding {
        Encoding::Unsigned => 0..size(),
        Encoding::Signed | Encoding::Float => -size() / 2..size(),
        _ => return Vec::new(),
    };
    let markers = [marker, marker.saturating_neg()].into_iter().filter(|marker| possible.contains(marker));
    markers.map(|marker| marker.to_string()).collect()
}

fn read_binary_sensor(entity: &Value) -> anyhow::Result<Register> {
    check_known(entity, &[ENTITY_FIELDS, INPUT_FIELDS])?;
    let table = read_table(entity, "input_type", Table::Coil)?;
    // Only the lowest bit of a register counts.
    let mask = (!table.has_bits()).then_some(1);
    Ok(Register { mask, ..Register::at(table, to_integer(&entity["address"], "address")?) })
}

/// Returns the register that shows the state.
fn read_switch(entity: &Value) -> anyhow::Result<Register> {
    check_known(entity, &[ENTITY_FIELDS, SWITCH_FIELDS])?;
    let Some(verify) = entity.get("verify") else { bail!("a switch without `verify` has no state to read") };
    if !verify.is_null() {
        check_known(verify, &["address input_type state_on state_off delay"])?;
    }
    let table = read_table(verify, "input_type", read_table(entity, "write_type", Table::Holding)?)?;
    let address = integer(verify, "address")?.unwrap_or(to_integer(&entity["address"], "address")?);
    let mut register = Register::at(table, address);
    if table.has_bits() {
        return Ok(register);
    }
    // Any other number is neither on nor off, so the states become names for codes.
    register.encoding = Encoding::Unsigned;
    for (name, state, command, default) in [("off", "state_off", "command_off", 0), ("on", "state_on", "command_on", 1)]
    {
        let mut codes = words(verify, state)?;
        if codes.is_empty() {
            codes.push(integer(entity, command)?.unwrap_or(default));
        }
        register.choices.extend(codes.into_iter().map(|code| (code.into(), name.to_owned())));
    }
    Ok(register)
}
