//! A time that recurs on some or all days: a local time, or sunrise or sunset with an offset.

#[cfg(test)]
mod tests;

use jiff::ToSpan as _;
use jiff::civil::{Date, Time};
use tidegate_base::json::InvalidInput;
use tidegate_base::text::shorten;
use tidegate_base::time::duration;
use tidegate_core::site::{Calendar, SunEvent};

const WEEKDAYS: [&str; 7] = ["monday", "tuesday", "wednesday", "thursday", "friday", "saturday", "sunday"];
const MAX_SUN_OFFSET_MS: i64 = 12 * 3_600_000;
/// How far an offset, or a zone that does not match the location, can move an occurrence from its own date.
const MAX_DAYS_FROM_DATE: i64 = 2;
/// Longer than any polar night.
const SEARCHED_DAYS: usize = 370;

#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Schedule {
    time: TimeOfDay,
    /// From Monday to Sunday.
    weekdays: [bool; 7],
    earliest: Option<Time>,
    latest: Option<Time>,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum TimeOfDay {
    Clock(Time),
    Sun { event: SunEvent, offset_ms: i64 },
}

impl Schedule {
    /// The arguments are the fields of a rule. Without `days`, the schedule is daily.
    pub(crate) fn parse(
        at: &str,
        days: &[String],
        earliest: Option<&str>,
        latest: Option<&str>,
    ) -> Result<Self, InvalidInput> {
        let time = parse_time_of_day(at).map_err(|reason| InvalidInput::new("at", reason))?;
        let parse_bound = |field: &str, text: &str| match time {
            TimeOfDay::Clock(_) => Err(InvalidInput::new(field, "applies only to sunrise and sunset; remove it")),
            TimeOfDay::Sun { .. } => parse_clock_time(text)
                .ok_or_else(|| InvalidInput::new(field, "must be a time from \"00:00\" to \"23:59\"")),
        };
        let earliest = earliest.map(|text| parse_bound("earliest", text)).transpose()?;
        let latest = latest.map(|text| parse_bound("latest", text)).transpose()?;
        if earliest.zip(latest).is_some_and(|(earliest, latest)| earliest > latest) {
            return Err(InvalidInput::new("latest", "must not be before earliest"));
        }
        Ok(Self { time, weekdays: parse_weekdays(days)?, earliest, latest })
    }

    pub(crate) fn needs_location(&self) -> bool {
        matches!(self.time, TimeOfDay::Sun { .. })
    }

    pub(crate) fn clock_time(&self) -> Option<Time> {
        if let TimeOfDay::Clock(time) = self.time { Some(time) } else { None }
    }

    /// The first occurrence after `time_ms`.
    pub(crate) fn next_after(&self, calendar: &Calendar, time_ms: i64) -> Option<i64> {
        let start = calendar.date_at(time_ms)?.saturating_sub(MAX_DAYS_FROM_DATE.days());
        let dates = start.series(1.day()).take(SEARCHED_DAYS);
        dates.filter_map(|date| self.occurrence_on(calendar, date)).find(|occurrence| *occurrence > time_ms)
    }

    /// The last occurrence at or before `time_ms`.
    pub(crate) fn latest_until(&self, calendar: &Calendar, time_ms: i64) -> Option<i64> {
        let start = calendar.date_at(time_ms)?.saturating_add(MAX_DAYS_FROM_DATE.days());
        let dates = start.series((-1).days()).take(SEARCHED_DAYS);
        dates.filter_map(|date| self.occurrence_on(calendar, date)).find(|occurrence| *occurrence <= time_ms)
    }

    fn occurrence_on(&self, calendar: &Calendar, date: Date) -> Option<i64> {
        if !self.weekdays[date.weekday().to_monday_zero_offset() as usize] {
            return None;
        }
        let mut time_ms = match self.time {
            TimeOfDay::Clock(time) => calendar.instant_of(date, time)?,
            TimeOfDay::Sun { event, offset_ms } => calendar.sun_event(date, event)? + offset_ms,
        };
        if let Some(earliest) = self.earliest {
            time_ms = time_ms.max(calendar.instant_of(date, earliest)?);
        }
        if let Some(latest) = self.latest {
            time_ms = time_ms.min(calendar.instant_of(date, latest)?);
        }
        Some(time_ms)
    }
}

fn parse_time_of_day(text: &str) -> Result<TimeOfDay, String> {
    let lowercase = text.trim().to_lowercase();
    for (name, event) in [("sunrise", SunEvent::Sunrise), ("sunset", SunEvent::Sunset)] {
        if let Some(offset) = lowercase.strip_prefix(name) {
            return Ok(TimeOfDay::Sun { event, offset_ms: parse_offset(offset.trim_start())? });
        }
    }
    parse_clock_time(text).map(TimeOfDay::Clock).ok_or_else(|| {
        format!("{:?} is not a time; write \"07:00\", \"19:30:15\", \"sunrise\" or \"sunset-30m\"", shorten(text, 40))
    })
}

fn parse_offset(text: &str) -> Result<i64, String> {
    let offset_ms = match text.split_at_checked(1) {
        Some(("+", rest)) => duration::parse_ms(rest)?,
        Some(("-", rest)) => -duration::parse_ms(rest)?,
        _ if text.is_empty() => 0,
        _ => return Err("the offset needs a sign, as in \"sunset-30m\" or \"sunrise+1h\"".to_owned()),
    };
    if offset_ms.abs() > MAX_SUN_OFFSET_MS {
        return Err(format!("the offset must be at most {}", duration::format_ms(MAX_SUN_OFFSET_MS)));
    }
    Ok(offset_ms)
}

fn parse_clock_time(text: &str) -> Option<Time> {
    ["%H:%M", "%H:%M:%S"].into_iter().find_map(|format| Time::strptime(format, text.trim()).ok())
}

/// Each entry is a day or a range. A range can include the end of the week, as in `fri-mon`.
fn parse_weekdays(days: &[String]) -> Result<[bool; 7], InvalidInput> {
    let mut weekdays = [days.is_empty(); 7];
    for entry in days {
        let (first, last) = entry.split_once('-').unwrap_or((entry, entry));
        let mut day = parse_weekday(first)?;
        let last = parse_weekday(last)?;
        weekdays[day] = true;
        while day != last {
            day = (day + 1) % WEEKDAYS.len();
            weekdays[day] = true;
        }
    }
    Ok(weekdays)
}

fn parse_weekday(text: &str) -> Result<usize, InvalidInput> {
    let name = text.trim().to_lowercase();
    WEEKDAYS.iter().position(|known| name.len() >= 3 && known.starts_with(&name)).ok_or_else(|| {
        let reason =
            format!("{:?} is not a day; write \"mon\" to \"sun\", or a range such as \"mon-fri\"", shorten(text, 40));
        InvalidInput::new("days", reason)
    })
}
