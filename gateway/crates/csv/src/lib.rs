//! Reads timed values from the CSV files that other programs export, for imports and for trials of rules.
//!
//! A file has a column for each value, or a row for each reading with *labels* that say whose it is, or both. Each
//! column of each set of labels is a [`Series`].
//!
//! [`CsvFile::open`] reads the whole file once and keeps no cell. It finds the series, and collects the evidence that
//! settles `01/02/26` and `1.234`. The caller chooses series, and [`CsvFile::read`] reads those in a second pass. What
//! remains ambiguous is an error that names an option. The rows may be in any order, so the samples are kept in memory
//! and sorted.
//!
//! [`PlainRows`] and [`PlainColumns`] read a file without times, such as a lookup table, with the same two passes.

mod cells;
mod header;
mod labels;
mod layout;
mod legacy_numbers;
mod numbers;
mod options;
mod plain_columns;
mod plain_rows;
mod records;
mod repeated_hour;
mod rows;
mod sample;
mod series;
#[cfg(test)]
mod tests;
mod timeline;
mod times;
mod units;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;

use jiff::tz::TimeZone;

pub use self::cells::SeriesFormat;
use self::cells::{Cell, CellReader, CellSurvey, FileFormat, is_unavailable};
use self::layout::{Hints, PossibleLabels};
pub use self::legacy_numbers::LegacyNumbers;
use self::numbers::MarkSet;
pub use self::options::{CsvOptions, DateOrder, DecimalMark, HourPass};
pub use self::plain_columns::{PlainColumns, PlainValue};
pub use self::plain_rows::PlainRows;
use self::records::Records;
use self::repeated_hour::RepeatedHours;
use self::rows::{RowReader, quote};
pub use self::sample::Sample;
pub use self::series::{Series, match_key};
use self::timeline::Timeline;
use self::times::{DateEvidence, WrittenTime};
pub use self::units::{find_conversion, is_row_of_units};

/// The most entries in each of the options that name series. Each is compared with all series.
const MAX_OPTION_ENTRIES: usize = 1_000;
const MAX_LISTED_SERIES: usize = 5;
const NO_VALUES: &str = "the file ends without a value";

/// A file whose series are known.
pub struct CsvFile<'a> {
    start: RowReader<'a>,
    header_line: usize,
    hints: Hints<'a>,
    series: Vec<Series>,
    dates: DateEvidence,
    possible_labels: Option<PossibleLabels>,
}

/// Which series to read, and how many values.
pub struct Selection<'a> {
    /// Distinct indexes into [`CsvFile::series`].
    pub series: &'a [usize],
    /// For times without an offset, unless the header or an option names a zone.
    pub default_zone: &'a TimeZone,
    /// A file with more selected values is refused.
    pub max_samples: usize,
    /// Tells the user where `max_samples` comes from.
    pub limit_origin: &'static str,
    /// Whether `unavailable` and `unknown` become samples without a value. Otherwise they are skipped.
    pub keeps_unavailable: bool,
}

/// The selected content of a file.
pub struct CsvTable {
    /// Sorted by time, and within a row by series. [`Sample::series`] is an index into the selection. Never empty.
    pub samples: Vec<Sample>,
    /// For each selected series.
    pub formats: Vec<SeriesFormat>,
    /// Says how the first row's time is read.
    pub time_example: String,
    /// Whether any time depends on [`Selection::default_zone`].
    pub uses_default_zone: bool,
    /// For the user: what may not have been read as intended.
    pub warnings: Vec<String>,
}

impl<'a> CsvFile<'a> {
    /// `is_value` recognizes the headers of values that the caller reads, so that they are not taken for labels. An
    /// error after the header has a line number.
    pub fn open(
        text: &'a str,
        options: &'a CsvOptions,
        is_value: &'a (dyn Fn(&str) -> bool + Sync),
    ) -> Result<Self, String> {
        let group_count = options.group_by.as_ref().map_or(0, Vec::len);
        if options.map.len().max(options.units.len()).max(group_count) > MAX_OPTION_ENTRIES {
            return Err(format!("--map, --unit and --group-by can each have at most {MAX_OPTION_ENTRIES} entries"));
        }
        let (start, header_line) = header::find(text, is_value)
            .ok_or("has no header; start it with a line such as time,inside/temperature")?;
        let hints = Hints { options, is_value };
        let mut file = Self {
            start,
            header_line,
            hints,
            series: Vec::new(),
            dates: DateEvidence::default(),
            possible_labels: None,
        };
        let mut records = file.records();
        file.survey(&mut records).map_err(|reason| format!("line {}: {reason}", records.row.line))?;
        Ok(file)
    }

