//! Recognizes the times of clocks that are not set.
//!
//! The gateway's clock can be the wrong one, and devices can buffer readings for a long time. So a time is replaced only
//! if it is too early by the calendar, or far ahead of a gateway whose own clock looks right.

use super::RANGE;
use crate::notices::Notices;
use crate::text::excerpt;

const MINUTE_MS: i64 = 60_000;
const YEAR_MS: i64 = 365 * 24 * 60 * MINUTE_MS;
/// 2001-02-01. Clocks start in 1970, 1980 (GPS), 2000 or 2001, and a running time looks like a time after 1970.
const EARLIEST: i64 = 980_985_600_000;
/// 2026-01-01. A gateway that shows an earlier time has not set its clock.
const EARLIEST_ARRIVAL: i64 = 1_767_225_600_000;
/// 2036-01-01. A failed NTP request gives a time in February 2036.
const LATEST_WITHOUT_CLOCK: i64 = 2_082_758_400_000;
/// Clocks that are set can differ by this much.
pub const MAX_SKEW_MS: i64 = 10 * MINUTE_MS;

/// Returns the time at which to store a reading whose payload has the time `time`, written as `text`. `is_trusted` is
/// the setting `trustTime`.
pub fn choose(time: i64, text: &str, arrival: i64, is_trusted: bool, notices: &mut Notices<'_>) -> i64 {
    if is_trusted && RANGE.contains(&time) {
        return time;
    }
    let has_clock = arrival >= EARLIEST_ARRIVAL;
    let latest = if has_clock { RANGE.end.min(arrival + YEAR_MS) } else { LATEST_WITHOUT_CLOCK };
    if !(EARLIEST..latest).contains(&time) {
        return replace(text, arrival, notices);
    }
    if time > arrival + MAX_SKEW_MS {
        notices.report("time:ahead", &|| {
            format!(
                "the time {} is ahead of the gateway's clock, and is stored as it is; check both clocks and the time \
                 zone, or set `trustTime` to true",
                excerpt(text)
            )
        });
    } else if time < arrival - 10 * YEAR_MS {
        notices.report("time:old", &|| {
            format!(
                "the time {} is more than ten years ago, and is stored as it is; check both clocks, or set `trustTime` \
                 to true",
                excerpt(text)
            )
        });
    }
    time
}

/// Reports an implausible time, and returns the time of arrival.
pub fn replace(text: &str, arrival: i64, notices: &mut Notices<'_>) -> i64 {
    notices.report("time:implausible", &|| {
        format!(
            "the time {} looks like a clock that is not set or a running time, so the time of arrival is used; set \
             the device's clock, or set `trustTime` to true if such times are right",
            excerpt(text)
        )
    });
    arrival
}
