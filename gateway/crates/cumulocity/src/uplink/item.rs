//! Turns the body of a local object into request bodies that contain no local ids.

use std::borrow::Cow;

use tidegate_base::json;
use tidegate_base::json::{JsonField, JsonFields, JsonLimits};
use tidegate_base::time::timestamps;
use tidegate_core::api::Api;
use tidegate_core::device_data::message::id_text;
use tidegate_core::device_data::object::{raw_field, with_braces};
use tidegate_core::devices::relation::Relation;

use super::agent::AGENT_FRAGMENT;
use super::cloud_client::{CloudId, UplinkError, UplinkResult};
use super::mappings::{FieldHashes, Revision, stable_hash};

/// The fragment that names the gateway and the message, so that repeats can be recognized.
const MARKER: &str = "tidegate_Uplink";

/// Whether a field has a meaning on only one side: an id, a link, or a value that each side computes for itself.
fn is_side_specific(api: Api, name: &str) -> bool {
    let is_specific_to_api = match api {
        Api::Measurements | Api::States | Api::Audit => name == "source",
        // Attachments are not forwarded.
        Api::Events => matches!(name, "source" | "c8y_IsBinary"),
        Api::Alarms => matches!(name, "source" | "count" | "firstOccurrenceTime" | "history"),
        // A device that is an agent in the cloud would keep its operations from the gateway. Cumulocity responds with
        // 500 to a name that begins with `$`, which would block the uplink.
        Api::ManagedObjects => {
            matches!(name, "owner" | "externalIds" | "c8y_IsBinary" | AGENT_FRAGMENT)
                || matches!(name, "c8y_Availability" | "c8y_Connection" | "c8y_ActiveAlarmsStatus")
                || name.starts_with('$')
                || Relation::ALL.iter().any(|relation| relation.name() == name)
        }
        Api::Operations => {
            matches!(name, "deviceId" | "deviceName" | "deviceExternalIDs" | "externalSource" | "agentId")
                || matches!(name, "bulkOperationId" | "delivery" | "status" | "failureReason")
        }
    };
    is_specific_to_api || matches!(name, "id" | "self" | "creationTime" | "lastUpdated" | MARKER)
}

/// A measurement, event, alarm, managed object or operation.
pub(super) struct Item<'a> {
    api: Api,
    fields: JsonFields<'a>,
}

impl<'a> Item<'a> {
    pub(super) fn parse(api: Api, body: &'a [u8]) -> UplinkResult<Self> {
        let fields = JsonFields::parse(body, &JsonLimits::UNLIMITED)
            .map_err(|error| UplinkError::invalid_message(format!("the message is not a JSON object: {error}")))?;
        Ok(Self { api, fields })
    }

    pub(super) fn api(&self) -> Api {
        self.api
    }

    /// The name of the item's device, if the body has it.
    pub(super) fn device_name(&self) -> Option<Cow<'a, str>> {
        match self.api {
            Api::ManagedObjects => self.text("name"),
            _ => json::string(raw_field(self.get("source")?, "name")?, "name").ok(),
        }
    }

    /// The raw value of any field.
    pub(super) fn get(&self, name: &str) -> Option<&'a str> {
        self.fields.get(name)
    }

    pub(super) fn text(&self, name: &str) -> Option<Cow<'a, str>> {
        json::string(self.get(name)?, name).ok()
    }

    /// The key of the item's mapping. An object that a plugin has made may have no id.
    pub(super) fn local_id(&self, message_id: u64) -> i64 {
        self.get("id").and_then(id_text).and_then(|id| id.parse().ok()).unwrap_or(-message_id.cast_signed())
    }

    pub(super) fn revision(&self, message_id: u64) -> Revision {
        let updated_ms = self.text("lastUpdated").and_then(|time| timestamps::parse(&time).ok());
        Revision { message_id, updated_ms: updated_ms.unwrap_or_default() }
    }

    /// The fields that are copied to the other side.
    fn portable_fields(&self) -> impl Iterator<Item = &JsonField<'a>> {
        self.fields.iter().filter(|field| !json::is_null(field.raw) && !is_side_specific(self.api, &field.name))
    }

    pub(super) fn hashes(&self) -> FieldHashes {
        self.portable_fields().map(|field| (field.name.to_string(), stable_hash(field.raw))).collect()
    }

    /// The portable fields, except those in `omitted`.
    pub(super) fn to_body(&self, omitted: &[&str]) -> RequestBody {
        let mut body = RequestBody::default();
        for field in self.portable_fields().filter(|field| !omitted.contains(&&*field.name)) {
            body.push(&field.name, field.raw);
        }
        body
    }

    /// The fields that have changed since `sent`, and null for each removed one, except those in `omitted`. Sending
    /// only these preserves what users have changed in the cloud.
    pub(super) fn changes_since(&self, sent: &FieldHashes, omitted: &[&str]) -> RequestBody {
        let mut body = RequestBody::default();
        for field in self.portable_fields().filter(|field| !omitted.contains(&&*field.name)) {
            if sent.get(&*field.name) != Some(&stable_hash(field.raw)) {
                body.push(&field.name, field.raw);
            }
        }
        for name in sent.keys().filter(|name| self.get(name).is_none() && !omitted.contains(&name.as_str())) {
            body.push(name, "null");
        }
        body
    }
}

/// The origin of a request's data.
#[derive(Clone, Copy)]
pub(super) struct Marker<'a> {
    pub(super) gateway_id: &'a str,
    pub(super) message_id: u64,
}

/// A JSON object under construction.
#[derive(Clone, Default)]
pub(super) struct RequestBody(Vec<u8>);

impl RequestBody {
    fn push(&mut self, name: &str, raw: &str) {
        json::write_field(name, raw, &mut self.0);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn with_text(mut self, name: &str, text: &str) -> Self {
        json::write_string_field(name, text, &mut self.0);
        self
    }

    pub(super) fn with_source(mut self, device: &CloudId) -> Self {
        self.push("source", &format!("{{\"id\":\"{}\"}}", device.0));
        self
    }

    pub(super) fn with_marker(mut self, marker: Marker<'_>) -> Self {
        let fields = Self::default().with_text("gatewayId", marker.gateway_id);
        let fragment = fields.with_text("messageId", itoa::Buffer::new().format(marker.message_id)).finish();
        self.push(MARKER, &String::from_utf8_lossy(&fragment));
        self
    }

    pub(super) fn finish(&self) -> Vec<u8> {
        with_braces(&self.0)
    }
}
