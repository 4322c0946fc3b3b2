//! The inverter profiles of the Solarman integration for Home Assistant.
//!
//! The first generation finds an item's table in `requests`. The second adds defaults, groups whose fields their items
//! inherit, and lists with one entry for each model. In both, `registers` starts with the least significant word,
//! `mask` does not shift, and the value is `(number - offset) * scale`.

use anyhow::{Context as _, bail, ensure};
use serde_json::Value;

use crate::cli::import::modbus::conversion::{Conversion, UnitKey, check_entry_count};
use crate::cli::import::modbus::fields::{
    check_known, first_of, flag, integer, list, number, text, to_integer, unsupported, words,
};
use crate::cli::import::modbus::map::Label;
use crate::cli::import::modbus::register::{Encoding, Register, Table, bit_mask, class_of, is_consecutive};
use crate::cli::import::modbus::site_file::Connection;

const CONVERTED_FIELDS: &str = "name rule registers code platform scale offset mask bit divide scale_division lookup \
    value display inverted uint range validation uom unit_of_measurement state_class mod pack name_lookup";
const HARMLESS_FIELDS: &str = "group class device_class icon alt description friendly_name translation_key category \
    entity_category attribute attributes hidden isstr digits options mode step configurable writeback register \
    update_interval realtime restore persistent ensure_increasing via_device l mppt suggested_display_precision \
    suggested_unit_of_measurement";
const UNSUPPORTED_FIELDS: [(&str, &str); 4] = [
    ("disabled", "the profile disables it"),
    ("sensors", "the value is computed from others, which a rule can do"),
    ("magnitude", "the number has a separate sign bit"),
    ("enabled_lookup", "its meaning depends on another register"),
];
/// The fields that can be a list with one entry for each model.
const VARYING_FIELDS: [&str; 6] =
    ["/scale", "/range/min", "/range/max", "/validation/min", "/validation/max", "/validation/scale"];
const NEEDS_VARIANT: &str = "it depends on the model; choose one with --variant";
const MAX_REQUESTS: usize = 256;

pub(super) fn convert(profile: &Value, name: &str, variant: Option<u8>) -> anyhow::Result<Conversion> {
    ensure!(list(&profile["requests"]).len() <= MAX_REQUESTS, "the profile has more than {MAX_REQUESTS} requests");
    let mut conversion = Conversion::default();
    if let Value::Array(models) = &profile["info"]["model"] {
        let options: Vec<_> =
            models.iter().zip(0..).map(|(model, index)| format!("{index} for {}", text(model))).collect();
        let advice = format!("--variant is {}", options.join(", "));
        ensure!(variant.is_none_or(|variant| usize::from(variant) < models.len()), advice);
        conversion.notes.push(advice);
    }
    let mut entries = Vec::new();
    for group in list(&profile["parameters"]) {
        ensure!(group.get("items").is_some(), "the group `{}` has no `items`", text(&group["group"]));
        for item in list(&group["items"]) {
            check_entry_count(entries.len())?;
            let label = Label { name: text(&item["name"]), group: text(&group["group"]) };
            let register = complete(item, group, variant).and_then(|item| read_item(&item, profile));
            entries.push((label, register));
        }
    }
    // Profiles often read fault registers both raw and with names. Of overlapping entries, the first is kept.
    entries.sort_by_key(|(_, register)| register.as_ref().is_ok_and(|register| register.encoding == Encoding::Raw));
    conversion.connections.push(Connection { name: name.to_owned(), ..Connection::default() });
    let unit = UnitKey { connection: 0, id: String::new() };
    for (label, register) in entries {
        conversion.add(&unit, label, register)?;
    }
    Ok(conversion)
}

/// Returns the item with the fields of its group, and with the entries for one model.
fn complete(item: &Value, group: &Value, variant: Option<u8>) -> anyhow::Result<Value> {
    for (field, reason) in UNSUPPORTED_FIELDS {
        ensure!(item.get(field).or(group.get(field)).is_none(), reason);
    }
    check_known(group, &["items code scale mod pack", HARMLESS_FIELDS])?;
    ensure!(item.is_object(), "the entry has no fields");
    let mut item = item.clone();
    for field in ["code", "scale", "mod", "pack"] {
        if let (None, Some(inherited)) = (item.get(field), group.get(field)) {
            // Only a scalar is copied, so a large group cannot multiply the work.
            item[field] = text(inherited.get("read").unwrap_or(inherited)).into();
        }
    }
    if let Some(first @ 1..) = integer::<u8>(&item, "mod")? {
        ensure!(variant.context(NEEDS_VARIANT)? >= first, "this model does not have it");
    }
    let registers = list(&item["registers"]).first().is_some_and(Value::is_array).then_some("/registers");
    for path in VARYING_FIELDS.into_iter().chain(registers) {
        if let Some(field) = item.pointer_mut(path).filter(|field| field.is_array()) {
            let entries = list(field);
            let chosen = entries.get(usize::from(variant.context(NEEDS_VARIANT)?)).or(entries.last());
            *field = chosen.cloned().unwrap_or_default();
        }
    }
    Ok(item)
}

