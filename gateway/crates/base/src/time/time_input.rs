//! Reads times as people type them and as spreadsheets write them.

use std::ops::Range;

use jiff::civil::{DateTime, Time};
use jiff::tz::TimeZone;
use jiff::{Span, Timestamp};

use super::timestamps;
use super::timestamps::TimeError;
use crate::text::shorten;

/// Unix times from 1973 to 2255. In these years, the units from seconds to nanoseconds cannot be confused.
const UNIX_MS: Range<f64> = 1e11..9e12;
/// What spreadsheets write. `01/07/2026` is left out, because it can mean two dates.
const SPREADSHEET_FORMATS: [&str; 4] = ["%d.%m.%Y %H:%M", "%d.%m.%Y %H:%M:%S", "%Y/%m/%d %H:%M", "%Y/%m/%d %H:%M:%S"];
const MAX_ECHO_CHARS: usize = 40;

/// Converts a Unix time in seconds to nanoseconds into milliseconds.
pub fn parse_unix(number: f64) -> Option<i64> {
    let candidates_ms = [number * 1e3, number, number / 1e3, number / 1e6];
    candidates_ms.into_iter().find(|ms| UNIX_MS.contains(ms)).map(|ms| ms.round() as i64)
}

/// Parses ISO 8601, or Unix time. A time without an offset is local. If it occurs twice because the clocks go back, it
/// means the first occurrence.
fn parse_time(text: &str, zone: &TimeZone) -> Option<i64> {
    match text.parse::<f64>() {
        Ok(number) => parse_unix(number),
        Err(_) => match timestamps::parse(text) {
            Ok(time_ms) => Some(time_ms),
            Err(TimeError::Syntax) => parse_local(text, zone),
            Err(TimeError::Range) => None,
        },
    }
}

fn parse_local(text: &str, zone: &TimeZone) -> Option<i64> {
    let from_spreadsheet = || SPREADSHEET_FORMATS.iter().find_map(|format| DateTime::strptime(format, text).ok());
    let local = text.parse::<DateTime>().ok().or_else(from_spreadsheet)?;
    let time_ms = zone.to_timestamp(local).ok()?.as_millisecond();
    (0..UNIX_MS.end as i64).contains(&time_ms).then_some(time_ms)
}

/// Parses the start or the end of a period: a time, what [`parse_relative`] accepts, a month, a year, `today` or
/// `yesterday`.
pub fn parse_bound(text: &str, zone: &TimeZone, now_ms: i64) -> Result<i64, String> {
    let text = text.trim();
    let midnight = |days_ago: i64| {
        let today = zone.to_datetime(Timestamp::from_millisecond(now_ms).ok()?).date();
        let day = today.saturating_sub(Span::new().days(days_ago));
        Some(zone.to_timestamp(day.to_datetime(Time::midnight())).ok()?.as_millisecond().max(0))
    };
    let time_ms = match text.to_ascii_lowercase().as_str() {
        // East of Greenwich, this date starts before the earliest time.
        "0" | "1970" | "1970-01-01" => Some(0),
        "today" => midnight(0),
        "yesterday" => midnight(1),
        _ => parse_relative(text, zone, now_ms).or_else(|| parse_absolute(text, zone)),
    };
    time_ms.ok_or_else(|| {
        format!(
            "'{}' is not a time from 1970 to 2254; write it as 2026-07-01, 2026-07-01 14:30, 2026-07-01T12:30:00Z, Unix \
             time, or a duration before now such as 7d",
            shorten(text, MAX_ECHO_CHARS)
        )
    })
}

fn parse_absolute(text: &str, zone: &TimeZone) -> Option<i64> {
    let padded = timestamps::pad_single_digits(text);
    let complete = |rest: &str| parse_time(&format!("{padded}{rest}"), zone);
    // The last attempt reads an offset whose `+` has become a space in a URL.
    ["", " 00:00", "-01 00:00", "-01-01 00:00"]
        .into_iter()
        .find_map(complete)
        .or_else(|| timestamps::parse_parameter(text).ok())
}

/// Parses `now`, or a duration before it: `7d`, `-7d`, `now-7d` or `7 days ago`.
pub fn parse_relative(text: &str, zone: &TimeZone, now_ms: i64) -> Option<i64> {
    if text.eq_ignore_ascii_case("now") {
        return Some(now_ms);
    }
    let span = parse_span(text.strip_prefix("now-").unwrap_or(text))?;
    let now = Timestamp::from_millisecond(now_ms).ok()?.to_zoned_datetime(zone.clone());
    Some(now.saturating_sub(span.abs()).timestamp().as_millisecond().max(0))
}

/// Parses a duration that may have months and years. Case only matters in Grafana's `1M` and pandas' `1MS`, which are
/// a month.
pub fn parse_span(text: &str) -> Option<Span> {
    // Otherwise the time 14:30:00 would be a duration, and `+1h` would mean the past.
    if text.contains([':', '+']) {
        return None;
    }
    match text.strip_suffix('M').or(text.strip_suffix("MS")).filter(|number| number.parse::<i32>().is_ok()) {
        Some(months) => format!("{months}mo").parse().ok(),
        None => text.to_ascii_lowercase().parse().ok(),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;
    use crate::time::time_zones;

    fn bound(text: &str) -> Result<String, String> {
        let now_ms = timestamps::parse("2026-07-02T10:00Z").unwrap();
        parse_bound(text, &time_zones::find("Europe/Berlin").unwrap(), now_ms).map(timestamps::format_ms)
    }

    #[test]
    fn bounds_are_read_as_people_write_them() {
        for (texts, expected) in [
            ("2026-07-01|2026-7-1|2026-07|1.7.2026|2026/07/01|20260701| Yesterday", "2026-06-30T22:00:00.000Z"),
            ("2026-07-01 0:00|2026-07-01T01:00:00 03:00|1782856800|1782856800000", "2026-06-30T22:00:00.000Z"),
            ("1782856800000000|1782856800000000000", "2026-06-30T22:00:00.000Z"),
            ("7d|-7d|now-7d|7 days ago|1W|168h", "2026-06-25T10:00:00.000Z"),
            ("1y|12mo|now-12M", "2025-07-02T10:00:00.000Z"),
            ("2026", "2025-12-31T23:00:00.000Z"),
            ("0|1970-01-01|100y", "1970-01-01T00:00:00.000Z"),
        ] {
            for text in texts.split('|') {
                assert_eq!(bound(text).as_deref(), Ok(expected), "{text}");
            }
        }
    }

    #[test]
    fn ambiguous_and_impossible_bounds_are_refused() {
        for text in ["01/07/2026", "1.7.26", "14:30:00", "7", "now+1h", "2026-02-30", "9999-01-01", "NaN"] {
            assert!(bound(text).is_err_and(|reason| reason.contains("is not a time")), "{text}");
        }
    }
}
