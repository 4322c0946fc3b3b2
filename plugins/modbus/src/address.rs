//! Reads a table and an address.
//!
//! Many manuals write the first holding register as 40001, but some equipment really has the address 40001. So such a
//! number is never converted. Errors and warnings say what it probably means.

use modbus_client::{MAX_WRITTEN_REGISTERS, Span, Table};

use crate::row::{Row, keyword};

const TABLES: &str = "holding, input, coil or discrete";
const ADDRESS_COUNT: u32 = 1 << 16;

/// Reads the cells `table` and `address`.
pub(crate) fn read_start(row: &Row) -> Result<(Table, u16), String> {
    let address = read_address(row, "address")?.ok_or("address: missing")?;
    let table = row.read("table", parse_table)?;
    let table = table.ok_or_else(|| format!("table: missing; write {TABLES}{}", hint(address.into())))?;
    Ok((table, address))
}

pub(crate) fn read_address(row: &Row, field: &str) -> Result<Option<u16>, String> {
    row.read(field, |text| parse_address(row, text))
}

fn parse_address(row: &Row, text: &str) -> Result<u16, String> {
    let number = row.parse_integer(text)?;
    check_padding(text, number)?;
    u16::try_from(number).map_err(|_| format!("must be from 0 to 65535{}", hint(number)))
}

/// Refuses a number such as 0034.
pub(crate) fn check_padding(text: &str, number: i128) -> Result<(), String> {
    let is_padded = text.starts_with('0') && text.bytes().all(|byte| byte.is_ascii_digit());
    if is_padded && number > 9 {
        return Err(format!("can be decimal or hexadecimal; write {number} or 0x{number}"));
    }
    Ok(())
}

/// Parses the first and the last address of a block that contains `value`.
pub(crate) fn parse_block(row: &Row, text: &str, value: Span) -> Result<Span, String> {
    let (first, last) = text.split_once("..").ok_or("must be the first and the last address, such as 100..105")?;
    let first = parse_address(row, first.trim())?;
    let last = parse_address(row, last.trim())?;
    if value.table != Table::Holding || value.address < first || value.end() - 1 > last.into() {
        return Err(format!("must be holding registers that include the value, which takes {value}"));
    }
    if last - first >= MAX_WRITTEN_REGISTERS {
        return Err(format!("has more than the {MAX_WRITTEN_REGISTERS} registers that one request can write"));
    }
    Ok(Span { address: first, count: last - first + 1, ..value })
}

pub(crate) fn checked_span(table: Table, address: u16, count: u16) -> Result<Span, String> {
    let span = Span { table, address, count };
    if span.end() > ADDRESS_COUNT {
        let last = ADDRESS_COUNT - u32::from(count);
        return Err(format!("address: {span} ends beyond 65535; the last possible start is {last}"));
    }
    Ok(span)
}

/// A bare 3 or 4 is refused, because function 3 reads the table that manuals number from 40001.
fn parse_table(text: &str) -> Result<Table, String> {
    match keyword(text).trim_end_matches('s').trim_end_matches("register") {
        "holding" | "hr" | "4x" | "fc3" | "fc03" => Ok(Table::Holding),
        "input" | "ir" | "3x" | "fc4" | "fc04" => Ok(Table::Input),
        "coil" | "0x" | "fc1" | "fc01" => Ok(Table::Coil),
        "discrete" | "discreteinput" | "di" | "1x" | "fc2" | "fc02" => Ok(Table::Discrete),
        _ => Err(format!("must be {TABLES}, which are read with the functions 3, 4, 1 and 2")),
    }
}

/// Splits a number such as 40001 or 400001 into its table and its zero-based address.
pub(crate) fn from_reference(number: i128) -> Option<(Table, u16)> {
    let table_size = if number < 100_000 { 10_000 } else { 100_000 };
    let table = match number / table_size {
        1 => Table::Discrete,
        3 => Table::Input,
        4 => Table::Holding,
        _ => return None,
    };
    Some((table, u16::try_from(number % table_size - 1).ok()?))
}

/// Returns a sentence to append to a message, or nothing.
pub(crate) fn hint(number: i128) -> String {
    let Some((table, address)) = from_reference(number) else { return String::new() };
    format!(". In many manuals, {number} means the table {} and the address {address}", table.name())
}
