//! Aggregates measurements into a chart: one row per time bucket, one column per series, and statistics in each cell.
//!
//! Measurements are added newest first. Each cell keeps a few running statistics, however many values it covers.

use std::collections::HashMap;

use tidegate_base::json;
use tidegate_base::json::InvalidInput;
use tidegate_base::reading::{NamedValue, ValueName, for_each_value};
use tidegate_base::time::timestamps;

use super::interval::AggregationInterval;
use super::statistics::{AggregationFunction, RunningStatistics};

/// Maximum number of time buckets. The newest are kept.
pub(super) const MAX_BUCKETS: usize = 5000;
/// Maximum number of series, and of non-empty cells, in one chart.
const MAX_SERIES: usize = 2000;
const MAX_CELLS: usize = 500_000;

/// The parameters of a chart request.
#[derive(Clone, Debug)]
pub(super) struct ChartSpec {
    pub(super) interval: AggregationInterval,
    pub(super) functions: Vec<AggregationFunction>,
    /// The requested series, as `fragment.series`. Empty means all.
    pub(super) series: Vec<Box<str>>,
    /// Whether units are taken from the oldest values rather than the newest.
    pub(super) use_oldest_units: bool,
}

/// A chart under construction.
pub(super) struct Chart<'w> {
    spec: &'w ChartSpec,
    /// The position of each name in `spec.series`.
    series_positions: HashMap<&'w str, usize>,
    /// The start times of the buckets, newest first.
    bucket_starts: Vec<i64>,
    columns: Vec<SeriesColumn>,
    /// Columns by `fragment.series`. Names may contain dots, so a key can have several columns.
    columns_by_name: HashMap<Box<str>, Vec<usize>>,
    cell_count: usize,
    truncated: bool,
    /// Scratch space for building names.
    name_buffer: String,
}

/// One series.
struct SeriesColumn {
    /// The position of the series in the request.
    position: usize,
    fragment: Box<str>,
    series: Box<str>,
    unit: Box<str>,
    /// The bucket that `unit` was taken from.
    unit_bucket: usize,
    /// Bucket index and statistics, in order. Empty buckets are omitted.
    cells: Vec<(usize, RunningStatistics)>,
}

impl<'w> Chart<'w> {
    pub(super) fn new(spec: &'w ChartSpec) -> Self {
        let series_positions = spec.series.iter().enumerate().map(|(position, name)| (&**name, position)).collect();
        let bucket_starts = Vec::new();
        let columns = Vec::new();
        let columns_by_name = HashMap::new();
        let name_buffer = String::new();
        Self {
            spec,
            series_positions,
            bucket_starts,
            columns,
            columns_by_name,
            cell_count: 0,
            truncated: false,
            name_buffer,
        }
    }

    /// Adds a measurement, which must not be newer than the previous one. Returns `false` once the chart is full.
    ///
    /// # Errors
    /// If the chart would become too large.
    pub(super) fn add(&mut self, time_ms: i64, measurement: &str) -> Result<bool, InvalidInput> {
        for_each_value(measurement, |value| {
            let Some(column) = self.find_or_add_column(value.name)? else { return Ok(()) };
            if self.bucket_starts.last().is_none_or(|start| time_ms < *start) {
                if self.bucket_starts.len() == MAX_BUCKETS {
                    self.truncated = true;
                }
                if self.truncated {
                    return Ok(());
                }
                self.bucket_starts.push(self.spec.interval.bucket_start(time_ms));
            }
            self.add_value(column, &value)
        })?;
        Ok(!self.truncated)
    }

