//! Parses and formats timestamps as Cumulocity clients write them. Internally, a time is milliseconds since 1970.

use std::borrow::Cow;

use jiff::Timestamp;
use jiff::civil::Time;
use jiff::fmt::temporal::{DateTimePrinter, Pieces, PiecesOffset};
use jiff::tz::{Offset, TimeZone};

/// The length of an hour.
pub const HOUR_MS: i64 = 3_600_000;
/// The length of a day.
pub const DAY_MS: i64 = 24 * HOUR_MS;

/// Why a text is not a valid timestamp.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TimeError {
    /// The text is not ISO 8601, or lacks a required time zone.
    #[error("must be a date and time with a zone in ISO 8601, such as 2021-09-03T12:29:01.664Z")]
    Syntax,
    /// The time is outside the supported years.
    #[error("must be in the years 1970 to 2261")]
    Range,
}

/// 2262-01-01T00:00:00Z. Later times overflow the nanosecond timestamps of many clients.
pub const END_MS: i64 = 9_214_646_400_000;
const MAX_TEXT_BYTES: usize = 64;
const PRINTER: DateTimePrinter = DateTimePrinter::new().precision(Some(3));
const WRITE_SUCCEEDS: &str = "invariant: writing to memory succeeds";
const IS_ASCII: &str = "invariant: a time is ASCII";

/// Parses an ISO 8601 date and time with `Z` or an offset (`+02:00`, `+0200`, `+02`), truncated to milliseconds.
///
/// # Errors
/// See [`TimeError`].
pub fn parse(text: &str) -> Result<i64, TimeError> {
    // The parser would accept, and ignore, RFC 9557 annotations in brackets.
    if text.len() > MAX_TEXT_BYTES || text.contains('[') {
        return Err(TimeError::Syntax);
    }
    to_checked_ms(text.parse().map_err(|_| TimeError::Syntax)?)
}

/// Parses the time of an object, which may be incomplete. Omitted parts default to the start of the period, and the
/// zone to UTC. Also returns the normalized text that other clients see, with milliseconds and the client's offset.
///
/// # Errors
/// See [`TimeError`].
pub fn parse_partial(text: &str) -> Result<(i64, Cow<'_, str>), TimeError> {
    if is_canonical(text) {
        return Ok((parse(text)?, Cow::Borrowed(text)));
    }
    if text.len() > MAX_TEXT_BYTES || text.contains('[') {
        return Err(TimeError::Syntax);
    }
    let first_day = match text.len() {
        4 => "-01-01",
        7 => "-01",
        _ => "",
    };
    let completed = format!("{text}{first_day}");
    let pieces = Pieces::parse(&completed).map_err(|_| TimeError::Syntax)?;
    let local = pieces.date().to_datetime(pieces.time().unwrap_or(Time::midnight()));
    let offset = match pieces.offset() {
        Some(PiecesOffset::Numeric(offset)) => Some(offset.offset()),
        _ => None,
    };
    let time = offset.unwrap_or(Offset::UTC).to_timestamp(local).map_err(|_| TimeError::Range)?;
    let ms = to_checked_ms(time)?;
    let normalized = match offset {
        Some(offset) => {
            let mut formatted = Vec::new();
            PRINTER.print_timestamp_with_offset(&time, offset, &mut formatted).expect(WRITE_SUCCEEDS);
            String::from_utf8(formatted).expect(IS_ASCII)
        }
        None => self::format_ms(ms),
    };
    Ok((ms, Cow::Owned(normalized)))
}

/// Whether `text` looks like `2021-09-03T12:29:01.664Z` or `2021-09-03T12:29:01.664+02:00`, the formats that most
/// clients use.
fn is_canonical(text: &str) -> bool {
    let text = text.as_bytes();
    text.get(10) == Some(&b'T')
        && text.get(19) == Some(&b'.')
        && match text.len() {
            24 => text[23] == b'Z',
            29 => matches!(text[23], b'+' | b'-') && text[26] == b':',
            _ => false,
        }
}

/// Parses a query parameter: either a date, meaning midnight UTC, or a time that [`parse`] accepts. Fields may have a
/// single digit. A space before the offset is read as a `+` that was not URL-encoded.
///
/// # Errors
/// See [`TimeError`].
pub fn parse_parameter(text: &str) -> Result<i64, TimeError> {
    const DATE_LEN: usize = "2021-09-03".len();
    if text.len() > MAX_TEXT_BYTES {
        return Err(TimeError::Syntax);
    }
    let mut padded = pad_single_digits(text);
    if padded.len() == DATE_LEN {
        padded.push_str("T00:00:00Z");
    } else if let Some(space) = padded.rfind(' ').filter(|index| *index > DATE_LEN) {
        padded.replace_range(space..=space, "+");
    }
    parse(&padded)
}

