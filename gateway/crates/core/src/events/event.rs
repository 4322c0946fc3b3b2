//! Events: `{"source":{"id"},"type","text","time",FRAGMENT:…}`.

use bytes::Bytes;
use sqlx::Row as _;
use sqlx::sqlite::SqliteRow;
use tidegate_base::json::{InvalidInput, JsonFields, JsonLimits};
use tidegate_engine::writer::Change;
use tidegate_server::access::Role;
use tidegate_server::http::caller::Caller;
use tidegate_store::ObjectRow;

use crate::App;
use crate::api::Api;
use crate::device_data::ingestible::Ingestible;
use crate::device_data::object;
use crate::device_data::object::{ApiNames, NewObject, parse_source_id};
use crate::device_data::object_kind::{DeviceObject, ObjectKind};
use crate::device_data::table_mapping::{StoredObject, body_column, id_column, text_column};
use crate::device_data::update_rules::{UpdateRules, merge};
use crate::fields::check_name;

/// The names that the API uses for events.
pub(crate) const NAMES: ApiNames = ApiNames { singular: "event", collection: "eventcollection", plural: "events" };
const PATH: &str = "/event/events/";
/// Cumulocity OpenAPI: "Only its text description and custom fragments can be updated".
const UPDATE_RULES: UpdateRules = UpdateRules {
    ignored: &["id", "self"],
    immutable: &["source", "type", "time", "creationTime", "lastUpdated"],
    required: &["text"],
    strings: &["text"],
};

/// A stored event.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Event {
    /// The event id.
    pub id: u64,
    /// The id of the source device.
    pub(crate) source: u64,
    /// `type`. It is also in the body.
    pub(crate) kind: Box<str>,
    /// `time` in milliseconds since 1970.
    pub(crate) time_ms: i64,
    /// Creation time, in milliseconds since 1970.
    pub(crate) created_ms: i64,
    /// Time of the last change.
    pub(crate) updated_ms: i64,
    /// The JSON fields, in the format of [`NewObject::body`].
    pub body: Bytes,
}

/// Parses one event.
///
/// # Errors
/// Names the first invalid field, or all missing mandatory fields.
pub(crate) fn parse(fields: &JsonFields<'_>) -> Result<NewObject, InvalidInput> {
    object::parse(fields, &["source", "type", "text", "time"], |name, _| check_name(name))
}

impl Event {
    /// Creates the stored form of a new event.
    #[must_use]
    pub(crate) fn new(id: u64, new: NewObject, now_ms: i64) -> Self {
        let NewObject { source, kind, time_ms, body, .. } = new;
        Self { id, source, kind, time_ms, created_ms: now_ms, updated_ms: now_ms, body }
    }

    /// Applies the `patch` of a PUT. An empty patch only updates `lastUpdated`. The patch may repeat the event's
    /// current source.
    ///
    /// # Errors
    /// Names the invalid or immutable field. Also fails if the event would exceed `limits.fields` or `max_bytes`.
    pub fn merge(
        &self,
        patch: &[u8],
        now_ms: i64,
        limits: &JsonLimits,
        max_bytes: usize,
    ) -> Result<Self, InvalidInput> {
        let mut patch = JsonFields::parse(patch, limits)?;
        if patch.get("source").is_some_and(|raw| parse_source_id(raw) == Ok(self.source)) {
            patch = patch.without(&["source"]);
        }
        let body =
            merge(&self.body, &UPDATE_RULES.collect_updates(&patch)?, limits, max_bytes, |name, _| check_name(name))?;
        Ok(Self { kind: self.kind.clone(), updated_ms: now_ms, body, ..*self })
    }

    /// `time` as the client wrote it.
    #[must_use]
    pub(crate) fn time(&self) -> Box<str> {
        object::stored_time(&self.body)
    }

