//! Reads the cells of a file without times, such as a lookup table, and judges each column as a whole.
//!
//! Numbers, on/off values and missing values are those of an import. Two things differ. A column can consist of
//! identifiers, such as postcodes, which must keep their digits. And a number with a unit stays text, because a table
//! has no place for the unit.

use std::borrow::Cow;
use std::net::Ipv4Addr;

use serde::de::IgnoredAny;
use tidegate_base::json;

use super::cells::{Cell, CellSurvey, FileFormat};
use super::numbers::{MarkSet, WrittenNumber, is_digits};
use super::options::{CsvOptions, DecimalMark};
use super::plain_rows::PlainRows;
use super::rows::quote;

/// A script's numbers cannot hold every whole number with more digits.
const MAX_EXACT_DIGITS: usize = 15;
/// After a plus sign, this many digits are a telephone number.
const MIN_PHONE_DIGITS: usize = 7;

/// What a cell means.
#[derive(Debug, PartialEq)]
pub enum PlainValue<'a> {
    /// The cell is empty, or says that there is no value.
    Null,
    /// A number as JSON.
    Number(Cow<'a, str>),
    /// An on/off value.
    Boolean(bool),
    /// The cell as it is written.
    Text,
}

/// The columns of a file, after a first pass over its rows.
pub struct PlainColumns<'a> {
    columns: Vec<Column<'a>>,
    key_index: usize,
    options: CsvOptions,
    marks: MarkSet,
    separator: u8,
    /// The line of the header, if it follows a title.
    line_below_title: Option<usize>,
    /// Whether the key column's name looks like a key, as `pump-1` does above `pump-2`.
    is_name_a_key: bool,
}

impl<'a> PlainColumns<'a> {
    /// Reads ahead from the header, which is the current row. A broken row ends this pass, and is reported by the next.
    #[must_use]
    pub fn survey(
        rows: &PlainRows<'_>,
        header: &'a [String],
        key_index: usize,
        decimal_mark: Option<DecimalMark>,
    ) -> Self {
        let options = CsvOptions { decimal_mark, ..CsvOptions::default() };
        let mut columns: Vec<_> = header.iter().map(|name| Column { name, ..Column::default() }).collect();
        let mut is_name_a_key = false;
        let mut row = rows.reader.clone();
        while row.advance().unwrap_or(false) {
            is_name_a_key |= differ_in_final_digits(&header[key_index], row.cell(key_index));
            for (column, text) in columns.iter_mut().zip(&row.cells) {
                column.add(text, row.line, &options);
            }
        }
        let mut marks = MarkSet::default();
        for (index, column) in columns.iter().enumerate() {
            if index != key_index && !column.has_only_identifiers() {
                marks = marks.union(column.survey.shown_marks());
            }
        }
        let line_below_title = rows.has_title.then_some(rows.line());
        Self { columns, key_index, options, marks, separator: row.separator, line_below_title, is_name_a_key }
    }

    /// A name in the header that is like the cells below it, and so suggests that the file has no header.
    #[must_use]
    pub fn doubtful_name(&self) -> Option<&'a str> {
        let is_like_cells = |column: &&Column<'_>| match Cell::parse(column.name, &self.options) {
            Cell::Number(number) => number.unit.is_empty() && column.survey.number_count > column.survey.text_count,
            Cell::OnOff(_) => column.has_only_on_off(),
            Cell::NoValue | Cell::Text => false,
        };
        let key_column = self.is_name_a_key.then(|| &self.columns[self.key_index]);
        self.columns.iter().find(is_like_cells).or(key_column).map(|column| column.name)
    }

    /// Reads a cell of the column with this index. A key is always text.
    ///
    /// # Errors
    /// If the cell can mean two numbers.
    pub fn read<'c>(&self, index: usize, text: &'c str) -> Result<PlainValue<'c>, String> {
        let column = &self.columns[index];
        if text.is_empty() {
            return Ok(PlainValue::Null);
        }
        if index == self.key_index || column.has_only_identifiers() {
            return Ok(PlainValue::Text);
        }
        // Among texts, `NA` is North America, and `1 234` a label.
        let is_among_texts = column.survey.is_mostly_text();
        Ok(match Cell::parse(text, &self.options) {
            Cell::NoValue if !is_among_texts => PlainValue::Null,
            Cell::OnOff(is_on) if column.has_only_on_off() => PlainValue::Boolean(is_on),
            Cell::Number(written) if written.unit.is_empty() && !(written.is_formatted && is_among_texts) => {
                let format = FileFormat { options: &self.options, marks: self.marks, separator: self.separator };
                PlainValue::Number(to_json(text, format.settle_mark(column.name, &column.survey, text, &written)?))
            }
            _ => PlainValue::Text,
        })
    }

    /// For the user: what may not have been read as intended. Each starts with its line.
    pub fn warnings(&self) -> impl Iterator<Item = String> {
        let title =
            self.line_below_title.map(|line| format!("line {line}: is the header; the lines above are ignored"));
        let values = self.columns.iter().enumerate().filter(|(index, _)| *index != self.key_index);
        title.into_iter().chain(values.filter_map(|(_, column)| column.warning()))
    }
}

