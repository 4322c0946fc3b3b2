//! Reads a value with the data type from its birth. The payload has only unsigned integers.

use readings::time;

use super::wire::Field::{self, Bytes, Double, Float, Varint};

const INT8: u64 = 1;
const INT16: u64 = 2;
const INT32: u64 = 3;
const INT64: u64 = 4;
const UINT8: u64 = 5;
const UINT16: u64 = 6;
const UINT32: u64 = 7;
const UINT64: u64 = 8;
const FLOAT: u64 = 9;
const DOUBLE: u64 = 10;
pub(super) const BOOLEAN: u64 = 11;
const STRING: u64 = 12;
const DATE_TIME: u64 = 13;
const TEXT: u64 = 14;
const UUID: u64 = 15;
const DATA_SET: u64 = 16;
const BYTES: u64 = 17;
const FILE: u64 = 18;
pub(crate) const TEMPLATE: u64 = 19;
const INT8_ARRAY: u64 = 22;
const DATE_TIME_ARRAY: u64 = 34;

/// What the gateway keeps of a text.
const MAX_TEXT_BYTES: usize = 255;

pub(crate) enum Reading {
    /// As JSON, so that an integer keeps all its digits.
    Number(String),
    OnOff(bool),
    Text(String),
    Unavailable,
}

/// Returns why a metric of this type cannot be read.
pub(crate) fn check(datatype: u64) -> Result<(), &'static str> {
    match datatype {
        INT8..=UUID | TEMPLATE => Ok(()),
        DATA_SET => Err("the type DataSet is not supported"),
        BYTES => Err("the type Bytes is not supported"),
        FILE => Err("the type File is not supported"),
        INT8_ARRAY..=DATE_TIME_ARRAY => Err("arrays are not supported"),
        _ => Err("its type is missing or unknown"),
    }
}

/// Whether the type gives an on/off or a text value.
pub(crate) fn is_discrete(datatype: u64) -> bool {
    (BOOLEAN..=UUID).contains(&datatype)
}

/// Returns `None` if the value does not fit the type.
pub(crate) fn read(datatype: u64, value: Field<'_>) -> Option<Reading> {
    Some(match (datatype, value) {
        // Encoders differ in how far they extend the sign, so only the type's own bits count.
        (INT8, Varint(bits)) => Reading::Number((bits as i8).to_string()),
        (INT16, Varint(bits)) => Reading::Number((bits as i16).to_string()),
        (INT32, Varint(bits)) => Reading::Number((bits as i32).to_string()),
        (INT64, Varint(bits)) => Reading::Number(bits.cast_signed().to_string()),
        (UINT8, Varint(bits)) => Reading::Number((bits as u8).to_string()),
        (UINT16, Varint(bits)) => Reading::Number((bits as u16).to_string()),
        (UINT32, Varint(bits)) => Reading::Number((bits as u32).to_string()),
        (UINT64, Varint(bits)) => Reading::Number(bits.to_string()),
        (FLOAT | DOUBLE, Float(number)) if number.is_finite() => Reading::Number(serde_json::to_string(&number).ok()?),
        (FLOAT | DOUBLE, Double(number)) if number.is_finite() => Reading::Number(serde_json::to_string(&number).ok()?),
        (FLOAT | DOUBLE, Float(_) | Double(_)) => Reading::Unavailable,
        (BOOLEAN, Varint(flag)) => Reading::OnOff(flag != 0),
        (STRING | TEXT | UUID, Bytes(bytes)) => {
            let text = String::from_utf8_lossy(bytes);
            Reading::Text(text[..text.floor_char_boundary(MAX_TEXT_BYTES)].to_owned())
        }
        (DATE_TIME, Varint(ms)) if time::RANGE.contains(&ms.cast_signed()) => {
            Reading::Text(time::format(ms.cast_signed()))
        }
        _ => return None,
    })
}
