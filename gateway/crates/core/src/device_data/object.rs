//! The fields common to measurements, events and alarms: source, type, time, and all other client fields, which are
//! kept as text.

use std::borrow::Cow;
use std::sync::Arc;

use bytes::Bytes;
use tidegate_base::json;
use tidegate_base::json::{InvalidInput, JsonField, JsonFields};
use tidegate_base::reading::StoredReadings;
use tidegate_base::reading::is_historical;
use tidegate_base::time::timestamps;
use tidegate_base::time::timestamps::TimeError;
use tidegate_base::typed_measurement::TypedMeasurement;

use crate::fields::{missing_fields_error, parse_id_value, push_decimal, push_self, push_text, scalar_text};

/// Fields that the gateway sets. Values from clients are ignored.
pub const SERVER_FIELDS: [&str; 4] = ["id", "self", "creationTime", "lastUpdated"];

/// The names that an API uses for its objects.
#[derive(Clone, Copy, Debug)]
pub struct ApiNames {
    /// The singular name, used in the media type and in errors.
    pub singular: &'static str,
    /// The name of the collection in its media type.
    pub collection: &'static str,
    /// The name of the array in a collection.
    pub plural: &'static str,
}

/// An object as a client sent it.
#[derive(Clone, Debug, Default)]
pub struct NewObject {
    /// The device id. The caller must check that the device exists.
    pub source: u64,
    /// `type`.
    pub kind: Box<str>,
    /// `time` with milliseconds, in the client's UTC offset.
    pub time: Box<str>,
    /// `time` in milliseconds since 1970, for queries.
    pub time_ms: i64,
    /// All fields except `source` and those that the gateway sets: one line of JSON in the client's order, without the
    /// braces.
    pub body: Bytes,
    /// A hash of a measurement's series names. 0 if the object has no series.
    pub series_hash: u64,
    /// Set for the objects that have come in a message.
    pub(crate) arrival: Arrival,
    /// The body's typed form, if the decoder has passed one.
    pub(crate) typed: Option<Arc<TypedMeasurement>>,
}

impl NewObject {
    /// Whether it is a measurement with numbers that may become current.
    pub(crate) fn has_live_numbers(&self) -> bool {
        self.series_hash != 0 && !is_historical(&self.kind)
    }

    /// The numbers of a measurement.
    pub(crate) fn readings(&self) -> StoredReadings<'_> {
        readings_of(&self.body, self.typed.as_deref())
    }

    /// Gives the object another time, and keeps its other fields as they are.
    pub(crate) fn set_time(&mut self, time_ms: i64) {
        let time = timestamps::format_ms(time_ms);
        let mut body = Vec::with_capacity(self.body.len());
        let rewritten = json::for_each_field(&String::from_utf8_lossy(&with_braces(&self.body)), |name, raw| {
            if name == "time" {
                json::write_string_field("time", &time, &mut body);
            } else {
                json::write_field(&name, raw, &mut body);
            }
            Ok(())
        });
        rewritten.expect("invariant: the body has been validated");
        self.body = body.into_boxed_slice().into();
        self.time = time.into();
        self.time_ms = time_ms;
    }

    /// The measurement as a reading of `device` whose timing is to be set.
    pub(crate) fn as_dated_reading(&mut self, device: u64) -> DatedReading<'_> {
        let values = readings_of(&self.body, self.typed.as_deref());
        DatedReading { device, series: self.series_hash, values, time_ms: self.time_ms, arrival: &mut self.arrival }
    }
}

fn readings_of<'a>(body: &'a [u8], typed: Option<&'a TypedMeasurement>) -> StoredReadings<'a> {
    typed.map_or(StoredReadings::Measurement(body), StoredReadings::Typed)
}

/// A measurement or a report of states, whose [`Arrival::timing`] is to be set.
pub struct DatedReading<'a> {
    /// The id of the reading's device.
    pub device: u64,
    /// A hash of the names in the reading.
    pub series: u64,
    /// The reading's values, which are read only if the device has corrected readings.
    pub values: StoredReadings<'a>,
    /// The time that the source has given the reading.
    pub time_ms: i64,
    /// Receives the reading's timing.
    pub arrival: &'a mut Arrival,
}

