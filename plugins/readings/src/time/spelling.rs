//! Finds the date and the time of day in text that is not ISO 8601: by itself if the spelling is unambiguous, and
//! otherwise with a [`Format`].

use jiff::SignedDuration;
use jiff::civil::{Date, DateTime, Time};

use crate::text::is_one_of;

const MONTHS: [&str; 12] = [
    "january",
    "february",
    "march",
    "april",
    "may",
    "june",
    "july",
    "august",
    "september",
    "october",
    "november",
    "december",
];
const WEEKDAYS: [&str; 7] = ["monday", "tuesday", "wednesday", "thursday", "friday", "saturday", "sunday"];
const FILLERS: &[&str] = &["t", "at", "of", "st", "nd", "rd", "th"];
/// Offsets in hours. `CST`, `BST` and `IST` are missing because each has several meanings.
const ZONES: [(&str, i32); 17] = [
    ("z", 0),
    ("ut", 0),
    ("utc", 0),
    ("gmt", 0),
    ("wet", 0),
    ("west", 1),
    ("cet", 1),
    ("cest", 2),
    ("eet", 2),
    ("eest", 3),
    ("edt", -4),
    ("est", -5),
    ("cdt", -5),
    ("mdt", -6),
    ("mst", -7),
    ("pdt", -7),
    ("pst", -8),
];

/// Why a text was not read as a time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum SpellingError {
    Unreadable,
    /// The order of day, month and year is not certain.
    Ambiguous,
}

/// The parts of a time, as written.
#[derive(Debug, Default)]
pub(super) struct Fields {
    year: i32,
    month: i32,
    day: i32,
    hour: i32,
    minute: i32,
    second: i32,
    millisecond: i32,
    is_afternoon: Option<bool>,
    /// In seconds east of UTC.
    pub(super) offset: Option<i32>,
    /// Whether the text names a zone that is not in [`ZONES`].
    pub(super) has_unknown_zone: bool,
}

impl Fields {
    /// Whether the date is that of a real-time clock that was never set, such as `0000-00-00` or `2000-00-00`.
    pub(super) fn is_blank(&self) -> bool {
        self.month == 0 && self.day == 0
    }

    /// Returns `None` if there is no such date or time of day.
    pub(super) fn to_datetime(&self) -> Option<DateTime> {
        let hour = match self.is_afternoon {
            Some(is_afternoon) if self.hour <= 12 => self.hour % 12 + if is_afternoon { 12 } else { 0 },
            _ => self.hour,
        };
        let is_end_of_day = (hour, self.minute, self.second) == (24, 0, 0);
        if (hour > 23 && !is_end_of_day) || self.minute > 59 || self.second > 60 {
            return None;
        }
        let date =
            Date::new(self.year.try_into().ok()?, self.month.try_into().ok()?, self.day.try_into().ok()?).ok()?;
        let milliseconds = ((hour * 60 + self.minute) * 60 + self.second.min(59)) * 1000 + self.millisecond;
        date.to_datetime(Time::midnight()).checked_add(SignedDuration::from_millis(milliseconds.into())).ok()
    }
}

/// The unread part of a text, and what has been found so far.
struct Scanner<'a> {
    rest: &'a str,
    fields: Fields,
}

impl<'a> Scanner<'a> {
    fn count_digits(&self) -> usize {
        self.rest.bytes().take_while(u8::is_ascii_digit).count()
    }

