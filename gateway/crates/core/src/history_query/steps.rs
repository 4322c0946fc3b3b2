//! Divides time into steps that follow the calendar of a time zone.

use std::ops::Range;

use jiff::civil::{Date, DateTime, Time, date};
use jiff::tz::TimeZone;
use jiff::{SignedDuration, Timestamp};
use tidegate_base::text::shorten;
use tidegate_base::time::time_input::parse_span;
use tidegate_base::time::timestamps::{DAY_MS, HOUR_MS};

const MAX_MONTHS: i64 = 1200;
const MONTH_MS: i64 = 30 * DAY_MS;
/// Days are counted from here, so that weeks start on Monday.
const FIRST_MONDAY: Date = date(1969, 12, 29);
const IN_RANGE: &str = "invariant: stored times and the longest step lie within jiff's range";

#[derive(Clone, Copy, Debug, PartialEq)]
enum StepLength {
    /// Less than a day. Such steps restart at midnight.
    Milliseconds(i64),
    Days(i64),
    Months(i64),
}

/// The boundaries of a table's rows: a length, aligned to the calendar of a time zone.
#[derive(Clone, Debug)]
pub struct Steps {
    length: StepLength,
    zone: TimeZone,
    /// The most recent result.
    cached: Range<i64>,
}

impl Steps {
    /// Reads a length such as `15m`, `1d` or `1mo`. The error is a message for the user.
    pub fn parse(text: &str, zone: &TimeZone) -> Result<Self, String> {
        let length = parse_length(text).ok_or_else(|| {
            format!(
                "'{}' is not a step; use less than a day, as in 30s, 15m or 6h, or whole days or months, as in 1d, 1w, \
                 1mo or 1y",
                shorten(text, 40)
            )
        })?;
        Ok(Self { length, zone: zone.clone(), cached: 0..0 })
    }

    /// The nominal length, for estimates: a day has 24 hours, and a month 30 days.
    pub fn typical_ms(&self) -> i64 {
        match self.length {
            StepLength::Milliseconds(length_ms) => length_ms,
            StepLength::Days(days) => days * DAY_MS,
            StepLength::Months(months) => months * MONTH_MS,
        }
    }

    /// The step that contains a time from the years 1970 to 2261.
    pub fn containing(&mut self, time_ms: i64) -> Range<i64> {
        if !self.cached.contains(&time_ms) {
            self.cached = self.compute(time_ms);
        }
        self.cached.clone()
    }

    fn compute(&self, time_ms: i64) -> Range<i64> {
        let mut today = self.zone.to_datetime(Timestamp::from_millisecond(time_ms).expect(IN_RANGE)).date();
        // Some zones have set their clocks back across midnight.
        if self.midnight(add_days(today, 1)) <= time_ms {
            today = add_days(today, 1);
        }
        match self.length {
            StepLength::Milliseconds(length_ms) => self.within_day(today, time_ms, length_ms),
            StepLength::Days(days) => {
                let number = today.duration_since(FIRST_MONDAY).as_hours() / 24;
                let first = add_days(today, -number.rem_euclid(days));
                self.midnight(first)..self.midnight(add_days(first, days))
            }
            StepLength::Months(months) => {
                let number = i64::from(today.year()) * 12 + i64::from(today.month()) - 1;
                let first = number - number % months;
                let start_of = |month: i64| self.midnight(date((month / 12) as i16, (month % 12 + 1) as i8, 1));
                start_of(first)..start_of(first + months)
            }
        }
    }

    fn within_day(&self, today: Date, time_ms: i64, length_ms: i64) -> Range<i64> {
        let mut step = self.midnight(today)..self.midnight(add_days(today, 1));
        if length_ms <= HOUR_MS || step.end - step.start == DAY_MS {
            let start = time_ms - (time_ms - step.start) % length_ms;
            return start..step.end.min(start + length_ms);
        }
        // When the clocks change, longer steps keep their local times, such as 06:00 and 12:00.
        for offset_ms in (0..DAY_MS).step_by(length_ms as usize) {
            let boundary = self
                .instant(today.to_datetime(Time::midnight()).saturating_add(SignedDuration::from_millis(offset_ms)));
            if boundary <= time_ms {
                step.start = step.start.max(boundary);
            } else {
                step.end = step.end.min(boundary);
            }
        }
        step
    }

