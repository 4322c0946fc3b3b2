//! Telegraf's `inputs.modbus`, in the styles `register`, `request` and `metric`.

use anyhow::{Context as _, anyhow, bail, ensure};
use serde_json::Value;

use crate::cli::import::modbus::conversion::{Conversion, UnitKey};
use crate::cli::import::modbus::fields::{
    check_known, first_of, integer, list, number, shorten, text, to_integer, unsupported, words,
};
use crate::cli::import::modbus::map::Label;
use crate::cli::import::modbus::register::{Encoding, Register, Table, bit_mask, is_consecutive, parse_type};
use crate::cli::import::modbus::site_file::{Connection, serial_address};

/// Each table's list in the style `register`, and its name in the other styles.
const TABLES: [(&str, &str, Table); 4] = [
    ("holding_registers", "holding", Table::Holding),
    ("input_registers", "input", Table::Input),
    ("coils", "coil", Table::Coil),
    ("discrete_inputs", "discrete", Table::Discrete),
];
const FIELDS: &str = "name measurement address scale bit";
const GROUP_FIELDS: &str = "slave_id byte_order register measurement fields tags optimization \
    optimization_max_register_fill";
const LOW_BYTE: u16 = 0x00ff;
const HIGH_BYTE: u16 = 0xff00;
const MAX_TAGS_IN_NAME: usize = 4;

pub(super) fn is_configuration(text: &str) -> bool {
    let mut headers = text.lines().filter_map(|line| line.trim_start().strip_prefix('['));
    headers.any(|header| header.trim_start_matches(['[', ' ']).starts_with("inputs."))
}

pub(super) fn convert(source: &str) -> anyhow::Result<Conversion> {
    let root = parse(source)?;
    let inputs = list(&root["inputs"]["modbus"]);
    ensure!(!inputs.is_empty(), "the file has no [[inputs.modbus]]; choose the file of Telegraf that has this section");
    let mut conversion = Conversion::default();
    for (connection, input) in inputs.iter().enumerate() {
        add_input(&mut conversion, connection, input)?;
    }
    if !root["processors"].is_null() {
        conversion.notes.push("processors are not converted; check whether they change these values".to_owned());
    }
    Ok(conversion)
}

fn parse(source: &str) -> anyhow::Result<Value> {
    toml::from_str(source).or_else(|_| {
        let source = quote_variables(source);
        // The error's own text would quote the line, which may hold a password.
        toml::from_str(&source).map_err(|error| {
            let before = source.bytes().take(error.span().map_or(0, |span| span.start));
            anyhow!("line {} is invalid TOML: {}", 1 + before.filter(|byte| *byte == b'\n').count(), error.message())
        })
    })
}

/// Telegraf replaces variables before it parses the file, so `slave_id = ${UNIT}` needs no quotes there.
fn quote_variables(source: &str) -> String {
    let mut quoted = String::new();
    for line in source.lines() {
        let mut is_in_string = false;
        let mut is_in_variable = false;
        for (index, char) in line.char_indices() {
            is_in_string ^= matches!(char, '"' | '\'');
            if !is_in_string && line[index..].starts_with("${") {
                is_in_variable = true;
                quoted.push('\'');
            }
            quoted.push(char);
            if is_in_variable && char == '}' {
                is_in_variable = false;
                quoted.push('\'');
            }
        }
        quoted.push('\n');
    }
    quoted
}

fn read_connection(input: &Value) -> Connection {
    let mode = text(&input["transmission_mode"]);
    let address = match input["controller"].as_str().and_then(|controller| controller.split_once("://")) {
        _ if mode.starts_with("ASCII") => None,
        Some(("tcp", host)) => Some(format!("tcp://{host}")),
        Some(("file", port)) => serial_address(port, input, ["baud_rate", "data_bits", "stop_bits"]),
        _ => None,
    };
    let name = shorten(input["name"].as_str().unwrap_or("modbus"));
    Connection { name, address, is_rtu_over_tcp: mode == "RTUoverTCP", units: Vec::new() }
}

fn add_input(conversion: &mut Conversion, connection: usize, input: &Value) -> anyhow::Result<()> {
    conversion.connections.push(read_connection(input));
    let active_style = input["configuration_type"].as_str().filter(|style| !style.is_empty()).unwrap_or("register");
    let mut add = |style: &str, group: &Value, field: &Value, mut register: anyhow::Result<Register>| {
        if style != active_style {
            register = Err(anyhow!("`configuration_type` is not \"{style}\""));
        }
        let id = group.get("slave_id").map_or("0".to_owned(), text);
        conversion.add(&UnitKey { connection, id }, label(group, field), register)
    };
    for (key, _, table) in TABLES {
        for field in list(&input[key]) {
            add("register", input, field, read_listed_field(input, table, field))?;
        }
    }
    for style in ["request", "metric"] {
        for group in list(&input[style]) {
            // An omitted field only fills a gap in a request.
            for field in list(&group["fields"]).iter().filter(|field| field["omit"] != true) {
                add(style, group, field, read_grouped_field(input, group, field))?;
            }
        }
    }
    Ok(())
}

