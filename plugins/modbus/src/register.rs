//! The definition of one value, and the checks that need no other.
//!
//! `gateway/src/cli/import/modbus` repeats the limits and checks of maps, to leave out what they would refuse.

use std::ops::RangeInclusive;

use modbus_client::wit::ValueClass;
use modbus_client::{MAX_REGISTERS, MAX_WRITTEN_REGISTERS, Series, Span, Table};
use readings::measurement::{RESERVED_FRAGMENTS, RESERVED_SERIES, push_key};

use crate::access::Access;
use crate::address::{check_padding, checked_span, parse_block, read_address, read_start};
use crate::choices::Choices;
use crate::format::{DataType, NumberType, Order, Part, format_raw, parse_raw};
use crate::row::{LIST_SEPARATOR, Row, keyword, parse_hexadecimal};
use crate::scaling::Scaling;

/// The fields of a register, which are also the columns of a CSV file.
pub(crate) const FIELDS: [&str; 26] = [
    "name",
    "table",
    "address",
    "type",
    "order",
    "unit",
    "class",
    "scale",
    "offset",
    "scaleRegister",
    "missing",
    "validMin",
    "validMax",
    "choices",
    "bit",
    "byte",
    "mask",
    "highAddress",
    "length",
    "writable",
    "absolute",
    "selfClearing",
    "writeOnly",
    "block",
    "min",
    "max",
];
/// With these limits, the largest poll fits the gateway's limit on a decoder's output.
const MAX_NAME_BYTES: usize = 128;
const MAX_UNIT_BYTES: usize = 32;
const MAX_MARKERS: usize = 8;
/// A text value has at most 255 bytes.
const MAX_RAW_REGISTERS: u16 = 50;

/// A named value in one or more addresses.
#[derive(Debug)]
pub(crate) struct Register {
    /// Where the settings define it, such as `maps.sdm: row 7`.
    pub(crate) origin: String,
    pub(crate) name: String,
    pub(crate) unit: Option<String>,
    pub(crate) class: Option<ValueClass>,
    pub(crate) series: Series,
    /// Includes what lies between `halves`. One request then reads both, so a carry cannot tear the number.
    pub(crate) span: Span,
    /// The addresses of the high and the low 16 bits, with `highAddress`.
    pub(crate) halves: Option<[u16; 2]>,
    pub(crate) has_hexadecimal_address: bool,
    pub(crate) data_type: DataType,
    /// `None` stands for the unit's order.
    pub(crate) order: Option<Order>,
    pub(crate) part: Option<Part>,
    pub(crate) scaling: Scaling,
    pub(crate) scale_register: Option<Span>,
    /// The bit patterns that mean "not available".
    pub(crate) missing: Vec<u64>,
    pub(crate) valid: RangeInclusive<f64>,
    pub(crate) choices: Option<Choices>,
    pub(crate) access: Access,
    /// The registers that must be written in one request with this value.
    pub(crate) block: Option<Span>,
    pub(crate) min: Option<f64>,
    pub(crate) max: Option<f64>,
}

impl Register {
    pub(crate) fn parse(row: &Row, origin: &str) -> Result<Self, String> {
        let name = row.read("name", parse_name)?.ok_or("name: missing")?;
        let unit = row.read("unit", parse_unit)?;
        let (table, address) = read_start(row)?;
        let data_type = read_type(row, table)?;
        let length = read_length(row, data_type)?;
        let (data_type, part) = apply_mask(row, data_type, read_part(row, table, data_type)?)?;
        let halves = read_halves(row, address, data_type)?;
        let span = match halves {
            Some([high, low]) => Span { table, address: high.min(low), count: high.abs_diff(low) + 1 },
            None => checked_span(table, address, length)?,
        };
        let register = Self {
            origin: origin.to_owned(),
            series: Series::new(&name, unit.as_deref()),
            name,
            unit,
            class: row.read("class", parse_class)?,
            span,
            halves,
            has_hexadecimal_address: row.get("address").and_then(parse_hexadecimal).is_some(),
            data_type,
            order: row.read("order", Order::parse)?,
            part,
            scaling: read_scaling(row, data_type)?,
            scale_register: read_address(row, "scaleRegister")?.map(|address| Span { table, address, count: 1 }),
            missing: row.read("missing", |text| parse_markers(row, text, data_type))?.unwrap_or_default(),
            valid: read_valid_range(row, data_type)?,
            choices: row.read("choices", |text| parse_choices(row, text, data_type, length))?,
            access: Access::read(row)?,
            block: row.read("block", |text| parse_block(row, text, span))?,
            min: row.number("min")?,
            max: row.number("max")?,
        };
        register.check()?;
        Ok(register)
    }

    fn check(&self) -> Result<(), String> {
        let addresses = u32::from(self.span.address)..self.span.end();
        if self.scale_register.is_some_and(|scale| addresses.contains(&scale.address.into())) {
            return Err("scaleRegister: is a part of the value itself; give the address of its power of ten".to_owned());
        }
        if self.min.zip(self.max).is_some_and(|(min, max)| min > max) {
            return Err("min: is above max; swap them".to_owned());
        }
        let is_number = matches!(self.data_type, DataType::Number(_)) && self.choices.is_none();
        if self.class.is_some_and(|class| class != ValueClass::State) && !is_number {
            return Err("class: only a number can be a gauge or a counter; leave it out".to_owned());
        }
        if self.access.is_writable() { self.check_writable() } else { Ok(()) }
    }

