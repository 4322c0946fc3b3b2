//! The objects that decoders and rules produce.

use std::sync::Arc;

use tidegate_base::config::Config;
use tidegate_base::json::{InvalidInput, JsonFields, JsonLimits};
use tidegate_base::reading::is_historical;
use tidegate_base::time::timestamps;
use tidegate_base::typed_measurement::TypedMeasurement;
use tidegate_server::http::request::json_limits;

use super::alarms::alarm;
use super::alarms::alarm::NewAlarm;
use super::api::Api;
use super::device_data::object::{Arrival, NewObject};
use super::devices::managed_object;
use super::events::event;
use super::measurements::{measurement, typed};

/// Satisfies the parsers until the device is known.
const PLACEHOLDER_SOURCE: &str = r#"{"id":"1"}"#;

/// The limits on the body of an object.
#[derive(Clone, Copy)]
pub struct ObjectLimits {
    json: JsonLimits,
    max_bytes: usize,
}

impl From<&Config> for ObjectLimits {
    fn from(config: &Config) -> Self {
        Self { json: json_limits(config), max_bytes: config.limits.body_bytes }
    }
}

impl ObjectLimits {
    fn check_size(self, bytes: usize) -> Result<(), InvalidInput> {
        if bytes > self.max_bytes {
            return Err(InvalidInput::new(
                "",
                format!("it has more than {} bytes (limits.body_bytes)", self.max_bytes),
            ));
        }
        Ok(())
    }
}

/// A valid object whose device is not set yet.
pub enum ParsedObject {
    /// Numeric readings at one time.
    Measurement(NewObject),
    /// Something that happened, with a type and a text.
    Event(NewObject),
    /// Raises or clears a fault condition of one type.
    Alarm(NewAlarm),
    /// The body of a PUT to the device's managed object.
    Update(String),
}

impl ParsedObject {
    /// Validates a body as its REST API does, except that `source` is ignored and `time` defaults to `time_ms`.
    pub fn parse(api: &str, body: &str, time_ms: i64, limits: ObjectLimits) -> Result<Self, InvalidInput> {
        limits.check_size(body.len())?;
        let limits = limits.json;
        let default_time;
        let mut fields = JsonFields::parse(body.as_bytes(), &limits)?;
        let api = Api::ALL.into_iter().find(|known| known.as_str() == api);
        if api == Some(Api::ManagedObjects) {
            return managed_object::parse_fields(&fields, "", &limits).map(|_| Self::Update(body.to_owned()));
        }
        if fields.get("time").is_none() {
            default_time = ["\"", &timestamps::format_ms(time_ms), "\""].concat();
            fields = fields.with("time", &default_time, &["time"]);
        }
        let fields = fields.with("source", PLACEHOLDER_SOURCE, &["source"]);
        match api {
            Some(Api::Measurements) => measurement::parse(&fields).map(Self::Measurement),
            Some(Api::Events) => event::parse(&fields).map(Self::Event),
            Some(Api::Alarms) => alarm::parse(&fields).map(Self::Alarm),
            _ => Err(InvalidInput::new("api", "must be measurements, events, alarms or managedobjects")),
        }
    }

    /// Like [`ParsedObject::parse`], for a measurement whose body is yet to be written.
    pub fn from_typed(
        measurement: &Arc<TypedMeasurement>,
        time_ms: i64,
        limits: ObjectLimits,
    ) -> Result<Self, InvalidInput> {
        let new = typed::render(measurement, time_ms, &limits.json)?;
        limits.check_size(new.body.len())?;
        Ok(Self::Measurement(new))
    }

    /// An update that clears the open alarm of this type.
    pub fn cleared_alarm(kind: &str, time_ms: i64, limits: ObjectLimits) -> Result<Self, InvalidInput> {
        let body = serde_json::json!({"type": kind, "severity": "MAJOR", "text": "", "status": "CLEARED"});
        Self::parse(Api::Alarms.as_str(), &body.to_string(), time_ms, limits)
    }

    /// Records how the object's message has arrived.
    pub fn with_arrival(mut self, arrival: Arrival) -> Self {
        if let Self::Measurement(object) | Self::Event(object) | Self::Alarm(NewAlarm { object, .. }) = &mut self {
            object.arrival = arrival;
        }
        self
    }

    /// `None` for an update, which has no time, and for a measurement that its source has marked as historical.
    pub(crate) fn as_live_object(&mut self) -> Option<&mut NewObject> {
        match self {
            Self::Measurement(object) if is_historical(&object.kind) => None,
            Self::Measurement(object) | Self::Event(object) | Self::Alarm(NewAlarm { object, .. }) => Some(object),
            Self::Update(_) => None,
        }
    }

    pub(super) fn changes_device(&self) -> bool {
        matches!(self, Self::Alarm(_) | Self::Update(_))
    }
}