    /// Appends the event as one line of JSON, as used in both responses and notifications.
    ///
    /// `name` is the device's name. `base_url` has no trailing slash.
    pub(crate) fn render(&self, name: Option<&str>, base_url: &str, out: &mut Vec<u8>) {
        object::push_object_start(self.id, base_url, PATH, out);
        object::push_source(self.source, name, base_url, out);
        object::push_time("creationTime", self.created_ms, out);
        object::push_time("lastUpdated", self.updated_ms, out);
        object::push_object_end(&self.body, out);
    }
}

impl StoredObject for Event {
    const TABLE: &'static str = "event";
    const COLUMNS: &'static str = "id, source, type, time, created, updated, body";
    /// The Cumulocity OpenAPI specifies this for range queries. We apply it to all lists.
    const NEWEST_FIRST: bool = true;

    fn from_row(row: &SqliteRow) -> sqlx::Result<Self> {
        Ok(Self {
            id: id_column(row, "id")?,
            source: id_column(row, "source")?,
            kind: text_column(row, "type")?,
            time_ms: row.try_get("time")?,
            created_ms: row.try_get("created")?,
            updated_ms: row.try_get("updated")?,
            body: body_column(row)?,
        })
    }

    fn body_len(&self) -> usize {
        self.body.len()
    }

    fn event_time_ms(&self) -> Option<i64> {
        Some(self.time_ms)
    }

    fn identity(&self) -> (u64, u64, Option<&str>) {
        (self.id, self.source, Some(&self.kind))
    }
}

impl DeviceObject for Event {
    const KIND: &'static ObjectKind = &ObjectKind {
        api: Api::Events,
        names: NAMES,
        read_role: Role::EventRead,
        admin_role: Role::EventAdmin,
        error_prefix: "event",
        delete_sql: "DELETE FROM event WHERE id IN (SELECT value FROM json_each(?))",
    };

    fn write_json(&self, app: &App, caller: &Caller, out: &mut Vec<u8>) {
        self.render(app.inventory.name(self.source).as_deref(), &caller.base_url, out);
    }
}

impl Ingestible for Event {
    fn parse(object: &JsonFields<'_>) -> Result<NewObject, InvalidInput> {
        parse(object)
    }

    fn from_new(id: u64, new: NewObject, now_ms: i64) -> Self {
        Self::new(id, new, now_ms)
    }

    fn rows(change: &mut Change) -> &mut Vec<ObjectRow> {
        &mut change.events
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use serde_json::json;

    use super::*;

    fn new(body: &str) -> Result<NewObject, InvalidInput> {
        parse(&JsonFields::parse(body.as_bytes(), &JsonLimits::default())?)
    }

    fn event() -> Event {
        let body = r#"{"text":"a b","id":"9","creationTime":"x","source":{"id":7,"name":"n"},"type":"t",
            "time":"2021-09-03T14:29:01.664+02:00", "c8y_P":{"lat":1.50}, "gone":null}"#;
        let new = parse(&JsonFields::parse(body.as_bytes(), &JsonLimits::default()).unwrap()).unwrap();
        assert_eq!((new.source, &*new.kind, new.time_ms), (7, "t", 1_630_672_141_664));
        Event::new(12, new, 1000)
    }

    #[test]
    fn rendering_keeps_the_field_order() {
        let mut out = Vec::new();
        event().render(Some("pump \"1\""), "http://g", &mut out);
        assert_eq!(
            String::from_utf8(out).unwrap(),
            r#"{"id":"12","self":"http://g/event/events/12","source":{"id":"7","name":"pump \"1\"","#.to_owned()
                + r#""self":"http://g/inventory/managedObjects/7"},"creationTime":"1970-01-01T00:00:01.000Z","#
                + r#""lastUpdated":"1970-01-01T00:00:01.000Z","text":"a b","type":"t","#
                + r#""time":"2021-09-03T14:29:01.664+02:00","c8y_P":{"lat":1.50}}"#
        );
        assert_eq!(&*event().time(), "2021-09-03T14:29:01.664+02:00");
    }

