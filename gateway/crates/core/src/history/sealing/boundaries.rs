//! Decides where a chunk ends.
//!
//! Chunks end at the site's midnight, so that their statistics can answer queries by day. But a chunk has a fixed cost
//! of a few hundred bytes, so that of a slow device covers several days, up to the end of the month.

use jiff::Timestamp;
use jiff::civil::{Date, Time};
use jiff::tz::TimeZone;
use rusqlite::Connection;
use tidegate_base::time::timestamps::DAY_MS;
use tidegate_store::chunk::{MAX_ROWS, Position};

use crate::site::read_time_zone;

/// A chunk with fewer rows is worth extending beyond its day.
pub(super) const MIN_ROWS: usize = 1000;
/// Fewer rows do not show how fast a device sends.
const MIN_ROWS_FOR_RATE: usize = 32;

/// The days and months of a site. Times beyond the calendar's range form one day at each end.
#[derive(Clone)]
pub(super) struct Boundaries(pub(super) TimeZone);

impl Boundaries {
    /// Uses the time zone of the tenant's site, or else UTC.
    pub(super) fn load(connection: &Connection, tenant: &str) -> rusqlite::Result<Self> {
        read_time_zone(connection, tenant).map(Self)
    }

    pub(super) fn day_start(&self, time_ms: i64) -> i64 {
        self.start_of(self.date_at(time_ms)).unwrap_or(time_ms).min(time_ms)
    }

    pub(super) fn day_end(&self, time_ms: i64) -> i64 {
        self.end_of(self.date_at(time_ms), time_ms)
    }

    pub(super) fn month_end(&self, time_ms: i64) -> i64 {
        self.end_of(self.date_at(time_ms).last_of_month(), time_ms)
    }

    /// The time from which a row no longer belongs to a chunk of `count` rows from `first_ms` to `last_ms`.
    pub(super) fn chunk_end(&self, first_ms: i64, last_ms: i64, count: usize) -> i64 {
        let midnight = self.day_end(last_ms);
        // The rest of a fast device's day is small too, but the next day has enough rows of its own.
        let rows_per_day = (count as i64).saturating_mul(DAY_MS) / midnight.saturating_sub(first_ms).max(1);
        let is_fast = count >= MIN_ROWS_FOR_RATE && rows_per_day >= MIN_ROWS as i64;
        if count >= MIN_ROWS || is_fast { midnight } else { self.month_end(first_ms) }
    }

    /// How many of these ascending positions belong to the first chunk.
    pub(super) fn first_chunk_length(&self, positions: &[Position]) -> usize {
        let positions = &positions[..positions.len().min(MAX_ROWS)];
        let mut length = 0;
        while let Some(next) = positions.get(length) {
            if length > 0 && next.time_ms >= self.chunk_end(positions[0].time_ms, positions[length - 1].time_ms, length)
            {
                break;
            }
            let midnight = self.day_end(next.time_ms);
            length = positions.partition_point(|position| position.time_ms < midnight).max(length + 1);
        }
        length
    }

    fn date_at(&self, time_ms: i64) -> Date {
        let nearest = if time_ms < 0 { Timestamp::MIN } else { Timestamp::MAX };
        self.0.to_datetime(Timestamp::from_millisecond(time_ms).unwrap_or(nearest)).date()
    }

    fn start_of(&self, date: Date) -> Option<i64> {
        Some(self.0.to_ambiguous_timestamp(date.to_datetime(Time::midnight())).compatible().ok()?.as_millisecond())
    }

    /// The result is after `time_ms` even where a zone has set its clocks back across midnight.
    fn end_of(&self, date: Date, time_ms: i64) -> i64 {
        let end_ms = date.tomorrow().ok().and_then(|tomorrow| self.start_of(tomorrow));
        end_ms.unwrap_or(i64::MAX).max(time_ms.saturating_add(1))
    }
}
