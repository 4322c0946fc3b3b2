//! Reads dates and times as programs and spreadsheets write them in the common locales.
//!
//! A date such as `01/02/26` is read in every order. [`DateEvidence`] then finds the orders that fit the whole file.

use jiff::civil::{Date, DateTime, Time};
use jiff::tz::{Offset, TimeZone};
use tidegate_base::time::time_input::parse_unix;
use tidegate_base::time::timestamps::{self, HOUR_MS};

use super::numbers::is_digits;
use super::options::DateOrder;
use super::rows::quote;

const ORDERS: [(DateOrder, &str); 3] = [(DateOrder::Dmy, "dmy"), (DateOrder::Mdy, "mdy"), (DateOrder::Ymd, "ymd")];
/// In English, German, French, Spanish, Italian, Dutch and Portuguese. A file may abbreviate them.
const MONTHS: [&str; 12] = [
    "january januar jänner janvier enero gennaio januari janeiro",
    "february februar février febrero febbraio februari fevereiro",
    "march märz mrz mars marzo maart mrt março",
    "april avril abril aprile",
    "may mai mayo maggio mei maio",
    "june juni juin junio giugno junho",
    "july juli juillet julio luglio julho",
    "august août agosto augustus",
    "september septembre septiembre settembre setembro",
    "october oktober octobre octubre ottobre outubro",
    "november novembre noviembre novembro",
    "december dezember décembre diciembre dicembre dezembro",
];
const MAX_TIME_BYTES: usize = 64;
/// Excel shows 1782864000000 as `1.78286E+12`, and saves what it shows.
const MIN_UNIX_DIGITS: usize = 10;
/// The years 1982 to 2064 as the days that spreadsheets count.
const SERIAL_DAYS: std::ops::Range<f64> = 30_000.0..60_000.0;
/// Rows that are at most this far apart across midnight show which number of a date is the day.
const MAX_MIDNIGHT_STEP_MS: i64 = 6 * HOUR_MS;

/// A time as the file has it.
#[derive(Clone, Copy)]
pub(super) enum WrittenTime {
    /// Milliseconds since the epoch.
    Absolute(i64),
    Civil {
        /// For each of `ORDERS`, the date if it is valid. At least one is.
        dates: [Option<Date>; 3],
        clock: TimeOfDay,
    },
}

/// A time of day.
#[derive(Clone, Copy, Default)]
pub(super) struct TimeOfDay {
    time: Time,
    /// `24:00` is the start of the next day.
    is_next_day: bool,
    pub(super) offset: Option<Offset>,
}

impl WrittenTime {
    /// `order` decides between the readings of a date that has several.
    pub(super) fn parse(text: &str, order: Option<DateOrder>) -> Option<Self> {
        if text.len() > MAX_TIME_BYTES {
            return None;
        }
        if let Ok(number) = text.parse::<f64>().or_else(|_| text.replacen(',', ".", 1).parse()) {
            let is_rounded = text.find(['e', 'E']).is_some_and(|mantissa_len| mantissa_len <= MIN_UNIX_DIGITS);
            return parse_unix(number).filter(|_| !is_rounded).map(Self::Absolute);
        }
        let spelled = || {
            let (date, clock) = split_clock(text);
            let clock = if clock.is_empty() { TimeOfDay::default() } else { TimeOfDay::parse(clock)? };
            Some(Self::Civil { dates: parse_dates(date, order)?, clock })
        };
        spelled().or_else(|| Self::parse_other_iso(text))
    }

    /// Reads forms such as `20260701T1200Z`, and a time with an offset and then a zone in brackets.
    fn parse_other_iso(text: &str) -> Option<Self> {
        let (before_zone, zone) = text.split_once('[').unwrap_or((text, ""));
        match timestamps::parse(before_zone) {
            Ok(time_ms) => Some(Self::Absolute(time_ms)),
            Err(timestamps::TimeError::Syntax) if zone.is_empty() => {
                let local: DateTime = text.parse().ok()?;
                let clock = TimeOfDay { time: local.time(), ..TimeOfDay::default() };
                Some(Self::Civil { dates: [Some(local.date()); 3], clock })
            }
            Err(_) => None,
        }
    }

