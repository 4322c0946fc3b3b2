//! The query that shows an address in every type and byte order.
//!
//! Each interpretation is parsed and read like a register in the settings, so the one that the user picks gives the
//! value that was shown.

use modbus_client::{Block, MAX_REGISTERS, QueryStep, ReadResult, Span};
use serde_json::{Value, json};

use crate::address::{checked_span, hint, read_start};
use crate::format::Order;
use crate::register::{FIELDS, Register};
use crate::row::Row;
use crate::value::Reading;

/// The lengths of the numeric types. A unit may refuse the longer ones at the end of its registers.
const DEFAULT_COUNTS: [u16; 3] = [4, 2, 1];

pub(crate) fn advance(request: &str, done: &[ReadResult]) -> Result<QueryStep, String> {
    let request = serde_json::from_str(request).unwrap_or_default();
    let row = Row::from_json(&request, &["unit", "table", "address", "count"])?;
    let unit = row.integer("unit", 0, u8::MAX.into())?.ok_or("unit: missing; give the unit's id, such as 1")? as u8;
    let attempts = attempts(&row)?;
    let Some(ReadResult { span, result }) = done.last() else { return Ok(QueryStep::Read(unit, attempts[0])) };
    match (result, attempts.get(done.len())) {
        (Ok(bytes), _) => Ok(QueryStep::Answer(answer(unit, &Block { span: *span, bytes: bytes.clone() }))),
        (Err(failure), _) if failure.is_unanswered() => Err(format!("unit {unit}: {failure}")),
        (Err(_), Some(shorter)) => Ok(QueryStep::Read(unit, *shorter)),
        (Err(failure), None) => Err(format!("unit {unit}, {span}: {failure}{}", hint(span.address.into()))),
    }
}

/// Returns at least one span to try.
fn attempts(row: &Row) -> Result<Vec<Span>, String> {
    let (table, address) = read_start(row)?;
    let span = |count| checked_span(table, address, count);
    match row.integer("count", 1, MAX_REGISTERS)? {
        Some(count) => Ok(vec![span(count)?]),
        None if table.has_bits() => Ok(vec![span(1)?]),
        None => Ok(DEFAULT_COUNTS.into_iter().flat_map(span).collect()),
    }
}

fn answer(unit: u8, block: &Block) -> Value {
    let Span { table, address, count } = block.span;
    let registers: Vec<u64> = if table.has_bits() {
        (0..count).filter_map(|index| block.bit(address + index)).map(u64::from).collect()
    } else {
        block.bytes.chunks(2).map(|word| Order::Abcd.read_bits(word)).collect()
    };
    let values: Vec<_> = formats(block.span).into_iter().filter_map(|format| interpret(format, block)).collect();
    json!({"unit": unit, "table": table.name(), "address": address, "registers": registers, "values": values})
}

fn formats(span: Span) -> Vec<Value> {
    let format = |name: &str, order: &str| json!({"type": name, "order": order});
    if span.table.has_bits() {
        return vec![format("bool", "abcd")];
    }
    let mut formats = Vec::new();
    for name in ["u16", "i16"] {
        formats.extend(["abcd", "badc"].map(|order| format(name, order)));
    }
    for name in ["u32", "i32", "f32", "u64", "i64", "f64"] {
        formats.extend(["abcd", "cdab", "badc", "dcba"].map(|order| format(name, order)));
    }
    for name in ["u8", "i8"] {
        formats.extend(["high", "low"].map(|byte| json!({"type": name, "order": "abcd", "byte": byte})));
    }
    formats.extend(["abcd", "badc"].map(|order| json!({"type": "string", "order": order, "length": span.count})));
    formats
}

/// Adds the value to a format, unless the block is too short. It is text, because JavaScript would round a `u64`.
fn interpret(mut format: Value, block: &Block) -> Option<Value> {
    let mut row = Row::from_json(&format, &FIELDS).ok()?;
    row.set("name", "test");
    row.set("table", block.span.table.name());
    row.set("address", &block.span.address.to_string());
    let register = Register::parse(&row, "").ok().filter(|register| register.span.count <= block.span.count)?;
    format["value"] = match register.read(block, &[], Order::Abcd) {
        Some(Reading::Number(number)) => number.to_string().into(),
        Some(Reading::OnOff(is_on)) => if is_on { "on" } else { "off" }.into(),
        Some(Reading::Text(text)) => text.into(),
        None => Value::Null,
    };
    Some(format)
}
