//! JSON values as Go writes them, and indentation.

use std::io::Write;

use jiff::tz::{Offset, TimeZone};

use crate::plan::buckets::whole_second;
use crate::value::Value;

pub(super) fn write_text(text: &str, out: &mut Vec<u8>) {
    out.push(b'"');
    let needs_escape = |char| matches!(char, ..' ' | '"' | '\\' | '<' | '>' | '&' | '\u{2028}' | '\u{2029}');
    let mut written = 0;
    for (index, char) in text.char_indices().filter(|(_, char)| needs_escape(*char)) {
        out.extend(&text.as_bytes()[written..index]);
        written = index + char.len_utf8();
        match char {
            '"' | '\\' | '\n' | '\r' | '\t' => out.extend((char as u8).escape_ascii()),
            _ => out.extend(format!("\\u{:04x}", u32::from(char)).as_bytes()),
        }
    }
    out.extend(&text.as_bytes()[written..]);
    out.push(b'"');
}

pub(super) fn write_integer(number: impl itoa::Integer, out: &mut Vec<u8>) {
    out.extend(itoa::Buffer::new().format(number).as_bytes());
}

pub(super) fn write_value(value: &Value, out: &mut Vec<u8>) {
    match value {
        Value::Float(number) if number.is_finite() => write_float(*number, out),
        Value::Float(_) | Value::Null => out.extend(b"null"),
        Value::Integer(number) => write_integer(*number, out),
        Value::Unsigned(number) => write_integer(*number, out),
        Value::Boolean(true) => out.extend(b"true"),
        Value::Boolean(false) => out.extend(b"false"),
        Value::String(text) => write_text(text, out),
    }
}

/// Writing to a vector cannot fail.
fn write_float(number: f64, out: &mut Vec<u8>) {
    match number.abs() {
        // In this range serde_json uses no exponent either, and it is several times as fast as `write!`.
        0.0 | 1e-4..1e15 => {
            _ = serde_json::to_writer(&mut *out, &number);
            if out.ends_with(b".0") {
                out.truncate(out.len() - 2);
            }
        }
        ..1e-6 => _ = write!(out, "{number:e}"),
        1e21.. => out.extend(format!("{number:e}").replace('e', "e+").as_bytes()),
        _ => _ = write!(out, "{number}"),
    }
}

/// RFC 3339, without trailing zeros in the fraction.
pub(super) fn write_time(time: i64, zone: Option<&TimeZone>, out: &mut Vec<u8>) {
    let timestamp = jiff::Timestamp::from_nanosecond(time.into()).unwrap_or_default();
    _ = match zone.map(|zone| zone.to_offset(whole_second(time.into()))) {
        Some(offset) if offset != Offset::UTC => write!(out, "\"{}\"", timestamp.display_with_offset(offset)),
        _ => write!(out, "\"{timestamp}\""),
    };
}

/// Indents compact JSON that arrives in pieces, and has no empty array or object.
#[derive(Default)]
pub(super) struct Indenter {
    depth: usize,
    is_in_text: bool,
    is_escaped: bool,
}

impl Indenter {
    pub(super) fn indent(&mut self, compact: &[u8]) -> Vec<u8> {
        let mut out = Vec::new();
        for &byte in compact {
            if !self.is_in_text && matches!(byte, b'}' | b']') {
                self.depth -= 1;
                self.break_line(&mut out);
            }
            out.push(byte);
            match byte {
                _ if self.is_escaped => self.is_escaped = false,
                b'\\' => self.is_escaped = true,
                b'"' => self.is_in_text = !self.is_in_text,
                _ if self.is_in_text => {}
                b'{' | b'[' => {
                    self.depth += 1;
                    self.break_line(&mut out);
                }
                b',' => self.break_line(&mut out),
                b':' => out.push(b' '),
                _ => {}
            }
        }
        out
    }

    fn break_line(&self, out: &mut Vec<u8>) {
        out.push(b'\n');
        out.resize(out.len() + 4 * self.depth, b' ');
    }
}
