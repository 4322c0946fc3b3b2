//! The wire format of Protocol Buffers.
//!
//! prost would allocate every metric of a payload before any limit applies, and 1 MiB can hold 500,000 of them. That
//! exceeds the plugin's memory. This reader borrows, and does not recurse.

const VARINT: u64 = 0;
const FIXED_64: u64 = 1;
const LENGTH_DELIMITED: u64 = 2;
const FIXED_32: u64 = 5;

/// The value of a field.
#[derive(Clone, Copy, Debug)]
pub enum Field<'a> {
    /// An integer or a boolean.
    Varint(u64),
    /// Sparkplug has no other field of 32 bits.
    Float(f32),
    /// Sparkplug has no other field of 64 bits.
    Double(f64),
    /// A text, bytes or a nested message.
    Bytes(&'a [u8]),
}

/// Takes the next field and its number. Returns `None` if it is malformed or missing.
pub(crate) fn take_field<'a>(bytes: &mut &'a [u8]) -> Option<(u64, Field<'a>)> {
    let key = take_varint(bytes)?;
    let field = match key & 7 {
        VARINT => Field::Varint(take_varint(bytes)?),
        FIXED_32 => Field::Float(f32::from_le_bytes(bytes.split_off(..4)?.try_into().ok()?)),
        FIXED_64 => Field::Double(f64::from_le_bytes(bytes.split_off(..8)?.try_into().ok()?)),
        LENGTH_DELIMITED => {
            let length = usize::try_from(take_varint(bytes)?).ok()?;
            Field::Bytes(bytes.split_off(..length)?)
        }
        _ => return None,
    };
    Some((key >> 3, field))
}

fn take_varint(bytes: &mut &[u8]) -> Option<u64> {
    let mut value = 0;
    for index in 0..10 {
        let byte = *bytes.split_off_first()?;
        value |= u64::from(byte & 0x7f) << (7 * index);
        if byte < 0x80 {
            return Some(value);
        }
    }
    None
}

/// Encodes fields, each with its number.
#[must_use]
pub fn encode(fields: &[(u64, Field<'_>)]) -> Vec<u8> {
    let mut out = Vec::new();
    for &(number, field) in fields {
        match field {
            Field::Varint(value) => {
                push_varint(number << 3 | VARINT, &mut out);
                push_varint(value, &mut out);
            }
            Field::Float(value) => {
                push_varint(number << 3 | FIXED_32, &mut out);
                out.extend(value.to_le_bytes());
            }
            Field::Double(value) => {
                push_varint(number << 3 | FIXED_64, &mut out);
                out.extend(value.to_le_bytes());
            }
            Field::Bytes(bytes) => {
                push_varint(number << 3 | LENGTH_DELIMITED, &mut out);
                push_varint(bytes.len() as u64, &mut out);
                out.extend_from_slice(bytes);
            }
        }
    }
    out
}

fn push_varint(mut value: u64, out: &mut Vec<u8>) {
    while value >= 0x80 {
        out.push(value as u8 | 0x80);
        value >>= 7;
    }
    out.push(value as u8);
}
