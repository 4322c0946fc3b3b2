//! Recognises numbers with a decimal comma, which splits them into two fields and shifts the rest of the row.

use tidegate_base::time::timestamps;

use super::csv::{CsvField, is_quoted};
use super::excerpt::quoted_excerpt;

/// Two neighbouring fields that look like one number with a comma.
#[derive(Clone, Copy)]
pub(super) struct SplitNumber<'r> {
    whole: &'r str,
    pub(super) fraction: &'r str,
}

impl<'r> SplitNumber<'r> {
    /// Finds `21,5`, `1,5e-3`, `1.234,5` and `1,234.5`. Quotes show that the fields are meant to be separate.
    pub(super) fn detect(whole: &'r CsvField<'r>, fraction: &'r CsvField<'r>) -> Option<Self> {
        let has_thousands = |text: &str| text.split_once('.').is_some_and(|(a, b)| is_first_group(a) && is_group(b));
        let is_last_group_with_decimals =
            |text: &str| text.split_once('.').is_some_and(|(a, b)| is_group(a) && is_digits(b));
        let is_split = (is_integer(whole) || has_thousands(whole)) && is_fraction(fraction)
            || is_first_group(whole) && is_last_group_with_decimals(fraction);
        (is_split && !is_quoted(whole) && !is_quoted(fraction)).then_some(Self { whole, fraction })
    }

    /// Finds a decimal comma in the fields `lat,lng,alt,accuracy`. They are all numbers, so only an implausible
    /// position reveals one.
    pub(super) fn detect_in_position(fields: &'r [CsvField<'r>]) -> Option<Self> {
        let pair = |index: usize| {
            Self::detect(fields.get(index)?, fields.get(index + 1)?).filter(|pair| is_integer(pair.whole))
        };
        let first = pair(0).filter(|pair| strip_sign(pair.whole).parse().is_ok_and(|degrees: u8| degrees <= 90))?;
        let is_invalid_longitude = first.fraction.parse::<f64>().is_ok_and(|degrees| degrees > 360.0);
        // A split position, such as `51,15,6,9`, reads as whole degrees plus an altitude and an accuracy. Real GPS
        // receivers do not report that, except with zeros for "unknown".
        let is_non_zero = |pair: Self| pair.whole != "0" || pair.fraction != "0";
        (is_invalid_longitude || is_non_zero(first) && pair(2).is_some_and(is_non_zero)).then_some(first)
    }

    /// Whether the second field looks like a timestamp rather than a fraction: Unix time (in s, ms, µs or ns),
    /// `20260101` or `20260101120000`.
    pub(super) fn ends_with_timestamp(self) -> bool {
        match self.fraction.len() {
            8 => timestamps::parse_partial(self.fraction).is_ok(),
            // Unix time around the year 2000, where some device clocks start if they were never set.
            9 => self.fraction.starts_with('9'),
            10 | 13 | 16 | 19 => self.fraction.starts_with('1'),
            14 => self.fraction.starts_with("20"),
            _ => false,
        }
    }

    /// The error for the parameter `name`.
    pub(super) fn error(self, name: &str) -> String {
        format!("{name}: {} {ADVICE}", quoted_excerpt(&format!("{},{}", self.whole, self.fraction)))
    }
}

const ADVICE: &str = "looks like a number with a decimal comma; write a decimal point and no thousands separator";

/// The error for a field that should be a number.
pub(super) fn not_a_number(name: &str, text: &str) -> String {
    let has_comma = text.contains(',') && text.replace([',', '.'], "").parse::<f64>().is_ok();
    format!("{name}: {} {}", quoted_excerpt(text), if has_comma { ADVICE } else { "is not a number" })
}

fn is_digits(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit())
}

fn strip_sign(text: &str) -> &str {
    text.strip_prefix(['-', '+']).unwrap_or(text)
}

fn is_integer(text: &str) -> bool {
    is_digits(strip_sign(text))
}

fn is_fraction(text: &str) -> bool {
    let (digits, exponent) = text.split_once(['e', 'E']).unwrap_or((text, "0"));
    is_digits(digits) && is_integer(exponent)
}

/// Whether the text can precede the first thousands separator.
fn is_first_group(text: &str) -> bool {
    is_integer(text) && strip_sign(text).len() <= 3 && !strip_sign(text).starts_with('0')
}

fn is_group(text: &str) -> bool {
    is_digits(text) && text.len() == 3
}
