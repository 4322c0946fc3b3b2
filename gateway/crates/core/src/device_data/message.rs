//! Builds the notification message for an object from its JSON body.

use std::borrow::Cow;

use tidegate_base::json;
use tidegate_base::json::{InvalidInput, JsonFields, JsonLimits};
use tidegate_base::message::{Action, Message, Tenant};

use super::object::raw_field;
use crate::api::Api;

/// Builds the message for an object, given its body as `api` renders it.
///
/// # Errors
/// If the body is not a JSON object.
pub fn message_from_body(tenant: &Tenant, api: Api, action: Action, body: &[u8]) -> Result<Message, InvalidInput> {
    let fields = JsonFields::parse(body, &JsonLimits::UNLIMITED)?;
    let text = std::str::from_utf8(body).expect("invariant: parsed JSON is valid UTF-8");
    Ok(message_from_fields(tenant, api, action, text, &fields))
}

/// Builds the notification for `body`. `fields` must be its parsed form, which saves parsing it again.
pub fn message_from_fields(tenant: &Tenant, api: Api, action: Action, body: &str, fields: &JsonFields<'_>) -> Message {
    let text = |name: &str| fields.get(name).and_then(|raw| json::string(raw, name).ok());
    let (source, time) = match api {
        Api::Measurements | Api::Events | Api::Alarms | Api::States | Api::Audit => {
            (fields.get("source").and_then(|source| raw_field(source, "id")), "time")
        }
        Api::ManagedObjects => (fields.get("id"), "lastUpdated"),
        Api::Operations => (fields.get("deviceId"), "creationTime"),
    };
    let mut compact = Vec::with_capacity(body.len());
    json::write_one_line(body, &mut compact);
    Message {
        tenant: tenant.clone(),
        api: api.into(),
        action,
        source: (&*source.and_then(id_text).unwrap_or_default()).into(),
        kind: text("type").map(Into::into),
        time: text(time).unwrap_or_default().into(),
        body: compact.into(),
        record: None,
    }
}

/// Reads an id, which clients send as a string or as a number.
pub fn id_text(raw: &str) -> Option<Cow<'_, str>> {
    let is_number = raw.bytes().all(|byte| byte.is_ascii_digit());
    if is_number { Some(Cow::Borrowed(raw)) } else { json::string(raw, "").ok() }
}