    fn midnight(&self, day: Date) -> i64 {
        self.instant(day.to_datetime(Time::midnight()))
    }

    fn instant(&self, local: DateTime) -> i64 {
        self.zone.to_timestamp(local).expect(IN_RANGE).as_millisecond()
    }
}

fn add_days(day: Date, days: i64) -> Date {
    day.saturating_add(SignedDuration::from_hours(24 * days))
}

fn parse_length(text: &str) -> Option<StepLength> {
    // A unit alone, such as `day`, means one of it.
    let span = parse_span(text)
        .or_else(|| parse_span(&format!("1{text}")).filter(|_| text.starts_with(char::is_alphabetic)))?;
    let months = i64::from(span.get_years()) * 12 + i64::from(span.get_months());
    let rest = span.years(0).months(0).to_duration(jiff::SpanRelativeTo::days_are_24_hours()).ok()?;
    match (months, i64::try_from(rest.as_millis()).ok()?) {
        (1..=MAX_MONTHS, 0) => Some(StepLength::Months(months)),
        (0, length_ms @ 1..DAY_MS) => Some(StepLength::Milliseconds(length_ms)),
        (0, length_ms @ DAY_MS..) if length_ms % DAY_MS == 0 && length_ms <= MAX_MONTHS * MONTH_MS => {
            Some(StepLength::Days(length_ms / DAY_MS))
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use tidegate_base::time::time_zones;
    use tidegate_base::time::timestamps::parse;

    use super::*;

    fn steps(length: &str, zone: &str) -> Steps {
        Steps::parse(length, &time_zones::find(zone).unwrap()).unwrap()
    }

    #[test]
    fn lengths_are_read_as_people_write_them() {
        for (texts, length) in [
            (["15m", "15min", "900s", "PT15M"], StepLength::Milliseconds(900_000)),
            (["1d", "1D", "day", "24h"], StepLength::Days(1)),
            (["1mo", "1M", "month", "MS"], StepLength::Months(1)),
        ] {
            assert_eq!(texts.map(parse_length), [Some(length); 4]);
        }
        for text in ["", "60", "0s", "-1h", ".5h", "36h", "1mo1d", "101y", "99999d", "1us"] {
            assert_eq!(parse_length(text), None, "{text}");
        }
    }

    #[test]
    fn steps_follow_the_local_calendar() {
        let time_ms = parse("2026-03-29T05:10+02").unwrap();
        for (length, zone, start, end) in [
            ("1h", "Asia/Kathmandu", "2026-03-29T08:00+05:45", "2026-03-29T09:00+05:45"),
            ("6h", "Europe/Berlin", "2026-03-29T00:00+01", "2026-03-29T06:00+02"),
            ("1d", "Europe/Berlin", "2026-03-29T00:00+01", "2026-03-30T00:00+02"),
            ("1w", "Europe/Berlin", "2026-03-23T00:00+01", "2026-03-30T00:00+02"),
            ("3mo", "Europe/Berlin", "2026-01-01T00:00+01", "2026-04-01T00:00+02"),
        ] {
            assert_eq!(steps(length, zone).containing(time_ms), parse(start).unwrap()..parse(end).unwrap(), "{length}");
        }
    }

    #[test]
    fn steps_have_no_gaps_or_overlaps_when_clocks_change() {
        for (zone, start) in [
            ("Europe/Berlin", "2026-10-24T12:00Z"),
            ("America/Santiago", "2026-09-05T12:00Z"),
            ("Australia/Lord_Howe", "2026-04-04T00:00Z"),
            ("America/St_Johns", "2006-10-29T00:00Z"),
            ("Pacific/Apia", "2011-12-30T00:00Z"),
            ("America/New_York", "1970-01-01T00:00Z"),
        ] {
            for length in ["25m", "1h", "2h", "7h", "1d", "3d", "1mo"] {
                let steps = steps(length, zone);
                let mut time_ms = steps.compute(parse(start).unwrap()).start;
                for _ in 0..60 {
                    let step = steps.compute(time_ms);
                    assert_eq!(step.start, time_ms, "{zone} {length}");
                    assert_eq!(steps.compute(step.end - 1), step, "{zone} {length}");
                    time_ms = step.end;
                }
            }
        }
    }
}
