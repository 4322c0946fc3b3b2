//! Turns the lines of a request into points, one batch at a time.

use std::ops::Range;

use tidegate_core::error::ApiError;
use tidegate_server::http::caller::Caller;
use tokio::task::coop::consume_budget;

use super::mappings::Mappings;
use super::new_point::NewPoint;
use super::point_spec::PointSpec;
use super::refusals::RefusedLines;
use crate::error::excerpt;
use crate::line_protocol::{Line, Lines, Precision, parse_line};
use crate::point;
use crate::state::InfluxApp;

/// The batch size that InfluxData recommends, so that such a request waits for one flush.
const MAX_BATCH_LINES: usize = 5000;
/// The estimated memory of a parsed line, and of each of its tags and fields.
const PARSED_LINE_BYTES: usize = 600;
const PARSED_PAIR_BYTES: usize = 80;

/// The text of a line, after its number.
type NumberedLine<'a> = (usize, &'a [u8]);

#[derive(Clone, Copy)]
pub(super) struct WriteTarget<'a> {
    pub(super) database: &'a str,
    pub(super) precision: Precision,
}

/// Stores the good lines of a text, and returns the others. The future must run to completion.
pub(super) async fn write_lines(
    app: &InfluxApp,
    caller: &Caller,
    target: WriteTarget<'_>,
    text: &[u8],
) -> Result<RefusedLines, ApiError> {
    let mut writer = BatchWriter {
        app,
        caller,
        target,
        default_time_ns: target.precision.truncate(app.points.unique_now_ns()),
        expired_ms: app.core.retention.get().expired_ranges(&app.core.clock),
        refused: RefusedLines::default(),
    };
    let budget = &app.write_admission.lines;
    let mut lines = Lines::new(text);
    let mut batch: Vec<NumberedLine<'_>> = Vec::new();
    loop {
        let mut bytes: usize = batch.iter().map(|(_, line)| parsed_bytes(line)).sum();
        while batch.len() < MAX_BATCH_LINES
            && bytes < budget.batch_bytes()
            && let Some((number, line)) = lines.next()
        {
            batch.push((number, line));
            bytes += parsed_bytes(line);
        }
        if batch.is_empty() {
            return Ok(writer.refused);
        }
        let _permit = budget.admit(&caller.principal, bytes).await?;
        app.write_admission.disk.admit(&app.core, bytes).await?;
        batch = writer.write(&batch).await?;
    }
}

fn parsed_bytes(line: &[u8]) -> usize {
    PARSED_LINE_BYTES + line.len() + PARSED_PAIR_BYTES * memchr::memchr_iter(b'=', line).count()
}

/// Takes the points of the first lines with their copies, until they reach `max_bytes`. Returns them, and the number of
/// lines.
fn expand<'a>(lines: &[PointSpec<'a>], mappings: &'a Mappings, max_bytes: usize) -> (Vec<PointSpec<'a>>, usize) {
    let mut points = Vec::with_capacity(lines.len());
    let mut bytes = 0;
    for (index, line) in lines.iter().enumerate() {
        if bytes >= max_bytes {
            return (points, index);
        }
        let start = points.len();
        points.push(*line);
        mappings.add_copies(*line, &mut points);
        bytes += points[start..].iter().map(PointSpec::expanded_bytes).sum::<usize>();
    }
    (points, lines.len())
}

/// The number and the size of the first points that fit into `max_bytes`. The very first one is always counted.
fn fitting_prefix(points: &[PointSpec<'_>], max_bytes: usize) -> (usize, usize) {
    let mut bytes = 0;
    for (index, point) in points.iter().enumerate() {
        let point_bytes = point.expanded_bytes();
        if index > 0 && bytes + point_bytes > max_bytes {
            return (index, bytes);
        }
        bytes += point_bytes;
    }
    (points.len(), bytes)
}

struct BatchWriter<'a> {
    app: &'a InfluxApp,
    caller: &'a Caller,
    target: WriteTarget<'a>,
    default_time_ns: i64,
    expired_ms: Vec<Range<i64>>,
    refused: RefusedLines,
}

