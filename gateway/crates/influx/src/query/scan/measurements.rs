//! Reads one device's measurements from rows and chunks. Each block is one slice of its history, from one snapshot.

use std::ops::{Range, RangeInclusive};
use std::rc::Rc;
use std::time::Instant;

use rusqlite::types::ValueRef;
use tidegate_base::time::timestamps::format_ms;
use tidegate_core::history::chunk_cursor::ChunkEntry;
use tidegate_core::history::slices::{HistorySlice, ScanPeriod};
use tidegate_influxql::{Block, BlockCursor, QueryError, ScanRequest, SummaryBlock};
use tidegate_store::Snapshot;
use tidegate_store::chunk::{Chunk, ChunkError, MAX_ROWS, Position};

use super::locator::{FieldLocator, RowDecoder};
use super::points::{PointBuffer, scan_period};
use super::summaries::{self, SummaryVerdict};
use super::units::DeviceUnits;
use crate::point::NS_PER_MS;
use crate::query::reader::{QueryReader, STEP_TIME, StepError};

const CELL_BYTES: usize = 16;
const ROWS_PER_CLOCK_CHECK: usize = 16;

type BucketTest<'t> = Option<&'t dyn Fn(i64, i64) -> bool>;

pub(super) struct MeasurementCursor<'a> {
    reader: &'a QueryReader<'a>,
    device: u64,
    locator: FieldLocator,
    range: RangeInclusive<i64>,
    remaining: ScanPeriod,
    /// Grows while the executor reads on, because each block decodes its chunk again.
    max_points: usize,
    /// After a slice without values, summaries are read first, because the next chunks may have none either.
    is_in_gap: bool,
    _open: Rc<()>,
}

impl<'a> MeasurementCursor<'a> {
    /// Reads the measurements of `own_kind`, or else written points.
    pub(super) fn new(
        reader: &'a QueryReader<'a>,
        device: u64,
        own_kind: Option<&str>,
        units: Option<Rc<DeviceUnits>>,
        request: &ScanRequest<'_>,
    ) -> Self {
        Self {
            reader,
            device,
            locator: FieldLocator::new(request, own_kind, units),
            range: request.range.clone(),
            remaining: scan_period(request, own_kind.is_none()),
            max_points: request.size_hint.clamp(1, MAX_ROWS),
            is_in_gap: false,
            _open: reader.open_cursors.clone(),
        }
    }

    fn point_bytes(&self) -> usize {
        CELL_BYTES * (self.locator.fields.len() + 1)
    }

    /// Returns the period that it has read, and its block unless that has no values.
    fn read_slice(
        &self,
        snapshot: &Snapshot,
        is_one_bucket: BucketTest<'_>,
    ) -> Result<(ScanPeriod, Option<Block>), StepError> {
        let slice = self.reader.slices.first_slice(snapshot, self.device, self.remaining, self.max_points)?;
        if let ([entry], []) = (&slice.chunks[..], &slice.rows[..]) {
            let start = entry.first.time_ms.saturating_mul(NS_PER_MS);
            let end = entry.last.time_ms.saturating_add(1).saturating_mul(NS_PER_MS).saturating_sub(1);
            let is_whole = slice.period.contains(entry.first.time_ms) && slice.period.contains(entry.last.time_ms);
            let is_in_range = self.range.contains(&start) && self.range.contains(&end);
            let is_accepted = is_whole && is_in_range && is_one_bucket.is_some_and(|test| test(start, end));
            // If only the summary is damaged, the data still gives the answer.
            let summary = if is_accepted || self.is_in_gap { entry.summary(snapshot)? } else { None };
            let summarized = |fields| Ok((slice.period, Some(Block::Summary(SummaryBlock { start, end, fields }))));
            match summary.map(|summary| summaries::examine(&summary, &self.locator)) {
                Some(SummaryVerdict::Absent) => return Ok((slice.period, None)),
                Some(SummaryVerdict::Exact(fields)) if is_accepted => return summarized(fields),
                Some(SummaryVerdict::ExactIfTimesDiffer(fields))
                    if is_accepted && self.times_differ(snapshot, entry)? =>
                {
                    return summarized(fields);
                }
                _ => {}
            }
        }
        self.read_points(snapshot, &slice)
    }

    fn times_differ(&self, snapshot: &Snapshot, entry: &ChunkEntry) -> Result<bool, StepError> {
        let chunk = self.open(snapshot, entry)?;
        Ok(self.intact(entry, chunk.times())?.is_sorted_by(|a, b| a < b))
    }

