//! Reads the numbers of a CSV table that have a decimal comma, and refuses those that have two meanings.

use std::borrow::Cow;

use super::table::quote;

const ADVICE: &str = "write numbers with a decimal point and no thousands separator, or use JSON for text";

/// What the cells of one file have shown so far.
#[derive(Default)]
pub(super) struct DecimalMarks {
    has_decimal_comma: bool,
    /// A number such as `1.200`, whose point separates thousands if the file has decimal commas.
    doubtful_point: Option<String>,
}

impl DecimalMarks {
    /// Returns the cell, with a decimal point in place of a decimal comma.
    pub(super) fn normalize<'a>(&mut self, cell: &'a str) -> Result<Cow<'a, str>, String> {
        let mut normalized = Cow::Borrowed(cell);
        if let Some(parts) = split_number(cell, ',') {
            if may_be_thousands(parts) {
                return Err(format!("the comma in {} may separate decimals or thousands; {ADVICE}", quote(cell)));
            }
            self.has_decimal_comma = true;
            normalized = cell.replace(',', ".").into();
        } else if self.doubtful_point.is_none() && split_number(cell, '.').is_some_and(may_be_thousands) {
            self.doubtful_point = Some(quote(cell));
        }
        match &self.doubtful_point {
            Some(number) if self.has_decimal_comma => {
                Err(format!("the file has both decimal commas and the number {number}; {ADVICE}"))
            }
            _ => Ok(normalized),
        }
    }
}

/// The digits before and after `mark`, if the cell has nothing else but a sign.
fn split_number(cell: &str, mark: char) -> Option<(&str, &str)> {
    let is_digits = |text: &str| !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
    let (whole, fraction) = cell.strip_prefix('-').unwrap_or(cell).split_once(mark)?;
    let has_leading_zero = whole.len() > 1 && whole.starts_with('0');
    (is_digits(whole) && is_digits(fraction) && !has_leading_zero).then_some((whole, fraction))
}

fn may_be_thousands((whole, fraction): (&str, &str)) -> bool {
    whole.len() <= 3 && whole != "0" && fraction.len() == 3
}
