//! The format `values`, for receivers that know nothing of Cumulocity's data model.

use std::collections::HashSet;
use std::sync::Arc;

use schemars::JsonSchema;
use serde::Deserialize;
use tidegate_base::json::{InvalidInput, JsonFields, write_field, write_string_field};
use tidegate_base::message::Action;
use tidegate_base::reading::{MeasurementFragment, NamedValue};

use super::tags::TagsField;
use super::transforms::OutputTransforms;
use super::{Format, FormatConfig, RenderContext};
use crate::audit::AUDIT;
use crate::output::skips::SkipReason;
use crate::output::transport::{OutgoingMessage, TEST_API};
use crate::state_message::{STATES, STATES_FRAGMENT, VALUES_FIELD, body_fields, plain_values};

const AUDIT_FIELDS: [&str; 10] =
    ["id", "user", "via", "from", "request", "action", "kind", "name", "changes", "omittedChanges"];

/// `values` sends a JSON object with `device`, `time`, and the `values` and their `units` by name.
#[derive(Deserialize, JsonSchema)]
pub(super) struct ValuesConfig {
    #[serde(flatten)]
    tags: TagsField,
}

struct ValuesFormat {
    /// As a JSON object.
    tags: Option<String>,
    tag_values: Vec<String>,
}

impl FormatConfig for ValuesConfig {
    const NAME: Option<&'static str> = Some("values");

    fn build(self, _target: &JsonFields<'_>) -> Result<Arc<dyn Format>, InvalidInput> {
        let tags = self.tags.validate()?;
        let json = (!tags.is_empty()).then(|| serde_json::json!(tags).to_string());
        Ok(Arc::new(ValuesFormat { tags: json, tag_values: tags.into_values().collect() }))
    }
}

