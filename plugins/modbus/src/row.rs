//! The definition of a register as text cells, so that settings and CSV files follow the same rules.

use readings::number::{self, DecimalSeparator};
use readings::text::{excerpt, fold};
use serde_json::Value;

/// Separates the items of a list in one cell.
pub(crate) const LIST_SEPARATOR: &str = "|";

/// The filled cells of a row, by the name of their field.
#[derive(Debug, Default)]
pub(crate) struct Row {
    cells: Vec<(&'static str, String)>,
    /// Set for files from spreadsheets that may write one thousand as `1.000`.
    pub(crate) may_group_with_points: bool,
}

impl Row {
    /// Converts an object that may have the fields `known`.
    pub(crate) fn from_json(value: &Value, known: &[&'static str]) -> Result<Self, String> {
        let expected = || format!("the fields are {}", known.join(", "));
        let fields = value.as_object().ok_or_else(|| format!("must be an object; {}", expected()))?;
        let mut row = Self::default();
        for (name, value) in fields {
            let field = known.iter().find(|field| *field == name);
            let field = field.ok_or_else(|| format!("{} is unknown; {}", excerpt(name), expected()))?;
            row.set(field, &cell_text(value));
        }
        Ok(row)
    }

    pub(crate) fn set(&mut self, field: &'static str, text: &str) {
        let text = text.trim();
        if !matches!(text, "" | "-" | "–" | "—") {
            self.cells.push((field, text.to_owned()));
        }
    }

    pub(crate) fn get(&self, field: &str) -> Option<&str> {
        self.cells.iter().find(|(name, _)| *name == field).map(|(_, text)| text.as_str())
    }

    /// Parses a cell unless it is empty. An error of `parse` follows the cell's text in a sentence.
    pub(crate) fn read<T>(&self, field: &str, parse: impl Fn(&str) -> Result<T, String>) -> Result<Option<T>, String> {
        let Some(text) = self.get(field) else { return Ok(None) };
        parse(text).map(Some).map_err(|reason| cell_error(field, text, &reason))
    }

    pub(crate) fn number(&self, field: &str) -> Result<Option<f64>, String> {
        self.read(field, |text| self.parse_number(text))
    }

    pub(crate) fn integer(&self, field: &str, min: u16, max: u16) -> Result<Option<u16>, String> {
        self.read(field, |text| {
            let number = u16::try_from(self.parse_integer(text)?).ok();
            number.filter(|number| (min..=max).contains(number)).ok_or_else(|| format!("must be from {min} to {max}"))
        })
    }

    pub(crate) fn parse_number(&self, text: &str) -> Result<f64, String> {
        match parse_hexadecimal(text) {
            Some(number) => Ok(number as f64),
            None => unambiguous(&self.interpretations(text), "is not a number"),
        }
    }

    pub(crate) fn parse_integer(&self, text: &str) -> Result<i128, String> {
        if let Some(number) = parse_hexadecimal(text).map(i128::from).or_else(|| text.parse().ok()) {
            return Ok(number);
        }
        if u64::from_str_radix(text, 16).is_ok() {
            return Err(format!("is not a decimal number; if it is hexadecimal, write 0x{text}"));
        }
        // Spreadsheets round long numbers when they write them with an exponent.
        if text.contains(['e', 'E']) {
            return Err("is not a whole number with all its digits".to_owned());
        }
        let mut numbers = self.interpretations(text);
        numbers.retain(|number| number.fract() == 0.0);
        unambiguous(&numbers, "is not a whole number").map(|number| number as i128)
    }

    /// Returns what the text means with a decimal point, and with a decimal comma.
    fn interpretations(&self, text: &str) -> Vec<f64> {
        let parse = |separator| {
            let number = number::parse(text, separator).ok().filter(|number| number.unit.is_none())?;
            number.json.parse::<f64>().ok()
        };
        let mut numbers = Vec::from_iter(parse(DecimalSeparator::Point));
        if self.may_group_with_points || text.contains(',') {
            numbers.extend(parse(DecimalSeparator::Comma));
        }
        numbers
    }
}

fn cell_error(field: &str, text: &str, reason: &str) -> String {
    format!("{field}: {} {reason}", excerpt(text))
}

fn unambiguous(numbers: &[f64], if_empty: &str) -> Result<f64, String> {
    match *numbers {
        [] => Err(if_empty.to_owned()),
        [first, second] if first != second => {
            Err(format!("can mean {first} or {second}; leave out the thousands separator, or add a fourth decimal"))
        }
        [number, ..] => Ok(number),
    }
}

fn cell_text(value: &Value) -> String {
    match value {
        Value::Null => String::new(),
        Value::String(text) => text.clone(),
        Value::Array(items) => items.iter().map(cell_text).collect::<Vec<_>>().join(LIST_SEPARATOR),
        Value::Object(fields) => {
            let pairs: Vec<_> = fields.iter().map(|(key, value)| format!("{key}={}", cell_text(value))).collect();
            pairs.join(LIST_SEPARATOR)
        }
        other => other.to_string(),
    }
}

/// Reads `0x1A` or `1Ah`.
pub(crate) fn parse_hexadecimal(text: &str) -> Option<u64> {
    let digits = text.strip_prefix("0x").or(text.strip_prefix("0X")).or(text.strip_suffix(['h', 'H']))?;
    u64::from_str_radix(digits, 16).ok()
}

/// Returns the text in lower case, without spaces and punctuation.
pub(crate) fn keyword(text: &str) -> String {
    String::from_utf8_lossy(&fold(text).collect::<Vec<_>>()).into_owned()
}

/// Spreadsheets translate `true` and `false` when they save a file.
pub(crate) fn parse_flag(text: &str) -> Result<bool, String> {
    match text.to_ascii_lowercase().as_str() {
        "true" | "yes" | "y" | "1" | "x" | "rw" | "r/w" | "wahr" | "waar" | "vrai" | "vero" | "verdadero" => Ok(true),
        "false" | "no" | "n" | "0" | "r" | "ro" | "falsch" | "onwaar" | "faux" | "falso" => Ok(false),
        _ => Err("must be true or false".to_owned()),
    }
}
