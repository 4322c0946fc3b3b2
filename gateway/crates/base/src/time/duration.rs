//! Durations as users write them in rules and commands, such as `90s` or `1h30m`.

use jiff::{Span, SpanRelativeTo};

use super::timestamps::DAY_MS;
use crate::text::shorten;

const MAX_DAYS: i64 = 400;
const UNITS: [(i64, &str); 5] = [(DAY_MS, "d"), (3_600_000, "h"), (60_000, "m"), (1_000, "s"), (1, "ms")];

/// Parses a positive duration into milliseconds. A day has 24 hours.
pub fn parse_ms(text: &str) -> Result<i64, String> {
    let span: Result<Span, _> = text.trim().parse();
    let Ok(duration) = span.and_then(|span| span.to_duration(SpanRelativeTo::days_are_24_hours())) else {
        return Err(format!(
            "{:?} is not a duration; write a number and one of the units ms, s, m, h and d, as in \"90s\" or \"1h30m\"",
            shorten(text, 40)
        ));
    };
    match i64::try_from(duration.as_millis()) {
        Ok(milliseconds) if (1..=MAX_DAYS * DAY_MS).contains(&milliseconds) => Ok(milliseconds),
        _ => Err(format!("must be a duration from 1ms to {MAX_DAYS}d")),
    }
}

/// The inverse of [`parse_ms`].
pub fn format_ms(milliseconds: i64) -> String {
    let mut text = String::new();
    let mut rest = milliseconds;
    for (unit_ms, name) in UNITS {
        if rest >= unit_ms {
            text += &format!("{}{name}", rest / unit_ms);
            rest %= unit_ms;
        }
    }
    if text.is_empty() { "0s".to_owned() } else { text }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_are_parsed_and_formatted() {
        for (text, milliseconds) in [("500ms", 500), ("2m", 120_000), ("1h30m", 5_400_000), ("400d", 400 * DAY_MS)] {
            assert_eq!(parse_ms(text), Ok(milliseconds));
            assert_eq!(format_ms(milliseconds), text);
        }
        assert_eq!(parse_ms("1.5h"), parse_ms("90 minutes"));
    }

    #[test]
    fn errors_name_the_units_or_the_range() {
        for text in ["", "2", "2x", "1 month", "99999999999999999999s"] {
            assert!(parse_ms(text).is_err_and(|reason| reason.contains("ms, s, m, h and d")), "{text}");
        }
        for text in ["0s", "-2m", "401d", "1us"] {
            assert!(parse_ms(text).is_err_and(|reason| reason.contains("1ms to 400d")), "{text}");
        }
    }
}