    fn take(&mut self, bytes: usize) -> &'a str {
        let (taken, rest) = self.rest.split_at(bytes);
        self.rest = rest;
        taken
    }

    fn number(&mut self, max_digits: usize) -> Option<i32> {
        self.take(self.count_digits().min(max_digits)).parse().ok()
    }

    fn word(&mut self) -> &'a str {
        self.take(self.rest.bytes().take_while(u8::is_ascii_alphabetic).count())
    }

    /// Skips one of `marks` if a digit follows it.
    fn mark(&mut self, marks: &[u8]) -> Option<u8> {
        let &[mark, b'0'..=b'9', ..] = self.rest.as_bytes() else { return None };
        marks.contains(&mark).then(|| self.take(1).as_bytes()[0])
    }

    /// Reads `8:15`, `08.15.30`, `081530`, `08:15:30,250` and the like.
    fn time_of_day(&mut self) -> Option<()> {
        let is_compact = self.count_digits() > 2;
        if matches!(self.count_digits(), 3 | 5) {
            return None;
        }
        self.fields.hour = self.number(2)?;
        let mark = if is_compact { None } else { Some(self.mark(b":.-_ ")?) };
        self.fields.minute = self.number(2)?;
        let has_seconds = match mark {
            Some(mark) => self.mark(&[mark]).is_some(),
            None => self.count_digits() > 0,
        };
        if has_seconds {
            self.fields.second = self.number(2)?;
            if self.mark(b".,:").is_some() || is_compact {
                self.fraction();
            }
        }
        (self.count_digits() == 0).then_some(())
    }

    fn fraction(&mut self) {
        let digits = self.take(self.count_digits()).bytes().chain([b'0'; 3]);
        self.fields.millisecond = digits.take(3).fold(0, |number, digit| number * 10 + i32::from(digit - b'0'));
    }

    /// Reads `+1`, `+0100` or `-03:30`.
    fn offset(&mut self) -> Option<()> {
        let sign = if self.mark(b"+-")? == b'-' { -1 } else { 1 };
        let hours = self.number(if self.count_digits() == 3 { 1 } else { 2 })?;
        self.mark(b":");
        let minutes = self.number(2).unwrap_or(0);
        self.fields.offset = Some(sign * (hours * 60 + minutes) * 60);
        (hours <= 14 && minutes < 60).then_some(())
    }

    /// Reads a month, a weekday, `AM`, `PM` or a zone.
    fn name(&mut self, allows_unknown_zone: bool) -> Option<()> {
        let word = self.word();
        let is_short_for = |name: &&str| {
            word.len() >= 3 && name.get(..word.len()).is_some_and(|start| start.eq_ignore_ascii_case(word))
        };
        if let Some(index) = MONTHS.iter().position(is_short_for) {
            self.fields.month = index as i32 + 1;
        } else if is_one_of(word, &["am", "pm"]) {
            self.fields.is_afternoon = Some(word.eq_ignore_ascii_case("pm"));
        } else if let Some((_, hours)) = ZONES.iter().find(|(name, _)| name.eq_ignore_ascii_case(word)) {
            self.fields.offset.get_or_insert(hours * 3600);
        } else if !WEEKDAYS.iter().any(is_short_for) && !is_one_of(word, FILLERS) {
            let is_zone = (3..=5).contains(&word.len()) && word.bytes().all(|byte| byte.is_ascii_uppercase());
            self.fields.has_unknown_zone = true;
            return (is_zone && allows_unknown_zone).then_some(());
        }
        Some(())
    }
}

/// Reads a time whose spelling has only one meaning.
pub(super) fn recognize(text: &str) -> Result<Fields, SpellingError> {
    // JavaScript and RFC 2822 can end a time with the zone's name in parentheses.
    let text = text.split_once(" (").map_or(text, |(time, _)| time);
    let mut scanner = Scanner { rest: text, fields: Fields::default() };
    let date = scan(&mut scanner).ok_or(SpellingError::Unreadable)?;
    let mut fields = scanner.fields;
    (fields.year, fields.month, fields.day) = order_date(&date, fields.month)?;
    Ok(fields)
}

/// A number in a date.
#[derive(Clone, Copy)]
struct DatePart {
    value: i32,
    is_year: bool,
    follows_point: bool,
}

/// Reads everything but the numbers of the date into the scanner's fields, and returns those numbers.
fn scan(scanner: &mut Scanner<'_>) -> Option<Vec<DatePart>> {
    let text = scanner.rest;
    let mut date = Vec::new();
    let mut has_time = false;
    while let Some(next) = scanner.rest.chars().next() {
        let before = &text[..text.len() - scanner.rest.len()];
        let has_date = date.len() + usize::from(scanner.fields.month > 0) >= 3;
        let digits = scanner.count_digits();
        let is_hour = digits <= 2 && scanner.rest[digits..].starts_with(':') && !before.ends_with(':');
        let is_signed = matches!(scanner.rest.as_bytes(), [b'+' | b'-', b'0'..=b'9', ..]);
        if digits > 0 && !has_time && (has_date || is_hour) {
            scanner.time_of_day()?;
            has_time = true;
        } else if digits > 0 {
            let widths: &[usize] = match digits {
                8.. => &[4, 2, 2],
                1 | 2 | 4 => &[digits],
                _ => return None,
            };
            let follows_point = before.trim_end().ends_with('.');
            for width in widths {
                date.push(DatePart { value: scanner.number(*width)?, is_year: *width == 4, follows_point });
            }
        } else if next.is_ascii_alphabetic() {
            scanner.name(has_time)?;
        } else if is_signed && has_time && (has_date || !before.ends_with(|char: char| char.is_ascii_alphanumeric())) {
            scanner.offset()?;
        } else if next.is_ascii() || matches!(next, '年' | '月' | '日' | '\u{a0}' | '\u{202f}') {
            scanner.take(next.len_utf8());
        } else {
            // It may be the word for "afternoon", or a minus sign.
            return None;
        }
    }
    Some(date)
}

