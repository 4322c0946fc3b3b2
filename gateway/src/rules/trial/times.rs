//! Reads the times of a trial's period and of a CSV file.

use std::ops::Range;

use jiff::civil::DateTime;
use jiff::tz::TimeZone;

use crate::base::text::shorten;
use crate::base::timestamps::{self, TimeError};

/// Unix times from 1973 to 2255. In these years, seconds and milliseconds cannot be confused.
const UNIX_MS: Range<f64> = 1e11..9e12;
/// What spreadsheets write. `01/07/2026` is left out, because it can mean two dates.
const SPREADSHEET_FORMATS: [&str; 4] = ["%d.%m.%Y %H:%M", "%d.%m.%Y %H:%M:%S", "%Y/%m/%d %H:%M", "%Y/%m/%d %H:%M:%S"];
const MAX_ECHO_CHARS: usize = 40;

/// Parses ISO 8601, or Unix time in seconds or milliseconds. A time without an offset is local. When the clocks go
/// back, a local time occurs twice: it means the first occurrence, unless `previous_ms` is already past that.
pub(super) fn parse_time(text: &str, zone: &TimeZone, previous_ms: i64) -> Result<i64, String> {
    let parsed = match text.parse::<f64>() {
        Ok(number) => [number, number * 1e3].into_iter().find(|ms| UNIX_MS.contains(ms)).map(|ms| ms.round() as i64),
        Err(_) => match timestamps::parse(text) {
            Ok(time_ms) => Some(time_ms),
            Err(TimeError::Syntax) => parse_local(text, zone, previous_ms),
            Err(TimeError::Range) => None,
        },
    };
    parsed.ok_or_else(|| {
        format!(
            "'{}' is not a time; write it as 2026-07-01 14:30, 2026-07-01T12:30:00Z or Unix time, from 1970 on",
            shorten(text, MAX_ECHO_CHARS)
        )
    })
}

fn parse_local(text: &str, zone: &TimeZone, previous_ms: i64) -> Option<i64> {
    let from_spreadsheet = || SPREADSHEET_FORMATS.iter().find_map(|format| DateTime::strptime(format, text).ok());
    let local = text.parse::<DateTime>().ok().or_else(from_spreadsheet)?;
    let mut time_ms = zone.to_timestamp(local).ok()?.as_millisecond();
    if time_ms < previous_ms {
        time_ms = zone.to_ambiguous_timestamp(local).later().ok()?.as_millisecond();
    }
    (0..UNIX_MS.end as i64).contains(&time_ms).then_some(time_ms)
}