    /// Returns the column of a series, or `None` if the series was not requested.
    fn find_or_add_column(
        &mut self,
        ValueName { fragment, series }: ValueName<'_>,
    ) -> Result<Option<usize>, InvalidInput> {
        self.name_buffer.clear();
        self.name_buffer.extend([fragment, ".", series]);
        let candidates = self.columns_by_name.get(&*self.name_buffer).into_iter().flatten();
        if let Some(column) = candidates.copied().find(|column| *self.columns[*column].fragment == *fragment) {
            return Ok(Some(column));
        }
        let position = self.series_positions.get(&*self.name_buffer).copied();
        if position.is_none() && !self.series_positions.is_empty() {
            return Ok(None);
        }
        if self.columns.len() == MAX_SERIES {
            return Err(InvalidInput::new(
                "series",
                format!("there are more than {MAX_SERIES} series; list the ones you need"),
            ));
        }
        let column = self.columns.len();
        self.columns.push(SeriesColumn {
            position: position.unwrap_or_default(),
            fragment: fragment.into(),
            series: series.into(),
            unit: Box::default(),
            unit_bucket: usize::MAX,
            cells: Vec::new(),
        });
        self.columns_by_name.entry(self.name_buffer.as_str().into()).or_default().push(column);
        Ok(Some(column))
    }

    /// Adds a value to the current bucket.
    fn add_value(&mut self, column: usize, value: &NamedValue<'_>) -> Result<(), InvalidInput> {
        let bucket = self.bucket_starts.len() - 1;
        let column = &mut self.columns[column];
        if column.unit_bucket == usize::MAX || (self.spec.use_oldest_units && column.unit_bucket != bucket) {
            (column.unit_bucket, column.unit) = (bucket, Box::default());
        }
        // If a bucket has several units, the lexicographically smallest wins.
        let is_smallest = column.unit.is_empty() || *value.unit < *column.unit;
        if column.unit_bucket == bucket && !value.unit.is_empty() && is_smallest {
            column.unit = Box::from(&*value.unit);
        }
        match column.cells.last_mut() {
            Some((last, statistics)) if *last == bucket => statistics.add(value.number),
            _ if self.cell_count == MAX_CELLS => {
                let reason = format!(
                    "the response would have more than {MAX_CELLS} values; ask for fewer series, less time or a longer \
                     interval"
                );
                return Err(InvalidInput::new("", reason));
            }
            _ => {
                self.cell_count += 1;
                column.cells.push((bucket, RunningStatistics::new(value.number)));
            }
        }
        Ok(())
    }

    /// Renders the response, oldest bucket first.
    ///
    /// # Errors
    /// If it would exceed `max_bytes`.
    pub(super) fn render(&mut self, max_bytes: usize) -> Result<Vec<u8>, InvalidInput> {
        self.columns.sort_by(|a, b| (a.position, &a.fragment, &a.series).cmp(&(b.position, &b.fragment, &b.series)));
        let mut out = b"{\"values\":{".to_vec();
        for (bucket, start) in self.bucket_starts.iter().enumerate().rev() {
            out.push(b'"');
            timestamps::write(*start, &mut out);
            out.extend_from_slice(b"\":[");
            for column in &mut self.columns {
                let cell = column.cells.pop_if(|(cell_bucket, _)| *cell_bucket == bucket);
                push_cell(&self.spec.functions, cell.map(|(_, statistics)| statistics), &mut out);
                out.push(b',');
            }
            close_list(b']', &mut out);
            out.push(b',');
            if out.len() > max_bytes {
                let reason = format!(
                    "the response would have more than {max_bytes} bytes; ask for fewer series, less time or a longer \
                     interval"
                );
                return Err(InvalidInput::new("", reason));
            }
        }
        close_list(b'}', &mut out);
        out.extend_from_slice(b",\"series\":[");
        for SeriesColumn { fragment, series, unit, .. } in &self.columns {
            for (name, text) in [("{\"type\":", fragment), (",\"name\":", series), (",\"unit\":", unit)] {
                out.extend_from_slice(name.as_bytes());
                json::write_string(text, &mut out);
            }
            out.extend_from_slice(b"},");
        }
        close_list(b']', &mut out);
        out.extend_from_slice(format!(",\"truncated\":{}}}", self.truncated).as_bytes());
        Ok(out)
    }
}

