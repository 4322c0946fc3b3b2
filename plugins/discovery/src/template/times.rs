//! Home Assistant's filters for times. The plugin has no time zone, so local time is UTC.
//!
//! The calendar is computed here, because `jiff` would add a tenth to the component.

use std::fmt;
use std::sync::Arc;

use minijinja::value::{Object, ObjectRepr};
use minijinja::{Error, ErrorKind, State, Value};

use super::arguments::{Arguments, Function, failure, to_number};
use super::fields::to_text;

const MAX_FORMAT_BYTES: usize = 64;
const DAY_SECONDS: i64 = 86_400;
/// The end of the year 9999.
const MAX_SECONDS: f64 = 253_402_300_799.0;

pub(super) const FUNCTIONS: &[(&str, Function)] = &[
    ("as_datetime", as_datetime),
    ("as_local", |arguments| convert(arguments, 0, |moment| Ok(Value::from_object(moment)))),
    ("as_timestamp", |arguments| convert(arguments, 0, |moment| Ok(moment.timestamp()))),
    ("timestamp_utc", |arguments| convert(arguments, 0, |moment| Ok(Value::from(moment.to_iso('T'))))),
    ("timestamp_local", |arguments| convert(arguments, 0, |moment| Ok(Value::from(moment.to_iso('T'))))),
    ("timestamp_custom", timestamp_custom),
];

/// Python's `datetime`.
#[derive(Debug, Clone, Copy)]
struct Moment {
    /// What a clock with this offset shows, counted from 1970.
    seconds: i64,
    microseconds: i64,
    offset_minutes: Option<i64>,
}

impl Moment {
    /// Reads Unix seconds, or ISO 8601.
    fn parse(value: &Value) -> Option<Self> {
        let Some(seconds) = to_number(value) else { return Self::parse_iso(&to_text(value)) };
        let microseconds = (0.0..=MAX_SECONDS).contains(&seconds).then(|| (seconds * 1e6).round() as i64)?;
        Some(Self {
            seconds: microseconds / 1_000_000,
            microseconds: microseconds % 1_000_000,
            offset_minutes: Some(0),
        })
    }

    fn parse_iso(text: &str) -> Option<Self> {
        let (date, rest) = text.split_once(['T', ' ']).unwrap_or((text, "00:00"));
        let (clock, offset) = rest.split_at(rest.find(['Z', '+', '-']).unwrap_or(rest.len()));
        let (clock, fraction) = clock.split_once('.').unwrap_or((clock, ""));
        let [year, month, day] = split_numbers(date, '-')?;
        let [hour, minute, second] = split_numbers(clock.trim_end(), ':')?;
        let is_date =
            (1..=12).contains(&month) && (1..=month_start(year, month + 1) - month_start(year, month)).contains(&day);
        if !is_date || !(1970..=9999).contains(&year) || hour > 23 || minute > 59 || second > 59 {
            return None;
        }
        let offset_minutes = match offset {
            "" => None,
            "Z" => Some(0),
            _ => {
                let digits: i16 = offset.replace(':', "").parse().ok()?;
                let digits = i64::from(digits) * if offset.len() <= 3 { 100 } else { 1 };
                Some(digits / 100 * 60 + digits % 100)
            }
        };
        let seconds = (month_start(year, month) + day - 1) * DAY_SECONDS + hour * 3600 + minute * 60 + second;
        let microseconds = format!("{fraction:0<6.6}").parse::<u32>().ok()?.into();
        Some(Self { seconds, microseconds, offset_minutes })
    }

    fn timestamp(self) -> Value {
        let seconds = self.seconds - self.offset_minutes.unwrap_or(0) * 60;
        Value::from(seconds as f64 + self.microseconds as f64 / 1e6)
    }

    fn to_iso(self, separator: char) -> String {
        let mut text = self.format(&format!("%Y-%m-%d{separator}%H:%M:%S")).unwrap_or_default();
        if self.microseconds > 0 {
            text += &format!(".{:06}", self.microseconds);
        }
        if let Some(minutes) = self.offset_minutes {
            let sign = if minutes < 0 { '-' } else { '+' };
            text += &format!("{sign}{:02}:{:02}", minutes.abs() / 60, minutes.abs() % 60);
        }
        text
    }