fn read_item(item: &Value, profile: &Value) -> anyhow::Result<Register> {
    let addresses = words(item, "registers")?;
    let address = *addresses.iter().min().context("it has no registers")?;
    let encoding = match to_integer(&item["rule"], "rule")? {
        1 | 3 => Encoding::Unsigned,
        2 | 4 => Encoding::Signed,
        5 => Encoding::Text,
        6 | 10 => Encoding::Raw,
        7..=9 => bail!("versions, dates and times are not supported"),
        rule @ (0 | 11..=u8::MAX) => return Err(unsupported("rule", &rule.to_string())),
    };
    check_known(item, &[CONVERTED_FIELDS, HARMLESS_FIELDS])?;
    let mut register = Register {
        table: read_table(item, profile, address)?,
        address,
        encoding,
        length: addresses.len().try_into()?,
        unit: text(first_of(item, &["uom", "unit_of_measurement"])),
        class: class_of(&text(&item["state_class"])),
        ..Register::default()
    };
    register.check()?;
    if register.is_number() {
        arrange_words(&mut register, &addresses)?;
        read_meaning(&mut register, item)?;
    } else {
        ensure!(is_consecutive(&addresses), "the registers are not consecutive");
    }
    if !item["pack"].is_null() {
        register.notes.push("it may belong to a battery pack that you do not have");
    }
    if !item["name_lookup"].is_null() {
        register.notes.push("the right name depends on a setting of the inverter");
    }
    Ok(register)
}

fn read_table(item: &Value, profile: &Value, address: u16) -> anyhow::Result<Table> {
    if !item["code"].is_null() {
        return to_table(&item["code"]);
    }
    let default = to_table(&profile["default"]["code"])?;
    let mut covering = Vec::new();
    let mut others = vec![default];
    for request in list(&profile["requests"]) {
        let code = first_of(request, &["code", "mb_functioncode"]);
        let table = if code.is_null() { default } else { to_table(code)? };
        let range = to_integer(&request["start"], "start")?..=to_integer::<u16>(&request["end"], "end")?;
        if range.contains(&address) {
            covering.push(table);
        } else {
            others.push(table);
        }
    }
    // The second generation lists only the exceptions to its default.
    if covering.is_empty() && !profile["default"].is_null() {
        return Ok(default);
    }
    let tables = if covering.is_empty() { others } else { covering };
    ensure!(tables.iter().all(|table| *table == tables[0]), "`requests` does not say which function reads it");
    Ok(tables[0])
}

fn to_table(code: &Value) -> anyhow::Result<Table> {
    if code.is_null() {
        return Ok(Table::Holding);
    }
    match to_integer::<u8>(code.get("read").unwrap_or(code), "code")? {
        3 => Ok(Table::Holding),
        4 => Ok(Table::Input),
        other => bail!("it is read with the function {other}"),
    }
}

fn arrange_words(register: &mut Register, addresses: &[u16]) -> anyhow::Result<()> {
    let reversed: Vec<_> = addresses.iter().rev().copied().collect();
    match *addresses {
        _ if is_consecutive(&reversed) => {}
        _ if is_consecutive(addresses) => register.swaps_words = true,
        [low, high] if low != high => {
            register.address = low;
            register.high_address = Some(high);
        }
        _ => bail!("the registers are not consecutive"),
    }
    Ok(())
}

/// Decides whether an integer is a quantity, a code, or on and off.
fn read_meaning(register: &mut Register, item: &Value) -> anyhow::Result<()> {
    let shift = read_mask(register, item)?;
    let has_codes = register.encoding == Encoding::Unsigned && !item["lookup"].is_null();
    match text(&item["platform"]).as_str() {
        "" | "sensor" | "number" | "select" if has_codes => read_lookup(register, item, shift),
        "" | "sensor" | "number" => read_quantity(register, item, shift),
        "switch" | "binary_sensor" => read_on_off(register, item),
        other => Err(unsupported("platform", other)),
    }
}

/// Returns the mask's shift, which the driver applies and Solarman does not.
fn read_mask(register: &mut Register, item: &Value) -> anyhow::Result<u32> {
    let masks = [integer::<u16>(item, "mask")?, integer(&item["display"], "mask")?];
    let bits = [integer(item, "bit")?, integer(&item["value"], "bit")?];
    let (mask, shift) = match (masks, bits) {
        ([None, None], [None, None]) => return Ok(0),
        ([Some(0), _] | [_, Some(0)], _) => bail!("the mask is 0"),
        ([Some(mask), None] | [None, Some(mask)], [None, None]) => (mask, mask.trailing_zeros()),
        ([None, None], [Some(bit), None] | [None, Some(bit)]) => (bit_mask(bit)?, 0),
        _ => bail!("it combines several masks or bits"),
    };
    ensure!(
        register.encoding == Encoding::Unsigned && register.length == 1,
        "a mask or bit needs a single unsigned register"
    );
    ensure!(
        mask.leading_zeros() + mask.count_ones() + mask.trailing_zeros() == u16::BITS,
        "the bits of the mask are not adjacent"
    );
    register.mask = Some(mask);
    Ok(shift)
}