/// Appends the results of `functions` for a cell. Undefined results are omitted, and a cell without any result is null.
fn push_cell(functions: &[AggregationFunction], cell: Option<RunningStatistics>, out: &mut Vec<u8>) {
    let start = out.len();
    out.push(b'{');
    for function in functions {
        if let Some(value) = function.evaluate(cell.as_ref()) {
            json::write_string(function.name(), out);
            out.push(b':');
            push_number(value, out);
            out.push(b',');
        }
    }
    if out.len() == start + 1 {
        out.truncate(start);
        out.extend_from_slice(b"null");
    } else {
        close_list(b'}', out);
    }
}

/// Closes an array or object, replacing its trailing comma.
fn close_list(bracket: u8, out: &mut Vec<u8>) {
    out.pop_if(|last| *last == b',');
    out.push(bracket);
}

/// Writes integers without a fraction, as clients do.
fn push_number(value: f64, out: &mut Vec<u8>) {
    const MAX_EXACT_INTEGER: f64 = 9_007_199_254_740_992.0;
    let text = if value.fract() == 0.0 && value.abs() < MAX_EXACT_INTEGER {
        format!("{value:.0}")
    } else {
        json_number(value)
    };
    out.extend_from_slice(text.as_bytes());
}

fn json_number(value: f64) -> String {
    serde_json::to_string(&value).expect("invariant: numbers always serialize")
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use std::collections::{BTreeMap, BTreeSet};

    use proptest::prelude::*;
    use serde_json::{Value, json};

    use super::*;

    const ALL: [AggregationFunction; 7] = AggregationFunction::ALL;
    const MAX_BYTES: usize = 16 << 20;

    fn spec(interval: AggregationInterval, functions: &[AggregationFunction], series: &[&str]) -> ChartSpec {
        let series = series.iter().map(|name| Box::from(*name)).collect();
        ChartSpec { interval, functions: functions.to_vec(), series, use_oldest_units: false }
    }

    /// Builds a chart from measurements in any order.
    fn chart(spec: &ChartSpec, mut measurements: Vec<(i64, Value)>) -> Value {
        measurements.sort_by_key(|(time, _)| -time);
        let mut chart = Chart::new(spec);
        for (time, body) in measurements {
            if !chart.add(time, &body.to_string()).unwrap() {
                break;
            }
        }
        serde_json::from_slice(&chart.render(MAX_BYTES).unwrap()).unwrap()
    }

    #[test]
    fn rows_follow_the_series_and_leave_gaps() {
        let measurements = || {
            vec![
                (1000, json!({"f": {"T": {"value": 21.5, "unit": "C"}}})),
                (2000, json!({"f": {"T": {"value": 22}}, "g.h": {"H": {"value": 1e300}}})),
                (2000, json!({"f": {"T": {"value": 20}}})),
            ]
        };
        let plain = [AggregationFunction::Min, AggregationFunction::Max];
        assert_eq!(
            chart(&spec(AggregationInterval::Instant, &plain, &["g.h.H", "f.T", "no.thing"]), measurements()),
            json!({
                "values": {
                    "1970-01-01T00:00:01.000Z": [null, {"min": 21.5, "max": 21.5}],
                    "1970-01-01T00:00:02.000Z": [{"min": 1e300, "max": 1e300}, {"min": 20, "max": 22}],
                },
                "series": [{"type": "g.h", "name": "H", "unit": ""}, {"type": "f", "name": "T", "unit": ""}],
                "truncated": false,
            })
        );
        let second = AggregationInterval::parse("1s").unwrap();
        let counted = chart(
            &spec(second, &[AggregationFunction::Avg, AggregationFunction::Count, AggregationFunction::Sum], &[]),
            measurements(),
        );
        assert_eq!(
            counted["values"]["1970-01-01T00:00:01.000Z"],
            json!([{"avg": 21.5, "count": 1, "sum": 21.5}, {"count": 0, "sum": 0}])
        );
        let nothing = json!({"values": {}, "series": [], "truncated": false});
        assert_eq!(chart(&spec(second, &plain, &["f.U"]), measurements()), nothing);
    }

    #[test]
    fn unit_comes_from_the_newest_or_oldest_bucket() {
        let units = |units: [Option<&str>; 4], interval: &str, use_oldest_units| {
            let point = |unit: Option<&str>| match unit {
                Some(unit) => json!({"f": {"T": {"value": 1, "unit": unit}}}),
                None => json!({"f": {"T": {"value": 1}}}),
            };
            let all = (0..).zip(units).map(|(minute, unit)| (60_000 * minute, point(unit))).collect();
            let spec = ChartSpec {
                use_oldest_units,
                ..spec(AggregationInterval::parse(interval).unwrap(), &[AggregationFunction::Min], &[])
            };
            chart(&spec, all)["series"][0]["unit"].as_str().unwrap().to_owned()
        };
        let four = [Some("A"), Some("B"), Some("Z"), Some("Y")];
        for (interval, oldest, unit) in
            [("1m", false, "Y"), ("1m", true, "A"), ("2m", false, "Y"), ("1h", false, "A"), ("1h", true, "A")]
        {
            assert_eq!(units(four, interval, oldest), unit, "{interval} {oldest}");
        }
        assert_eq!(units([Some("C"), Some("C"), Some("C"), None], "1m", false), "");
        assert_eq!(units([None, Some("C"), Some(""), None], "1h", false), "C");
    }

    #[test]
    fn only_the_newest_buckets_are_kept() {
        let spec = spec(AggregationInterval::Instant, &[AggregationFunction::Min], &["f.T"]);
        let mut chart = Chart::new(&spec);
        let body = r#"{"f":{"T":{"value":1},"U":{"value":2}}}"#;
        let last = MAX_BUCKETS as i64;
        for time in (1..=last).rev() {
            assert!(chart.add(time, body).unwrap());
        }
        assert!(chart.add(0, r#"{"f":{"U":{"value":2}}}"#).unwrap(), "the series was not requested");
        assert!(!chart.add(0, body).unwrap());
        let actual: Value = serde_json::from_slice(&chart.render(MAX_BYTES).unwrap()).unwrap();
        assert_eq!(actual["truncated"], true);
        assert_eq!(actual["values"].as_object().unwrap().len(), MAX_BUCKETS);
        assert!(actual["values"].get("1970-01-01T00:00:00.000Z").is_none());
    }

    #[test]
    fn oversized_chart_is_rejected() {
        let spec = spec(AggregationInterval::Instant, &[AggregationFunction::Min], &[]);
        let body = |series: std::ops::Range<usize>| {
            let all: serde_json::Map<_, _> = series.map(|number| (number.to_string(), json!({"value": 1}))).collect();
            json!({"f": all}).to_string()
        };
        let error_text = |result: Result<bool, InvalidInput>| result.unwrap_err().to_string();
        assert!(error_text(Chart::new(&spec).add(0, &body(0..MAX_SERIES + 1))).contains("list the ones you need"));
        let (mut chart, all_series) = (Chart::new(&spec), body(0..MAX_SERIES));
        for time in 0..MAX_CELLS / MAX_SERIES {
            assert!(chart.add(-(time as i64), &all_series).unwrap());
        }
        assert!(error_text(chart.add(-1_000_000, &body(0..1))).contains("a longer interval"));
        assert!(chart.render(1 << 20).unwrap_err().to_string().contains("1048576 bytes"));
    }

    /// Generates points with nearby times and a few names, some of which contain dots.
    fn points() -> impl Strategy<Value = Vec<(i64, usize, usize, f64)>> {
        proptest::collection::vec((0..200_i64, 0..3_usize, 0..2_usize, -50..50_i32), 0..60)
            .prop_map(|all| all.into_iter().map(|(time, f, s, v)| (time * 700, f, s, f64::from(v) / 4.0)).collect())
    }

    proptest! {
        /// The reference model keeps all values and aggregates them directly.
        #[test]
        fn chart_matches_a_reference_model(
            points in points(), interval in 0..4_usize, named in proptest::collection::btree_set(0..6_usize, 0..3),
        ) {
            const FRAGMENTS: [&str; 3] = ["a", "a.b", "c"];
            const SERIES: [&str; 2] = ["b.c", "c"];
            let interval = [
                AggregationInterval::Instant,
                AggregationInterval::parse("1s").unwrap(),
                AggregationInterval::parse("7s").unwrap(),
                AggregationInterval::parse("1m").unwrap(),
            ][interval];
            let name = |f: usize, s: usize| format!("{}.{}", FRAGMENTS[f], SERIES[s]);
            let names: Vec<String> = named.iter().map(|number| name(number / 2, number % 2)).collect();
            let spec = spec(interval, &ALL, &names.iter().map(String::as_str).collect::<Vec<_>>());
            let bodies = points
                .iter()
                .map(|(time, f, s, value)| (*time, json!({FRAGMENTS[*f]: {SERIES[*s]: {"value": value}}})));
            let actual = chart(&spec, bodies.collect());

            let mut cells: BTreeMap<(i64, usize, usize), Vec<f64>> = BTreeMap::new();
            for (time, f, s, value) in
                points.iter().filter(|(_, f, s, _)| names.is_empty() || names.contains(&name(*f, *s)))
            {
                cells.entry((interval.bucket_start(*time), *f, *s)).or_default().push(*value);
            }
            let times: BTreeSet<_> = cells.keys().map(|(time, ..)| timestamps::format_ms(*time)).collect();
            let actual_times: BTreeSet<_> = actual["values"].as_object().unwrap().keys().cloned().collect();
            prop_assert_eq!(&times, &actual_times);
            let columns = actual["series"].as_array().unwrap();
            let found: BTreeSet<_> = cells.keys().map(|(_, f, s)| (*f, *s)).collect();
            prop_assert_eq!(columns.len(), found.len());
            for (time, f, s) in cells.keys().flat_map(|(time, ..)| found.iter().map(move |(f, s)| (*time, *f, *s))) {
                let column = columns
                    .iter()
                    .position(|column| column["type"] == FRAGMENTS[f] && column["name"] == SERIES[s])
                    .unwrap();
                let cell = &actual["values"][timestamps::format_ms(time)][column];
                let values = cells.get(&(time, f, s)).map_or(&[][..], Vec::as_slice);
                let (count, sum) = (values.len() as f64, values.iter().sum::<f64>());
                let mean = sum / count;
                let squares: f64 = values.iter().map(|value| (value - mean).powi(2)).sum();
                let if_any = |value: f64| (!values.is_empty()).then_some(value);
                for (name, expected) in [
                    ("min", if_any(values.iter().copied().fold(f64::INFINITY, f64::min))),
                    ("max", if_any(values.iter().copied().fold(f64::NEG_INFINITY, f64::max))),
                    ("avg", if_any(mean)),
                    ("sum", Some(sum)),
                    ("count", Some(count)),
                    ("stdDevPop", if_any((squares / count).sqrt())),
                    ("stdDevSamp", if_any((squares / (count - 1.0)).sqrt()).filter(|_| count > 1.0)),
                ] {
                    match (cell[name].as_f64(), expected) {
                        (Some(actual), Some(expected)) => {
                            prop_assert!((actual - expected).abs() < 1e-9, "{name}: {actual} {expected}");
                        }
                        (actual, expected) => prop_assert_eq!(actual, expected, "{}", name),
                    }
                }
            }
        }
    }
}
