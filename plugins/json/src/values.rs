//! The settings that turn text and on/off values into numbers, and the notices about values that stay text.

use std::borrow::Cow;
use std::collections::BTreeMap;

use readings::no_value::is_unavailable;
use readings::number::{self, DecimalSeparator, Number, NumberError};
use readings::settings::Settings;
use readings::text::{boolean, excerpt, is_no_reading, is_one_of, push_number};
use readings::units;

/// Each text in a payload is compared with all states.
const MAX_STATES: usize = 64;
/// A field whose name ends in one of these words is never a reading, even if its text looks like a number.
const IDENTIFIERS: &[&str] = &[
    "id",
    "unit",
    "name",
    "type",
    "model",
    "version",
    "serial",
    "sn",
    "uid",
    "uuid",
    "eui",
    "mac",
    "ip",
    "addr",
    "address",
    "ssid",
    "bssid",
    "firmware",
    "fw",
    "ver",
    "timestamp",
    "date",
];
/// A field whose name ends in one of these words describes the device, unless its text is a number or on/off.
const DESCRIPTIONS: &[&str] = &[
    "time",
    "uptime",
    "src",
    "dst",
    "source",
    "method",
    "topic",
    "host",
    "hostname",
    "manufacturer",
    "brand",
    "description",
    "label",
    "location",
    "device",
    "sensor",
    "meter",
    "protocol",
    "mic",
    "units",
];
/// Digits in quotes are often a code if the field's name ends in one of these words.
const CODES: &[&str] = &[
    "code", "pin", "key", "token", "card", "badge", "tag", "rfid", "barcode", "imei", "imsi", "iccid", "phone", "zip",
    "number", "no", "color", "colour", "revision", "build", "sw", "hw", "software", "hardware",
];
/// A longer run of digits in quotes is more likely an id or a time than a reading.
const MAX_QUOTED_DIGITS: usize = 12;
/// A duration has fewer whole digits than a date such as `20260304`, or a Unix time.
const MAX_DURATION_DIGITS: usize = 7;

/// Why a value does not become a series.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LeftOut {
    /// The text is a time or an identifier. This needs no notice.
    NotAReading,
    /// The device says that it has no value. This needs no notice either.
    Unavailable,
    /// An empty text or `none`. It says the same of a number, but a text value can have it as a state.
    Blank,
    OnOff,
    Quoted,
    WithUnit,
    Ambiguous,
    NotFinite,
    Text,
}

impl LeftOut {
    /// The start of the notice's subject.
    pub(crate) fn subject(self) -> &'static str {
        match self {
            Self::OnOff => "boolean",
            Self::NotAReading | Self::Unavailable | Self::Blank | Self::Text => "text",
            Self::Quoted | Self::WithUnit | Self::Ambiguous | Self::NotFinite => "number",
        }
    }

    /// Says what `text` is, and which setting reads it.
    pub(crate) fn explain(self, text: &str) -> String {
        let explanation = match self {
            Self::OnOff => "is an on/off value; set `booleans` to true to read it as 1 or 0",
            Self::Quoted => "is in quotes and may be an id; set `numericStrings` to true to read it as a number",
            Self::WithUnit => "may be a number with a unit; set `numbersWithUnits` to true to read it",
            Self::Ambiguous => "has a comma for decimals or for thousands; set `decimalSeparator` to `,` or `.`",
            Self::NotFinite => "is not a finite number; check the sensor",
            Self::NotAReading | Self::Unavailable | Self::Blank | Self::Text => {
                "is text; give it a number in `states`, or list the name in `events`"
            }
        };
        [&excerpt(text), " ", explanation, ", or add the name to `exclude`"].concat()
    }

    /// Whether a value whose name ends in `word` is a reading, and not a time or a description of the device.
    pub(crate) fn is_reading(self, word: &str) -> bool {
        match self {
            Self::NotAReading => false,
            Self::Text => !is_one_of(word, IDENTIFIERS) && !is_one_of(word, DESCRIPTIONS),
            _ => !is_one_of(word, IDENTIFIERS),
        }
    }
}

