//! Alarms: `{"source":{"id"},"type","text","time","severity","status",FRAGMENT:…}`.
//!
//! An alarm is open while it is ACTIVE or ACKNOWLEDGED. Further alarms with the same device and type are then
//! de-duplicated: they increment its count and update the times of its first and last occurrence.

use std::borrow::Cow;

use bytes::Bytes;
use sqlx::sqlite::SqliteRow;
use sqlx::{Row as _, SqliteExecutor};
use tidegate_base::json;
use tidegate_base::json::{InvalidInput, JsonField, JsonFields, JsonLimits};
use tidegate_base::time::timestamps;
use tidegate_server::access::Role;
use tidegate_server::http::caller::Caller;

use super::origin::AlarmOrigin;
use crate::App;
use crate::api::Api;
use crate::device_data::object;
use crate::device_data::object::{ApiNames, NewObject};
use crate::device_data::object_kind::{DeviceObject, ObjectKind};
use crate::device_data::table_mapping::{StoredObject, body_column, id_column, text_column};
use crate::device_data::update_rules::{UpdateRules, merge};
use crate::fields::{check_name, push_decimal};

/// The names that the API uses for alarms.
pub(crate) const NAMES: ApiNames = ApiNames { singular: "alarm", collection: "alarmcollection", plural: "alarms" };
/// All alarm statuses.
pub(crate) const STATUSES: [&str; 3] = [ACTIVE, ACKNOWLEDGED, CLEARED];
/// All severities, each with its key in the device's `c8y_ActiveAlarmsStatus` fragment.
pub(super) const SEVERITIES: [(&str, &str); 4] =
    [("CRITICAL", "critical"), ("MAJOR", "major"), ("MINOR", "minor"), ("WARNING", "warning")];
/// The status of an alarm that nobody has acknowledged.
pub const ACTIVE: &str = "ACTIVE";
/// The status of an open alarm that somebody has seen.
pub const ACKNOWLEDGED: &str = "ACKNOWLEDGED";
/// The status of a resolved alarm.
pub const CLEARED: &str = "CLEARED";
const PATH: &str = "/alarm/alarms/";
/// Fields that only the gateway sets.
const SERVER_FIELDS: [&str; 3] = ["count", "firstOccurrenceTime", "history"];
/// Cumulocity OpenAPI: "A request will be rejected when non-modifiable properties are provided".
const UPDATE_RULES: UpdateRules = UpdateRules {
    ignored: &["id", "self", "source", "history"],
    immutable: &["type", "time", "creationTime", "lastUpdated", "count", "firstOccurrenceTime"],
    required: &["text", "status", "severity"],
    strings: &["text"],
};

/// An alarm as a client sent it.
#[derive(Clone, Debug)]
pub struct NewAlarm {
    /// The fields common to all object types. `body` also contains `status` and `severity`.
    pub object: NewObject,
    pub(super) status: &'static str,
    pub(super) severity: &'static str,
    /// Whether its text and severity replace those of an open alarm, so that a rule can escalate.
    pub updates_open_alarm: bool,
    /// Present for the copy of a site's alarm.
    pub origin: Option<AlarmOrigin>,
}

impl NewAlarm {
    /// Whether it was sent with the status `CLEARED`.
    pub fn is_cleared(&self) -> bool {
        self.status == CLEARED
    }
}

/// A stored alarm.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Alarm {
    /// The alarm id.
    pub id: u64,
    /// The id of the source device.
    pub source: u64,
    /// `type`. It is also in the body, as are `time`, `status` and `severity`.
    pub(crate) kind: Box<str>,
    /// `time` of the last occurrence, in milliseconds since 1970.
    pub(crate) time_ms: i64,
    /// `time` of the first occurrence.
    pub(crate) first_occurrence_ms: i64,
    /// The number of occurrences.
    pub(crate) count: i64,
    /// Creation time, in milliseconds since 1970.
    pub created_ms: i64,
    /// Time of the last change.
    pub(crate) updated_ms: i64,
    /// One of [`STATUSES`].
    pub(crate) status: Box<str>,
    /// CRITICAL, MAJOR, MINOR or WARNING.
    pub(crate) severity: Box<str>,
    /// The JSON fields, in the format of [`NewObject::body`].
    pub(crate) body: Bytes,
}