    /// Knows the numeric fields of `strftime`.
    fn format(self, format: &str) -> Result<String, Error> {
        if format.len() > MAX_FORMAT_BYTES {
            return Err(failure(format!("a time's format has more than {MAX_FORMAT_BYTES} bytes")));
        }
        let days = self.seconds / DAY_SECONDS;
        let year = (1970..=1970 + days / 365).rfind(|year| month_start(*year, 1) <= days).unwrap_or(1970);
        let month = (1..13).rfind(|month| month_start(year, *month) <= days).unwrap_or(1);
        let mut text = String::new();
        let mut chars = format.chars();
        while let Some(char) = chars.next() {
            if char != '%' {
                text.push(char);
                continue;
            }
            let number = match chars.next() {
                Some('Y') => year,
                Some('y') => year % 100,
                Some('m') => month,
                Some('d') => days - month_start(year, month) + 1,
                Some('H') => self.seconds / 3600 % 24,
                Some('M') => self.seconds / 60 % 60,
                Some('S') => self.seconds % 60,
                _ => return Err(failure("a time's format can have only %Y, %y, %m, %d, %H, %M and %S".to_owned())),
            };
            text += &format!("{number:02}");
        }
        Ok(text)
    }
}

/// Reads up to three numbers. Those that are left out are 0.
fn split_numbers(text: &str, separator: char) -> Option<[i64; 3]> {
    let mut numbers = [0; 3];
    for (index, part) in text.split(separator).enumerate() {
        *numbers.get_mut(index)? = part.parse::<u16>().ok()?.into();
    }
    Some(numbers)
}

/// Returns the days from 1970 to the first of a month. Month 13 is the next January.
fn month_start(year: i64, month: i64) -> i64 {
    const DAYS_BEFORE_1970: i64 = 719_468;
    // Years that begin in March have their leap day at the end.
    let (year, month) = if month < 3 { (year - 1, month + 9) } else { (year, month - 3) };
    year * 365 + year / 4 - year / 100 + year / 400 + (153 * month + 2) / 5 - DAYS_BEFORE_1970
}

impl Object for Moment {
    fn repr(self: &Arc<Self>) -> ObjectRepr {
        ObjectRepr::Plain
    }

    fn call_method(self: &Arc<Self>, _: &mut State<'_, '_>, name: &str, arguments: &[Value]) -> Result<Value, Error> {
        match (name, arguments) {
            ("isoformat", []) => Ok(Value::from(self.to_iso('T'))),
            ("timestamp", []) => Ok(self.timestamp()),
            ("strftime", [format]) => self.format(&to_text(format)).map(Value::from),
            _ => Err(ErrorKind::UnknownMethod.into()),
        }
    }

    fn render(self: &Arc<Self>, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.to_iso(' '))
    }
}

/// `default_index` is the position of the argument `default`.
fn convert(
    arguments: &Arguments<'_>,
    default_index: usize,
    operation: impl Fn(Moment) -> Result<Value, Error>,
) -> Result<Value, Error> {
    Moment::parse(arguments.value).map_or_else(|| arguments.default(default_index, "a time"), operation)
}

/// Unlike the others, this gives `none` for a text that is not a time.
fn as_datetime(arguments: &Arguments<'_>) -> Result<Value, Error> {
    let moment = Moment::parse(arguments.value).map(Value::from_object);
    Ok(moment.or_else(|| arguments.get(0, "default")).unwrap_or(Value::from(())))
}

fn timestamp_custom(arguments: &Arguments<'_>) -> Result<Value, Error> {
    let format = arguments.text(0, "date_format").unwrap_or_else(|| "%Y-%m-%d %H:%M:%S".to_owned());
    convert(arguments, 2, |moment| moment.format(&format).map(Value::from))
}