/// Reads the values that are not JSON numbers.
#[derive(Debug)]
pub(crate) struct ValueReader {
    booleans: bool,
    /// Without these two settings, only the texts that have no other likely meaning are read.
    pub(crate) numeric_strings: Option<bool>,
    numbers_with_units: Option<bool>,
    pub(crate) separator: DecimalSeparator,
    /// Each text with its number as JSON.
    states: Vec<(String, String)>,
}

impl ValueReader {
    /// A device family reads on/off values and the states of covers and locks by default.
    pub(crate) fn parse(settings: &Settings, has_family: bool) -> Result<Self, String> {
        let booleans = settings.flag("booleans")?.unwrap_or(has_family);
        let mut states = settings.read("states", parse_states)?.unwrap_or_default();
        if has_family && booleans {
            states.extend(["open", "lock", "locked"].map(|text| (text.to_owned(), "1".to_owned())));
            states.extend(["close", "closed", "unlock", "unlocked"].map(|text| (text.to_owned(), "0".to_owned())));
        }
        Ok(Self {
            booleans,
            numeric_strings: settings.flag("numericStrings")?,
            numbers_with_units: settings.flag("numbersWithUnits")?,
            separator: settings.text("decimalSeparator", DecimalSeparator::parse)?.unwrap_or_default(),
            states,
        })
    }

    /// Whether a string in the field `key` gives neither a series nor a notice. Most payloads have an id or a unit, and
    /// this spares them the other checks.
    pub(crate) fn ignores_string(&self, key: &str) -> bool {
        !self.booleans && self.numeric_strings != Some(true) && self.states.is_empty() && is_identifier(key)
    }

    /// Whether a text becomes a series even where digits in quotes are known to be a state, as for a command's `"1"`.
    pub(crate) fn is_series_by_setting(&self, key: &str, text: &str, is_quoted: bool) -> bool {
        let is_by_default = is_quoted && self.numeric_strings.is_none() && self.state(text.trim_ascii()).is_none();
        self.read(key, text, is_quoted).is_ok() && (!is_by_default || boolean(text.trim_ascii()).is_some())
    }

    /// Whether `number`, which [`Self::read`] has made of `text`, is read only because no setting says otherwise.
    pub(crate) fn is_read_by_default(&self, text: &str, number: &Number<'_>, is_quoted: bool) -> bool {
        if number.unit.is_some() {
            return self.numbers_with_units.is_none();
        }
        let text = text.trim_ascii();
        is_quoted && self.numeric_strings.is_none() && self.state(text).is_none() && boolean(text).is_none()
    }

    fn state(&self, text: &str) -> Option<&str> {
        self.states.iter().find(|(state, _)| state.eq_ignore_ascii_case(text)).map(|(_, number)| number.as_str())
    }

    /// Reads the value of the field `key`.
    pub(crate) fn read<'a>(&'a self, key: &str, text: &'a str, is_quoted: bool) -> Result<Number<'a>, LeftOut> {
        let text = text.trim_ascii();
        let plain = |json| Ok(Number { json: Cow::Borrowed(json), unit: None });
        if let Some(number) = self.state(text) {
            return plain(number);
        }
        if let Some(is_on) = boolean(text) {
            let number = if is_on { "1" } else { "0" };
            return if self.booleans { plain(number) } else { Err(LeftOut::OnOff) };
        }
        if is_no_reading(text) {
            return Err(if is_unavailable(text) { LeftOut::Unavailable } else { LeftOut::Blank });
        }
        if looks_like_time(text) {
            return Err(LeftOut::NotAReading);
        }
        let is_identifier = is_identifier(key);
        if is_identifier && is_quoted && self.numeric_strings != Some(true) {
            return Err(LeftOut::NotAReading);
        }
        let may_be_plain = || !is_quoted || self.numeric_strings.unwrap_or_else(|| !may_be_code(key, text));
        let may_have_unit = |unit| self.numbers_with_units.unwrap_or_else(|| is_clear_unit(key, text, unit));
        match number::parse(text, self.separator) {
            Ok(number) => match number.unit {
                None if may_be_plain() => Ok(number),
                None => Err(LeftOut::Quoted),
                Some(unit) if !is_identifier && may_have_unit(unit) => Ok(number),
                Some(_) => Err(LeftOut::WithUnit),
            },
            Err(NumberError::Ambiguous) if may_be_plain() || self.numbers_with_units == Some(true) => {
                Err(LeftOut::Ambiguous)
            }
            Err(NumberError::Ambiguous) => Err(LeftOut::Quoted),
            Err(NumberError::NotFinite) => Err(LeftOut::NotFinite),
            Err(NumberError::NotANumber) => Err(LeftOut::Text),
        }
    }
}

