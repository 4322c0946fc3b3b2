//! The time buckets of a chart. They are aligned to the calendar in UTC, regardless of the requested range.

use jiff::Timestamp;
use jiff::civil::Date;
use jiff::tz::Offset;
use tidegate_base::time::timestamps::DAY_MS;

const SECOND_MS: i64 = 1000;
/// Buckets are counted from 2000-01-01, a Saturday. Weeks are counted from the following Sunday.
const ORIGIN_MS: i64 = 946_684_800_000;
const ORIGIN_YEAR: i64 = 2000;
const FIRST_SUNDAY_MS: i64 = ORIGIN_MS + DAY_MS;
const MAX_DIGITS: usize = 3;

/// The length of a bucket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum AggregationInterval {
    /// One bucket per timestamp.
    Instant,
    /// A fixed number of milliseconds, counted from an origin.
    Fixed { ms: i64, origin_ms: i64 },
    /// A number of calendar months.
    Months(i64),
}

impl AggregationInterval {
    /// Parses an interval such as `15m`: a number from 1 to 999, followed by `s`, `m`, `h`, `d`, `w`, or by `M`, `q`,
    /// `y` for months, quarters and years.
    pub(super) fn parse(text: &str) -> Option<Self> {
        let unit = text.chars().next_back()?;
        let digits = &text[..text.len() - unit.len_utf8()];
        let count: i64 = digits.parse().ok().filter(|count| *count > 0)?;
        if digits.len() > MAX_DIGITS || !digits.bytes().all(|byte| byte.is_ascii_digit()) {
            return None;
        }
        let fixed = |ms: i64, origin_ms| Some(Self::Fixed { ms: count * ms, origin_ms });
        match unit {
            's' => fixed(SECOND_MS, ORIGIN_MS),
            'm' => fixed(60 * SECOND_MS, ORIGIN_MS),
            'h' => fixed(3600 * SECOND_MS, ORIGIN_MS),
            'd' => fixed(DAY_MS, ORIGIN_MS),
            'w' => fixed(7 * DAY_MS, FIRST_SUNDAY_MS),
            'M' => Some(Self::Months(count)),
            'q' => Some(Self::Months(3 * count)),
            'y' => Some(Self::Months(12 * count)),
            _ => None,
        }
    }

    /// Parses an `aggregationType` such as `HOURLY`, case-insensitively.
    pub(super) fn from_aggregation_type(name: &str) -> Option<Self> {
        match &*name.to_ascii_uppercase() {
            "MINUTELY" => Self::parse("1m"),
            "HOURLY" => Self::parse("1h"),
            "DAILY" => Self::parse("1d"),
            _ => None,
        }
    }

    /// Returns the start of the bucket that contains `time_ms`.
    pub(super) fn bucket_start(self, time_ms: i64) -> i64 {
        match self {
            Self::Instant => time_ms,
            Self::Fixed { ms, origin_ms } => time_ms - (time_ms - origin_ms).rem_euclid(ms),
            Self::Months(months) => month_start(time_ms, months).unwrap_or(time_ms),
        }
    }
}

fn month_start(time_ms: i64, months: i64) -> Option<i64> {
    let date = Offset::UTC.to_datetime(Timestamp::from_millisecond(time_ms).ok()?).date();
    let month = 12 * (i64::from(date.year()) - ORIGIN_YEAR) + i64::from(date.month()) - 1;
    let first = month - month.rem_euclid(months);
    let (year, month) = (ORIGIN_YEAR + first.div_euclid(12), 1 + first.rem_euclid(12));
    let start = Date::new(year.try_into().ok()?, month.try_into().ok()?, 1).ok()?;
    Some(Offset::UTC.to_timestamp(start.at(0, 0, 0, 0)).ok()?.as_millisecond())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use proptest::prelude::*;
    use tidegate_base::time::timestamps;

    use super::*;

    const UNITS: [&str; 8] = ["s", "m", "h", "d", "w", "M", "q", "y"];

    #[test]
    fn buckets_are_aligned_to_the_calendar() {
        for (interval, instant, start) in [
            ("1s", "2026-04-22T05:06:07.890Z", "2026-04-22T05:06:07.000Z"),
            ("5m", "2026-04-22T05:06:07.890Z", "2026-04-22T05:05:00.000Z"),
            ("1h", "2026-04-22T05:06:07.890Z", "2026-04-22T05:00:00.000Z"),
            ("6h", "2026-04-22T05:06:07.890Z", "2026-04-22T00:00:00.000Z"),
            ("1d", "2026-04-22T23:59:59.999Z", "2026-04-22T00:00:00.000Z"),
            ("1w", "2026-04-25T23:59:59.999Z", "2026-04-19T00:00:00.000Z"),
            ("1w", "2026-04-26T00:00:00.000Z", "2026-04-26T00:00:00.000Z"),
            ("7d", "2026-04-24T23:59:59.999Z", "2026-04-18T00:00:00.000Z"),
            ("7d", "2026-04-25T00:00:00.000Z", "2026-04-25T00:00:00.000Z"),
            ("1d", "1970-01-01T01:00:00.000Z", "1970-01-01T00:00:00.000Z"),
            ("1M", "2024-02-29T12:00:00.000Z", "2024-02-01T00:00:00.000Z"),
            ("1q", "2026-06-30T12:00:00.000Z", "2026-04-01T00:00:00.000Z"),
            ("1y", "1999-12-31T12:00:00.000Z", "1999-01-01T00:00:00.000Z"),
        ] {
            let found = AggregationInterval::parse(interval).unwrap().bucket_start(timestamps::parse(instant).unwrap());
            assert_eq!(timestamps::format_ms(found), start, "{interval} {instant}");
        }
        assert_eq!(AggregationInterval::from_aggregation_type("hourly"), AggregationInterval::parse("1h"));
        assert_eq!(AggregationInterval::from_aggregation_type("WEEKLY"), None);
        assert_eq!(AggregationInterval::Instant.bucket_start(7), 7);
    }

    #[test]
    fn invalid_intervals_are_rejected() {
        for text in ["", "m", "0m", "1000m", "0001m", "1H", "1D", "1ms", "5x", "+5m", "-5m", "5 m", "PT1H", "5é", "٥m"]
        {
            assert_eq!(AggregationInterval::parse(text), None, "{text}");
        }
        assert!(UNITS.iter().all(|unit| AggregationInterval::parse(&format!("999{unit}")).is_some()));
    }

    proptest! {
        #[test]
        fn every_time_lies_in_its_bucket(
            count in 1..=999_i64, unit in 0..UNITS.len(), time_ms in 0..9_214_646_400_000_i64,
        ) {
            let interval = AggregationInterval::parse(&format!("{count}{}", UNITS[unit])).unwrap();
            let start = interval.bucket_start(time_ms);
            prop_assert!(start <= time_ms);
            prop_assert_eq!(interval.bucket_start(start), start);
            if start < time_ms {
                prop_assert_eq!(interval.bucket_start(start + 1), start, "no bucket starts in between");
            }
        }
    }
}
