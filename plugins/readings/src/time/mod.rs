//! Parses and formats times. A time is in Unix milliseconds.

mod device_clock;
pub mod plausibility;
mod reader;
pub mod site_zone;
mod spelling;

use jiff::Timestamp;
use jiff::civil::{DateTime, Time};
use jiff::fmt::temporal::{DateTimePrinter, Pieces};
use jiff::tz::Offset;

pub use self::device_clock::DeviceClock;
pub use self::reader::TimeReader;

/// The times that the gateway's API accepts: the years 1970 to 2261.
pub const RANGE: std::ops::Range<i64> = 0..9_214_646_400_000;
const MAX_TEXT_BYTES: usize = 64;

fn split(text: &str) -> Option<(DateTime, Option<Offset>)> {
    if text.len() > MAX_TEXT_BYTES {
        return None;
    }
    let pieces = Pieces::parse(text).ok()?;
    Some((pieces.date().to_datetime(pieces.time().unwrap_or(Time::midnight())), pieces.to_numeric_offset()))
}

/// Parses ISO 8601. A time without an offset is in UTC.
#[must_use]
pub fn parse(text: &str) -> Option<i64> {
    let (local, offset) = split(text)?;
    Some(offset.unwrap_or(Offset::UTC).to_timestamp(local).ok()?.as_millisecond())
}

/// Converts a Unix time in seconds, milliseconds, microseconds or nanoseconds. Times from 1973 on are unambiguous.
#[must_use]
pub fn from_unix(number: f64) -> i64 {
    let milliseconds = match number {
        ..1e11 => number * 1e3,
        1e11..1e14 => number,
        1e14..1e17 => number / 1e3,
        _ => number / 1e6,
    };
    milliseconds.round() as i64
}

/// Formats a time in [`RANGE`] as in `2021-09-03T12:29:01.664Z`.
#[must_use]
pub fn format(time: i64) -> String {
    let time = Timestamp::from_millisecond(time).unwrap_or(Timestamp::UNIX_EPOCH);
    DateTimePrinter::new().precision(Some(3)).timestamp_to_string(&time)
}
