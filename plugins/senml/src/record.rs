//! Reads the fields of one SenML record.

use std::borrow::Cow;

use readings::document::{Kind, Value};
use readings::text::excerpt;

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
    pub(crate) time: Option<&'a str>,
    pub(crate) value: Option<&'a str>,
    pub(crate) sum: Option<&'a str>,
}

/// The one value that a record can have besides its sum.
#[derive(Debug)]
pub(crate) enum Reading<'a> {
    Number(&'a str),
    Boolean(bool),
    /// `vs` or `vd`.
    Text(Cow<'a, str>),
}

/// The regular fields.
#[derive(Debug, Default)]
pub(crate) struct Record<'a> {
    pub(crate) name: Option<Cow<'a, str>>,
    pub(crate) unit: Option<Cow<'a, str>>,
    pub(crate) time: Option<&'a str>,
    pub(crate) reading: Option<Reading<'a>>,
    pub(crate) sum: Option<&'a str>,
}

impl<'a> Record<'a> {
    /// Reads a record, and updates `base` with its base fields.
    pub(crate) fn parse(object: Value<'a>, base: &mut Base<'a>) -> Result<Self, String> {
        if object.kind() != Kind::Object {
            return Err("must be a JSON object".to_owned());
        }
        let mut record = Self::default();
        for (label, value) in object.fields() {
            record.set(&label, value, base).map_err(|error| format!("{} {error}", excerpt(&label)))?;
        }
        Ok(record)
    }

    fn set(&mut self, label: &str, value: Value<'a>, base: &mut Base<'a>) -> Result<(), String> {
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
            "s" => self.sum = Some(number(value)?),
            "v" | "vb" | "vs" | "vd" if self.reading.is_some() => return Err("is a second value".to_owned()),
            "v" => self.reading = Some(Reading::Number(number(value)?)),
            "vb" if value.kind() == Kind::Boolean => self.reading = Some(Reading::Boolean(value.raw() == "true")),
            "vb" => return Err("must be true or false".to_owned()),
            "vs" | "vd" => self.reading = Some(Reading::Text(text(value)?)),
            _ if label.ends_with('_') => return Err("must be understood, but this decoder does not know it".to_owned()),
            _ => {}
        }
        Ok(())
    }
}

fn text(value: Value<'_>) -> Result<Cow<'_, str>, String> {
    if value.kind() == Kind::String { Ok(value.text()) } else { Err("must be a string".to_owned()) }
}

fn short_text(value: Value<'_>) -> Result<Cow<'_, str>, String> {
    let text = text(value)?;
    if text.len() <= MAX_TEXT_BYTES { Ok(text) } else { Err(format!("has more than {MAX_TEXT_BYTES} bytes")) }
}

fn number(value: Value<'_>) -> Result<&str, String> {
    match (value.kind(), value.raw()) {
        (Kind::Number, raw) if raw.len() <= MAX_NUMBER_BYTES => Ok(raw),
        (Kind::Number, _) => Err(format!("has more than {MAX_NUMBER_BYTES} characters")),
        _ => Err("must be a number".to_owned()),
    }
}