fn label(group: &Value, field: &Value) -> Label {
    let mut parts = vec![text(field.get("measurement").unwrap_or(&group["measurement"]))];
    let tags = group["tags"].as_object().into_iter().flatten();
    parts.extend(tags.take(MAX_TAGS_IN_NAME).map(|(_, value)| text(value)));
    Label { name: text(&field["name"]), group: parts.join(" ") }
}

/// Reads a field of the style `register`, which lists all its addresses.
fn read_listed_field(input: &Value, table: Table, field: &Value) -> anyhow::Result<Register> {
    check_known(field, &[FIELDS, "data_type byte_order"])?;
    let addresses = words(field, "address")?;
    ensure!(is_consecutive(&addresses), "the addresses are not consecutive");
    let mut register = Register::at(table, *addresses.first().context("`address` is missing")?);
    register.length = addresses.len().try_into()?;
    if table.has_bits() {
        return Ok(register);
    }
    match text(&field["data_type"]).to_ascii_lowercase().as_str() {
        "fixed" => register.encoding = Encoding::Signed,
        "ufixed" => register.encoding = Encoding::Unsigned,
        "float32" => bail!("FLOAT32 depends on Telegraf's version; write UFIXED or FLOAT32-IEEE"),
        name => apply_type(&mut register, name.trim_end_matches("-ieee"), input, field)?,
    }
    ensure!(usize::from(register.length) == addresses.len(), "the number of addresses does not fit the type");
    apply_order(&mut register, field)?;
    register.scale = read_scale(field)?;
    Ok(register)
}

/// Reads a field of a request or a metric.
fn read_grouped_field(input: &Value, group: &Value, field: &Value) -> anyhow::Result<Register> {
    check_known(group, &[GROUP_FIELDS])?;
    check_known(field, &[FIELDS, "register type length output omit"])?;
    let table = field.get("register").or(group.get("register")).map_or("holding".to_owned(), text);
    let known = TABLES.into_iter().find(|(_, name, _)| *name == table);
    let (.., table) = known.ok_or_else(|| unsupported("register", &table))?;
    let mut register = Register::at(table, to_integer(&field["address"], "address")?);
    if table.has_bits() {
        return Ok(register);
    }
    register.length = integer(field, "length")?.unwrap_or(0);
    apply_type(&mut register, &text(&field["type"]).to_ascii_lowercase(), input, field)?;
    apply_order(&mut register, group)?;
    register.scale = read_scale(field)?;
    Ok(register)
}

/// For Telegraf, 0 means no scale.
fn read_scale(field: &Value) -> anyhow::Result<Option<f64>> {
    Ok(number(field, "scale")?.filter(|scale| *scale != 0.0))
}

/// A string keeps the register's length.
fn apply_type(register: &mut Register, name: &str, input: &Value, field: &Value) -> anyhow::Result<()> {
    register.mask = match name {
        "bit" => Some(bit_mask(integer(field, "bit")?.unwrap_or(0))?),
        "int8l" | "uint8l" => Some(LOW_BYTE),
        "int8h" | "uint8h" => Some(HIGH_BYTE),
        "string" => match text(&input["workarounds"]["string_register_location"]).as_str() {
            "" | "both" => None,
            "lower" => Some(LOW_BYTE),
            "upper" => Some(HIGH_BYTE),
            other => return Err(unsupported("string_register_location", other)),
        },
        _ => None,
    };
    (register.encoding, register.length) = match name {
        "bit" => (Encoding::Bool, 1),
        "int8l" | "int8h" => (Encoding::Signed, 1),
        "uint8l" | "uint8h" => (Encoding::Unsigned, 1),
        "string" => (Encoding::Text, register.length),
        _ => parse_type(name).ok_or_else(|| unsupported("type", &text(first_of(field, &["type", "data_type"]))))?,
    };
    Ok(())
}

fn apply_order(register: &mut Register, entry: &Value) -> anyhow::Result<()> {
    (register.swaps_words, register.swaps_bytes) = match text(&entry["byte_order"]).to_ascii_uppercase().as_str() {
        "" | "AB" | "ABCD" | "ABCDEFGH" | "MSW-BE" => (false, false),
        "BADC" | "BADCFEHG" | "MSW-LE" => (false, true),
        "CDAB" | "GHEFCDAB" | "LSW-BE" => (true, false),
        "BA" | "DCBA" | "HGFEDCBA" | "LSW-LE" => (true, true),
        other => return Err(unsupported("byte_order", other)),
    };
    Ok(())
}