fn parse_states(states: BTreeMap<String, f64>) -> Result<Vec<(String, String)>, String> {
    if states.len() > MAX_STATES {
        return Err(format!("has more than {MAX_STATES} entries"));
    }
    let convert = |(text, number): (String, f64)| {
        let mut json = String::new();
        push_number(number, &mut json);
        (text.trim_ascii().to_owned(), json)
    };
    Ok(states.into_iter().map(convert).collect())
}

/// Whether the text is like `2026-03-04` or `0T08:15:30`.
fn looks_like_time(text: &str) -> bool {
    let mut marks = text.bytes().take(16).filter(|byte| matches!(byte, b':' | b'-' | b'/'));
    text.starts_with(|char: char| char.is_ascii_digit()) && marks.nth(1).is_some()
}

/// Whether a number in quotes may be an id such as `007`, or a hexadecimal one such as `12E3`.
fn may_be_code(key: &str, text: &str) -> bool {
    let is_padded = matches!(text.as_bytes(), [b'0', b'0'..=b'9', ..]);
    let is_long_or_hexadecimal = text.len() > MAX_QUOTED_DIGITS || text.contains(['e', 'E']);
    let has_only_digits = text.bytes().all(|byte| byte.is_ascii_hexdigit());
    (has_only_digits && (is_padded || is_long_or_hexadecimal))
        || (describes_device(key) && !is_duration(key, text))
        || is_one_of(last_word(key), CODES)
}

/// Whether a field such as `cycle_time` or `uptime` has a duration, and not a point in time.
pub(crate) fn is_duration(key: &str, text: &str) -> bool {
    let whole = text.split(['.', ',']).next().unwrap_or_default();
    is_one_of(last_word(key), &["time", "uptime"])
        && !key.eq_ignore_ascii_case("time")
        && (1..=MAX_DURATION_DIGITS).contains(&whole.len())
        && whole.bytes().all(|byte| byte.is_ascii_digit())
}

/// Whether the end of a text is surely a unit. A letter right after a whole number need not be, as in `4K`.
fn is_clear_unit(key: &str, text: &str, unit: &str) -> bool {
    let is_word = text.bytes().all(|byte| byte.is_ascii_alphanumeric());
    units::is_common(unit) && !(is_word && unit.len() == 1) && !is_one_of(last_word(key), CODES)
}

/// Whether the name of a field says that it has an id, a time or a description, and not a reading.
pub(crate) fn describes_device(key: &str) -> bool {
    let word = last_word(key);
    is_one_of(word, IDENTIFIERS) || is_one_of(word, DESCRIPTIONS) || word == "ts"
}

fn is_identifier(key: &str) -> bool {
    is_one_of(last_word(key), IDENTIFIERS)
}

/// Returns `id` for `device_id`, `Unit` for `TempUnit`, and `Name` for `Name2`.
pub(crate) fn last_word(key: &str) -> &str {
    let suffix = key.bytes().rev().take_while(|byte| byte.is_ascii_digit() || *byte == b'_').count();
    let key = &key[..key.len() - suffix];
    let is_boundary = |pair: &[u8]| {
        matches!(pair[0], b'_' | b'-' | b' ' | b'.') || (pair[0].is_ascii_lowercase() && pair[1].is_ascii_uppercase())
    };
    key.as_bytes().windows(2).rposition(is_boundary).map_or(key, |position| &key[position + 1..])
}
