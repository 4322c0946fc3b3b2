//! Reads the cells of one series: first to learn its format, and then as values.

use tidegate_base::units::{Conversion, strip_prefix};
use tidegate_plugin::DeviceValue;

use super::numbers::{MarkEvidence, MarkSet, WrittenNumber};
use super::options::{CsvOptions, DecimalMark};
use super::rows::{is_one_of, quote};
use super::units::find_conversion;

pub(super) const MAX_CELL_BYTES: usize = 1_024;
/// What other programs write where they have no value.
const NO_VALUE: &[&str] = &[
    "",
    "-",
    "--",
    "---",
    "–",
    "—",
    "null",
    "nan",
    "na",
    "n/a",
    "undefined",
    "inf",
    "+inf",
    "-inf",
    "infinity",
    "-infinity",
    "#n/a",
    "#nv",
    "#div/0!",
    "#value!",
    "#wert!",
    "#ref!",
    "#num!",
    "#name?",
];
/// These say that the sensor has no value. The other words may only pad a row, or stand for a failed formula.
const UNAVAILABLE: &[&str] = &["unavailable", "unknown"];
/// Excel translates `true` and `false`.
const ON: &[&str] = &["true", "on", "wahr", "vrai", "verdadero", "vero", "waar"];
const OFF: &[&str] = &["false", "off", "falsch", "faux", "falso", "onwaar"];

pub(super) enum Cell<'a> {
    NoValue,
    Number(WrittenNumber<'a>),
    OnOff(bool),
    Text,
}

impl<'a> Cell<'a> {
    pub(super) fn parse(text: &'a str, options: &CsvOptions) -> Self {
        if text.len() > MAX_CELL_BYTES {
            Self::Text
        } else if let Some(number) = WrittenNumber::parse(text, |unit| options.units.values().any(|own| own == unit)) {
            Self::Number(number)
        } else if is_one_of(text, NO_VALUE) || is_unavailable(text) {
            Self::NoValue
        } else if is_one_of(text, ON) || is_one_of(text, OFF) {
            Self::OnOff(is_one_of(text, ON))
        } else {
            Self::Text
        }
    }
}

pub(super) fn is_unavailable(text: &str) -> bool {
    is_one_of(text, UNAVAILABLE)
}

/// What the first pass learns about a series.
#[derive(Default)]
pub(super) struct CellSurvey {
    pub(super) number_count: usize,
    pub(super) on_off_count: usize,
    pub(super) text_count: usize,
    marks: MarkEvidence,
    /// The first unit that a number has.
    unit: String,
    has_several_units: bool,
}

impl CellSurvey {
    /// `row_unit` is from a column of units.
    pub(super) fn add(&mut self, cell: &Cell<'_>, row_unit: &str) {
        match cell {
            Cell::NoValue => {}
            Cell::OnOff(_) => self.on_off_count += 1,
            Cell::Text => self.text_count += 1,
            Cell::Number(number) => {
                self.number_count += 1;
                self.marks.add(number);
                let unit = if number.unit.is_empty() { row_unit } else { number.unit };
                if self.unit.is_empty() {
                    self.unit.push_str(unit);
                }
                self.has_several_units |= !unit.is_empty() && unit != self.unit;
            }
        }
    }

    pub(super) fn is_mostly_text(&self) -> bool {
        self.text_count > self.number_count
    }

    /// The decimal marks that count for the file's other series.
    pub(super) fn shown_marks(&self) -> MarkSet {
        if self.is_mostly_text() { MarkSet::default() } else { self.marks.shown }
    }
}

/// What holds for the numbers of all series.
#[derive(Clone, Copy)]
pub(super) struct FileFormat<'a> {
    pub(super) options: &'a CsvOptions,
    pub(super) marks: MarkSet,
    pub(super) separator: u8,
}

impl FileFormat<'_> {
    /// Returns the value of the number `text` in the series `name`, unless the file leaves its decimal mark open.
    pub(super) fn settle_mark(
        self,
        name: &str,
        survey: &CellSurvey,
        text: &str,
        written: &WrittenNumber<'_>,
    ) -> Result<f64, String> {
        let Self { options, marks, separator } = self;
        if let Some(mark) = options.decimal_mark {
            let error = || format!("{} in {name} does not fit the chosen decimal mark", quote(text));
            return written.with(mark).ok_or_else(error);
        }
        let settled = || written.with(survey.marks.settle(written.last_mark?, marks, separator)?);
        written.unambiguous().or_else(settled).ok_or_else(|| {
            let [with_point, with_comma] =
                [DecimalMark::Point, DecimalMark::Comma].map(|mark| written.with(mark).unwrap_or_default());
            format!(
                "{} is ambiguous in {name}; set the decimal mark (--decimal-mark) to point for {with_point}, or comma \
                 for {with_comma}",
                quote(text)
            )
        })
    }
}