/// Pads each single-digit number with a zero, except in a fraction.
pub(crate) fn pad_single_digits(text: &str) -> String {
    let mut padded = String::with_capacity(text.len() + 5);
    let mut previous = None;
    let mut chars = text.chars().peekable();
    while let Some(char) = chars.next() {
        let is_digit = |char: Option<char>| char.is_some_and(|char| char.is_ascii_digit());
        if is_digit(Some(char)) && !is_digit(previous) && previous != Some('.') && !is_digit(chars.peek().copied()) {
            padded.push('0');
        }
        padded.push(char);
        previous = Some(char);
    }
    padded
}

fn to_checked_ms(time: Timestamp) -> Result<i64, TimeError> {
    let ms = time.as_millisecond();
    if time < Timestamp::UNIX_EPOCH || ms >= END_MS {
        return Err(TimeError::Range);
    }
    Ok(ms)
}

/// Appends `ms` in the format `2021-09-03T12:29:01.664Z`, clamped to the years 1970 to 2261.
pub fn write(ms: i64, out: &mut Vec<u8>) {
    let time = Timestamp::from_millisecond(ms.clamp(0, END_MS - 1)).expect("invariant: the range lies within jiff's");
    PRINTER.print_timestamp(&time, out).expect(WRITE_SUCCEEDS);
}

/// Returns the text of [`write_local`].
#[must_use]
pub fn format_local(ms: i64, zone: &TimeZone) -> String {
    let mut text = Vec::new();
    write_local(ms, zone, &mut text);
    String::from_utf8_lossy(&text).into_owned()
}

/// Appends `ms` with the offset of a zone, as in `2021-09-03T14:29:01.664+02:00`, or with `Z` if that is zero.
pub fn write_local(ms: i64, zone: &TimeZone, out: &mut Vec<u8>) {
    let time = Timestamp::from_millisecond(ms).unwrap_or_default();
    let offset = zone.to_offset(time);
    if offset == Offset::UTC {
        PRINTER.print_timestamp(&time, out).expect(WRITE_SUCCEEDS);
    } else {
        PRINTER.print_timestamp_with_offset(&time, offset, out).expect(WRITE_SUCCEEDS);
    }
}

/// Like [`write()`], but returns a string.
#[must_use]
pub fn format_ms(ms: i64) -> String {
    let mut out = Vec::with_capacity("2021-09-03T12:29:01.664Z".len());
    write(ms, &mut out);
    String::from_utf8(out).expect(IS_ASCII)
}