    fn check_writable(&self) -> Result<(), String> {
        if matches!(self.span.table, Table::Input | Table::Discrete) {
            let meant = if self.span.table.has_bits() { Table::Coil } else { Table::Holding };
            return Err(format!(
                "writable: the table {} is read-only; did you mean {}?",
                self.span.table.name(),
                meant.name()
            ));
        }
        if self.data_type == DataType::Text && (self.part.is_some() || self.span.count > MAX_WRITTEN_REGISTERS) {
            return Err(format!("writable: needs a string without `byte`, of up to {MAX_WRITTEN_REGISTERS} registers"));
        }
        if self.halves.is_some() {
            return Err("writable: a value with `highAddress` can only be read".to_owned());
        }
        if self.access == Access::WriteOnly && self.rewritten_span().is_some() {
            let reason = "writing a part of a register or of a block needs to read the rest";
            return Err(format!("writeOnly: {reason}; write all of it, with the type u16 or raw"));
        }
        if self.choices.is_some() && self.min.or(self.max).is_some() {
            return Err("choices: cannot be combined with a range; leave out min and max".to_owned());
        }
        self.choices.as_ref().map_or(Ok(()), Choices::check_settable)
    }

    /// Returns the registers that a write must read first, because it changes only a part of them.
    pub(crate) fn rewritten_span(&self) -> Option<Span> {
        self.block.or(self.part.map(|_| self.span))
    }
}

/// Replaces characters as the decoder `json` does, and the slash that would be taken for the end of a device's name.
fn parse_name(text: &str) -> Result<String, String> {
    if text.len() > MAX_NAME_BYTES {
        return Err(format!("has more than {MAX_NAME_BYTES} bytes"));
    }
    if RESERVED_FRAGMENTS.contains(&text) || [RESERVED_SERIES, "online"].contains(&text) {
        return Err(format!("is reserved; choose another, such as device_{text}"));
    }
    let mut name = String::new();
    push_key(&text.replace('/', "_"), &mut name);
    Ok(name)
}

fn parse_unit(text: &str) -> Result<String, String> {
    // A number is a unit id, or the rest of a decimal comma that has split a cell.
    if text.len() > MAX_UNIT_BYTES || text.bytes().all(|byte| byte.is_ascii_digit()) {
        return Err(format!("must be a unit of measurement such as kWh, of up to {MAX_UNIT_BYTES} bytes"));
    }
    Ok(text.replace(char::is_control, " "))
}

fn parse_class(text: &str) -> Result<ValueClass, String> {
    match keyword(text).as_str() {
        "gauge" => Ok(ValueClass::Gauge),
        "counter" => Ok(ValueClass::Counter),
        "state" => Ok(ValueClass::State),
        _ => Err("must be gauge, counter or state".to_owned()),
    }
}

fn read_type(row: &Row, table: Table) -> Result<DataType, String> {
    let is_bit = table.has_bits() || row.get("bit").is_some();
    match (row.read("type", DataType::parse)?, is_bit) {
        (None | Some(DataType::Bool), true) => Ok(DataType::Bool),
        (Some(_), true) => Err("type: must be bool for a coil, a discrete input or a `bit`".to_owned()),
        (Some(data_type), false) => Ok(data_type),
        (None, false) => Err("type: missing; write u16 for a plain register, or find it with a test read".to_owned()),
    }
}

fn read_length(row: &Row, data_type: DataType) -> Result<u16, String> {
    let length = row.integer("length", 1, MAX_REGISTERS)?;
    let expected = match data_type {
        DataType::Text => length.ok_or("length: missing; a string needs its number of registers")?,
        DataType::Number(number_type) => number_type.width().div_ceil(16),
        DataType::Raw => {
            row.integer("length", 1, MAX_RAW_REGISTERS)?.ok_or("length: missing; give the number of registers")?
        }
        DataType::Bool => 1,
    };
    if length.is_some_and(|length| length != expected) {
        return Err(format!("length: counts registers, and this type has {expected}; correct the length or the type"));
    }
    Ok(expected)
}

fn read_part(row: &Row, table: Table, data_type: DataType) -> Result<Option<Part>, String> {
    let bit = row.integer("bit", 0, 15)?.map(Part::bit);
    let byte = row.read("byte", Part::parse_byte)?;
    let is_byte = matches!(data_type, DataType::Number(number_type) if number_type.width() == 8);
    if bit.is_some() && table.has_bits() {
        return Err("bit: is only for the tables holding and input; leave it out".to_owned());
    }
    if byte.is_none() && is_byte {
        return Err("byte: missing; write high or low".to_owned());
    }
    if byte.is_some() && !is_byte && data_type != DataType::Text {
        return Err("byte: needs the type u8, i8 or string".to_owned());
    }
    Ok(bit.or(byte))
}