/// How a series was read.
#[derive(Default)]
pub struct SeriesFormat {
    /// The unit of its samples. Empty if the file names none.
    pub unit: String,
    /// The text and the value of a number that shows the format: one with thousands separators or a fraction, if any.
    pub example: Option<(String, f64)>,
    /// Whether `unit` was taken from cells with a prefix or several units, and so may not be the one that the user expects.
    pub is_unit_inferred: bool,
}

/// Reads the cells of a series in the second pass.
pub(super) struct CellReader<'a> {
    name: &'a str,
    survey: &'a CellSurvey,
    file: FileFormat<'a>,
    format: SeriesFormat,
    /// Whether the user's unit replaces the only one that the cells have.
    is_relabelled: bool,
    example_rank: usize,
    /// The line number and the content of the first text.
    first_text: Option<(usize, String)>,
    /// Whether a text starts or ends with a digit.
    has_numeric_text: bool,
}

impl<'a> CellReader<'a> {
    pub(super) fn new(
        name: &'a str,
        survey: &'a CellSurvey,
        file: FileFormat<'a>,
        header_unit: &str,
        chosen_unit: Option<&str>,
    ) -> Self {
        let declared = chosen_unit.or(Some(header_unit).filter(|unit| !unit.is_empty()));
        // Grafana chooses a prefix for each cell, so one column can have both `950 W` and `1.20 kW`.
        let without_prefix = strip_prefix(&survey.unit);
        let unit = declared.unwrap_or(without_prefix.filter(|_| survey.has_several_units).unwrap_or(&survey.unit));
        let is_unit_inferred = declared.is_none() && (without_prefix.is_some() || survey.has_several_units);
        let is_foreign = find_conversion(&survey.unit, unit).is_none();
        Self {
            name,
            survey,
            file,
            format: SeriesFormat { unit: unit.to_owned(), example: None, is_unit_inferred },
            is_relabelled: chosen_unit.is_some() && is_foreign && !survey.has_several_units,
            example_rank: 0,
            first_text: None,
            has_numeric_text: false,
        }
    }

    pub(super) fn read(&mut self, text: &str, row_unit: &str, line: usize) -> Result<Option<DeviceValue>, String> {
        if text.len() > MAX_CELL_BYTES {
            return Err(format!("{} is longer than {MAX_CELL_BYTES} bytes", self.name));
        }
        match Cell::parse(text, self.file.options) {
            Cell::NoValue => return Ok(None),
            Cell::OnOff(is_on) => return Ok(Some(DeviceValue::OnOff(is_on))),
            // Among texts, `5 min` is one more choice, and `10.100.100.200` an address.
            Cell::Number(number) if !(number.is_formatted && self.survey.is_mostly_text()) => {
                return self.read_number(text, &number, row_unit).map(|number| Some(DeviceValue::Number(number)));
            }
            Cell::Number(_) | Cell::Text => {}
        }
        self.has_numeric_text |= text.trim_matches(char::is_numeric).len() < text.len();
        self.first_text.get_or_insert_with(|| (line, quote(text)));
        Ok(Some(DeviceValue::Text(text.into())))
    }

    fn read_number(&mut self, text: &str, written: &WrittenNumber<'_>, row_unit: &str) -> Result<f64, String> {
        let number = self.file.settle_mark(self.name, self.survey, text, written)?;
        let unit = if written.unit.is_empty() { row_unit } else { written.unit };
        let number = self.conversion(text, unit, number)?.apply(number);
        let rank = 1 + usize::from(written.last_mark.is_some()) + usize::from(written.unambiguous().is_none());
        if rank > self.example_rank {
            self.example_rank = rank;
            self.format.example = Some((text.to_owned(), number));
        }
        Ok(number)
    }

    fn conversion(&self, text: &str, unit: &str, number: f64) -> Result<Conversion, String> {
        let Self { name, format, .. } = self;
        if self.is_relabelled || (unit.is_empty() && (!format.is_unit_inferred || number == 0.0)) {
            return Ok(Conversion::Identity);
        }
        if unit.is_empty() {
            return Err(format!(
                "{} has no unit, unlike other numbers in {name}; give it with --unit '{name}=UNIT'",
                quote(text)
            ));
        }
        find_conversion(unit, &format.unit).ok_or_else(|| {
            format!("{name} is in {}, but {} is in {unit}; export it in one unit", format.unit, quote(text))
        })
    }

    /// Adds the warnings about this series.
    pub(super) fn finish(self, warnings: &mut Vec<String>) -> SeriesFormat {
        let Self { name, survey, format, .. } = self;
        // A comparison with a text such as `21 furlongs` is silently false.
        if let Some((line, text)) = self.first_text.filter(|_| self.has_numeric_text || survey.number_count > 0) {
            warnings.push(format!(
                "line {line}: {text} in {name} is read as text; if it is a number with a unit, add --unit '{name}=UNIT'"
            ));
        }
        if self.is_relabelled {
            warnings.push(format!("{name} is in {}, and is read as {} without conversion", survey.unit, format.unit));
        }
        format
    }
}