impl BatchWriter<'_> {
    /// Stores as many lines as fit into a batch of points, and returns the good lines that remain. Those are parsed
    /// again later, so that a request does not keep its share of the memory while other requests wait.
    async fn write<'t>(&mut self, batch: &[NumberedLine<'t>]) -> Result<Vec<NumberedLine<'t>>, ApiError> {
        let mut texts = Vec::with_capacity(batch.len());
        let mut lines = Vec::with_capacity(batch.len());
        for &(number, text) in batch {
            if let Some(line) = self.parse(number, text) {
                texts.push((number, text));
                lines.push(line);
            }
            // Other clients' tasks share this thread.
            consume_budget().await;
        }
        let devices = self.app.catalogs.resolve(self.caller, self.target.database, &lines).await?;
        let mappings = Mappings::load(&self.app.core, &self.caller.principal.tenant, &devices).await?;
        let fragments: Vec<_> = lines.iter().map(|line| point::fragment_name(&line.measurement)).collect();
        let mut good_texts = Vec::with_capacity(lines.len());
        let mut good_lines = Vec::with_capacity(lines.len());
        for (index, device) in devices.into_iter().enumerate() {
            let (line_number, _) = texts[index];
            match device {
                Ok(device) => {
                    good_texts.push(texts[index]);
                    good_lines.push(PointSpec {
                        line_number,
                        device,
                        time_ns: lines[index].time_ns.unwrap_or(self.default_time_ns),
                        fragment: &fragments[index],
                        fields: &lines[index].fields,
                        new_key: None,
                        unit: "",
                    });
                }
                Err(reason) => self.refused.add(line_number, || reason),
            }
        }
        let (points, line_count) = expand(&good_lines, &mappings, self.app.write_admission.points.batch_bytes());
        self.store(&points).await?;
        Ok(good_texts.split_off(line_count))
    }

    /// Takes one commit, unless the copies of a single line exceed the budget.
    async fn store(&mut self, mut specs: &[PointSpec<'_>]) -> Result<(), ApiError> {
        let budget = &self.app.write_admission.points;
        while !specs.is_empty() {
            let (count, bytes) = fitting_prefix(specs, budget.total_bytes);
            let _permit = budget.admit(&self.caller.principal, bytes).await?;
            let mut points = Vec::with_capacity(count);
            for spec in &specs[..count] {
                points.push(NewPoint::new(spec));
                consume_budget().await;
            }
            self.app.points.store(self.caller, points, &mut self.refused).await?;
            specs = &specs[count..];
        }
        Ok(())
    }

    /// Returns `None` for a line that it refuses.
    fn parse<'t>(&mut self, number: usize, text: &'t [u8]) -> Option<Line<'t>> {
        let line = match parse_line(text, self.target.precision) {
            Ok(line) => line,
            Err(reason) => {
                let describe = || format!("unable to parse '{}': {reason}", excerpt(&String::from_utf8_lossy(text)));
                self.refused.add(number, describe);
                return None;
            }
        };
        if let Some(time_ms) = line.time_ns.map(point::to_ms)
            && let Err(reason) = point::check_time(time_ms, &self.expired_ms)
        {
            self.refused.add(number, || reason);
            return None;
        }
        Some(line)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use super::*;
    use crate::write::mappings::Mapping;

    const MAX_BYTES: usize = 4 << 20;

    fn parse(text: &str) -> Line<'_> {
        parse_line(text.as_bytes(), Precision::NANOSECONDS).unwrap()
    }

    /// Copies `m.f` to each of 1,000 devices.
    fn many_mappings() -> Mappings {
        let to_mapping = |device| Mapping { device, fragment: "v".into(), series: "v".into(), unit: String::new() };
        let mut mappings = Mappings::default();
        mappings.0.entry(1).or_default().insert("m.f".to_owned(), (2..1002).map(to_mapping).collect());
        mappings
    }

    #[test]
    fn a_batch_ends_by_the_names_of_its_states() {
        let fields = Vec::from_iter((0..1000).map(|number| format!("f{number}=t"))).join(",");
        let text = format!("{} {fields}", "温".repeat(255));
        let line = parse(&text);
        let lines = [PointSpec::of_test_line(1, &line); 350];
        assert_eq!(expand(&lines, &Mappings::default(), MAX_BYTES).1, 2);
    }

    #[test]
    fn a_batch_ends_by_its_copies() {
        let line = parse("m f=1,other=2");
        let lines = [PointSpec::of_test_line(1, &line); 5000];
        assert_eq!(expand(&lines, &Mappings::default(), MAX_BYTES).1, 5000);
        let mappings = many_mappings();
        let (points, line_count) = expand(&lines, &mappings, MAX_BYTES);
        assert_eq!(line_count, 7);
        assert_eq!(points.len(), 7 * 1001);
    }

    #[test]
    fn the_copies_of_one_line_are_split() {
        let text = format!("m f=\"{}\"", "x".repeat(100_000));
        let line = parse(&text);
        let mappings = many_mappings();
        let (points, _) = expand(&[PointSpec::of_test_line(1, &line)], &mappings, MAX_BYTES);
        assert_eq!(fitting_prefix(&points, MAX_BYTES).0, 20);
        assert_eq!(fitting_prefix(&points, 1).0, 1);
    }
}