/// Narrows an integer to the bits of the cell `mask`.
fn apply_mask(row: &Row, data_type: DataType, part: Option<Part>) -> Result<(DataType, Option<Part>), String> {
    let Some(mask) = row.read("mask", |text| parse_mask(row, text))? else { return Ok((data_type, part)) };
    let number_type = match data_type {
        DataType::Number(NumberType::Unsigned(16)) => NumberType::Unsigned(mask.width()),
        DataType::Number(NumberType::Signed(16)) => NumberType::Signed(mask.width()),
        _ => return Err("mask: needs the type u16 or i16".to_owned()),
    };
    Ok((DataType::Number(number_type), Some(mask)))
}

fn parse_mask(row: &Row, text: &str) -> Result<Part, String> {
    let mask = row.parse_integer(text)?;
    check_padding(text, mask)?;
    let part = u16::try_from(mask).ok().and_then(Part::from_mask);
    part.ok_or_else(|| "must be adjacent bits of one register, such as 0x00f0".to_owned())
}

fn read_halves(row: &Row, low: u16, data_type: DataType) -> Result<Option<[u16; 2]>, String> {
    let Some(high) = read_address(row, "highAddress")? else { return Ok(None) };
    if !matches!(data_type, DataType::Number(number_type) if number_type.width() == 32) {
        return Err("highAddress: needs the type u32, i32 or f32".to_owned());
    }
    if !(1..MAX_REGISTERS).contains(&high.abs_diff(low)) {
        let max = MAX_REGISTERS - 1;
        return Err(format!("highAddress: must be 1 to {max} away from the address, so that one request reads both"));
    }
    Ok(Some([high, low]))
}

fn read_valid_range(row: &Row, data_type: DataType) -> Result<RangeInclusive<f64>, String> {
    let min = row.number("validMin")?;
    let max = row.number("validMax")?;
    if min.or(max).is_some() && !matches!(data_type, DataType::Number(_)) {
        return Err("type: only numbers can have a validMin or validMax".to_owned());
    }
    // The defaults exclude NaN and infinity.
    let range = min.unwrap_or(f64::MIN)..=max.unwrap_or(f64::MAX);
    if range.is_empty() {
        return Err("validMin: is above validMax; swap them".to_owned());
    }
    Ok(range)
}

fn parse_choices(row: &Row, text: &str, data_type: DataType, length: u16) -> Result<Choices, String> {
    match data_type {
        DataType::Raw => Choices::parse(text, &|code| Ok(format_raw(&parse_raw(code, length)?))),
        DataType::Number(number_type) if !number_type.is_float() => Choices::parse(text, &|code| {
            let bits = parse_marker(row, code, number_type)?;
            check_padding(code, bits.into())?;
            Ok(number_type.decode(bits).to_string())
        }),
        _ => Err("needs an integer type or raw".to_owned()),
    }
}

fn read_scaling(row: &Row, data_type: DataType) -> Result<Scaling, String> {
    let scale = row.number("scale")?.unwrap_or(1.0);
    let offset = row.number("offset")?.unwrap_or(0.0);
    if scale == 0.0 {
        return Err("scale: must not be 0; it is a factor such as 1 or 0.1, and not a power of ten".to_owned());
    }
    let is_scaled = scale != 1.0 || offset != 0.0 || row.get("scaleRegister").is_some();
    if is_scaled && !matches!(data_type, DataType::Number(_)) {
        return Err("type: only numbers can have a scale, offset or scaleRegister".to_owned());
    }
    if is_scaled && row.get("choices").is_some() {
        return Err("choices: codes have no scale, offset or scaleRegister; leave those out".to_owned());
    }
    Ok(Scaling::new(scale, offset))
}

fn parse_markers(row: &Row, text: &str, data_type: DataType) -> Result<Vec<u64>, String> {
    let number_type = match data_type {
        DataType::Number(number_type) => number_type,
        DataType::Bool => NumberType::Unsigned(16),
        DataType::Text | DataType::Raw => return Err("cannot be used with a string or raw".to_owned()),
    };
    if text.split(LIST_SEPARATOR).count() > MAX_MARKERS {
        return Err(format!("has more than {MAX_MARKERS} markers"));
    }
    text.split(LIST_SEPARATOR).map(|marker| parse_marker(row, marker.trim(), number_type)).collect()
}

/// Manuals write the same marker as -32768, 32768 or 0x8000, whether or not the type has a sign.
fn parse_marker(row: &Row, text: &str, number_type: NumberType) -> Result<u64, String> {
    if number_type.is_float() && parse_hexadecimal(text).is_none() {
        let number = if text.eq_ignore_ascii_case("nan") { f64::NAN } else { row.parse_number(text)? };
        return Ok(number_type.encode(number));
    }
    let marker = row.parse_integer(text)?;
    let mask = i128::from(number_type.mask());
    if !(-mask / 2 - 1..=mask).contains(&marker) {
        return Err(format!("does not fit in {} bits; give the number before scaling", number_type.width()));
    }
    Ok((marker & mask) as u64)
}
