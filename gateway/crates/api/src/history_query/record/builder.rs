//! Reads the history of a month by day and as a whole, and builds the tables of a record.

use std::ops::Range;
use std::time::Instant;

use tidegate_base::text::pluralize;
use tidegate_base::time::timestamps::{format_duration, format_local};
use tidegate_core::error::ApiError;
use tidegate_core::history_query::aggregate::{Aggregate, TableCell};
use tidegate_core::history_query::excursions::{Excursions, Limit};
use tidegate_core::history_query::steps::Steps;
use tidegate_core::history_query::table::{HistoryTable, TableEvent};
use tidegate_feature::Gateway;
use tidegate_server::http::caller::Caller;
use tidegate_store::{Snapshot, StoreError};

use super::columns::{Cell, Column, default_aggregates, format_columns, format_minutes, heading, limit_heading};
use super::request::RecordRequest;
use super::{RecordDay, ValueRecord};
use crate::history_query::notices::Notices;
use crate::history_query::response::ValueKind;
use crate::history_query::snapshots::read_to_end;
use crate::history_query::values;
use crate::history_query::values::{ResolvedValue, check_aggregates};

/// What has been read of one value. Each list has an entry for each day, and then one for the month.
struct MonthOfValue {
    device: u64,
    is_number: bool,
    has_readings: Vec<bool>,
    columns: Vec<Column>,
    /// The milliseconds beyond each limit.
    excursions: Vec<(Limit, Vec<u64>)>,
    /// The milliseconds in gaps. They and the longest silence are measured only for a value with limits.
    unknown_ms: Vec<u64>,
    longest_silence: Option<Range<i64>>,
    notices: Notices,
    /// The times of the first and the last measurement in damaged chunks.
    damage: Option<(i64, i64)>,
}

/// One pass over the month's history. It reads all values together, because they often share their measurements.
struct Pass {
    table: HistoryTable,
    /// The start of each day, or `None` if the table's only row is the month.
    day_starts: Option<Vec<i64>>,
    months: Vec<MonthOfValue>,
}

pub(super) async fn build_tables(
    app: &Gateway,
    caller: &Caller,
    request: &RecordRequest,
) -> Result<Vec<ValueRecord>, ApiError> {
    let mut values = values::resolve(app, caller, &request.history, request.now_ms).await?;
    let mut months = Vec::new();
    for (index, value) in values.iter_mut().enumerate() {
        let aggregates = match &request.aggregates[index][..] {
            [] => default_aggregates(value),
            chosen => chosen,
        };
        check_aggregates(&value.address, value.kind, aggregates)?;
        if value.kind != ValueKind::Number && !request.limits[index].is_empty() {
            let message = format!("{} is not a number; give it an empty `above` and `below`", value.address);
            return Err(ApiError::unprocessable(message));
        }
        if aggregates.contains(&Aggregate::Increase) {
            values::add_increase(app, &caller.principal.tenant, &mut value.stored).await?;
        }
        months.push(MonthOfValue::new(request, value, aggregates));
    }

    let period = request.history.period();
    let day_starts = Vec::from_iter(request.days.iter().map(|(_, start_ms)| *start_ms));
    for (step, day_starts) in [("1d", Some(day_starts.clone())), ("1mo", None)] {
        let stored = values.iter().map(|value| value.stored.clone()).collect();
        let table = HistoryTable::new(stored, &period, Steps::parse(step, &request.history.zone).ok(), request.now_ms);
        months = read_to_end(app, Pass { table, day_starts, months }, Pass::advance).await?.months;
    }

    let mut records = Vec::new();
    for ((value, mut month), limits) in values.into_iter().zip(months).zip(&request.limits) {
        let excursions = Excursions::new(value.stored.clone(), limits, &period, &day_starts);
        if let Some(excursions) = excursions.filter(|_| !limits.is_empty()) {
            month.add_excursions(read_to_end(app, excursions, Excursions::advance).await?, limits);
        }
        records.push(month.into_record(request, value));
    }
    Ok(records)
}

