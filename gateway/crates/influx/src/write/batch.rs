//! Turns the lines of a request into points, one batch at a time.

use std::ops::Range;

use tidegate_core::error::ApiError;
use tidegate_server::http::caller::Caller;

use super::mappings::Mappings;
use super::new_point::NewPoint;
use super::refusals::RefusedLines;
use crate::error::excerpt;
use crate::line_protocol::{Line, Lines, Precision, parse_line};
use crate::point;
use crate::state::InfluxApp;

/// The batch size that InfluxData recommends, so that such a request waits for one flush.
const MAX_BATCH_LINES: usize = 5000;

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
    let mut lines = Lines::new(text);
    loop {
        let mut batch = Vec::new();
        let mut bytes = 0;
        while batch.len() < MAX_BATCH_LINES
            && bytes < app.write_admission.batch_bytes()
            && let Some((number, line)) = lines.next()
        {
            batch.push((number, line));
            bytes += line.len();
        }
        if batch.is_empty() {
            return Ok(writer.refused);
        }
        let _permit = app.write_admission.admit(bytes).await?;
        writer.write(&batch).await?;
    }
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
    async fn write(&mut self, batch: &[(usize, &[u8])]) -> Result<(), ApiError> {
        let mut numbers = Vec::with_capacity(batch.len());
        let mut lines = Vec::with_capacity(batch.len());
        for &(number, text) in batch {
            if let Some(line) = self.parse(number, text) {
                numbers.push(number);
                lines.push(line);
            }
        }
        let devices = self.app.catalogs.resolve(self.caller, self.target.database, &lines).await?;
        let mappings = Mappings::load(&self.app.core, &self.caller.principal.tenant, &devices).await?;
        let mut points = Vec::with_capacity(lines.len());
        for ((number, line), device) in numbers.into_iter().zip(lines).zip(devices) {
            match device {
                Ok(device) => {
                    let time_ns = line.time_ns.unwrap_or(self.default_time_ns);
                    let fragment = point::fragment_name(&line.measurement);
                    let point = NewPoint::new(number, device, time_ns, &fragment, &line.fields, "");
                    let copies = mappings.copies(&point, &fragment, &line.fields);
                    points.push(point);
                    points.extend(copies);
                }
                Err(reason) => self.refused.add(number, || reason),
            }
        }
        self.app.points.store(self.caller, points, &mut self.refused).await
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