    fn read_points(&self, snapshot: &Snapshot, slice: &HistorySlice) -> Result<(ScanPeriod, Option<Block>), StepError> {
        let mut period = slice.period;
        let mut next_chunk = None;
        if let Some(entry) = if period.newest_first { slice.chunks.last() } else { slice.chunks.first() } {
            let chunk = self.open(snapshot, entry)?;
            let times = self.intact(entry, chunk.times())?;
            let rows = rows_within(times, period);
            if rows.len() > self.max_points {
                let last =
                    if period.newest_first { rows.end - self.max_points } else { rows.start + self.max_points - 1 };
                period.stop_after(times[last]);
            }
            next_chunk = Some((entry.first, chunk));
        }
        let (mut unsealed, mut bytes) = self.read_rows(snapshot, &slice.rows, &mut period)?;
        let mut points = PointBuffer::new(&self.locator.fields);
        for entry in &slice.chunks {
            let chunk = match next_chunk.take_if(|(first, _)| *first == entry.first) {
                Some((_, chunk)) => chunk,
                None => self.open(snapshot, entry)?,
            };
            let times = self.intact(entry, chunk.times())?;
            let rows = rows_within(times, period);
            bytes += rows.len() * self.point_bytes();
            self.check_size(bytes)?;
            let first_point = points.add_times(&times[rows.clone()]);
            let kind = self.locator.kind();
            let decoded =
                chunk.project(kind, rows.clone(), &|object| self.locator.locate(object), |row, field, value| {
                    bytes += value.json().map_or(0, str::len);
                    self.locator.set(&mut points, first_point + row - rows.start, field, value);
                });
            self.intact(entry, decoded)?;
        }
        // Rows have arrived after what is sealed, so they win at equal times.
        let count = unsealed.0.times.len();
        points.take_from(&mut unsealed.0, count);
        Ok((period, points.has_values().then(|| points.finish(&self.range, period.newest_first))))
    }

    /// Returns the points oldest first, and their size. Ends the period early if they take too much time or memory.
    fn read_rows(
        &self,
        snapshot: &Snapshot,
        rows: &[Position],
        period: &mut ScanPeriod,
    ) -> Result<(PointBuffer, usize), StepError> {
        let mut points = PointBuffer::new(&self.locator.fields);
        if rows.is_empty() {
            return Ok((points, 0));
        }
        // One result for each id, in their order. A statement for each would open the table each time.
        let sql = "SELECT m.type, m.body FROM json_each(?) AS ids LEFT JOIN measurement AS m ON m.id = ids.value";
        let ids: Vec<u64> = rows.iter().map(|position| position.id).collect();
        let mut query = snapshot.prepare_cached(sql)?;
        let mut results = query.query([serde_json::to_string(&ids).expect("invariant: numbers always serialize")])?;
        let mut decoder = RowDecoder::new(&self.locator);
        let started = Instant::now();
        let max_bytes = self.reader.block_bytes();
        let mut bytes = 0;
        for (index, position) in rows.iter().enumerate() {
            if !period.contains(position.time_ms) {
                break;
            }
            let row = results.next()?.ok_or(rusqlite::Error::QueryReturnedNoRows)?;
            match row.get_ref(0)? {
                ValueRef::Text(kind) if kind == self.locator.kind().as_bytes() => {
                    let body = row.get_ref(1)?.as_bytes().ok().and_then(|body| str::from_utf8(body).ok());
                    let body = body.ok_or_else(|| self.damaged(*position, *position))?;
                    bytes += self.point_bytes() + decoder.add(position.time_ms, body, &mut points);
                }
                ValueRef::Null => self.reader.slices.forget(self.device, *position),
                _ => {}
            }
            if bytes > max_bytes || (index % ROWS_PER_CLOCK_CHECK == 0 && started.elapsed() > STEP_TIME) {
                period.stop_after(position.time_ms);
                self.check_size(bytes)?;
                snapshot.check_time()?;
            }
        }
        if period.newest_first {
            points.reverse();
        }
        Ok((points, bytes))
    }

    /// A block cannot end within a millisecond, whose points are in any order.
    fn check_size(&self, bytes: usize) -> Result<(), StepError> {
        if bytes <= self.reader.max_bytes {
            return Ok(());
        }
        let message =
            "the points of one millisecond take too much memory; select fewer fields, or raise influx.query_bytes";
        Err(StepError::Query(message.to_owned()))
    }

    fn open(&self, snapshot: &Snapshot, entry: &ChunkEntry) -> Result<Chunk, StepError> {
        entry.open(snapshot)?.ok_or_else(|| self.damaged(entry.first, entry.last))
    }

    fn intact<T>(&self, entry: &ChunkEntry, decoded: Result<T, ChunkError>) -> Result<T, StepError> {
        entry.intact(decoded).ok_or_else(|| self.damaged(entry.first, entry.last))
    }

    fn damaged(&self, first: Position, last: Position) -> StepError {
        StepError::Query(format!(
            "the history of device id:{} from {} to {} is damaged; select another time range, and see `tidegate status`",
            self.device,
            format_ms(first.time_ms),
            format_ms(last.time_ms)
        ))
    }
}

impl BlockCursor for MeasurementCursor<'_> {
    fn next_block(&mut self, is_one_bucket: BucketTest<'_>) -> Result<Option<Block>, QueryError> {
        while !self.remaining.is_empty() {
            let (period, block) = self.reader.step(|snapshot| self.read_slice(snapshot, is_one_bucket))?;
            if let Some(units) = &self.locator.units
                && units.search_missing(self.reader)?
            {
                // The slice was read without those units.
                continue;
            }
            self.remaining.skip(period);
            let affordable = MAX_ROWS.min(self.reader.block_bytes() / self.point_bytes());
            self.max_points = affordable.clamp(self.max_points, 8 * self.max_points);
            self.is_in_gap = block.is_none();
            if block.is_some() {
                return Ok(block);
            }
        }
        Ok(None)
    }
}

fn rows_within(times: &[i64], period: ScanPeriod) -> Range<usize> {
    times.partition_point(|time| *time < period.first_ms)..times.partition_point(|time| *time <= period.last_ms)
}