/// Formats a duration in its two largest units, such as `3 h 12 min`.
#[must_use]
pub fn format_duration(seconds: u64) -> String {
    const UNITS: [(u64, &str); 4] = [(86_400, "d"), (3_600, "h"), (60, "min"), (1, "s")];
    let index = UNITS.iter().position(|(unit, _)| seconds >= *unit).unwrap_or(UNITS.len() - 1);
    let (unit, name) = UNITS[index];
    match UNITS.get(index + 1) {
        Some((next, next_name)) if seconds % unit >= *next => {
            format!("{} {name} {} {next_name}", seconds / unit, seconds % unit / next)
        }
        _ => format!("{} {name}", seconds / unit),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use proptest::prelude::*;

    use super::*;

    #[test]
    fn parses_common_client_formats() {
        for text in [
            "2021-09-03T12:29:01.664Z",
            "2021-09-03T14:29:01.664+02:00",
            "2021-09-03T14:29:01.664+0200",
            "2021-09-03T14:29:01.664+02",
            "2021-09-03T07:59:01.664-04:30",
            "2021-09-03T12:29:01.664999999Z",
            "2021-09-03T12:29:01.664000+00:00",
        ] {
            assert_eq!(parse(text), Ok(1_630_672_141_664), "{text}");
        }
        assert_eq!(parse("2021-09-03T12:29:01Z"), Ok(1_630_672_141_000));
        assert_eq!(parse("2021-09-03T12:29Z"), Ok(1_630_672_140_000));
    }

    #[test]
    fn rejects_invalid_times() {
        for text in [
            "",
            "now",
            "2021-09-03",
            "2021-09-03T12:29:01.664",
            "2021-13-03T12:29:01Z",
            "2021-09-03T25:29:01Z",
            "2021-09-03T12:29:01Z ",
            "2021-09-03T12:29:01Z[Europe/Berlin]",
            "1630672141664",
        ] {
            assert_eq!(parse(text), Err(TimeError::Syntax), "{text}");
        }
        assert_eq!(parse(&format!("2021-09-03T12:29:01.{}Z", "0".repeat(99))), Err(TimeError::Syntax));
    }

    #[test]
    fn years_are_limited() {
        assert_eq!(parse("1970-01-01T00:00:00Z"), Ok(0));
        assert_eq!(parse("1969-12-31T23:59:59.9999Z"), Err(TimeError::Range));
        assert_eq!(parse("2261-12-31T23:59:59.999Z"), Ok(END_MS - 1));
        assert_eq!(parse("2262-01-01T00:00:00Z"), Err(TimeError::Range));
        assert_eq!(parse("9999-01-01T00:00:00Z"), Err(TimeError::Range));
    }

    #[test]
    fn omitted_parts_default_to_the_start() {
        for (text, expected) in [
            ("2021", "2021-01-01T00:00:00.000Z"),
            ("2021-09", "2021-09-01T00:00:00.000Z"),
            ("2021-09-03", "2021-09-03T00:00:00.000Z"),
            ("2021-09-03T12", "2021-09-03T12:00:00.000Z"),
            ("2021-09-03T12:29", "2021-09-03T12:29:00.000Z"),
            ("2021-09-03T12:29:01", "2021-09-03T12:29:01.000Z"),
            ("2021-09-03T12:29:01.6", "2021-09-03T12:29:01.600Z"),
            ("2021-09-03T12:29:01.664999Z", "2021-09-03T12:29:01.664Z"),
            ("2021-09-03T14:29:01+02", "2021-09-03T14:29:01.000+02:00"),
            ("2021-09-03T14:29:01.664+0200", "2021-09-03T14:29:01.664+02:00"),
            ("2021-09-03T14:29:01.664+02:00", "2021-09-03T14:29:01.664+02:00"),
            ("2021-09-03T12:29:01.664Z", "2021-09-03T12:29:01.664Z"),
        ] {
            let (ms, normalized) = parse_partial(text).unwrap();
            assert_eq!((&*normalized, Ok(ms)), (expected, parse(expected)), "{text}");
        }
        for text in ["", "now", "20", "2021-13", "2021-09-03T25", "2021-09-03T12:29:01.664+2:000", "1630672141664"] {
            assert_eq!(parse_partial(text), Err(TimeError::Syntax), "{text}");
        }
        assert_eq!(parse_partial("1969"), Err(TimeError::Range));
        assert_eq!(parse_partial("9999-12-31T23:59:59-23:59"), Err(TimeError::Range));
    }

    #[test]
    fn query_parameters_accept_dates() {
        assert_eq!(parse_parameter("2021-09-03"), Ok(1_630_627_200_000));
        assert_eq!(parse_parameter("2021-9-3"), Ok(1_630_627_200_000));
        assert_eq!(parse_parameter("2021-09-03T12:29:01.664Z"), Ok(1_630_672_141_664));
        assert_eq!(parse_parameter("2021-9-3T1:0:0Z"), parse("2021-09-03T01:00:00Z"));
        assert_eq!(parse_parameter("2021-09-03T12:29:01.5Z"), Ok(1_630_672_141_500));
        assert_eq!(parse_parameter("2021-09-03T12:29:01 01:00"), parse("2021-09-03T12:29:01+01:00"));
        for text in ["", "2021-02-30", "2021-01", "yesterday", "1630672141664", "2021-09-03T12:29:01"] {
            assert_eq!(parse_parameter(text), Err(TimeError::Syntax), "{text}");
        }
        assert_eq!(parse_parameter("1969-09-03"), Err(TimeError::Range));
    }

    #[test]
    fn output_always_has_milliseconds() {
        assert_eq!(format_ms(1_630_672_141_664), "2021-09-03T12:29:01.664Z");
        assert_eq!(format_ms(1_630_672_141_000), "2021-09-03T12:29:01.000Z");
        assert_eq!(format_ms(-1), "1970-01-01T00:00:00.000Z");
        assert_eq!(format_ms(i64::MAX), "2261-12-31T23:59:59.999Z");
    }

    proptest! {
        #[test]
        fn times_round_trip(ms in 0..END_MS) {
            prop_assert_eq!(parse(&format_ms(ms)), Ok(ms));
            prop_assert_eq!(parse_parameter(&format_ms(ms)), Ok(ms));
        }
    }

    #[test]
    fn duration_uses_its_two_largest_units() {
        for (seconds, text) in [
            (0, "0 s"),
            (59, "59 s"),
            (60, "1 min"),
            (61, "1 min 1 s"),
            (11_520, "3 h 12 min"),
            (7_259, "2 h"),
            (90_000, "1 d 1 h"),
            (86_400 * 400, "400 d"),
        ] {
            assert_eq!(format_duration(seconds), text);
        }
    }
}