/// Returns year, month and day. `named_month` is 0 unless the text has the name of a month.
fn order_date(date: &[DatePart], named_month: i32) -> Result<(i32, i32, i32), SpellingError> {
    match (date, named_month) {
        ([year, day], 1..) | ([day, year], 1..) if year.is_year => Ok((year.value, named_month, day.value)),
        ([year, month, day], 0) if year.is_year => Ok((year.value, month.value, day.value)),
        // Dates with points have the day first wherever they are customary.
        ([day, month, year], 0)
            if year.is_year && (month.follows_point || day.value > 12 || day.value == month.value) =>
        {
            Ok((year.value, month.value, day.value))
        }
        ([month, day, year], 0) if year.is_year && day.value > 12 => Ok((year.value, month.value, day.value)),
        ([_, _], 1..) | ([_, _, _], 0) => Err(SpellingError::Ambiguous),
        _ => Err(SpellingError::Unreadable),
    }
}

/// The setting `timeFormat`, a pattern as for `strptime`.
#[derive(Debug)]
pub(super) struct Format(String);

impl Format {
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        let pattern = text.replace("%F", "%Y-%m-%d").replace("%T", "%H:%M:%S").replace(".%f", "");
        let directives: Vec<_> = pattern.split('%').skip(1).map(|rest| rest.chars().next().unwrap_or('%')).collect();
        if let Some(unknown) = directives.iter().find(|directive| !"YymbBdeHIMSfpaAzZ".contains(**directive)) {
            return Err(format!("`%{unknown}` is not one of %Y %y %m %b %d %H %I %M %S %f %p %a %z %Z %F %T"));
        }
        let has = |any: &str| directives.iter().any(|directive| any.contains(*directive));
        if !(has("Yy") && has("mbB") && has("de")) {
            return Err("must have a year, a month and a day, as in `%d/%m/%Y %H:%M:%S`".to_owned());
        }
        Ok(Self(pattern))
    }

    /// Returns `None` if the text has another format.
    pub(super) fn read(&self, text: &str) -> Option<Fields> {
        let mut scanner = Scanner { rest: text, fields: Fields::default() };
        let mut pattern = self.0.chars();
        while let Some(expected) = pattern.next() {
            match expected {
                '%' => read_directive(pattern.next()?, pattern.as_str(), &mut scanner)?,
                ' ' => scanner.rest = scanner.rest.trim_start(),
                _ => scanner.rest = scanner.rest.strip_prefix(expected)?,
            }
        }
        scanner.rest.is_empty().then_some(scanner.fields)
    }
}

fn read_directive(directive: char, following: &str, scanner: &mut Scanner<'_>) -> Option<()> {
    match directive {
        'Y' if scanner.count_digits() < 4 => return None,
        'Y' => scanner.fields.year = scanner.number(4)?,
        'y' => scanner.fields.year = scanner.number(2).map(|year| year + if year < 69 { 2000 } else { 1900 })?,
        'm' => scanner.fields.month = scanner.number(2)?,
        'd' | 'e' => scanner.fields.day = scanner.number(2)?,
        'H' | 'I' => scanner.fields.hour = scanner.number(2)?,
        'M' => scanner.fields.minute = scanner.number(2)?,
        'S' => {
            scanner.fields.second = scanner.number(2)?;
            if !following.starts_with(['.', ',']) && scanner.mark(b".,").is_some() {
                scanner.fraction();
            }
        }
        'f' => scanner.fraction(),
        'z' | 'Z' if scanner.rest.starts_with(['+', '-']) => scanner.offset()?,
        _ => scanner.name(matches!(directive, 'z' | 'Z'))?,
    }
    Some(())
}
