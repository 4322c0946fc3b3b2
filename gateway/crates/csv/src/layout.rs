//! Decides what each column of a table is: the time, a label, a unit or a value.
//!
//! A missed label would merge two sensors. So besides the known names, a column of texts is a label wherever the kind
//! of file or its rows suggest that, and one of the [`PossibleLabels`] where they do not.

use std::borrow::Cow;
use std::collections::BTreeMap;

use super::cells::Cell;
use super::header::{is_annotation, is_header, is_time_name};
use super::labels::{self, ENTITY_COLUMNS, MEASUREMENT, MEASUREMENT_COLUMNS};
use super::options::CsvOptions;
use super::rows::{RowReader, is_one_of, quote};
use super::times::{TimeOfDay, WrittenTime, not_a_time};
use super::units;

const UNIT_COLUMNS: &[&str] = &["unit", "unit_of_measurement", "einheit"];
/// InfluxDB 2 describes the query in these.
const QUERY_COLUMNS: &[&str] = &["table", "_start", "_stop"];
const MAX_LABEL_COLUMNS: usize = 64;
/// Limits the memory for finding rows that share a time.
const MAX_REMEMBERED_CELLS: usize = 100_000;

/// What the caller knows about the file.
#[derive(Clone, Copy)]
pub(super) struct Hints<'a> {
    pub(super) options: &'a CsvOptions,
    pub(super) is_value: &'a (dyn Fn(&str) -> bool + Sync),
}

impl Hints<'_> {
    fn is_wanted(&self, column: &str) -> bool {
        self.options.map.contains_key(column) || (self.is_value)(column)
    }
}

/// The rows above a header of InfluxDB 2. Each has a cell for each column.
#[derive(Default)]
pub(super) struct Annotations {
    groups: Vec<String>,
    defaults: Vec<String>,
}

impl Annotations {
    pub(super) fn add(&mut self, row: &RowReader<'_>) {
        if row.cell(0).eq_ignore_ascii_case("#group") {
            self.groups = row.owned_cells();
        } else if row.cell(0).eq_ignore_ascii_case("#default") {
            self.defaults = row.owned_cells();
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.groups.is_empty() && self.defaults.is_empty()
    }
}

#[derive(Clone, Copy)]
pub(super) struct TimeColumns {
    pub(super) date: usize,
    /// The time of day, if it has a column of its own.
    pub(super) clock: Option<usize>,
}

impl TimeColumns {
    pub(super) fn read(self, row: &RowReader<'_>, options: &CsvOptions) -> Result<WrittenTime, String> {
        let text = row.cell(self.date);
        let time = WrittenTime::parse(text, options.date_order).ok_or_else(|| not_a_time(text))?;
        let Some(index) = self.clock else { return Ok(time) };
        let text = row.cell(index);
        let joined = TimeOfDay::parse(text).and_then(|clock| time.with_clock(clock));
        joined.ok_or_else(|| format!("{} is not the time of day for the row's date; write it as 14:30", quote(text)))
    }

    /// The cells as one text.
    pub(super) fn join(self, cell: impl Fn(usize) -> String) -> String {
        Vec::from_iter([self.date].into_iter().chain(self.clock).map(cell)).join(" ")
    }