/// Parses one alarm. The status defaults to ACTIVE.
///
/// # Errors
/// Names the first invalid field, or all missing mandatory fields.
pub fn parse(fields: &JsonFields<'_>) -> Result<NewAlarm, InvalidInput> {
    let client_fields = fields.without(&SERVER_FIELDS);
    let required = ["source", "type", "severity", "text", "time"];
    let mut object = object::parse(&client_fields, &required, check_field)?;
    let severity = parse_severity(client_fields.get("severity").unwrap_or_default())?;
    let status = match client_fields.get("status") {
        Some(raw) => parse_status_value(raw)?,
        None => {
            let mut rest = object.body.to_vec();
            json::write_string_field("status", ACTIVE, &mut rest);
            object.body = rest.into();
            ACTIVE
        }
    };
    Ok(NewAlarm { object, status, severity, updates_open_alarm: false, origin: None })
}

/// Parses the alarm that `POST /alarm/alarms/upsert` raises if none is open. Only source and type are mandatory.
///
/// # Errors
/// See [`parse`].
pub fn parse_upsert(fields: &JsonFields<'_>, now_ms: i64) -> Result<NewAlarm, InvalidInput> {
    let mut with_defaults = Vec::new();
    for JsonField { name, raw } in fields.iter().filter(|field| !json::is_null(field.raw)) {
        json::write_field(name, raw, &mut with_defaults);
    }
    for (name, default) in [("severity", "MAJOR"), ("text", ""), ("time", &*timestamps::format_ms(now_ms))] {
        if fields.get(name).is_none() {
            json::write_string_field(name, default, &mut with_defaults);
        }
    }
    parse(&JsonFields::parse(&object::with_braces(&with_defaults), &JsonLimits::UNLIMITED)?)
}

fn check_field(name: &str, raw: &str) -> Result<(), InvalidInput> {
    match name {
        "status" => parse_status_value(raw).map(drop),
        "severity" => parse_severity(raw).map(drop),
        _ => check_name(name),
    }
}

/// Reads a raw JSON string that must be `ACTIVE`, `ACKNOWLEDGED` or `CLEARED`.
pub fn parse_status_value(raw: &str) -> Result<&'static str, InvalidInput> {
    parse_enum(raw, "status", &STATUSES)
}

fn parse_severity(raw: &str) -> Result<&'static str, InvalidInput> {
    parse_enum(raw, "severity", &SEVERITIES.map(|(name, _)| name))
}

