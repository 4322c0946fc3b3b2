//! The definition of one value, and the checks that need no other.

use modbus_client::wit::ValueClass;
use modbus_client::{MAX_REGISTERS, MAX_WRITTEN_REGISTERS, Series, Span, Table};
use readings::measurement::{RESERVED_FRAGMENTS, RESERVED_SERIES, push_key};

use crate::address::{checked_span, read_address, read_start};
use crate::format::{DataType, NumberType, Order, Part};
use crate::row::{LIST_SEPARATOR, Row, keyword, parse_flag, parse_hexadecimal};
use crate::scaling::Scaling;

/// The fields of a register, which are also the columns of a CSV file.
pub(crate) const FIELDS: [&str; 18] = [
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
    "bit",
    "byte",
    "length",
    "writable",
    "absolute",
    "min",
    "max",
];
/// With these limits, the largest poll fits the gateway's limit on a decoder's output.
const MAX_NAME_BYTES: usize = 128;
const MAX_UNIT_BYTES: usize = 32;
const MAX_MARKERS: usize = 8;

/// A named value in one or more addresses.
#[derive(Debug)]
pub(crate) struct Register {
    /// Where the settings define it, such as `maps.sdm: row 7`.
    pub(crate) origin: String,
    pub(crate) name: String,
    pub(crate) unit: Option<String>,
    pub(crate) class: Option<ValueClass>,
    pub(crate) series: Series,
    pub(crate) span: Span,
    pub(crate) has_hexadecimal_address: bool,
    pub(crate) data_type: DataType,
    /// `None` stands for the unit's order.
    pub(crate) order: Option<Order>,
    pub(crate) part: Option<Part>,
    pub(crate) scaling: Scaling,
    pub(crate) scale_register: Option<Span>,
    /// The bit patterns that mean "not available".
    pub(crate) missing: Vec<u64>,
    pub(crate) is_writable: bool,
    /// Whether writing the same value again does no harm.
    pub(crate) is_absolute: bool,
    pub(crate) min: Option<f64>,
    pub(crate) max: Option<f64>,
}

impl Register {
    pub(crate) fn parse(row: &Row, origin: &str) -> Result<Self, String> {
        let name = row.read("name", parse_name)?.ok_or("name: missing")?;
        let unit = row.read("unit", parse_unit)?;
        let (table, address) = read_start(row)?;
        let data_type = read_type(row, table)?;
        let register = Self {
            origin: origin.to_owned(),
            series: Series::new(&name, unit.as_deref()),
            name,
            unit,
            class: row.read("class", parse_class)?,
            span: checked_span(table, address, read_length(row, data_type)?)?,
            has_hexadecimal_address: row.get("address").and_then(parse_hexadecimal).is_some(),
            data_type,
            order: row.read("order", Order::parse)?,
            part: read_part(row, table, data_type)?,
            scaling: read_scaling(row, data_type)?,
            scale_register: read_address(row, "scaleRegister")?.map(|address| Span { table, address, count: 1 }),
            missing: row.read("missing", |text| parse_markers(row, text, data_type))?.unwrap_or_default(),
            is_writable: row.read("writable", parse_flag)?.unwrap_or(false),
            is_absolute: row.read("absolute", parse_flag)?.unwrap_or(false),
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
        if self.class.is_some_and(|class| class != ValueClass::State) && !matches!(self.data_type, DataType::Number(_))
        {
            return Err("class: only a number can be a gauge or a counter; leave it out".to_owned());
        }
        if self.is_absolute && !self.is_writable {
            return Err("absolute: concerns only writes; add `writable`, or leave it out".to_owned());
        }
        if !self.is_writable {
            return Ok(());
        }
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
        Ok(())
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
    Ok(Scaling::new(scale, offset))
}

fn parse_markers(row: &Row, text: &str, data_type: DataType) -> Result<Vec<u64>, String> {
    let number_type = match data_type {
        DataType::Number(number_type) => number_type,
        DataType::Bool => NumberType::Unsigned(16),
        DataType::Text => return Err("cannot be used with a string".to_owned()),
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