impl Pass {
    fn advance(&mut self, snapshot: &Snapshot, deadline: Instant) -> Result<bool, StoreError> {
        // Rows that repeat the last value need no I/O, so the table never pauses for them.
        while Instant::now() < deadline {
            match self.table.advance(snapshot, deadline)? {
                TableEvent::Row(times) => self.add_row(times.start),
                TableEvent::Damaged { value, first_ms, last_ms } => self.add_damage(value, first_ms, last_ms),
                TableEvent::Notice(value, notice) if self.day_starts.is_some() => {
                    // Each value has its own notices, in which its index is 0.
                    self.months[value].notices.add(0, *notice);
                }
                TableEvent::Notice(..) | TableEvent::Paused => {}
                TableEvent::End => return Ok(true),
            }
        }
        Ok(false)
    }

    fn add_row(&mut self, time_ms: i64) {
        for (value, month) in self.months.iter_mut().enumerate() {
            let row = match &self.day_starts {
                Some(starts) => starts.partition_point(|start_ms| *start_ms <= time_ms).saturating_sub(1),
                None => month.has_readings.len() - 1,
            };
            month.add_cells(row, &self.table, value);
        }
    }

    /// The table reports a chunk only once, although it can hold all numbers of its device.
    fn add_damage(&mut self, value: usize, first_ms: i64, last_ms: i64) {
        let device = self.months[value].device;
        for month in self.months.iter_mut().filter(|month| month.device == device && month.is_number) {
            let (from_ms, to_ms) = month.damage.unwrap_or((first_ms, last_ms));
            month.damage = Some((from_ms.min(first_ms), to_ms.max(last_ms)));
        }
    }
}

impl MonthOfValue {
    fn new(request: &RecordRequest, value: &ResolvedValue, aggregates: &[Aggregate]) -> Self {
        let rows = request.days.len() + 1;
        Self {
            device: value.stored.device(),
            is_number: value.kind == ValueKind::Number,
            has_readings: vec![false; rows],
            columns: aggregates.iter().map(|aggregate| (*aggregate, vec![None; rows])).collect(),
            excursions: Vec::new(),
            unknown_ms: Vec::new(),
            longest_silence: None,
            notices: Notices::default(),
            damage: None,
        }
    }

    fn add_excursions(&mut self, found: Excursions, limits: &[Limit]) {
        let with_total = |mut durations_ms: Vec<u64>| {
            durations_ms.push(durations_ms.iter().sum());
            durations_ms
        };
        for (index, limit) in limits.iter().enumerate() {
            self.excursions.push((*limit, with_total(found.periods.iter().map(|day| day.beyond_ms[index]).collect())));
        }
        self.unknown_ms = with_total(found.periods.iter().map(|day| day.unknown_ms).collect());
        self.longest_silence = Some(found.longest_silence);
    }

    fn add_cells(&mut self, row: usize, table: &HistoryTable, value: usize) {
        let sign_of_life = if self.is_number { Aggregate::Count } else { Aggregate::Average };
        self.has_readings[row] = table.cell(value, Some(sign_of_life)).is_some();
        if !self.has_readings[row] {
            return;
        }
        for (aggregate, cells) in &mut self.columns {
            cells[row] = match table.cell(value, Some(*aggregate)) {
                Some(TableCell::Number(number)) => Some(Cell::Number(number)),
                Some(TableCell::State(state)) => Some(Cell::State(state.clone())),
                Some(TableCell::Digits(_)) | None => None,
            };
        }
    }