/// How a message with values has reached the gateway.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Arrival {
    /// By the gateway's clock, in milliseconds since 1970.
    pub received_ms: i64,
    /// Identifies and orders the messages of one commit.
    pub sequence: u64,
    /// Whether a broker has repeated it from its retained messages.
    pub is_retained: bool,
    /// Whether it has been held or set aside.
    pub is_late: bool,
    /// How long it may have waited at another broker before `received_ms`: the time for which the link to that broker
    /// was down. 0 for a live message, and `u32::MAX` if the time is unknown or longer.
    pub max_delay_ms: u32,
    /// Whether its values are only kept as retained values, and not stored as readings.
    pub skips_history: bool,
    /// Whether its API often carries forecasts. A time ahead then counts as one, unless it proves to be an error.
    pub may_be_forecast: bool,
    /// Whether its sender has already made it current, so that it is no forecast whatever its time.
    pub is_current: bool,
    /// Whether the current values have overtaken it. Its states then enter the history even if they equal those values.
    pub is_overtaken: bool,
    /// Whether its decoder has said that it has the present state of its source, so that it cannot be late.
    pub is_live: bool,
    /// What its time means. The core sets this.
    pub timing: Timing,
}

/// What the time of a reading means; see `current_values/source_clocks.rs`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Timing {
    /// It was measured at its time.
    #[default]
    AsDated,
    /// Its source's clock is wrong, or the gateway's.
    Corrected {
        /// By how much its time is ahead. Negative for a slow clock.
        ahead_ms: i64,
    },
    /// Its own time was impossible, and it has been given one by the gateway's clock.
    Replaced,
    /// It is stored now, and becomes current at its time.
    Forecast,
    /// It is a stored forecast whose time has come.
    Due,
}

impl Arrival {
    /// The time by the gateway's clock of a reading that is dated `time_ms`. `None` for a forecast.
    pub fn current_ms(&self, time_ms: i64) -> Option<i64> {
        match self.timing {
            Timing::AsDated | Timing::Replaced | Timing::Due => Some(time_ms),
            Timing::Corrected { ahead_ms } => Some(time_ms - ahead_ms),
            Timing::Forecast => None,
        }
    }
}

/// Parses an object with the mandatory fields `required`. `check` validates the remaining fields, except source, type,
/// time and those that the gateway sets. JSON null counts as absent.
pub(crate) fn parse<'a>(
    fields: &JsonFields<'a>,
    required: &[&'static str],
    mut check: impl FnMut(&str, &'a str) -> Result<(), InvalidInput>,
) -> Result<NewObject, InvalidInput> {
    let mut source = None;
    let mut kind = None;
    let mut time = None;
    let mut rest = Vec::with_capacity(fields.iter().map(|field| field.name.len() + field.raw.len() + 4).sum());
    for JsonField { name, raw } in fields.iter().filter(|field| !json::is_null(field.raw)) {
        match &**name {
            name if SERVER_FIELDS.contains(&name) => continue,
            "source" => {
                source = Some(parse_source_id(raw).map_err(|error| error.within("source"))?);
                continue;
            }
            "type" => {
                let text = parse_short_text(raw, "type")?;
                push_text("type", raw, &text, &mut rest);
                kind = Some(text);
                continue;
            }
            "text" if required.contains(&"text") => {
                push_text("text", raw, &scalar_text(raw, "text")?, &mut rest);
                continue;
            }
            "time" => {
                let parsed = parse_time(raw, "time")?;
                json::write_string_field("time", &parsed.0, &mut rest);
                time = Some(parsed);
                continue;
            }
            name => check(name, raw)?,
        }
        json::write_field(name, raw, &mut rest);
    }
    let present = || required.iter().map(|name| (*name, fields.get(name).is_some()));
    match (source, kind, time) {
        (Some(source), Some(kind), Some((time, time_ms))) if present().all(|(_, present)| present) => {
            // With spare capacity, `Bytes` would allocate again.
            let body = rest.into_boxed_slice().into();
            Ok(NewObject { source, kind: kind.into(), time, time_ms, body, ..NewObject::default() })
        }
        _ => Err(missing_fields_error(&present().collect::<Vec<_>>())),
    }
}

pub(crate) fn parse_source_id(raw: &str) -> Result<u64, InvalidInput> {
    let mut id = None;
    json::for_each_field(raw, |name, raw| {
        if name == "id" && !json::is_null(raw) {
            id = Some(parse_id_value(raw, "id")?);
        }
        Ok(())
    })
    .map_err(|error| InvalidInput { is_unreadable: error.field.is_empty(), ..error })?;
    id.ok_or_else(|| InvalidInput::new("id", "is missing"))
}

fn parse_short_text<'a>(raw: &'a str, field: &str) -> Result<Cow<'a, str>, InvalidInput> {
    let text = scalar_text(raw, field)?;
    json::check_short_text(&text, field)?;
    Ok(text)
}