/// Parses a raw JSON value that must be one of the `allowed` strings.
pub(crate) fn parse_enum(raw: &str, field: &str, allowed: &[&'static str]) -> Result<&'static str, InvalidInput> {
    let text = json::string(raw, field)?;
    let error = || InvalidInput::new(field, format!("must be one of {}", allowed.join(", ")));
    allowed.iter().copied().find(|value| *value == text).ok_or_else(error)
}

impl Alarm {
    /// Creates the stored form of a new alarm.
    #[must_use]
    pub fn new(id: u64, new: NewAlarm, now_ms: i64) -> Self {
        let NewAlarm { object: NewObject { source, kind, time_ms, body, .. }, status, severity, .. } = new;
        Self {
            id,
            source,
            kind,
            time_ms,
            first_occurrence_ms: time_ms,
            count: 1,
            created_ms: now_ms,
            updated_ms: now_ms,
            status: status.into(),
            severity: severity.into(),
            body,
        }
    }

    /// Returns the alarm after another occurrence. Only the time of `new` is used. It may be older than earlier
    /// occurrences, because devices buffer what they cannot send at once.
    ///
    /// # Errors
    /// Only if the stored alarm is corrupt.
    pub(crate) fn with_occurrence(&self, new: &NewObject, now_ms: i64) -> Result<Self, InvalidInput> {
        let (first_occurrence_ms, count) = (self.first_occurrence_ms.min(new.time_ms), self.count.saturating_add(1));
        let after = Self { first_occurrence_ms, count, updated_ms: now_ms, ..self.clone() };
        if new.time_ms <= self.time_ms {
            return Ok(after);
        }
        let mut time_json = Vec::new();
        json::write_string(&new.time, &mut time_json);
        let body = self.with_field("time", String::from_utf8_lossy(&time_json))?;
        Ok(Self { time_ms: new.time_ms, body, ..after })
    }

    /// Returns the alarm with the text and severity of `new`.
    pub(super) fn with_text_and_severity(self, new: &NewAlarm) -> Result<Self, InvalidInput> {
        let patch =
            serde_json::json!({"text": object::stored_text(&new.object.body, "text"), "severity": new.severity});
        let merged = self.merge(patch.to_string().as_bytes(), self.updated_ms, &JsonLimits::UNLIMITED, usize::MAX)?;
        Ok(merged.unwrap_or(self))
    }

    /// Returns the alarm with this status, or `None` if the status is unchanged.
    ///
    /// # Errors
    /// Only if the stored alarm is corrupt.
    pub fn with_status(&self, status: &'static str, now_ms: i64) -> Result<Option<Self>, InvalidInput> {
        if &*self.status == status {
            return Ok(None);
        }
        let body = self.with_field("status", format!("\"{status}\"").into())?;
        Ok(Some(Self { status: status.into(), updated_ms: now_ms, body, ..self.clone() }))
    }

    fn with_field(&self, name: &str, raw: Cow<'_, str>) -> Result<Bytes, InvalidInput> {
        merge(&self.body, &[(name, raw)], &JsonLimits::UNLIMITED, usize::MAX, |_, _| Ok(()))
    }

    /// Applies the `patch` of a PUT. Returns `None` if nothing changes.
    ///
    /// # Errors
    /// Names the invalid or immutable field. Also fails if the alarm would exceed `limits.fields` or `max_bytes`.
    pub fn merge(
        &self,
        patch: &[u8],
        now_ms: i64,
        limits: &JsonLimits,
        max_bytes: usize,
    ) -> Result<Option<Self>, InvalidInput> {
        self.merge_fields(&JsonFields::parse(patch, limits)?, now_ms, limits, max_bytes)
    }

    /// Applies the fields of `POST /alarm/alarms/upsert`, but keeps the alarm's time. Returns `None` if nothing
    /// changes.
    ///
    /// # Errors
    /// See [`Alarm::merge`].
    pub fn apply_upsert(
        &self,
        fields: &JsonFields<'_>,
        increment_count: bool,
        now_ms: i64,
        limits: &JsonLimits,
        max_bytes: usize,
    ) -> Result<Option<Self>, InvalidInput> {
        let after = self.merge_fields(&fields.without(UPDATE_RULES.immutable), now_ms, limits, max_bytes)?;
        if !increment_count {
            return Ok(after);
        }
        let after = after.unwrap_or_else(|| self.clone());
        Ok(Some(Self { count: self.count.saturating_add(1), updated_ms: now_ms, ..after }))
    }

    fn merge_fields(
        &self,
        patch: &JsonFields<'_>,
        now_ms: i64,
        limits: &JsonLimits,
        max_bytes: usize,
    ) -> Result<Option<Self>, InvalidInput> {
        let changes = UPDATE_RULES.collect_updates(patch)?;
        let (mut status, mut severity) = (self.status.clone(), self.severity.clone());
        for (name, raw) in &changes {
            match *name {
                "status" => status = self::parse_status_value(raw)?.into(),
                "severity" => severity = self::parse_severity(raw)?.into(),
                _ => {}
            }
        }
        let body = merge(&self.body, &changes, limits, max_bytes, check_field)?;
        if body == self.body {
            return Ok(None);
        }
        Ok(Some(Self { status, severity, updated_ms: now_ms, body, ..self.clone() }))
    }

    /// Whether the alarm is ACTIVE or ACKNOWLEDGED.
    #[must_use]
    pub(crate) fn is_open(&self) -> bool {
        &*self.status != CLEARED
    }

    /// `time` as the client wrote it.
    #[must_use]
    pub(crate) fn time(&self) -> Box<str> {
        object::stored_time(&self.body)
    }

    /// Appends the alarm as one line of JSON, as used in both responses and notifications.
    ///
    /// `name` is the device's name. `base_url` has no trailing slash.
    pub(crate) fn render(&self, name: Option<&str>, base_url: &str, out: &mut Vec<u8>) {
        object::push_object_start(self.id, base_url, PATH, out);
        object::push_source(self.source, name, base_url, out);
        object::push_time("creationTime", self.created_ms, out);
        object::push_time("lastUpdated", self.updated_ms, out);
        out.extend_from_slice(b",\"count\":");
        push_decimal(self.count.cast_unsigned(), out);
        if self.count > 1 {
            object::push_time("firstOccurrenceTime", self.first_occurrence_ms, out);
        }
        // The gateway keeps no audit records.
        out.extend_from_slice(b",\"history\":{\"auditRecords\":[],\"self\":\"");
        json::write_escaped(base_url, out);
        out.extend_from_slice(b"/audit/auditRecords\"}");
        object::push_object_end(&self.body, out);
    }

    /// The alarm as a row for [`REPLACE_SQL`].
    #[must_use]
    pub(crate) fn to_row(&self, tenant: &str) -> serde_json::Value {
        serde_json::json!([
            self.id,
            tenant,
            self.source,
            self.kind,
            self.time_ms,
            self.first_occurrence_ms,
            self.count,
            self.created_ms,
            self.updated_ms,
            self.status,
            self.severity,
            String::from_utf8_lossy(&self.body),
        ])
    }
}

/// Inserts or updates alarms. Its only parameter is a JSON array of [`Alarm::to_row`] values.
pub(crate) const REPLACE_SQL: &str = "INSERT OR REPLACE INTO alarm(id, tenant, source, type, time, first, count, \
     created, updated, status, severity, body)
     SELECT value->>0, value->>1, value->>2, value->>3, value->>4, value->>5, value->>6, value->>7, \
     value->>8, value->>9,
     value->>10, CAST(value->>11 AS BLOB) FROM json_each(?)";

impl StoredObject for Alarm {
    const TABLE: &'static str = "alarm";
    const COLUMNS: &'static str = "id, source, type, time, first, count, created, updated, status, severity, body";
    /// As specified by the Cumulocity OpenAPI.
    const NEWEST_FIRST: bool = true;

    fn from_row(row: &SqliteRow) -> sqlx::Result<Self> {
        Ok(Self {
            id: id_column(row, "id")?,
            source: id_column(row, "source")?,
            kind: text_column(row, "type")?,
            time_ms: row.try_get("time")?,
            first_occurrence_ms: row.try_get("first")?,
            count: row.try_get("count")?,
            created_ms: row.try_get("created")?,
            updated_ms: row.try_get("updated")?,
            status: text_column(row, "status")?,
            severity: text_column(row, "severity")?,
            body: body_column(row)?,
        })
    }

    fn body_len(&self) -> usize {
        self.body.len()
    }

    fn identity(&self) -> (u64, u64, Option<&str>) {
        (self.id, self.source, Some(&self.kind))
    }
}

/// Finds the open alarm that a new alarm with this device and type is de-duplicated into. Prefers ACTIVE over
/// ACKNOWLEDGED, then the newest.
///
/// # Errors
/// If the store fails.
pub async fn find_open(store: impl SqliteExecutor<'_>, source: u64, kind: &str) -> sqlx::Result<Option<Alarm>> {
    let row = sqlx::query(
        "SELECT id, source, type, time, first, count, created, updated, status, severity, body FROM alarm
         WHERE source = ? AND type = ? AND status <> 'CLEARED' ORDER BY status = 'ACTIVE' DESC, id DESC LIMIT 1",
    )
    .bind(source.cast_signed())
    .bind(kind)
    .fetch_optional(store)
    .await?;
    row.as_ref().map(Alarm::from_row).transpose()
}

impl DeviceObject for Alarm {
    const KIND: &'static ObjectKind = &ObjectKind {
        api: Api::Alarms,
        names: NAMES,
        read_role: Role::AlarmRead,
        admin_role: Role::AlarmAdmin,
        error_prefix: "alarm",
        delete_sql: "DELETE FROM alarm WHERE id IN (SELECT value FROM json_each(?))",
    };

    fn write_json(&self, app: &App, caller: &Caller, out: &mut Vec<u8>) {
        self.render(app.inventory.name(self.source).as_deref(), &caller.base_url, out);
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use serde_json::{Value, json};

    use super::*;

    const BODY: &str = r#"{"severity":"MAJOR","count":7,"history":{},"source":{"id":"7"},"type":"t","text":"x",
        "time":"2021-09-03T12:29:01.664Z","n":1}"#;

    fn new(body: &str) -> Result<NewAlarm, InvalidInput> {
        parse(&JsonFields::parse(body.as_bytes(), &JsonLimits::default())?)
    }

    fn alarm() -> Alarm {
        Alarm::new(12, new(BODY).unwrap(), 1000)
    }

    fn rendered(alarm: &Alarm) -> Value {
        let mut out = Vec::new();
        alarm.render(Some("pump"), "http://g", &mut out);
        serde_json::from_slice(&out).unwrap()
    }

    #[test]
    fn status_defaults_to_active() {
        let alarm = alarm();
        assert_eq!((&*alarm.status, &*alarm.severity, alarm.count, alarm.is_open()), ("ACTIVE", "MAJOR", 1, true));
        let json = rendered(&alarm);
        assert_eq!(
            (&json["status"], &json["count"], json.get("firstOccurrenceTime")),
            (&"ACTIVE".into(), &1.into(), None)
        );
        assert_eq!(json["history"]["self"], "http://g/audit/auditRecords");
        let cleared = new(&BODY.replacen('{', r#"{"status":"CLEARED","#, 1)).unwrap();
        assert!(!Alarm::new(1, cleared, 0).is_open());
        assert!(new(&BODY.replace("MAJOR", "major")).unwrap_err().to_string().starts_with("severity: must be one of"));
    }

    #[test]
    fn duplicate_updates_time_and_count() {
        let later = new(&BODY.replace("12:29:01.664Z", "15:00:00+02:00").replace("MAJOR", "MINOR")).unwrap();
        let twice = alarm().with_occurrence(&later.object, 2000).unwrap();
        let json = rendered(&twice);
        assert_eq!((&json["count"], &json["time"]), (&2.into(), &"2021-09-03T15:00:00.000+02:00".into()));
        assert_eq!(json["firstOccurrenceTime"], "2021-09-03T12:29:01.664Z");
        assert_eq!((&json["severity"], twice.updated_ms, twice.time_ms), (&"MAJOR".into(), 2000, 1_630_674_000_000));
        assert_eq!(&*twice.time(), "2021-09-03T15:00:00.000+02:00");
    }

    #[test]
    fn late_duplicate_only_moves_first_occurrence() {
        let older = new(&BODY.replace("12:29:01.664Z", "14:00:00+02:00")).unwrap();
        let twice = alarm().with_occurrence(&older.object, 2000).unwrap();
        let json = rendered(&twice);
        assert_eq!((&json["count"], &json["time"]), (&2.into(), &"2021-09-03T12:29:01.664Z".into()));
        assert_eq!(
            (&json["firstOccurrenceTime"], twice.time_ms),
            (&"2021-09-03T12:00:00.000Z".into(), alarm().time_ms)
        );
    }

    #[test]
    fn put_without_changes_returns_none() {
        let put = |patch: &str| alarm().merge(patch.as_bytes(), 2000, &JsonLimits::default(), 1000);
        for patch in [
            "{}",
            r#"{"id":"12","self":"x","source":{"id":"8"},"history":{},"type":null,"text":null,"status":null,"severity":null}"#,
            r#"{"status":"ACTIVE","severity":"MAJOR","text":"x","n":1,"z":null}"#,
        ] {
            assert_eq!(put(patch).unwrap(), None, "{patch}");
        }
        let changed = put(r#"{"severity":"WARNING","status":"CLEARED"}"#).unwrap().unwrap();
        assert_eq!((&*changed.severity, changed.is_open(), changed.updated_ms), ("WARNING", false, 2000));
        assert_eq!(alarm().with_status("ACTIVE", 9).unwrap(), None);
        assert_eq!(rendered(&alarm().with_status("CLEARED", 9).unwrap().unwrap())["status"], "CLEARED");
    }

    #[test]
    fn upsert_requires_only_source_and_type() {
        let upsert = |body: &str| {
            let fields = JsonFields::parse(body.as_bytes(), &JsonLimits::default()).unwrap();
            parse_upsert(&fields, 1000).map(|new| rendered(&Alarm::new(1, new, 1000)))
        };
        let raised = upsert(r#"{"source":{"id":7},"type":"t","text":null}"#).unwrap();
        let times = (&raised["time"], &raised["creationTime"]);
        assert_eq!(times.0, times.1);
        for (name, value) in [("text", ""), ("severity", "MAJOR"), ("status", "ACTIVE")] {
            assert_eq!(raised[name], value);
        }
        assert!(upsert("{}").unwrap_err().to_string().ends_with("included: source,type"));
    }

    #[test]
    fn upsert_merges_fields_and_optionally_counts() {
        let fields = br#"{"source":{"id":7},"type":"t","time":"2020-01-01","count":9,"severity":"MINOR","n":null}"#;
        let fields = JsonFields::parse(fields, &JsonLimits::default()).unwrap();
        let upsert = |alarm: &Alarm, increment_count| {
            alarm.apply_upsert(&fields, increment_count, 2000, &JsonLimits::default(), 1000)
        };
        let once = upsert(&alarm(), false).unwrap().unwrap();
        assert_eq!((&*once.severity, once.count, once.time_ms), ("MINOR", 1, alarm().time_ms));
        assert_eq!(upsert(&once, false).unwrap(), None);
        assert_eq!(upsert(&once, true).unwrap().unwrap(), Alarm { count: 2, ..once });
    }

    #[test]
    fn all_missing_fields_are_named_at_once() {
        let expected = InvalidInput::new("", "Following mandatory fields should be included: severity,text,time");
        assert_eq!(new(r#"{"source":{"id":"7"},"type":"t"}"#).err(), Some(expected));
    }

    #[test]
    fn invalid_fields_are_named() {
        for (name, value, is_unreadable, start) in [
            ("severity", json!("LOUD"), false, "severity: must be one of CRITICAL, MAJOR, MINOR, WARNING"),
            ("status", json!("active"), false, "status: must be one of ACTIVE, ACKNOWLEDGED, CLEARED"),
            ("text", json!([]), true, "text: must be a string"),
        ] {
            let mut body: Value = serde_json::from_str(BODY).unwrap();
            body[name] = value;
            let error = new(&body.to_string()).unwrap_err();
            assert!(error.to_string().starts_with(start), "{body}: {error}");
            assert_eq!(error.is_unreadable, is_unreadable, "{body}: {error}");
        }
    }
}
