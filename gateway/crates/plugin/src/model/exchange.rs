//! The text form of what happens on a driver's connection, with one line per event. An input shows its last frames in
//! it, and `tidegate plugin try` replays it.
//!
//! Equipment chooses the bytes, so they are written as text only if they are printable ASCII, tabs and line breaks.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use bytes::Bytes;
use serde::{Serialize, Serializer};
use serde_json::{Deserializer, Value, json};
use tidegate_base::json;
use tidegate_base::time::timestamps;

use crate::DeviceValue;

const MAX_WAIT: Duration = Duration::from_secs(366 * 86_400);

/// A line of an exchange. In JSON, it is a string.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ExchangeLine {
    /// When it was recorded, in ms since the epoch.
    pub time_ms: Option<i64>,
    /// What happened.
    pub entry: ExchangeEntry,
}

/// What happens on a connection.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ExchangeEntry {
    /// `opened tcp` or `opened serial 9600`
    Opened {
        /// `None` for TCP.
        baud: Option<u32>,
    },
    /// `> 01 03` or `> "READ\n"`
    Sent(Bytes),
    /// `< 01 03` or `< "21.5\n"`
    Received(Bytes),
    /// `set oven target 22`
    Set {
        /// The external id of the device.
        device: String,
        /// The name of the value.
        name: String,
        /// `None` for a button.
        value: Option<DeviceValue>,
    },
    /// `query {"unit": 1}`, with valid JSON text.
    Query(String),
    /// `wait 5`
    Wait(Duration),
    /// `closed`
    Closed,
}

impl fmt::Display for ExchangeLine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(time_ms) = self.time_ms {
            write!(f, "{} ", timestamps::format_ms(time_ms))?;
        }
        self.entry.fmt(f)
    }
}

impl Serialize for ExchangeLine {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl fmt::Display for ExchangeEntry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Opened { baud: None } => f.write_str("opened tcp"),
            Self::Opened { baud: Some(baud) } => write!(f, "opened serial {baud}"),
            Self::Sent(bytes) => write!(f, "> {}", format_bytes(bytes)),
            Self::Received(bytes) => write!(f, "< {}", format_bytes(bytes)),
            Self::Set { device, name, value } => {
                write!(f, "set {} {}", json!(device), json!(name))?;
                value.iter().try_for_each(|value| write!(f, " {}", json!(value)))
            }
            Self::Query(request) => {
                let mut line = Vec::new();
                json::write_one_line(request.trim(), &mut line);
                write!(f, "query {}", String::from_utf8_lossy(&line))
            }
            Self::Wait(time) => write!(f, "wait {}", time.as_secs_f64()),
            Self::Closed => f.write_str("closed"),
        }
    }
}

/// Returns the bytes as text, unless they are binary data.
pub fn printable_text(bytes: &[u8]) -> Option<&str> {
    let is_printable = bytes.iter().all(|byte| matches!(byte, b' '..=b'~' | b'\t' | b'\r' | b'\n'));
    str::from_utf8(bytes).ok().filter(|_| is_printable)
}

/// A string in quotes, or hexadecimal bytes.
pub fn format_bytes(bytes: &[u8]) -> String {
    match printable_text(bytes) {
        Some(text) => json!(text).to_string(),
        None => bytes.iter().map(|byte| format!("{byte:02x}")).collect::<Vec<_>>().join(" "),
    }
}

impl FromStr for ExchangeLine {
    type Err = String;

    fn from_str(line: &str) -> Result<Self, String> {
        let (first, rest) = split_word(line.trim());
        match timestamps::parse(first) {
            Ok(time_ms) => Ok(Self { time_ms: Some(time_ms), entry: parse_entry(rest)? }),
            Err(_) => Ok(Self { time_ms: None, entry: parse_entry(line.trim())? }),
        }
    }
}

fn parse_entry(text: &str) -> Result<ExchangeEntry, String> {
    let (keyword, rest) = if text.starts_with(['<', '>']) { text.split_at(1) } else { split_word(text) };
    match keyword.to_ascii_lowercase().as_str() {
        ">" => parse_bytes(rest).map(ExchangeEntry::Sent),
        "<" => parse_bytes(rest).map(ExchangeEntry::Received),
        "opened" => parse_opened(rest).ok_or_else(|| "expected `opened tcp` or `opened serial 9600`".to_owned()),
        "set" => parse_set(rest).ok_or_else(|| "expected `set DEVICE NAME VALUE`; quote what has spaces".to_owned()),
        "query" => match serde_json::from_str::<Value>(rest) {
            Ok(_) => Ok(ExchangeEntry::Query(rest.to_owned())),
            Err(error) => Err(format!("a query must be JSON: {error}")),
        },
        "wait" => parse_wait(rest).ok_or_else(|| "expected seconds up to a year, as in `wait 0.5`".to_owned()),
        "closed" if rest.is_empty() => Ok(ExchangeEntry::Closed),
        _ => Err("expected `> BYTES` (sent), `< BYTES` (received), wait, set, query, opened or closed, optionally \
                  after a time such as 2026-12-30T08:00:00.000Z"
            .to_owned()),
    }
}

fn split_word(text: &str) -> (&str, &str) {
    text.split_once(char::is_whitespace).map_or((text, ""), |(word, rest)| (word, rest.trim_start()))
}