    #[test]
    fn put_updates_text_and_fragments() {
        let event = event();
        let put = |patch: &str| event.merge(patch.as_bytes(), 2000, &JsonLimits::default(), 1000);
        let changed = put(r#"{"c8y_P":null,"text":"c","n":1}"#).unwrap();
        assert_eq!(
            String::from_utf8_lossy(&changed.body),
            r#""text":"c","type":"t","time":"2021-09-03T14:29:01.664+02:00","n":1"#
        );
        assert_eq!((changed.created_ms, changed.updated_ms), (1000, 2000));
        for noop in ["{}", r#"{"id":"1","self":"x","source":{"id":7,"name":"n"},"type":null,"time":null,"text":null}"#]
        {
            assert_eq!(put(noop).unwrap(), Event { updated_ms: 2000, ..event.clone() }, "{noop}");
        }
        assert!(String::from_utf8_lossy(&put(r#"{"text":1}"#).unwrap().body).starts_with(r#""text":"1","#));
        for (patch, message) in [
            (r#"{"type":"t"}"#, "type: cannot be changed"),
            (r#"{"source":{"id":"8"}}"#, "source: cannot be changed"),
            (r#"{"text":[]}"#, "text: must be a string"),
            ("[]", "must be a JSON object"),
        ] {
            assert_eq!(put(patch).unwrap_err().to_string(), message);
        }
    }

    #[test]
    fn all_missing_fields_are_named_at_once() {
        for (body, missing) in
            [("{}", "source,type,text,time"), (r#"{"source":{"id":"7"},"type":"t","time":null}"#, "text,time")]
        {
            let expected = InvalidInput::new("", format!("Following mandatory fields should be included: {missing}"));
            assert_eq!(new(body).err(), Some(expected));
        }
    }

    #[test]
    fn invalid_fields_are_named() {
        for (name, value, is_unreadable, start) in [
            ("source", json!("7"), true, "source: must be a JSON object"),
            ("text", json!({}), true, "text: must be a string"),
            ("time", json!("noon"), true, "time: must be a date"),
            ("time", json!(1_730_000_000_000_u64), true, "time: "),
            ("time", json!(1.5), true, "time: "),
            ("time", json!(""), false, "time: must not be empty"),
            ("", json!(1), false, "the name of a fragment"),
        ] {
            let mut body = json!({"source": {"id": "7"}, "type": "t", "text": "x", "time": "2021-09-03T12:29:01Z"});
            body[name] = value;
            let error = new(&body.to_string()).unwrap_err();
            assert!(error.to_string().starts_with(start), "{body}: {error}");
            assert_eq!(error.is_unreadable, is_unreadable, "{body}: {error}");
        }
    }

    #[test]
    fn partial_times_are_completed() {
        for (time, normalized) in [
            (json!("2026-05-01"), "2026-05-01T00:00:00.000Z"),
            (json!("2026-05-01T10:05"), "2026-05-01T10:05:00.000Z"),
            (json!("2026-05-01T10:05:01+01:00"), "2026-05-01T10:05:01.000+01:00"),
            (json!("2026-05-01T10:05:01"), "2026-05-01T10:05:01.000Z"),
            (json!("2026-05-01 10:05:01"), "2026-05-01T10:05:01.000Z"),
            (json!("2026-05-01T10"), "2026-05-01T10:00:00.000Z"),
            (json!("2026-05"), "2026-05-01T00:00:00.000Z"),
            (json!("2026"), "2026-01-01T00:00:00.000Z"),
            (json!(2027), "2027-01-01T00:00:00.000Z"),
        ] {
            let body = json!({"source": {"id": "7"}, "type": "t", "text": "x", "time": time});
            let event = Event::new(12, new(&body.to_string()).unwrap(), 1000);
            assert_eq!(&*event.time(), normalized, "{time}");
        }
    }
}