    /// Whether the time of day is missing, or midnight as spreadsheets add it to a date.
    pub(super) fn is_date_only(&self) -> bool {
        matches!(self, Self::Civil { clock, .. } if clock.time == Time::midnight() && !clock.is_next_day)
    }

    /// Adds the time of day from a column of its own.
    pub(super) fn with_clock(self, clock: TimeOfDay) -> Option<Self> {
        match self {
            Self::Civil { dates, .. } if self.is_date_only() => Some(Self::Civil { dates, clock }),
            _ => None,
        }
    }
}

/// Explains why [`WrittenTime::parse`] has failed.
pub(super) fn not_a_time(text: &str) -> String {
    if text.is_empty() {
        return "the row has no time; give it one, or delete it".to_owned();
    }
    let number = text.replace(',', ".").parse::<f64>().ok();
    let advice = if number.is_some_and(|number| SERIAL_DAYS.contains(&number)) {
        "if it counts days, format the column as dates in the spreadsheet, and save it again"
    } else if number.is_some() && text.contains(['e', 'E']) {
        "a spreadsheet has rounded it, so use the original export"
    } else {
        "write it as 2026-07-01 14:30, 2026-07-01T12:30:00Z or Unix time, from 1970 on"
    };
    format!("{} is not a time; {advice}", quote(text))
}

fn split_clock(text: &str) -> (&str, &str) {
    let start = match text.find(':') {
        Some(colon) => text[..colon].trim_end_matches(|char: char| char.is_ascii_digit()).len(),
        // Finland and Denmark write 13.12.2026 18.30.
        None => match text.rsplit_once(' ') {
            Some((date, clock)) if clock.trim_end_matches('.').contains('.') && parse_dates(date, None).is_some() => {
                date.len() + 1
            }
            _ => text.len(),
        },
    };
    let (date, clock) = text.split_at(start);
    let is_iso = date.strip_suffix(['T', 't']).filter(|date| date.ends_with(|char: char| char.is_ascii_digit()));
    (is_iso.unwrap_or(date), clock)
}

fn take_digits<'a>(text: &mut &'a str) -> &'a str {
    let (digits, rest) = text.split_at(text.bytes().take_while(u8::is_ascii_digit).count());
    *text = rest;
    digits
}

/// Takes a separator and the two digits after it.
fn take_field(text: &mut &str, separator: char) -> Option<i8> {
    let mut rest = text.strip_prefix(separator)?;
    let field = Some(take_digits(&mut rest)).filter(|digits| digits.len() == 2)?.parse().ok()?;
    *text = rest;
    Some(field)
}

impl TimeOfDay {
    /// Reads `18:30`, `6:30:15.5 PM` or `18:30+01:00`.
    pub(super) fn parse(mut text: &str) -> Option<Self> {
        let mut hour: i8 = Some(take_digits(&mut text)).filter(|digits| digits.len() <= 2)?.parse().ok()?;
        let separator = if text.starts_with('.') { '.' } else { ':' };
        let minute = take_field(&mut text, separator)?;
        let second = take_field(&mut text, separator);
        let mut millisecond = 0;
        if let Some(rest) = text.strip_prefix(['.', ',']).filter(|_| second.is_some()) {
            text = rest;
            let digits = take_digits(&mut text).bytes().chain(*b"000").take(3);
            millisecond = digits.fold(0, |sum, digit| sum * 10 + i32::from(digit - b'0'));
        }
        text = text.trim_start();
        if let Some(rest) = text.strip_prefix(['a', 'A', 'p', 'P']) {
            if !(1..=12).contains(&hour) {
                return None;
            }
            hour = hour % 12 + if text.starts_with(['p', 'P']) { 12 } else { 0 };
            let is_filler = |char: char| char == '.' || char.is_whitespace();
            text = rest.trim_start_matches(is_filler).strip_prefix(['m', 'M'])?.trim_start_matches(is_filler);
        }
        let offset = if text.is_empty() || text == "Uhr" { None } else { Some(parse_offset(text)?) };
        let is_next_day = (hour, minute, second.unwrap_or(0), millisecond) == (24, 0, 0, 0);
        // A leap second counts as the one before it.
        let second = second.map_or(0, |second| if second == 60 { 59 } else { second });
        let time = Time::new(if is_next_day { 0 } else { hour }, minute, second, millisecond * 1_000_000).ok()?;
        Some(Self { time, is_next_day, offset })
    }

