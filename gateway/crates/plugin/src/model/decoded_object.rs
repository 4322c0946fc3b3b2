//! The objects that a decoder returns.

use std::borrow::Cow;
use std::sync::Arc;

use tidegate_base::reading::{ValueName, for_each_value};
use tidegate_base::typed_measurement::TypedMeasurement;

/// An object from a decoder. See `decoded-object` in `wit/plugin.wit`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct DecodedObject {
    /// The name of the API.
    pub api: String,
    /// The external id of the device.
    pub external_id: String,
    /// The type of that id, unless it is the default.
    pub external_id_type: Option<String>,
    /// The body, which has not been validated.
    pub body: DecodedBody,
}

/// The forms in which a decoder can pass a body.
#[derive(Clone, Debug)]
pub enum DecodedBody {
    /// As for the REST API.
    Json(String),
    /// See `measurements` in `wit/plugin.wit`.
    Typed {
        /// The type, the time and the readings.
        measurement: Arc<TypedMeasurement>,
        /// The size that counts towards `plugins.output_bytes`.
        bytes: usize,
    },
}

impl DecodedObject {
    /// Whether it is for the API of measurements.
    #[must_use]
    pub fn is_measurement(&self) -> bool {
        self.api == "measurements"
    }

    /// Calls `visit` with the name of each number of a measurement, whose body must be valid JSON.
    pub fn for_each_name(&self, visit: &mut dyn FnMut(ValueName<'_>)) {
        match &self.body {
            DecodedBody::Typed { measurement, .. } => {
                for reading in measurement.readings() {
                    visit(ValueName { fragment: reading.fragment, series: reading.series });
                }
            }
            DecodedBody::Json(body) if self.is_measurement() => {
                let _ = for_each_value(body, |value| {
                    visit(value.name);
                    Ok(())
                });
            }
            DecodedBody::Json(_) => {}
        }
    }

    pub(crate) fn bytes(&self) -> usize {
        let body_bytes = match &self.body {
            DecodedBody::Json(body) => body.len(),
            DecodedBody::Typed { bytes, .. } => *bytes,
        };
        self.api.len() + self.external_id.len() + self.external_id_type.as_ref().map_or(0, String::len) + body_bytes
    }
}

impl DecodedBody {
    /// The body for the REST API.
    #[must_use]
    pub fn to_json(&self) -> Cow<'_, str> {
        match self {
            Self::Json(body) => body.into(),
            Self::Typed { measurement, .. } => measurement.to_json().into(),
        }
    }
}

/// Compares the JSON, so that a canary that only switches to typed readings shows no difference.
impl PartialEq for DecodedBody {
    fn eq(&self, other: &Self) -> bool {
        self.to_json() == other.to_json()
    }
}

impl Eq for DecodedBody {}
