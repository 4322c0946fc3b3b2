//! Finds the numbers in a lookup table as version 0.5 did: cell by cell, and only without a unit, a plus sign or
//! thousands separators. Stored tables depend on it, so its results must not change.

use std::borrow::Cow;

use super::numbers::WrittenNumber;
use super::options::DecimalMark;
use super::rows::quote;

/// A script's numbers cannot hold every whole number with more digits.
const MAX_EXACT_DIGITS: usize = 15;
const ADVICE: &str = "write numbers with a decimal point and no thousands separator, or use JSON for text";

/// Reads the numbers of one file, and remembers which decimal marks have occurred.
#[derive(Default)]
pub struct LegacyNumbers {
    has_decimal_comma: bool,
    /// A number such as `1.200`, whose point separates thousands if the file has decimal commas.
    ambiguous_point: Option<String>,
}

impl LegacyNumbers {
    /// Returns the cell as a JSON number, or `None` if it is text.
    ///
    /// # Errors
    /// If the cell, or an earlier one, can mean two numbers.
    pub fn read<'a>(&mut self, cell: &'a str) -> Result<Option<Cow<'a, str>>, String> {
        let Some(number) = WrittenNumber::parse(cell, |_| false).filter(|number| !number.is_formatted) else {
            return Ok(None);
        };
        let has_comma = number.last_mark == Some(DecimalMark::Comma);
        let text = if has_comma { Cow::Owned(cell.replace(',', ".")) } else { Cow::Borrowed(cell) };
        if !is_plain(&text) {
            return Ok(None);
        }
        self.has_decimal_comma |= has_comma;
        if number.unambiguous().is_none() {
            if has_comma {
                return Err(format!("the comma in {} may separate decimals or thousands; {ADVICE}", quote(cell)));
            }
            self.ambiguous_point.get_or_insert_with(|| quote(cell));
        }
        match &self.ambiguous_point {
            Some(number) if self.has_decimal_comma => {
                Err(format!("the file has both decimal commas and the number {number}; {ADVICE}"))
            }
            _ => Ok(Some(text)),
        }
    }
}

/// Whether a number is valid in JSON, and is not an identifier such as `007`, `12E3` or a SIM card's number.
fn is_plain(number: &str) -> bool {
    let unsigned = number.strip_prefix('-').unwrap_or(number);
    let whole_length = unsigned.bytes().take_while(u8::is_ascii_digit).count();
    let (whole, rest) = unsigned.split_at(whole_length);
    if whole.is_empty() || (whole.len() > 1 && whole.starts_with('0')) {
        return false;
    }
    match rest.strip_prefix('.') {
        Some(fraction) => fraction.starts_with(|first: char| first.is_ascii_digit()),
        None if rest.is_empty() => whole.len() <= MAX_EXACT_DIGITS,
        None => rest.contains(['+', '-']),
    }
}