    fn records(&self) -> Records<'a> {
        Records::new(self.start.clone(), self.header_line, self.hints)
    }

    fn survey(&mut self, records: &mut Records<'a>) -> Result<(), String> {
        let mut surveys: Vec<CellSurvey> = Vec::new();
        while let Some(time) = records.advance()? {
            self.dates.add(&time);
            surveys.resize_with(records.series.len(), CellSurvey::default);
            for cell in records.cells() {
                surveys[cell.series].add(&Cell::parse(cell.text, self.hints.options), cell.unit);
            }
        }
        if surveys.is_empty() {
            return Err(NO_VALUES.to_owned());
        }
        self.series = std::mem::take(&mut records.series);
        self.series.iter_mut().zip(surveys).for_each(|(series, survey)| series.survey = survey);
        self.possible_labels = records.possible_labels.take();
        Ok(())
    }

    /// Those that have a cell, in the order of the file. Never empty.
    pub fn series(&self) -> &[Series] {
        &self.series
    }

    /// The targets of [`CsvOptions::map`], by the index of their series.
    pub fn mapped(&self) -> Result<BTreeMap<usize, &'a str>, String> {
        self.by_series(&self.hints.options.map, "--map")
    }

    fn by_series(
        &self,
        entries: &'a BTreeMap<String, String>,
        option: &str,
    ) -> Result<BTreeMap<usize, &'a str>, String> {
        let mut found = BTreeMap::new();
        for (name, text) in entries {
            let index = self.find(name).map_err(|reason| format!("{option}: {} {reason}", quote(name)))?;
            if found.insert(index, text.as_str()).is_some() {
                return Err(format!("{option} names {} twice", quote(&self.series[index].name)));
            }
        }
        Ok(found)
    }

    /// Finds a series by its name, or by enough of the name's words.
    fn find(&self, name: &str) -> Result<usize, String> {
        if let Some(index) = self.series.iter().position(|series| series.name == name) {
            return Ok(index);
        }
        let has_words = |index: &usize| {
            let own_words = self.series[*index].name.split(' ');
            name.split(' ').all(|word| own_words.clone().any(|own| own.eq_ignore_ascii_case(word)))
        };
        match Vec::from_iter((0..self.series.len()).filter(has_words))[..] {
            [index] => Ok(index),
            [] => Err(format!("is not in the file, which has {}", self.list(0..self.series.len()))),
            ref several => Err(format!("can mean {}", self.list(several.iter().copied()))),
        }
    }

    /// Lists the names of some series for a message.
    pub fn list(&self, mut indexes: impl Iterator<Item = usize>) -> String {
        let names = indexes.by_ref().take(MAX_LISTED_SERIES).map(|index| quote(&self.series[index].name));
        let names = Vec::from_iter(names).join(", ");
        match indexes.count() {
            0 => names,
            rest => format!("{names} and {rest} more"),
        }
    }

    /// Refuses to merge two series into one value.
    pub fn check_distinct<T: Ord + Display + Copy>(
        &self,
        targets: impl Iterator<Item = (usize, T)>,
    ) -> Result<(), String> {
        let mut series_by_target = BTreeMap::new();
        for (index, target) in targets {
            if let Some(other) = series_by_target.insert(target, index) {
                let [first, second] = [other, index].map(|index| &self.series[index].name);
                return Err(format!(
                    "has two series for {target}: {} and {}; choose one with --map '{first}={target}'. If they are one \
                     sensor, name the columns that tell sensors apart with --group-by",
                    quote(first),
                    quote(second)
                ));
            }
        }
        Ok(())
    }

    /// Reads the selected series. An error in a row has a line number.
    pub fn read(&self, selection: &Selection<'_>) -> Result<CsvTable, String> {
        let options = self.hints.options;
        let marks =
            self.series.iter().fold(MarkSet::default(), |marks, series| marks.union(series.survey.shown_marks()));
        let file_format = FileFormat { options, marks, separator: self.start.separator };
        let units = self.by_series(&options.units, "--unit")?;
        let mut pass = SecondPass {
            positions: vec![None; self.series.len()],
            readers: Vec::new(),
            samples: Vec::new(),
            repeated_hours: RepeatedHours::default(),
        };
        for (position, &index) in selection.series.iter().enumerate() {
            let Series { name, survey, unit, .. } = &self.series[index];
            pass.positions[index] = Some(position);
            pass.readers.push(CellReader::new(name, survey, file_format, unit, units.get(&index).copied()));
        }

        let mut records = self.records();
        let first_time = records.advance()?;
        let mut timeline = Timeline::new(&records, &self.dates, options.time_zone.as_deref(), selection.default_zone)?;
        let result = pass.run(first_time, &mut records, &mut timeline, selection);
        result.map_err(|reason| format!("line {}: {reason}", records.row.line))?;

        let SecondPass { readers, mut samples, repeated_hours, .. } = pass;
        let unsettled_line = repeated_hours.resolve(&mut samples, options.repeated_hour)?;
        self.check_doubts(selection.series, unsettled_line)?;
        // A stable sort allocates a buffer even if there is nothing to do.
        if !samples.is_sorted_by_key(|sample| sample.time_ms) {
            samples.sort_by_key(|sample| sample.time_ms);
        }
        let mut warnings = Vec::new();
        let formats = readers.into_iter().map(|reader| reader.finish(&mut warnings)).collect();
        let Timeline { example: time_example, uses_default_zone, .. } = timeline;
        Ok(CsvTable { samples, formats, time_example, uses_default_zone, warnings })
    }

    /// Refuses what the file has not settled.
    fn check_doubts(&self, selected: &[usize], unsettled_line: Option<usize>) -> Result<(), String> {
        let selected = Vec::from_iter(selected.iter().map(|index| &self.series[*index]));
        if let Some(doubt) = self.possible_labels.as_ref().and_then(|labels| describe_labels(labels, &selected)) {
            return Err(doubt);
        }
        match unsettled_line {
            Some(line) => Err(format!(
                "line {line}: this time occurs twice when the clocks go back; set --repeated-hour to first or second"
            )),
            None => Ok(()),
        }
    }
}