    fn into_record(self, request: &RecordRequest, value: ResolvedValue) -> ValueRecord {
        let mut headings = Vec::from_iter(self.columns.iter().map(|(it, _)| heading(*it, value.kind, &value.unit)));
        let mut columns = format_columns(&self.columns, value.kind, &value.description);
        for (limit, durations) in &self.excursions {
            // Without readings, nobody knows that the value has kept the limit.
            let format = |(duration_ms, has_readings): (&u64, &bool)| {
                if *duration_ms > 0 || *has_readings { format_minutes(*duration_ms) } else { String::new() }
            };
            headings.push(limit_heading(*limit, &value.unit));
            columns.push(durations.iter().zip(&self.has_readings).map(format).collect());
        }
        if self.unknown_ms.iter().any(|unknown_ms| *unknown_ms > 0) {
            headings.push("Unknown".to_owned());
            columns.push(self.unknown_ms.iter().copied().map(format_minutes).collect());
        }
        let cells_of = |row: usize| columns.iter().map(|column| column[row].clone()).collect();
        let days = request.days.iter().enumerate().map(|(row, (date, _))| RecordDay {
            date: date.to_string(),
            cells: cells_of(row),
            has_readings: self.has_readings[row],
            exceeds_limit: self.excursions.iter().any(|(_, durations)| durations[row] > 0),
        });
        ValueRecord {
            days: days.collect(),
            total: cells_of(request.days.len()),
            notes: self.notes(request, &value),
            columns: headings,
            name: value.address,
            label: value.description.label,
        }
    }

    /// Whether a reading of an earlier day visibly affects the mean: it lies outside a row's extremes, or covers days
    /// without readings.
    fn mean_needs_note(&self) -> bool {
        let number = |aggregate: Aggregate, row: usize| {
            let (_, cells) = self.columns.iter().find(|(other, _)| *other == aggregate)?;
            if let Some(Cell::Number(number)) = cells[row] { Some(number) } else { None }
        };
        let is_affected = |row: usize| {
            number(Aggregate::Average, row).is_some_and(|mean| {
                let is_below = number(Aggregate::Min, row).is_some_and(|min| mean < min);
                let is_above = number(Aggregate::Max, row).is_some_and(|max| mean > max);
                is_below || is_above || self.has_readings.contains(&false)
            })
        };
        self.is_number && (0..self.has_readings.len()).any(is_affected)
    }

    fn notes(&self, request: &RecordRequest, value: &ResolvedValue) -> Vec<String> {
        let zone = &request.history.zone;
        let date_of = |local_time: &str| local_time.split('T').next().unwrap_or_default().to_owned();
        let mut notes = Vec::new();
        let empty_days = self.has_readings[..request.days.len()].iter().filter(|has_readings| !**has_readings).count();
        if empty_days > 0 {
            notes.push(format!("There are no readings on {}.", pluralize(empty_days, "day")));
            if self.columns.iter().any(|(aggregate, _)| *aggregate == Aggregate::Increase) {
                notes.push("The consumption of such days counts on the day of the next reading.".to_owned());
            }
        }
        let is_assumed = |(duration_ms, has_readings): (&u64, &bool)| *duration_ms > 0 && !has_readings;
        if self.excursions.iter().any(|(_, durations)| durations.iter().zip(&self.has_readings).any(is_assumed)) {
            notes.push("The time beyond a limit on such days assumes that the last reading still held.".to_owned());
        }
        if let Some(Range { start, end }) = self.longest_silence {
            let duration = format_minutes(end.abs_diff(start));
            notes.push(format!(
                "The longest time without a reading is {duration}, from {}.",
                date_of(&format_local(start, zone))
            ));
        }
        if self.mean_needs_note() {
            notes.push(
                "The mean is weighted by time. A reading counts until the next one, also on later days.".to_owned(),
            );
        }
        if self.unknown_ms.iter().any(|unknown_ms| *unknown_ms > 0) {
            let max_age = value.description.max_age_seconds.map(|seconds| format_duration(seconds.into()));
            let expiry = max_age.map(|age| format!(" A reading counts for at most {age}, which is its maxAge."));
            notes
                .push(format!("Time in which the value is unknown counts for no limit.{}", expiry.unwrap_or_default()));
        }
        if request.now_ms < request.history.period().end {
            notes.push("The last day has not ended yet.".to_owned());
        }
        if let Some((from_ms, to_ms)) = self.damage {
            let [from, to] = [from_ms, to_ms].map(|time_ms| date_of(&format_local(time_ms, zone)));
            notes.push(format!("Readings from {from} to {to} are missing, because stored history is damaged."));
        }
        for notice in self.notices.describe(std::slice::from_ref(value), zone) {
            let prefix = notice.time.map_or("Note".to_owned(), |time| date_of(&time));
            notes.push(format!("{prefix}: {}.", notice.text));
        }
        notes
    }
}