impl Format for ValuesFormat {
    fn render(&self, message: OutgoingMessage, context: &RenderContext<'_>) -> Result<OutgoingMessage, SkipReason> {
        if message.action() == Action::Delete.as_str() {
            return Err(SkipReason::Deletion);
        }
        let device = context.devices.external_id(&message);
        let api = message.notification_path().api;
        let body = render_body(api, &device, self.tags.as_deref(), Some(context.transforms), &message.body);
        let mut body = body.ok_or_else(|| SkipReason::of_empty_result(&message))?;
        if message.is_replayed() {
            body.insert_str(body.len() - "}".len(), r#","replayed":true"#);
        }
        if message.is_late() {
            body.insert_str(body.len() - "}".len(), r#","late":true"#);
        }
        Ok(OutgoingMessage { body: body.into(), is_raw: true, ..message })
    }

    fn tag_values(&self) -> &[String] {
        &self.tag_values
    }

    fn joins_states(&self) -> bool {
        true
    }
}

/// Returns `None` for a message that has no values, and is neither an event nor an alarm.
fn render_body(
    api: &str,
    device: &str,
    tags: Option<&str>,
    transforms: Option<OutputTransforms<'_>>,
    body: &[u8],
) -> Option<String> {
    let body = body_fields(body)?;
    let mut fields = Vec::new();
    write_string_field("device", device, &mut fields);
    if let Some(tags) = tags {
        write_field("tags", tags, &mut fields);
    }
    write_field("time", body.get("time").unwrap_or("null"), &mut fields);
    match api.strip_suffix("WithChildren").unwrap_or(api) {
        "measurements" | TEST_API | STATES => ValueFields::collect(&body)?.write(&mut fields),
        AUDIT => write_field(AUDIT, &select(&body, &AUDIT_FIELDS), &mut fields),
        "events" => write_field("event", &select(&body, &["type", "text"]), &mut fields),
        "alarms" => write_field("alarm", &select(&body, &["type", "text", "severity", "status"]), &mut fields),
        _ => return None,
    }
    let mut rows = Vec::new();
    for row in transforms.map(|transforms| transforms.rows(&body)).unwrap_or_default() {
        write_field(&row.name, row.raw, &mut rows);
    }
    if !rows.is_empty() {
        write_field("rows", &to_object(&rows), &mut fields);
    }
    Some(to_object(&fields))
}

/// Appends the fields `values` and `units`, and `aggregates` if there are any. Only readings and states have values.
pub(crate) fn write_values(api: &str, body: Option<&JsonFields<'_>>, out: &mut Vec<u8>) {
    let body = body.filter(|_| matches!(api, "measurements" | STATES));
    body.and_then(ValueFields::collect).unwrap_or_default().write(out);
}

/// The `values` and `units` of a message's body, as a JSON object.
#[must_use]
pub fn values_json(api: &str, body: &[u8]) -> String {
    let mut fields = Vec::new();
    write_values(api, body_fields(body).as_ref(), &mut fields);
    to_object(&fields)
}

/// The fields of `values`, `units` and `aggregates`, as JSON text without braces.
#[derive(Default)]
struct ValueFields {
    names: HashSet<String>,
    values: Vec<u8>,
    units: Vec<u8>,
    aggregates: Vec<u8>,
}

impl ValueFields {
    /// An on/off value can come with its own number. The number wins, because it is in every message.
    fn collect(body: &JsonFields<'_>) -> Option<Self> {
        let mut fields = Self::default();
        for fragment in body.iter().filter_map(|field| MeasurementFragment::from_field(&field.name, field.raw)) {
            let added = fragment.for_each_value(|value| {
                fields.add_number(&value);
                Ok(())
            });
            added.ok()?;
        }
        for (name, raw) in [VALUES_FIELD, STATES_FRAGMENT].into_iter().flat_map(|field| plain_values(body, field)) {
            fields.add(&name, raw);
        }
        (!fields.names.is_empty()).then_some(fields)
    }

    /// Returns false if the name is taken.
    fn add(&mut self, name: &str, raw: &str) -> bool {
        let is_new = self.names.insert(name.to_owned());
        if is_new {
            write_field(name, raw, &mut self.values);
        }
        is_new
    }

    fn add_number(&mut self, value: &NamedValue<'_>) {
        let name = value.name.to_string();
        if !self.add(&name, value.text) {
            return;
        }
        if !value.unit.is_empty() {
            write_string_field(&name, &value.unit, &mut self.units);
        }
        let mut aggregates = Vec::new();
        for (aggregate, number) in value.aggregates() {
            write_field(aggregate, number, &mut aggregates);
        }
        if !aggregates.is_empty() {
            write_field(&name, &to_object(&aggregates), &mut self.aggregates);
        }
    }

    fn write(&self, out: &mut Vec<u8>) {
        write_field("values", &to_object(&self.values), out);
        write_field("units", &to_object(&self.units), out);
        if !self.aggregates.is_empty() {
            write_field("aggregates", &to_object(&self.aggregates), out);
        }
    }
}

/// An object with those of the named fields that `body` has.
fn select(body: &JsonFields<'_>, names: &[&str]) -> String {
    let mut fields = Vec::new();
    for name in names {
        if let Some(raw) = body.get(name) {
            write_field(name, raw, &mut fields);
        }
    }
    to_object(&fields)
}

fn to_object(fields: &[u8]) -> String {
    format!("{{{}}}", String::from_utf8_lossy(fields))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn render(api: &str, body: &str) -> Option<String> {
        render_body(api, "a\"b", None, None, body.as_bytes())
    }

    #[test]
    fn numbers_keep_their_digits_and_win_over_states() {
        let body = r#"{"time":"T","source":{"id":"1"},"t":{"t":{"value":21.50,"unit":"°C","min":2E1,"count":3}},
            "E":{"id":{"value":8949020000012345686},"note":"x"},"on":{"on":{"value":1}},
            "tidegate_States":{"on":true,"mode":"eco","probe":null}}"#;
        let expected = concat!(
            r#"{"device":"a\"b","time":"T","values":{"t":21.50,"E.id":8949020000012345686,"on":1,"mode":"eco","#,
            r#""probe":null},"units":{"t":"°C"},"aggregates":{"t":{"min":2E1,"count":3}}}"#,
        );
        assert_eq!(render("measurements", body).as_deref(), Some(expected));
    }

    #[test]
    fn events_and_alarms_have_their_own_field() {
        let body = r#"{"id":"7","type":"t","text":"x","severity":"MAJOR","status":"ACTIVE"}"#;
        let event = r#"{"device":"a\"b","time":null,"event":{"type":"t","text":"x"}}"#;
        assert_eq!(render("eventsWithChildren", body).as_deref(), Some(event));
        let alarm = r#""alarm":{"type":"t","text":"x","severity":"MAJOR","status":"ACTIVE"}}"#;
        assert!(render("alarms", body).is_some_and(|rendered| rendered.ends_with(alarm)));
    }

    #[test]
    fn other_messages_give_nothing() {
        let reading = r#"{"t":{"t":{"value":1}}}"#;
        for (api, body) in [("operations", reading), ("measurements", r#"{"t":1}"#), ("measurements", "t=1")] {
            assert_eq!(render(api, body), None, "{api} {body}");
        }
    }
}
