//! Reads the fields of one SenML record.

use std::borrow::Cow;

use readings::document::{Kind, Value};
use readings::no_value::NamedNumber;
use readings::number::{self, DecimalSeparator, Number, NumberError};
use readings::text::{excerpt, is_no_reading, is_one_of};

/// Names and units are copied for every record, so their length multiplies.
const MAX_TEXT_BYTES: usize = 256;
/// Numbers are parsed for every record.
const MAX_NUMBER_BYTES: usize = 64;
/// The version of RFC 8428.
const VERSION: u32 = 10;
/// RFC 9100 adds only units, which this decoder passes on unchanged.
const VERSION_WITH_SECONDARY_UNITS: u32 = 26;

/// The base fields. Each applies until a later record replaces it. Numbers are JSON text.
#[derive(Debug, Default)]
pub(crate) struct Base<'a> {
    pub(crate) name: Cow<'a, str>,
    pub(crate) unit: Option<Cow<'a, str>>,
    pub(crate) time: Option<Cow<'a, str>>,
    pub(crate) value: Option<Cow<'a, str>>,
    pub(crate) sum: Option<Cow<'a, str>>,
}

impl Base<'_> {
    /// Returns the base name without the separators at its ends.
    pub(crate) fn device(&self) -> &str {
        self.name.trim_matches([':', '/', '.', '-', '_'])
    }
}

/// The one value that a record can have besides its sum.
#[derive(Debug)]
pub(crate) enum Reading<'a> {
    Number(Cow<'a, str>),
    Boolean(bool),
    /// `vs` or `vd`.
    Text(Cow<'a, str>),
}

/// The regular fields.
#[derive(Debug, Default)]
pub(crate) struct Record<'a> {
    pub(crate) name: Option<Cow<'a, str>>,
    pub(crate) unit: Option<Cow<'a, str>>,
    pub(crate) time: Option<Cow<'a, str>>,
    pub(crate) reading: Option<Reading<'a>>,
    pub(crate) sum: Option<Cow<'a, str>>,
    /// Why the record's value or sum is unreadable. That does not affect the other records.
    pub(crate) left_out: Option<String>,
    /// Whether the device says that it has no value.
    pub(crate) is_reading_unavailable: bool,
    /// The same for the sum.
    pub(crate) is_sum_unavailable: bool,
}

impl<'a> Record<'a> {
    /// Reads a record, and updates `base` with its base fields.
    pub(crate) fn parse(object: Value<'a>, base: &mut Base<'a>, separator: DecimalSeparator) -> Result<Self, String> {
        if object.kind() != Kind::Object {
            return Err("must be a JSON object".to_owned());
        }
        let mut record = Self::default();
        for (label, value) in object.fields() {
            record.set(&label, value, base, separator).map_err(|error| format!("{} {error}", excerpt(&label)))?;
        }
        // A `null` beside the value, as in `"v":null,"vs":"idle"`, is only an unused field.
        record.is_reading_unavailable &= record.reading.is_none();
        Ok(record)
    }

    /// Makes a number such as -127 °C an unavailable value.
    pub(crate) fn leave_out_error_code(&mut self, base_unit: Option<&str>) {
        let Some(Reading::Number(json)) = &self.reading else { return };
        let key = self.name.as_deref().unwrap_or_default();
        let unit = self.unit.as_deref().or(base_unit);
        let number = NamedNumber { json, key, unit, family: None, is_marked_invalid: false };
        if let Some(fault) = number.fault() {
            self.left_out = Some(fault + ", or set `keepErrorCodes` to true");
            self.reading = None;
            self.is_reading_unavailable = true;
        }
    }