/// Parses a time, and returns it as text and in milliseconds. A JSON number is read as a year.
pub(crate) fn parse_time(raw: &str, field: &str) -> Result<(Box<str>, i64), InvalidInput> {
    let text = scalar_text(raw, field)?;
    let (ms, normalized) = timestamps::parse_partial(&text).map_err(|error| match error {
        TimeError::Syntax if text.is_empty() => InvalidInput::new(field, "must not be empty"),
        TimeError::Syntax => InvalidInput::unreadable(field, error.to_string()),
        TimeError::Range => InvalidInput::new(field, error.to_string()),
    })?;
    Ok((normalized.into(), ms))
}

/// Returns `time` of a stored object as the client wrote it, or an empty string if it has none.
pub(crate) fn stored_time(body: &[u8]) -> Box<str> {
    stored_text(body, "time").unwrap_or_default()
}

/// Returns a string field of a stored object.
pub fn stored_text(body: &[u8], key: &str) -> Option<Box<str>> {
    let object = with_braces(body);
    let raw = raw_field(std::str::from_utf8(&object).ok()?, key)?;
    json::string(raw, key).ok().map(Box::from)
}

/// Returns the raw value of a field in JSON that was already validated.
pub fn raw_field<'a>(object: &'a str, key: &str) -> Option<&'a str> {
    let mut found = None;
    let result = json::for_each_field(object, |name, raw| {
        if name == key {
            found = Some(raw);
        }
        Ok(())
    });
    result.ok().and(found)
}

/// Appends `{"id":"…","self":"…"`, the start of every object.
pub fn push_object_start(id: u64, base_url: &str, path: &str, out: &mut Vec<u8>) {
    out.extend_from_slice(b"{\"id\":\"");
    push_decimal(id, out);
    out.extend_from_slice(b"\",");
    push_self(base_url, path, id, "", out);
}

/// Appends `,"source":{"id":"…","name":"…","self":"…"}`. The name is optional.
pub(crate) fn push_source(source: u64, name: Option<&str>, base_url: &str, out: &mut Vec<u8>) {
    out.extend_from_slice(b",\"source\":{\"id\":\"");
    push_decimal(source, out);
    out.extend_from_slice(b"\",");
    if let Some(name) = name {
        out.extend_from_slice(b"\"name\":");
        json::write_string(name, out);
        out.push(b',');
    }
    push_self(base_url, "/inventory/managedObjects/", source, "", out);
    out.push(b'}');
}

/// Appends `,"NAME":"2021-09-03T12:29:01.664Z"`.
pub fn push_time(name: &str, ms: i64, out: &mut Vec<u8>) {
    out.extend_from_slice(b",\"");
    out.extend_from_slice(name.as_bytes());
    out.extend_from_slice(b"\":\"");
    timestamps::write(ms, out);
    out.push(b'"');
}

/// Appends the fields in `rest` and the closing brace.
pub fn push_object_end(rest: &[u8], out: &mut Vec<u8>) {
    if !rest.is_empty() {
        out.push(b',');
        out.extend_from_slice(rest);
    }
    out.push(b'}');
}

/// Wraps JSON fields in braces.
pub fn with_braces(fields: &[u8]) -> Vec<u8> {
    [b"{", fields, b"}"].concat()
}
