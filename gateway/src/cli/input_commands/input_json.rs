//! An input as plain JSON, for the commands that print all of it, or edit it and send it back.

use serde::ser::SerializeMap as _;
use serde::{Deserialize, Serialize, Serializer};
use serde_json::Value;
use tidegate_api::inputs::status_json::InputStatus;
use tidegate_engine::subscription_extension::PluginRef;
use tidegate_input::sources::plugin_world;

use crate::cli::client::decode;

/// Keeps the fields that only a newer gateway knows.
#[derive(Deserialize)]
pub(super) struct InputJson {
    /// All fields but the decoder or driver.
    #[serde(flatten)]
    pub(super) fields: Value,
    /// Kept apart, because a [`Value`] would change the digits of the numbers in its settings.
    #[serde(alias = "driver")]
    pub(super) decoder: PluginRef,
}

impl Serialize for InputJson {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut object = serializer.serialize_map(None)?;
        for (name, value) in self.fields.as_object().into_iter().flatten() {
            object.serialize_entry(name, value)?;
        }
        object.serialize_entry(plugin_world(&self.fields).name(), &self.decoder)?;
        object.end()
    }
}

impl InputJson {
    pub(super) fn status(&self) -> anyhow::Result<InputStatus> {
        decode(&self.fields["status"])
    }

    /// Removes the status, which can hold a payload that exceeds the size limit of a request.
    pub(super) fn take_status(&mut self) -> anyhow::Result<InputStatus> {
        decode(&self.fields["status"].take())
    }

    pub(super) fn to_text(&self) -> String {
        serde_json::to_string(self).expect("invariant: the fields are an object")
    }
}