/// The line and the quoted content of the first cell of some kind.
type Example = Option<(usize, String)>;

#[derive(Default)]
struct Column<'a> {
    name: &'a str,
    survey: CellSurvey,
    /// How many of the survey's numbers look like identifiers.
    identifier_count: usize,
    /// Whether a number has a fraction or is negative. Beside it, `05` is a number too.
    has_quantity: bool,
    first_identifier: Example,
    first_with_unit: Example,
    first_on_off: Example,
    first_text: Example,
    first_without_value: Example,
}

impl Column<'_> {
    fn add(&mut self, text: &str, line: usize, options: &CsvOptions) {
        if text.is_empty() {
            return;
        }
        let cell = Cell::parse(text, options);
        let has_unit = matches!(&cell, Cell::Number(number) if !number.unit.is_empty());
        self.survey.add(if has_unit { &Cell::Text } else { &cell }, "");
        let example = match cell {
            Cell::Number(_) if has_unit => &mut self.first_with_unit,
            Cell::Number(_) if is_identifier(text) => {
                self.identifier_count += 1;
                &mut self.first_identifier
            }
            Cell::Number(WrittenNumber { last_mark, .. }) => {
                self.has_quantity |= last_mark.is_some() || text.starts_with(['-', '−']);
                return;
            }
            Cell::OnOff(_) => &mut self.first_on_off,
            Cell::Text => &mut self.first_text,
            Cell::NoValue => &mut self.first_without_value,
        };
        example.get_or_insert_with(|| (line, quote(text)));
    }

    fn has_only_identifiers(&self) -> bool {
        self.identifier_count > 0 && !self.has_quantity
    }

    /// Beside `auto`, `on` and `off` are choices.
    fn has_only_on_off(&self) -> bool {
        self.survey.on_off_count > 0 && self.survey.number_count + self.survey.text_count == 0
    }

    fn warning(&self) -> Option<String> {
        let CellSurvey { number_count, on_off_count, text_count, .. } = self.survey;
        let (example, consequence) = if self.has_only_identifiers() {
            if number_count == self.identifier_count {
                return None;
            }
            (&self.first_identifier, "looks like an identifier, so the whole column is read as text")
        } else if self.first_with_unit.is_some() {
            (&self.first_with_unit, "is read as text; for a number, move the unit into the header")
        } else if on_off_count > 0 && !self.has_only_on_off() {
            (&self.first_on_off, "is read as text, because the column also has values that are not on or off")
        } else if number_count > 0 {
            (&self.first_text, "is read as text, unlike the column's numbers; for no value, leave the cell empty")
        } else if on_off_count + text_count == 0 {
            (&self.first_without_value, "is read as null; for text, use JSON")
        } else {
            return None;
        };
        let (line, cell) = example.as_ref()?;
        Some(format!("line {line}: {cell} in {} {consequence}", quote(self.name)))
    }
}

/// Recognizes the identifiers that are also valid numbers: `007`, `12E3`, a SIM card's number, a telephone number, and
/// the address `192.168.100.200`.
fn is_identifier(number: &str) -> bool {
    let has_leading_zero = matches!(number.as_bytes(), [b'0', b'0'..=b'9', ..]);
    let is_hexadecimal = number.contains(['e', 'E']) && number.bytes().all(|byte| byte.is_ascii_hexdigit());
    let unsigned = number.trim_start_matches('-');
    let is_too_long = unsigned.len() > MAX_EXACT_DIGITS && is_digits(unsigned);
    let is_phone = number.strip_prefix('+').is_some_and(|rest| {
        !rest.contains(['.', ',']) && rest.bytes().filter(u8::is_ascii_digit).count() >= MIN_PHONE_DIGITS
    });
    has_leading_zero || is_hexadecimal || is_too_long || is_phone || number.parse::<Ipv4Addr>().is_ok()
}

fn differ_in_final_digits(first: &str, second: &str) -> bool {
    fn stem(text: &str) -> Option<&str> {
        Some(text.trim_end_matches(|char: char| char.is_ascii_digit())).filter(|stem| stem.len() < text.len())
    }
    first != second && stem(first).is_some() && stem(first) == stem(second)
}

/// Keeps the digits as they are written, if JSON allows that.
fn to_json(text: &str, value: f64) -> Cow<'_, str> {
    let text = if text.contains(',') { Cow::Owned(text.replace(',', ".")) } else { Cow::Borrowed(text) };
    let is_faithful = text.parse::<f64>() == Ok(value) && json::parse::<IgnoredAny>(text.as_bytes()).is_ok();
    if is_faithful { text } else { Cow::Owned(value.to_string()) }
}
