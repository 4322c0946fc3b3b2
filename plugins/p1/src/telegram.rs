//! The checksum and the syntax of a telegram, whose lines look like `1-0:1.7.0(01.193*kW)`.
//!
//! With a correct checksum, a line that we cannot read is a peculiarity of the meter, and is skipped. Without a
//! checksum, it is the only sign of noise, so the whole telegram is refused.

use std::collections::BTreeMap;

use readings::crc::crc16_arc;

/// Of the whole part. Keeps scaled numbers and their sums within an `i64`.
const MAX_DIGITS: usize = 12;

/// Why a telegram is discarded.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Damage {
    Truncated,
    TooLong,
    Malformed,
    WrongChecksum,
    NoChecksum,
}

impl Damage {
    /// Continues a sentence about the telegram.
    pub(crate) fn describe(self) -> &'static str {
        match self {
            Self::Truncated => "was incomplete",
            Self::TooLong => "had no end",
            Self::Malformed => "was malformed",
            Self::WrongChecksum => "had a wrong checksum",
            Self::NoChecksum => "had no checksum; for a DSMR 2.2 or 3 meter, set `checksum` to false",
        }
    }
}

#[derive(Debug)]
pub(crate) struct Telegram<'a> {
    /// The texts in parentheses, by OBIS code.
    lines: BTreeMap<&'a str, Vec<&'a str>>,
    pub(crate) has_checksum: bool,
}

impl<'a> Telegram<'a> {
    /// Parses a telegram, and verifies its checksum if it has one.
    pub(crate) fn parse(bytes: &'a [u8]) -> Result<Self, Damage> {
        let end = bytes.iter().position(|byte| *byte == b'!').ok_or(Damage::Truncated)?;
        let written = trimmed(&bytes[end + 1..]).ok_or(Damage::WrongChecksum)?;
        let has_checksum = !written.is_empty();
        if has_checksum && u16::from_str_radix(written, 16) != Ok(crc16_arc(&bytes[..=end])) {
            return Err(Damage::WrongChecksum);
        }
        let mut telegram = Self { lines: BTreeMap::new(), has_checksum };
        let mut previous_code = None;
        // The first line names the meter's model.
        for line in bytes[..end].split(|byte| *byte == b'\n').skip(1).map(trimmed).filter(|line| *line != Some("")) {
            previous_code = line.and_then(|line| telegram.add_line(line, previous_code));
            if previous_code.is_none() && !has_checksum {
                return Err(Damage::Malformed);
            }
        }
        if telegram.lines.is_empty() { Err(Damage::Malformed) } else { Ok(telegram) }
    }

    /// Returns the code that the line belongs to, or `None` if it is malformed or a repetition.
    fn add_line(&mut self, line: &'a str, previous_code: Option<&'a str>) -> Option<&'a str> {
        let (code, rest) = line.split_once('(')?;
        let fields: Vec<_> = rest.strip_suffix(')')?.split(")(").collect();
        if fields.iter().any(|field| field.contains(|char: char| !matches!(char, ' '..='~') || "()".contains(char))) {
            return None;
        }
        if code.is_empty() {
            // DSMR 2.2 and 3 put the gas reading on a line of its own.
            self.lines.get_mut(previous_code?)?.extend(fields);
            return previous_code;
        }
        let is_code = code.bytes().all(|byte| byte.is_ascii_digit() || b"-:.*".contains(&byte));
        let code = without_sixth_group(code);
        if !is_code || self.lines.contains_key(code) {
            return None;
        }
        self.lines.insert(code, fields);
        Some(code)
    }

    pub(crate) fn fields(&self, code: &str) -> Option<&[&'a str]> {
        self.lines.get(code).map(Vec::as_slice)
    }

    /// Returns the last field of a line. Those before it say when it was measured.
    pub(crate) fn value(&self, code: &str) -> Option<&'a str> {
        self.fields(code)?.last().copied()
    }
}

/// Some meters append `*255` or `.255`, which stands for the current billing period.
fn without_sixth_group(code: &str) -> &str {
    let short = code.strip_suffix("*255").or_else(|| code.strip_suffix(".255"));
    short.filter(|short| short.matches('.').count() == 2).unwrap_or(code)
}

/// Removes white space, and the NUL bytes that a serial line can give when it is idle.
fn trimmed(line: &[u8]) -> Option<&str> {
    Some(str::from_utf8(line).ok()?.trim_matches(['\r', '\n', ' ', '\0']))
}

/// A number from a telegram. It is an integer, so that sums and differences are exact.
#[derive(Debug)]
pub(crate) struct Quantity {
    pub(crate) name: String,
    pub(crate) thousandths: i64,
    pub(crate) unit: Option<&'static str>,
}

/// Parses a number such as `001.19`, and multiplies it by 10 to the power of `exponent`, which is at most 6.
pub(crate) fn parse_scaled(text: &str, exponent: u32) -> Option<i64> {
    let (whole, fraction) = text.split_once('.').unwrap_or((text, ""));
    if whole.is_empty() || whole.len() > MAX_DIGITS || !fraction.bytes().all(|byte| byte.is_ascii_digit()) {
        return None;
    }
    let decimals = exponent as usize;
    format!("{whole}{fraction:0<decimals$.decimals$}").parse().ok()
}