    fn set(
        &mut self,
        label: &str,
        value: Value<'a>,
        base: &mut Base<'a>,
        separator: DecimalSeparator,
    ) -> Result<(), String> {
        let number = |value| plain_number(value, separator);
        match label {
            "bn" => base.name = short_text(value)?,
            "bu" => base.unit = Some(short_text(value)?),
            "bt" => base.time = Some(number(value)?),
            "bv" => base.value = Some(number(value)?),
            "bs" => base.sum = Some(number(value)?),
            "bver" => match number(value)?.parse() {
                Ok(1..=VERSION | VERSION_WITH_SECONDARY_UNITS) => {}
                _ => return Err(format!("is {}, but this decoder reads version {VERSION}", value.raw())),
            },
            "n" => self.name = Some(short_text(value)?),
            "u" => self.unit = Some(short_text(value)?),
            "t" => self.time = Some(number(value)?),
            "s" => {
                self.sum = self.measured(value, separator).map(|sum| sum.json);
                self.is_sum_unavailable = self.sum.is_none() && says_no_value(value);
            }
            "vs" | "vd" if value.kind() == Kind::Null => self.is_reading_unavailable = true,
            "v" | "vb" | "vs" | "vd" if self.reading.is_some() => return Err("is a second value".to_owned()),
            "v" => self.set_value(value, separator),
            "vb" => self.set_boolean(value),
            "vs" | "vd" => self.reading = Some(Reading::Text(text(value)?)),
            _ if label.ends_with('_') => return Err("must be understood, but this decoder does not know it".to_owned()),
            _ => {}
        }
        Ok(())
    }

    fn set_value(&mut self, value: Value<'a>, separator: DecimalSeparator) {
        let Some(Measured { json, unit }) = self.measured(value, separator) else {
            self.is_reading_unavailable = says_no_value(value);
            return;
        };
        self.reading = Some(Reading::Number(json));
        if self.unit.is_none() {
            self.unit = unit.map(Cow::Owned);
        }
    }

    fn set_boolean(&mut self, value: Value<'a>) {
        let text = value.text();
        if is_one_of(&text, &["true", "1", "false", "0"]) {
            self.reading = Some(Reading::Boolean(is_one_of(&text, &["true", "1"])));
        } else {
            self.is_reading_unavailable = says_no_value(value);
            self.left_out = Some(format!("{} is neither true nor false; correct the device", excerpt(&text)));
        }
    }

    fn measured(&mut self, value: Value<'a>, separator: DecimalSeparator) -> Option<Measured<'a>> {
        let result = read_number(value, separator);
        if let Err(error) = result {
            let reason = match error {
                NumberError::NotANumber if says_no_value(value) => "is not a number; check the sensor",
                NumberError::NotANumber => "is not a number; a device must send text as `vs`",
                NumberError::Ambiguous => "has a comma for decimals or for thousands; set `decimalSeparator`",
                NumberError::NotFinite => "is not a finite number; check the sensor",
            };
            self.left_out = Some(format!("{} {reason}", excerpt(&value.text())));
        }
        result.ok()
    }
}

/// Whether a field for a number has `null`, `NaN` or the like.
fn says_no_value(value: Value<'_>) -> bool {
    let text = value.text();
    is_no_reading(text.trim_ascii()) || number::parse(&text, DecimalSeparator::default()) == Err(NumberError::NotFinite)
}

fn text(value: Value<'_>) -> Result<Cow<'_, str>, String> {
    if value.kind() == Kind::String { Ok(value.text()) } else { Err("must be a string".to_owned()) }
}

fn short_text(value: Value<'_>) -> Result<Cow<'_, str>, String> {
    let text = text(value)?;
    if text.len() <= MAX_TEXT_BYTES { Ok(text) } else { Err(format!("has more than {MAX_TEXT_BYTES} bytes")) }
}

/// A number, with the unit that a device has written behind it.
struct Measured<'a> {
    json: Cow<'a, str>,
    unit: Option<String>,
}

fn read_number(value: Value<'_>, separator: DecimalSeparator) -> Result<Measured<'_>, NumberError> {
    let raw = value.raw();
    if value.kind() == Kind::Number && raw.len() <= MAX_NUMBER_BYTES && number::is_finite(raw) {
        return Ok(Measured { json: raw.into(), unit: None });
    }
    let text = value.text();
    let Number { json, unit } = number::parse(&text, separator)?;
    Ok(Measured { json: json.into_owned().into(), unit: unit.map(str::to_owned) })
}

/// Reads a number on which other values depend.
fn plain_number(value: Value<'_>, separator: DecimalSeparator) -> Result<Cow<'_, str>, String> {
    match read_number(value, separator) {
        Ok(Measured { json, unit: None }) => Ok(json),
        Err(NumberError::Ambiguous) => {
            Err("has a comma for decimals or for thousands; set `decimalSeparator`".to_owned())
        }
        _ if value.kind() == Kind::Number && value.raw().len() > MAX_NUMBER_BYTES => {
            Err(format!("has more than {MAX_NUMBER_BYTES} characters"))
        }
        _ => Err("must be a number".to_owned()),
    }
}