    fn find(header: &[String], first: &RowReader<'_>, hints: Hints<'_>) -> Result<Self, String> {
        let time_in = |index: usize| WrittenTime::parse(first.cell(index), hints.options.date_order);
        let named: Vec<usize> = (0..header.len()).filter(|index| is_time_name(&header[*index])).collect();
        let dated: Vec<usize> = named.iter().copied().filter(|index| time_in(*index).is_some()).collect();
        let date = match (&hints.options.time_column, &dated[..]) {
            (Some(name), _) => find_column(header, name, "--time-column")?,
            (None, [only]) => *only,
            (None, [first, second, ..]) => {
                return Err(format!(
                    "has several columns for the time; choose {} or {} with --time-column",
                    quote(&header[*first]),
                    quote(&header[*second])
                ));
            }
            (None, []) => {
                // A counter can look like a Unix time, so only a column that starts the row may be one.
                let is_date = |index: &usize| match time_in(*index) {
                    Some(WrittenTime::Civil { .. }) => true,
                    Some(WrittenTime::Absolute(_)) => *index == 0,
                    None => false,
                };
                let unreadable = named.iter().copied().find(|index| TimeOfDay::parse(first.cell(*index)).is_none());
                unreadable.or_else(|| (0..header.len()).find(is_date)).or(named.first().copied()).unwrap_or(0)
            }
        };
        let neighbours = [date + 1, date.wrapping_sub(1)].into_iter();
        let unwanted = neighbours.filter(|index| header.get(*index).is_some_and(|name| !hints.is_wanted(name)));
        let clock = named.iter().copied().chain(unwanted).find(|index| TimeOfDay::parse(first.cell(*index)).is_some());
        Ok(Self { date, clock: clock.filter(|_| time_in(date).is_some_and(|time| time.is_date_only())) })
    }
}

fn find_column(header: &[String], name: &str, option: &str) -> Result<usize, String> {
    let index = header.iter().position(|column| column.eq_ignore_ascii_case(name));
    index.ok_or_else(|| format!("has no column {} for {option}; it has {}", quote(name), quote(&header.join(", "))))
}

pub(super) struct LabelColumn {
    pub(super) index: usize,
    pub(super) name: String,
    /// Stands for an empty cell.
    pub(super) default: String,
}

/// The headers of the columns that may be labels, although they are read as values.
#[derive(Clone)]
pub(super) struct PossibleLabels {
    pub(super) columns: Vec<String>,
    /// Those that are read as labels. `--group-by` must repeat them, or their sensors would be merged.
    pub(super) certain: Vec<String>,
}

pub(super) struct Layout {
    pub(super) header: Vec<String>,
    pub(super) time: TimeColumns,
    /// Sorted by name.
    pub(super) labels: Vec<LabelColumn>,
    pub(super) values: Vec<usize>,
    /// The column with the unit of each row's generic value.
    pub(super) unit: Option<usize>,
    pub(super) possible_labels: Option<PossibleLabels>,
}

impl Layout {
    /// `first` is at the first row of data.
    pub(super) fn new(
        header: Vec<String>,
        annotations: &Annotations,
        first: &RowReader<'_>,
        hints: Hints<'_>,
    ) -> Result<Self, String> {
        let time = TimeColumns::find(&header, first, hints)?;
        let has_column = |names: &[&str]| header.iter().any(|name| is_one_of(&labels::canonical(name), names));
        let is_influx_1 = has_column(&["name"])
            && (has_column(&["tags"])
                || matches!(&header[..], [name, time, ..] if is_one_of(name, &["name"]) && is_one_of(time, &["time"])));
        let is_influx_2 = has_column(&["_time"]);
        let is_time = |index: usize| index == time.date || Some(index) == time.clock;
        let is_about_query = |name: &str| is_influx_2 && is_one_of(name, QUERY_COLUMNS);
        let mut values: Vec<usize> = (0..header.len()).filter(|index| !is_time(*index)).collect();
        values.retain(|index| !header[*index].is_empty() && !is_about_query(&header[*index]));

        let generic = header.iter().map(|name| units::split_header(name).0).find(|name| labels::is_generic_value(name));
        let unit = values.iter().copied().find(|index| generic.is_some() && is_one_of(&header[*index], UNIT_COLUMNS));
        values.retain(|index| Some(*index) != unit);

        let mut possible_columns = Vec::new();
        let mut label_indexes = Vec::new();
        if let Some(names) = &hints.options.group_by {
            for name in names.iter().filter(|name| !name.is_empty()) {
                label_indexes.push(find_column(&header, name, "--group-by")?);
            }
        } else {
            let has_only_tags = has_column(&["_value"]) && annotations.groups.is_empty();
            let mut unknown = Vec::new();
            for index in values.iter().copied().filter(|index| !labels::is_generic_value(&header[*index])) {
                let name = header[index].as_str();
                let is_declared = annotations.groups.get(index).is_some_and(|group| group.eq_ignore_ascii_case("true"))
                    || (is_influx_1 && is_one_of(name, &["name"]))
                    || (is_influx_2 && is_one_of(name, &["result"]))
                    || has_only_tags;
                if !is_declared && hints.is_wanted(name) {
                    continue;
                }
                if is_declared || labels::is_label_column(name, generic.is_some()) {
                    label_indexes.push(index);
                } else {
                    unknown.push(index);
                }
            }
            let is_influx = is_influx_1 || is_influx_2 || has_column(MEASUREMENT_COLUMNS);
            // The other columns of Home Assistant's data are attributes.
            if has_column(ENTITY_COLUMNS) {
                unknown.clear();
            }
            let is_long = generic.is_some_and(|name| !hints.is_wanted(name));
            for survey in TextSurvey::run(&unknown, &header, time, first.clone(), hints.options) {
                if is_influx || (is_long && survey.is_complete) || survey.separates_rows {
                    label_indexes.push(survey.index);
                } else if survey.is_complete && survey.varies {
                    possible_columns.push(header[survey.index].clone());
                }
            }
        }
        if label_indexes.len() > MAX_LABEL_COLUMNS {
            return Err(format!(
                "has more than {MAX_LABEL_COLUMNS} columns that tell sensors apart; name fewer with --group-by"
            ));
        }
        label_indexes.sort();
        values.retain(|index| label_indexes.binary_search(index).is_err());
        let possible_labels = (!possible_columns.is_empty()).then(|| PossibleLabels {
            columns: possible_columns,
            certain: label_indexes.iter().map(|index| header[*index].clone()).collect(),
        });

        let label_column = |index: usize| {
            let name = labels::canonical(&header[index]);
            let name = if is_influx_1 && name == "name" { MEASUREMENT.to_owned() } else { name };
            LabelColumn { index, name, default: annotations.defaults.get(index).cloned().unwrap_or_default() }
        };
        let mut labels: Vec<_> = label_indexes.into_iter().map(label_column).collect();
        labels.sort_by(|left, right| left.name.cmp(&right.name));
        Ok(Self { header, time, labels, values, unit, possible_labels })
    }
}

/// What the rows of a table say about a column that has only texts.
#[derive(Default)]
struct TextSurvey {
    index: usize,
    text_count: usize,
    first_text: String,
    varies: bool,
    last_text: String,
    /// The rows whose text differs from that of the row before.
    change_count: usize,
    /// Whether the first text has come back after another.
    recurs: bool,
    /// The rows that have the time of an earlier row, and another text.
    shared_time_count: usize,
    /// Whether every row has a text.
    is_complete: bool,
    /// Whether many rows differ from another only in this text and their values, or the texts take turns.
    separates_rows: bool,
}

impl TextSurvey {
    /// Returns the surveys of those `columns` that have only texts.
    fn run(
        columns: &[usize],
        header: &[String],
        time: TimeColumns,
        mut row: RowReader<'_>,
        options: &CsvOptions,
    ) -> Vec<Self> {
        let mut surveys: Vec<Self> = columns.iter().map(|&index| Self { index, ..Self::default() }).collect();
        let mut rows_by_time = BTreeMap::new();
        let mut row_count = 0;
        let mut compared_count = 0;
        let mut surveyed_cells = 0;
        while !surveys.is_empty() && !is_annotation(&row) {
            let starts_table = !row.cell(time.date).starts_with(|char: char| char.is_ascii_digit()) && is_header(&row);
            if starts_table && row.cells != header {
                break;
            }
            if !starts_table {
                row_count += 1;
                surveyed_cells += row.cells.len();
                let earlier = (surveyed_cells <= MAX_REMEMBERED_CELLS).then(|| {
                    compared_count += 1;
                    let key = time.join(|index| row.cell(index).to_owned());
                    &*rows_by_time.entry(key).or_insert_with(|| row.cells.clone())
                });
                // Short rows of a wide table must not cost its whole width.
                let present = surveys.partition_point(|survey| survey.index < row.cells.len());
                let ruled_out = surveys.extract_if(..present, |survey| !survey.add(&row, earlier, options));
                ruled_out.for_each(drop);
            }
            // The pass that follows reports the error.
            if !row.advance().unwrap_or(false) {
                break;
            }
        }
        surveys.retain(|survey| survey.text_count > 0);
        for survey in &mut surveys {
            survey.is_complete = survey.text_count == row_count;
            let takes_turns = survey.recurs && survey.change_count * 2 > row_count;
            survey.separates_rows =
                survey.is_complete && (takes_turns || survey.shared_time_count * 4 >= compared_count);
        }
        surveys
    }

    /// Returns whether the column can still be a label.
    fn add(&mut self, row: &RowReader<'_>, earlier: Option<&Vec<Cow<'_, str>>>, options: &CsvOptions) -> bool {
        let text = row.cell(self.index);
        match Cell::parse(text, options) {
            Cell::NoValue => return true,
            Cell::Text if self.text_count > 0 || WrittenTime::parse(text, None).is_none() => {}
            _ => return false,
        }
        if self.text_count == 0 {
            self.first_text.push_str(text);
        }
        self.change_count += usize::from(self.text_count > 0 && text != self.last_text);
        text.clone_into(&mut self.last_text);
        self.text_count += 1;
        self.recurs |= self.varies && text == self.first_text;
        self.varies |= text != self.first_text;
        let earlier_text = earlier.and_then(|cells| cells.get(self.index));
        self.shared_time_count += usize::from(earlier_text.is_some_and(|earlier| earlier != text));
        true
    }
}