/// Asks whether the columns tell sensors apart. One that the caller reads is a value.
fn describe_labels(labels: &PossibleLabels, selected: &[&Series]) -> Option<String> {
    let read = BTreeSet::from_iter(selected.iter().map(|series| &series.header));
    let unread = Vec::from_iter(labels.columns.iter().filter(|column| !read.contains(column)).cloned());
    if unread.is_empty() {
        return None;
    }
    let all = [labels.certain.as_slice(), &unread].concat();
    let [unread, all, certain] = [&unread, &all, &labels.certain].map(|columns| quote(&columns.join(",")));
    Some(format!("{unread} may tell sensors apart; add --group-by {all} if so, or --group-by {certain} if not"))
}

struct SecondPass<'a> {
    /// For each series of the file, its position in the selection.
    positions: Vec<Option<usize>>,
    readers: Vec<CellReader<'a>>,
    samples: Vec<Sample>,
    repeated_hours: RepeatedHours,
}

impl SecondPass<'_> {
    fn run(
        &mut self,
        mut next_time: Option<WrittenTime>,
        records: &mut Records<'_>,
        timeline: &mut Timeline<'_>,
        &Selection { max_samples, limit_origin, keeps_unavailable, .. }: &Selection<'_>,
    ) -> Result<(), String> {
        while let Some(time) = next_time {
            let line = records.row.line;
            let (time_ms, second_ms) = timeline.read(&time, records)?;
            let row_start = self.samples.len();
            for cell in records.cells() {
                let Some(series) = self.positions[cell.series] else { continue };
                let value = self.readers[series].read(cell.text, cell.unit, line)?;
                if value.is_some() || (keeps_unavailable && is_unavailable(cell.text)) {
                    self.samples.push(Sample { time_ms, series, value });
                }
            }
            self.samples[row_start..].sort_unstable_by_key(|sample| sample.series);
            self.repeated_hours.add(line, records.sensor, (time_ms, second_ms), row_start..self.samples.len());
            if self.samples.len().max(self.repeated_hours.row_count()) > max_samples {
                return Err(format!("exceeds the limit of {max_samples} values ({limit_origin}); split the file"));
            }
            next_time = records.advance()?;
        }
        if self.samples.iter().all(|sample| sample.value.is_none()) {
            return Err(NO_VALUES.to_owned());
        }
        Ok(())
    }
}
