//! Splits text into lines. A line break inside a string field does not end its line.
//!
//! This step comes before parsing, so that a string in a refused line is never taken for further lines.

use memchr::{memchr, memchr_iter, memchr2};

/// The lines of a complete text, each with its number from 1. Blank lines and comments are left out.
pub struct Lines<'a> {
    rest: &'a [u8],
    next_number: usize,
}

impl<'a> Lines<'a> {
    /// Skips a byte order mark.
    #[must_use]
    pub fn new(text: &'a [u8]) -> Self {
        Self { rest: text.strip_prefix("\u{feff}".as_bytes()).unwrap_or(text), next_number: 1 }
    }
}

impl<'a> Iterator for Lines<'a> {
    type Item = (usize, &'a [u8]);

    fn next(&mut self) -> Option<Self::Item> {
        while !self.rest.is_empty() {
            let length = match find_end(self.rest) {
                LineEnd::At(length) => length,
                LineEnd::EndOfText => self.rest.len(),
                // A missing quote must not cost the rest of the batch.
                LineEnd::OpenString(start) => memchr(b'\n', &self.rest[start..]).map_or(self.rest.len(), |n| start + n),
            };
            let (line, rest) = self.rest.split_at(length);
            self.rest = rest.get(1..).unwrap_or_default();
            let number = self.next_number;
            self.next_number += 1 + memchr_iter(b'\n', line).count();
            let line = line.trim_ascii();
            if !line.is_empty() && !line.starts_with(b"#") {
                return Some((number, line));
            }
        }
        None
    }
}

/// The length of a stream's first line without its line break, or `None` if that line is not complete yet.
#[must_use]
pub fn line_length(text: &[u8]) -> Option<usize> {
    match find_end(text) {
        LineEnd::At(length) => Some(length),
        LineEnd::EndOfText | LineEnd::OpenString(_) => None,
    }
}

enum LineEnd {
    At(usize),
    EndOfText,
    /// The string that starts at this offset is never closed.
    OpenString(usize),
}

fn find_end(text: &[u8]) -> LineEnd {
    let Some(first_break) = memchr(b'\n', text) else { return LineEnd::EndOfText };
    let first_line = text[..first_break].trim_ascii_start();
    if first_line.starts_with(b"#") || memchr(b'"', first_line).is_none() {
        return LineEnd::At(first_break);
    }
    let mut offset = first_break - first_line.len() + name_length(first_line, |byte| byte == b' ');
    loop {
        match text[offset..] {
            [] => return LineEnd::EndOfText,
            [b'\n', ..] => return LineEnd::At(offset),
            [b'\\', b'=', ..] => offset += 2,
            [b'=', b'"', ..] => match string_length(&text[offset + 1..]) {
                // This quote opens a string of a later line, so the one that should close this string is missing.
                Some(length) if text.get(offset + 1 + length).is_some_and(|next| !b", \r\n".contains(next)) => {
                    return memchr(b'\n', &text[offset..]).map_or(LineEnd::EndOfText, |n| LineEnd::At(offset + n));
                }
                Some(length) => offset += 1 + length,
                None => return LineEnd::OpenString(offset),
            },
            _ => offset += 1,
        }
    }
}

/// The offset of the first separator that does not follow a backslash, or the length of the text.
pub fn name_length(text: &[u8], is_separator: impl Fn(u8) -> bool) -> usize {
    let is_end = |offset: &usize| is_separator(text[*offset]) && !text[..*offset].ends_with(b"\\");
    (0..text.len()).find(is_end).unwrap_or(text.len())
}

/// The length of the string that `text` starts with, including both quotes.
pub(super) fn string_length(text: &[u8]) -> Option<usize> {
    let mut offset = 1;
    loop {
        offset += memchr2(b'"', b'\\', text.get(offset..)?)?;
        if text[offset] == b'"' {
            return Some(offset + 1);
        }
        offset += 2;
    }
}