fn parse_opened(link: &str) -> Option<ExchangeEntry> {
    let baud = match split_word(&link.to_ascii_lowercase()) {
        ("tcp", "") => None,
        ("serial", baud) => Some(baud.parse().ok().filter(|baud| *baud > 0)?),
        _ => return None,
    };
    Some(ExchangeEntry::Opened { baud })
}

fn parse_wait(seconds: &str) -> Option<ExchangeEntry> {
    let time = Duration::try_from_secs_f64(seconds.parse().ok()?).ok()?;
    (time <= MAX_WAIT).then_some(ExchangeEntry::Wait(time))
}

fn parse_set(text: &str) -> Option<ExchangeEntry> {
    let (device, rest) = split_name(text)?;
    let (name, rest) = split_name(rest)?;
    let value = match rest {
        "" => None,
        "on" | "off" => Some(DeviceValue::OnOff(rest == "on")),
        _ => {
            let (word, _) = split_name(rest).filter(|(_, excess)| excess.is_empty())?;
            Some(serde_json::from_str(rest).unwrap_or_else(|_| DeviceValue::Text(word.into())))
        }
    };
    Some(ExchangeEntry::Set { device, name, value })
}

/// Splits off a word or a string in quotes.
fn split_name(text: &str) -> Option<(String, &str)> {
    if !text.starts_with('"') {
        let (word, rest) = split_word(text);
        return (!word.is_empty()).then(|| (word.to_owned(), rest));
    }
    let mut strings = Deserializer::from_str(text).into_iter();
    let name = strings.next()?.ok()?;
    Some((name, text[strings.byte_offset()..].trim_start()))
}

fn parse_bytes(text: &str) -> Result<Bytes, String> {
    let bytes = serde_json::from_str::<String>(text).map(Bytes::from).or_else(|_| parse_hex(text));
    let expected = r#"expected hexadecimal bytes such as 01 ff, or a JSON string such as "READ\r\n""#;
    bytes.ok().filter(|bytes| !bytes.is_empty()).ok_or_else(|| expected.to_owned())
}

/// Accepts `0x` before the bytes, and spaces or colons between them, as device manuals print them.
pub fn parse_hex(text: &str) -> Result<Bytes, &'static str> {
    const EXPECTED: &str = "expected pairs of hexadecimal digits, such as 01ff";
    let mut bytes = Vec::new();
    for group in text.split(|char: char| char.is_whitespace() || char == ':') {
        for pair in group.strip_prefix("0x").unwrap_or(group).as_bytes().chunks(2) {
            let digit = |index: usize| pair.get(index).and_then(|byte| char::from(*byte).to_digit(16)).ok_or(EXPECTED);
            bytes.push((digit(0)? * 16 + digit(1)?) as u8);
        }
    }
    Ok(bytes.into())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    #[test]
    fn typed_lines_are_read_and_written_back() {
        for (typed, written) in [
            ("2026-12-30T02:00:00.012+01:00\t<0x01AF\r", "2026-12-30T01:00:00.012Z < 01 af"),
            ("  > 41 22 0d 0a", r#"> "A\"\r\n""#),
            (r#"< "\u001b[2J°""#, "< 1b 5b 32 4a c2 b0"),
            ("Opened  TCP", "opened tcp"),
            ("opened serial 9600", "opened serial 9600"),
            ("set 7 target -2.5", r#"set "7" "target" -2.5"#),
            (r#"set "big\noven"  fan on"#, r#"set "big\noven" "fan" true"#),
            ("set oven mode eco", r#"set "oven" "mode" "eco""#),
            (r#"set oven mode "1""#, r#"set "oven" "mode" "1""#),
            ("set oven restart", r#"set "oven" "restart""#),
            ("query {\"a\":\n1.50}", r#"query {"a":1.50}"#),
            ("wait .5", "wait 0.5"),
            ("closed", "closed"),
        ] {
            for text in [typed, written] {
                assert_eq!(text.parse::<ExchangeLine>().unwrap().to_string(), written);
            }
        }
    }

    #[test]
    fn mistakes_are_explained() {
        for (lines, reason) in [
            (&["01 03", "12:00 > 01", "é", "closed now"][..], "`> BYTES`"),
            (&[">", "> READ", "< 1 3", "< \"open", "< \"\""], "hexadecimal"),
            (&["wait", "wait -1", "wait NaN", "wait 1e18", "wait 0,5"], "seconds"),
            (&["set oven", "set \"oven a 1", "set oven mode very hot"], "DEVICE NAME VALUE"),
            (&["opened", "opened serial", "opened serial 0"], "opened tcp"),
            (&["query {"], "must be JSON"),
        ] {
            for line in lines {
                assert!(line.parse::<ExchangeLine>().unwrap_err().contains(reason), "{line}");
            }
        }
    }

    #[test]
    fn hex_is_parsed_with_common_separators() {
        for text in ["01aF", "0x01af", "01 af", "01:AF", " 0x01 0xaf\n"] {
            assert_eq!(parse_hex(text), Ok(Bytes::from_static(&[0x01, 0xaf])), "{text}");
        }
        assert_eq!(parse_hex(""), Ok(Bytes::new()));
        for text in ["1", "1 2", "0g", "+1", "é"] {
            assert!(parse_hex(text).is_err(), "{text}");
        }
    }
}
