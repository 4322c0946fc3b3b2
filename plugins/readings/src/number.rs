//! Reads numbers from text that is not a JSON number.

use std::borrow::Cow;

use crate::document::is_number;
use crate::text::{is_one_of, push_number};

/// Longer text is not tried as a number.
const MAX_NUMBER_BYTES: usize = 64;
const MAX_UNIT_BYTES: usize = 12;
/// What C libraries, Arduino and JavaScript print for a float that is not a number.
const NOT_FINITE: &[&str] = &["nan", "inf", "infinity", "ovf", "nan(ind)", "1.#inf", "1.#ind", "1.#qnan", "∞"];
/// These can only separate thousands.
const GROUP_MARKS: [char; 5] = [' ', '\'', '’', '\u{a0}', '\u{202f}'];

/// The setting `decimalSeparator`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum DecimalSeparator {
    /// A point, or a comma that cannot separate thousands.
    #[default]
    Either,
    /// Commas separate thousands.
    Point,
    /// Points separate thousands.
    Comma,
}

impl DecimalSeparator {
    /// Parses the setting.
    ///
    /// # Errors
    /// If it is neither a point nor a comma.
    pub fn parse(text: &str) -> Result<Self, String> {
        match text {
            "." => Ok(Self::Point),
            "," => Ok(Self::Comma),
            _ => Err("must be `.` or `,`".to_owned()),
        }
    }
}

/// A number that was read from text.
#[derive(Debug, PartialEq, Eq)]
pub struct Number<'a> {
    /// The number as JSON.
    pub json: Cow<'a, str>,
    /// The text behind the number.
    pub unit: Option<&'a str>,
}

/// Why a text was not read as a number.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NumberError {
    /// The text is something else.
    NotANumber,
    /// A comma may separate decimals or thousands.
    Ambiguous,
    /// `NaN`, an infinity, or beyond the range of a 64-bit float.
    NotFinite,
}

/// Whether a JSON number is within the range of a 64-bit float.
#[must_use]
pub fn is_finite(json: &str) -> bool {
    let may_overflow = json.len() > 300 || json.bytes().any(|byte| byte > b'9');
    !may_overflow || json.parse().is_ok_and(f64::is_finite)
}

/// Reads text such as `+21.5`, `.5`, `007`, `21,5`, `1 234.5` or `21.5 °C`.
///
/// # Errors
/// See [`NumberError`].
pub fn parse(text: &str, separator: DecimalSeparator) -> Result<Number<'_>, NumberError> {
    let text = text.trim();
    if text.len() > MAX_NUMBER_BYTES {
        return Err(NumberError::NotANumber);
    }
    if separator != DecimalSeparator::Comma && is_number(text) {
        return if is_finite(text) {
            Ok(Number { json: text.into(), unit: None })
        } else {
            Err(NumberError::NotFinite)
        };
    }
    let unsigned = text.strip_prefix(['+', '-', '−']).unwrap_or(text);
    if is_one_of(unsigned, NOT_FINITE) {
        return Err(NumberError::NotFinite);
    }
    let is_mantissa = |char: char| char.is_ascii_digit() || matches!(char, '.' | ',') || GROUP_MARKS.contains(&char);
    let (mantissa, rest) = unsigned.split_at(unsigned.find(|char| !is_mantissa(char)).unwrap_or(unsigned.len()));
    let (exponent, unit) = rest.split_at(exponent_length(rest));
    let unit = Some(unit.trim_start()).filter(|unit| !unit.is_empty());
    // With a leading zero, text such as `01144A` is a hexadecimal id.
    let is_padded = matches!(mantissa.as_bytes(), [b'0', b'0'..=b'9', ..]);
    if mantissa.is_empty() || unit.is_some_and(|unit| is_padded || !is_unit(unit)) {
        return Err(NumberError::NotANumber);
    }
    let sign = if text.starts_with(['-', '−']) { "-" } else { "" };
    let plain = [sign, &remove_marks(mantissa.trim_end(), separator)?, exponent].concat();
    let value: f64 = plain.parse().map_err(|_| NumberError::NotANumber)?;
    if !value.is_finite() {
        return Err(NumberError::NotFinite);
    }
    if is_number(&plain) {
        return Ok(Number { json: plain.into(), unit });
    }
    let mut json = String::new();
    push_number(value, &mut json);
    Ok(Number { json: json.into(), unit })
}

fn exponent_length(text: &str) -> usize {
    let start = match text.as_bytes() {
        [b'e' | b'E', b'+' | b'-', b'0'..=b'9', ..] => 2,
        [b'e' | b'E', b'0'..=b'9', ..] => 1,
        _ => return 0,
    };
    start + text.bytes().skip(start).take_while(u8::is_ascii_digit).count()
}

fn is_unit(text: &str) -> bool {
    let mut previous = ' ';
    let is_allowed = |char: char| {
        let is_power = previous == 'm' && matches!(char, '2' | '3');
        previous = char;
        is_power || char.is_ascii_alphabetic() || matches!(char, '%' | '/') || !char.is_ascii()
    };
    text.len() <= MAX_UNIT_BYTES && !text.starts_with('/') && text.chars().all(is_allowed)
}

/// Removes the separators of thousands, and makes the decimal separator a point.
fn remove_marks(mantissa: &str, separator: DecimalSeparator) -> Result<String, NumberError> {
    let Some(position) = mantissa.rfind(['.', ',']) else {
        return ungroup(mantissa).ok_or(NumberError::NotANumber);
    };
    let (whole, fraction) = (&mantissa[..position], &mantissa[position + 1..]);
    let is_comma = mantissa.as_bytes()[position] == b',';
    match (ungroup(mantissa), is_comma, separator) {
        (Some(_), true, DecimalSeparator::Either) => return Err(NumberError::Ambiguous),
        (Some(digits), true, DecimalSeparator::Point) | (Some(digits), false, DecimalSeparator::Comma) => {
            return Ok(digits);
        }
        _ => {}
    }
    let is_repeated = whole.contains(if is_comma { ',' } else { '.' });
    let is_stray_comma = is_comma && (separator == DecimalSeparator::Point || whole.is_empty() || fraction.is_empty());
    match ungroup(whole) {
        Some(whole) if !is_repeated && !is_stray_comma => Ok([&whole, ".", fraction].concat()),
        _ => Err(NumberError::NotANumber),
    }
}

/// Returns the digits of a whole number, if it has no marks or the same one between all its thousands.
fn ungroup(text: &str) -> Option<String> {
    let Some(mark) = text.chars().find(|char| !char.is_ascii_digit()) else { return Some(text.to_owned()) };
    let mut digits = String::new();
    for (index, group) in text.split(mark).enumerate() {
        let fits =
            if index == 0 { (1..=3).contains(&group.len()) && !group.starts_with('0') } else { group.len() == 3 };
        if !fits || !group.bytes().all(|byte| byte.is_ascii_digit()) {
            return None;
        }
        digits.push_str(group);
    }
    Some(digits)
}