    fn on(&self, date: Date) -> Option<DateTime> {
        let date = if self.is_next_day { date.tomorrow().ok()? } else { date };
        Some(date.to_datetime(self.time))
    }
}

/// Reads `Z`, `UTC`, `+01:00`, `-0500`, `UTC+1` and `+0000 UTC`.
pub(super) fn parse_offset(text: &str) -> Option<Offset> {
    let named = ["Z", "z", "UTC", "utc", "GMT"].iter().find_map(|name| text.strip_prefix(name));
    if named == Some("") {
        return Some(Offset::UTC);
    }
    let signed = named.unwrap_or(text).trim_start();
    let mut rest = signed.strip_prefix(['+', '-'])?;
    let digits = take_digits(&mut rest);
    let (hours, minutes): (i32, i32) = match digits.len() {
        1 | 2 => (digits.parse().ok()?, take_field(&mut rest, ':').unwrap_or(0).into()),
        4 => (digits[..2].parse().ok()?, digits[2..].parse().ok()?),
        _ => return None,
    };
    let ends_well = rest.trim_start().bytes().all(|byte| byte.is_ascii_uppercase());
    let sign = if signed.starts_with('-') { -1 } else { 1 };
    Offset::from_seconds(sign * (hours * 60 + minutes) * 60).ok().filter(|_| ends_well && minutes < 60)
}

fn parse_dates(text: &str, order: Option<DateOrder>) -> Option<[Option<Date>; 3]> {
    let is_separator = |char: char| matches!(char, '.' | '/' | '-' | ',' | '年' | '月' | '日') || char.is_whitespace();
    let mut fields = text.split(is_separator).filter(|field| !matches!(*field, "" | "de" | "at"));
    let mut three = [fields.next()?, fields.next()?, fields.next()?];
    if let Some(fourth) = fields.next() {
        let is_weekday = three[0].chars().all(char::is_alphabetic) && fields.next().is_none();
        three = is_weekday.then_some([three[1], three[2], fourth])?;
    }
    let [first, second, third] = three;
    let in_order = |order| match order {
        DateOrder::Dmy => parse_date(third, second, first),
        DateOrder::Mdy => parse_date(third, first, second),
        DateOrder::Ymd => parse_date(first, second, third),
    };
    let only_order = if first.len() == 4 && is_digits(first) {
        Some(DateOrder::Ymd)
    } else if !is_digits(first) {
        Some(DateOrder::Mdy)
    } else if !is_digits(second) {
        Some(DateOrder::Dmy)
    } else {
        // No locale puts the month first and separates it with a point.
        order.or(text.contains('.').then_some(DateOrder::Dmy))
    };
    let dates = match only_order {
        Some(order) => [in_order(order); 3],
        None => ORDERS.map(|(order, _)| in_order(order)),
    };
    dates.iter().any(Option::is_some).then_some(dates)
}

