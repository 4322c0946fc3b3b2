//! Writes JSON strings, fields and whole values on one line.

use super::byte_search::{Word, find_byte};
use super::scan::{QUOTE, WHITESPACE, has_class, is_whitespace, literal_len};

/// Appends valid JSON text to `out` on one line.
///
/// Whitespace between tokens is removed. Characters that some clients treat as line breaks when they split a frame
/// (U+007F to U+009F, U+2028, U+2029) become `\u` escapes. Numbers, field order and existing escapes are preserved.
pub fn write_one_line(raw: &str, out: &mut Vec<u8>) {
    let bytes = raw.as_bytes();
    if find_byte(bytes, |word| word.bytes_below(0x21) | word.bytes_above_printable()).is_none() {
        out.extend_from_slice(bytes);
        return;
    }
    let may_contain_line_breaks = find_byte(bytes, Word::bytes_above_printable).is_some();
    let (mut copied_len, mut offset) = (0, 0);
    while let Some(distance) = bytes[offset..].iter().position(|byte| has_class(*byte, QUOTE | WHITESPACE)) {
        offset += distance;
        let end = match bytes[offset] {
            b'"' => offset + literal_len(&bytes[offset..]),
            _ => offset + 1,
        };
        if is_whitespace(bytes[offset]) {
            out.extend_from_slice(&bytes[copied_len..offset]);
            copied_len = end;
        } else if may_contain_line_breaks {
            out.extend_from_slice(&bytes[copied_len..offset]);
            write_without_line_breaks(&raw[offset..end], out);
            copied_len = end;
        }
        offset = end;
    }
    out.extend_from_slice(&bytes[copied_len..]);
}

pub(super) fn write_without_line_breaks(literal: &str, out: &mut Vec<u8>) {
    let mut copied_len = 0;
    for (offset, char) in literal.char_indices().filter(|(_, char)| is_line_break(*char)) {
        out.extend_from_slice(&literal.as_bytes()[copied_len..offset]);
        write_unicode_escape(char, out);
        copied_len = offset + char.len_utf8();
    }
    out.extend_from_slice(&literal.as_bytes()[copied_len..]);
}

/// Appends `text` as a JSON string literal, with the same escapes as [`write_one_line`].
pub fn write_string(text: &str, out: &mut Vec<u8>) {
    out.push(b'"');
    write_escaped(text, out);
    out.push(b'"');
}

/// Appends `text` escaped but without quotes, for literals that are built from several parts.
pub fn write_escaped(text: &str, out: &mut Vec<u8>) {
    let needs_escape =
        |word: Word| word.bytes_below(0x20) | word.bytes_above_printable() | word.quotes_or_backslashes();
    if find_byte(text.as_bytes(), needs_escape).is_none() {
        out.extend_from_slice(text.as_bytes());
        return;
    }
    for char in text.chars() {
        match char {
            '"' => out.extend_from_slice(b"\\\""),
            '\\' => out.extend_from_slice(b"\\\\"),
            '\n' => out.extend_from_slice(b"\\n"),
            '\r' => out.extend_from_slice(b"\\r"),
            '\t' => out.extend_from_slice(b"\\t"),
            _ if is_line_break(char) => write_unicode_escape(char, out),
            _ => out.extend_from_slice(char.encode_utf8(&mut [0; 4]).as_bytes()),
        }
    }
}

/// Appends `"name":value` for a raw value on one line, preceded by a comma unless `out` is empty.
pub fn write_field(name: &str, raw: &str, out: &mut Vec<u8>) {
    write_name(name, out);
    write_one_line(raw, out);
}

/// Like [`write_field`], for a string value.
pub fn write_string_field(name: &str, text: &str, out: &mut Vec<u8>) {
    write_name(name, out);
    write_string(text, out);
}

pub(super) fn write_name(name: &str, out: &mut Vec<u8>) {
    if !out.is_empty() {
        out.push(b',');
    }
    write_string(name, out);
    out.push(b':');
}

pub(super) fn is_line_break(char: char) -> bool {
    char.is_control() || matches!(char, '\u{2028}' | '\u{2029}')
}

/// All line-breaking characters are in the Basic Multilingual Plane, so four digits are enough.
pub(super) fn write_unicode_escape(char: char, out: &mut Vec<u8>) {
    const DIGITS: &[u8; 16] = b"0123456789abcdef";
    let code = u32::from(char);
    out.extend_from_slice(b"\\u");
    out.extend([12, 8, 4, 0].map(|shift| DIGITS[((code >> shift) & 0xf) as usize]));
}