fn read_lookup(register: &mut Register, item: &Value, shift: u32) -> anyhow::Result<()> {
    let width = register.mask.map_or(16 * u32::from(register.length), u16::count_ones);
    let max_code = u64::MAX >> (u64::BITS - width);
    let possible_bits = max_code << shift;
    for entry in list(&item["lookup"]) {
        check_known(entry, &["key bit value default mode"])?;
        ensure!(entry["mode"] != "|", "its names stand for combinations of bits");
        let name = text(&entry["value"]);
        for code in read_codes(entry)? {
            if code & !possible_bits == 0 && !name.is_empty() {
                register.choices.entry(code >> shift).or_insert_with(|| name.clone());
            }
        }
    }
    ensure!(!register.choices.is_empty(), "`lookup` has no code that the register can hold");
    Ok(())
}

/// An entry with `bit` stands for the number that has only those bits.
fn read_codes(entry: &Value) -> anyhow::Result<Vec<u64>> {
    if entry["bit"].is_null() {
        return list(&entry["key"]).iter().filter(|key| *key != "default").map(|key| to_integer(key, "key")).collect();
    }
    let bits = words(entry, "bit")?;
    if bits.iter().any(|bit| u32::from(*bit) >= u64::BITS) {
        return Ok(Vec::new());
    }
    Ok(vec![bits.iter().fold(0, |code, bit| code | 1 << bit)])
}

fn read_on_off(register: &mut Register, item: &Value) -> anyhow::Result<()> {
    let states = &item["value"];
    if states.is_object() {
        check_known(states, &["on off bit"])?;
    }
    let is_plain = first_of(item, &["lookup", "offset", "divide", "range"]).is_null() && !flag(item, "inverted")?;
    let is_one_bit = register.mask.is_none_or(u16::is_power_of_two);
    ensure!(is_plain && is_one_bit, "on and off are computed from the register");
    let on: u16 = integer(states, "on")?.unwrap_or(1);
    let off: u16 = integer(states, "off")?.unwrap_or(0);
    ensure!(on != off, "on and off have the same code");
    if (on, off) != (1, 0) {
        ensure!(register.mask.is_none(), "on and off are computed from the register");
        register.choices.insert(on.into(), "on".to_owned());
        register.choices.insert(off.into(), "off".to_owned());
    } else if register.length > 1 {
        register.notes.push("it stays a number, with 0 for off");
    } else {
        register.encoding = Encoding::Bool;
    }
    Ok(())
}

fn read_quantity(register: &mut Register, item: &Value, shift: u32) -> anyhow::Result<()> {
    ensure!(item["display"].is_null() && item["value"].is_null(), "`display` and `value` do not fit a number");
    let is_signed = register.encoding == Encoding::Signed;
    let offset = number(item, "offset")?.unwrap_or(0.0);
    let step = f64::from(1_u32 << shift);
    let mut scale = number(item, "scale")?.unwrap_or(1.0);
    if let Some(divisor) = number(item, "divide")?.or(number(item, "scale_division")?) {
        ensure!(divisor != 0.0, "it divides by 0");
        scale /= divisor;
        ensure!((step * scale).fract() == 0.0 && (offset * scale).fract() == 0.0, "its division drops the remainder");
    }
    if is_signed && flag(item, "inverted")? {
        scale = -scale;
    }
    let is_clamped = !is_signed && item.get("uint").is_some() && (offset > 0.0 || scale < 0.0);
    ensure!(!is_clamped, "`uint` replaces negative readings");
    register.scale = Some(step * scale);
    register.offset = Some(-offset * scale);
    read_valid_range(register, item, offset, scale)
}

/// `range` limits the number in the registers, and `validation` the scaled value.
fn read_valid_range(register: &mut Register, item: &Value, offset: f64, scale: f64) -> anyhow::Result<()> {
    let range = &item["range"];
    let validation = &item["validation"];
    ensure!(range.is_null() || register.mask.is_none(), "its `range` also concerns bits outside the mask");
    let from_range = |name| anyhow::Ok(number(range, name)?.map(|limit| (limit - offset) * scale));
    let factor = number(validation, "scale")?.unwrap_or(1.0);
    let from_validation = |name| anyhow::Ok(number(validation, name)?.map(|limit| limit * factor));
    let (lower, upper) = if scale < 0.0 { ("max", "min") } else { ("min", "max") };
    register.valid_min = from_range(lower)?.into_iter().chain(from_validation("min")?).reduce(f64::max);
    register.valid_max = from_range(upper)?.into_iter().chain(from_validation("max")?).reduce(f64::min);
    if !range["default"].is_null() || !validation["default"].is_null() {
        register.notes.push("a reading out of range is unavailable, instead of the profile's default");
    }
    if ["dev", "lookup", "invalidate_all"].iter().any(|field| validation.get(field).is_some()) {
        register.notes.push("only the fixed limits of `validation` apply, and only to this value");
    }
    Ok(())
}