fn parse_date(year: &str, month: &str, day: &str) -> Option<Date> {
    if !is_digits(year) || !is_digits(day) || day.len() > 2 {
        return None;
    }
    let year = match (year.len(), year.parse::<i16>().ok()?) {
        (2, year @ 70..) => 1900 + year,
        (2, year) => 2000 + year,
        (4, year) => year,
        _ => return None,
    };
    let month = if is_digits(month) { month.parse().ok()? } else { find_month(month)? };
    Date::new(year, month, day.parse().ok()?).ok()
}

fn find_month(name: &str) -> Option<i8> {
    let name = name.to_lowercase();
    let is_meant = |spellings: &str| spellings.split(' ').any(|spelling| spelling.starts_with(&name));
    let mut months = (1..).zip(MONTHS).filter(|(_, spellings)| is_meant(spellings));
    let (month, _) = months.next()?;
    (name.len() >= 3 && months.next().is_none()).then_some(month)
}

/// What the dates of a file say about their order.
pub(super) struct DateEvidence {
    /// For each of `ORDERS`, whether all dates are valid in it.
    is_possible: [bool; 3],
    /// Whether two rows continue across midnight in this order, and lie weeks apart in another.
    is_continuous: [bool; 3],
    previous: [Option<DateTime>; 3],
}

impl Default for DateEvidence {
    fn default() -> Self {
        Self { is_possible: [true; 3], is_continuous: [false; 3], previous: [None; 3] }
    }
}

impl DateEvidence {
    pub(super) fn add(&mut self, time: &WrittenTime) {
        let WrittenTime::Civil { dates, clock } = time else { return };
        let is_possible = [0, 1, 2].map(|order| self.is_possible[order] && dates[order].is_some());
        // A date that contradicts the earlier ones is reported when it is read.
        if is_possible.contains(&true) {
            self.is_possible = is_possible;
        }
        let times = dates.map(|date| clock.on(date?));
        let previous = std::mem::replace(&mut self.previous, times);
        if dates.iter().all(|date| *date == dates[0]) {
            return;
        }
        let is_close = [0, 1, 2].map(|order| {
            let step = times[order]?.duration_since(previous[order]?);
            Some(step.as_millis().abs() <= MAX_MIDNIGHT_STEP_MS.into())
        });
        if is_close.contains(&Some(false)) {
            self.is_continuous = [0, 1, 2].map(|order| self.is_continuous[order] || is_close[order] == Some(true));
        }
    }

    /// Returns the only date and time that fits the file. `text` is for the error.
    pub(super) fn settle(&self, dates: &[Option<Date>; 3], clock: &TimeOfDay, text: &str) -> Result<DateTime, String> {
        let has_continuous = (0..3).any(|order| self.is_possible[order] && self.is_continuous[order]);
        let fits = |order: &usize| self.is_possible[*order] && (self.is_continuous[*order] || !has_continuous);
        let mut readings = (0..3).filter(fits).filter_map(|order| Some((ORDERS[order].1, dates[order]?)));
        let Some((order, date)) = readings.next() else {
            return Err(format!("{} has its day and month in another order than the earlier dates", quote(text)));
        };
        let describe = |order: &str, date: Date| format!("{order} for {}", date.strftime("%-d %B %Y"));
        let others: Vec<_> =
            readings.filter(|(_, other)| *other != date).map(|(order, other)| describe(order, other)).collect();
        if !others.is_empty() {
            return Err(format!(
                "{} is ambiguous; set the date order (--date-order) to {}, or {}",
                quote(text),
                describe(order, date),
                others.join(", or ")
            ));
        }
        clock.on(date).ok_or_else(|| not_a_time(text))
    }
}

/// The zone that a header such as `Date/time UTC`, `time_utc` or `Time (UTC+1)` names.
pub(super) fn zone_in_header(header: &str) -> Option<TimeZone> {
    let header = header.trim_end_matches([')', ']']).to_ascii_uppercase();
    let start = header.rfind("UTC").or_else(|| header.rfind("GMT"))?;
    parse_offset(&header[start..]).map(TimeZone::fixed)
}
