//! Operations: `{"deviceId",FRAGMENT:…,"description"}`. An operation is a command for a device, together with its
//! status.

use bytes::Bytes;
use sqlx::Row as _;
use sqlx::sqlite::SqliteRow;
use tidegate_base::json;
use tidegate_base::json::{InvalidInput, JsonField, JsonFields, JsonLimits};
use tidegate_server::access::Role;
use tidegate_server::http::caller::Caller;

use crate::App;
use crate::alarms::alarm::parse_enum;
use crate::api::Api;
use crate::device_data::filter::ObjectFilter;
use crate::device_data::object;
use crate::device_data::object::ApiNames;
use crate::device_data::object_kind::{DeviceObject, ObjectKind};
use crate::device_data::table_mapping::{StoredObject, body_column, id_column};
use crate::device_data::update_rules::{UpdateRules, merge};
use crate::fields::{check_name, missing_fields_error, parse_id_value, push_decimal, push_text, scalar_text};

/// The names that the API uses for operations.
pub(crate) const NAMES: ApiNames =
    ApiNames { singular: "operation", collection: "operationcollection", plural: "operations" };
/// All statuses. New operations have the first.
pub const STATUSES: [&str; 4] = [PENDING, "EXECUTING", SUCCESSFUL, FAILED];
/// The status of an operation that its device has not started.
pub const PENDING: &str = "PENDING";
/// The status of an operation that was carried out.
pub const SUCCESSFUL: &str = "SUCCESSFUL";
/// The status of an operation that ended without success.
pub const FAILED: &str = "FAILED";
const PATH: &str = "/devicecontrol/operations/";
/// Fields that the gateway sets on creation. Values from clients are ignored.
const SERVER_FIELDS: [&str; 7] = ["id", "self", "deviceId", "deviceName", "creationTime", "status", "failureReason"];
const UPDATE_RULES: UpdateRules = UpdateRules {
    ignored: &["id", "self", "deviceName"],
    immutable: &["deviceId", "creationTime"],
    required: &[],
    strings: &["description", "failureReason"],
};

/// A stored operation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Operation {
    /// The operation id.
    pub id: u64,
    /// The device id. The caller must check that the device exists.
    pub device: u64,
    /// `type`, if any. It is also in the body.
    pub kind: Option<Box<str>>,
    /// Creation time, in milliseconds since 1970.
    pub created_ms: i64,
    /// PENDING, EXECUTING, SUCCESSFUL or FAILED. It is also in the body.
    pub status: Box<str>,
    /// All client fields and `status`: one line of JSON in the client's order, without the braces.
    pub body: Bytes,
}

/// Parses the body of a POST into an operation with this `id`.
///
/// # Errors
/// Names the first invalid field, or the missing `deviceId`.
pub fn parse(body: &[u8], id: u64, now_ms: i64, limits: &JsonLimits) -> Result<Operation, InvalidInput> {
    let fields = JsonFields::parse(body, limits)?;
    let device = fields.get("deviceId").ok_or_else(|| missing_fields_error(&[("deviceId", false)]))?;
    let device = parse_id_value(device, "deviceId")?;
    let mut stored_body = Vec::with_capacity(body.len());
    for JsonField { name, raw } in fields.without(&SERVER_FIELDS).iter().filter(|field| !json::is_null(field.raw)) {
        check_name(name)?;
        match &**name {
            "description" => push_text(name, raw, &scalar_text(raw, name)?, &mut stored_body),
            _ => json::write_field(name, raw, &mut stored_body),
        }
    }
    json::write_string_field("status", STATUSES[0], &mut stored_body);
    let kind = parse_type(fields.get("type"));
    Ok(Operation { id, device, kind, created_ms: now_ms, status: STATUSES[0].into(), body: stored_body.into() })
}

/// Returns the type that filters match. It is optional for operations, so a `type` that is not a string counts as a
/// fragment.
fn parse_type(raw: Option<&str>) -> Option<Box<str>> {
    json::string(raw?, "type").ok().map(Box::from)
}

impl Operation {
    /// Returns the JSON of a fragment.
    pub fn fragment(&self, name: &str) -> Option<String> {
        let body = object::with_braces(&self.body);
        object::raw_field(std::str::from_utf8(&body).ok()?, name).map(str::to_owned)
    }

    /// Applies the `patch` of a PUT, which must contain a status. Devices add their results to the fragments. The
    /// stored `failureReason` is removed when the status is not FAILED.
    ///
    /// # Errors
    /// Names the missing, invalid or immutable field. Also fails if the operation would exceed `limits.fields` or
    /// `max_bytes`.
    pub fn merge(&self, patch: &[u8], limits: &JsonLimits, max_bytes: usize) -> Result<Self, InvalidInput> {
        const REASON: &str = "failureReason";
        let patch = JsonFields::parse(patch, limits)?;
        let raw = patch.get("status").ok_or_else(|| missing_fields_error(&[("status", false)]))?;
        let status = parse_enum(raw, "status", &STATUSES)?;
        let mut changes = UPDATE_RULES.collect_updates(&patch)?;
        if status != FAILED && !changes.iter().any(|(name, _)| *name == REASON) {
            changes.push((REASON, "null".into()));
        }
        let body = merge(&self.body, &changes, limits, max_bytes, |name, _| check_name(name))?;
        let kind = if patch.iter().any(|field| field.name == "type") {
            parse_type(patch.get("type"))
        } else {
            self.kind.clone()
        };
        Ok(Self { kind, status: status.into(), body, ..*self })
    }

    /// Appends the operation as one line of JSON, as used in both responses and notifications.
    ///
    /// `name` is the device's name. `base_url` has no trailing slash.
    pub(crate) fn render(&self, name: Option<&str>, base_url: &str, out: &mut Vec<u8>) {
        object::push_object_start(self.id, base_url, PATH, out);
        out.extend_from_slice(b",\"deviceId\":\"");
        push_decimal(self.device, out);
        out.push(b'"');
        if let Some(name) = name {
            out.extend_from_slice(b",\"deviceName\":");
            json::write_string(name, out);
        }
        object::push_time("creationTime", self.created_ms, out);
        object::push_object_end(&self.body, out);
    }
}

impl StoredObject for Operation {
    const TABLE: &'static str = "operation";
    const COLUMNS: &'static str = "id, source, type, time, status, body";
    const NEWEST_FIRST: bool = false;

    /// Cumulocity OpenAPI: "in the order of their ascending IDs".
    fn is_ordered_by_time(_: &ObjectFilter) -> bool {
        false
    }

    fn from_row(row: &SqliteRow) -> sqlx::Result<Self> {
        Ok(Self {
            id: id_column(row, "id")?,
            device: id_column(row, "source")?,
            kind: row.try_get::<Option<String>, _>("type")?.map(Box::from),
            created_ms: row.try_get("time")?,
            status: row.try_get::<String, _>("status")?.into(),
            body: body_column(row)?,
        })
    }

    fn body_len(&self) -> usize {
        self.body.len()
    }

    fn identity(&self) -> (u64, u64, Option<&str>) {
        (self.id, self.device, self.kind.as_deref())
    }
}

impl DeviceObject for Operation {
    const KIND: &'static ObjectKind = &ObjectKind {
        api: Api::Operations,
        names: NAMES,
        read_role: Role::DeviceControlRead,
        admin_role: Role::DeviceControlAdmin,
        error_prefix: "devicecontrol",
        delete_sql: "DELETE FROM operation WHERE id IN (SELECT value FROM json_each(?))",
    };

    fn write_json(&self, app: &App, caller: &Caller, out: &mut Vec<u8>) {
        self.render(app.inventory.name(self.device).as_deref(), &caller.base_url, out);
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use super::*;

    fn new(body: &str) -> Result<Operation, InvalidInput> {
        parse(body.as_bytes(), 12, 1000, &JsonLimits::default())
    }

    #[test]
    fn new_operations_are_always_pending() {
        let operation = new(
            r#"{"status":"FAILED","failureReason":"x","deviceName":"y","id":"1","deviceId":"7","c8y_Restart":{ }}"#,
        );
        let operation = operation.unwrap();
        assert_eq!((operation.device, &*operation.status, operation.kind.as_deref()), (7, "PENDING", None));
        let mut out = Vec::new();
        operation.render(Some("pump"), "http://g", &mut out);
        assert_eq!(
            String::from_utf8(out).unwrap(),
            r#"{"id":"12","self":"http://g/devicecontrol/operations/12","deviceId":"7","deviceName":"pump","#
                .to_owned()
                + r#""creationTime":"1970-01-01T00:00:01.000Z","c8y_Restart":{},"status":"PENDING"}"#
        );
    }

    #[test]
    fn put_requires_a_status_and_merges_fragments() {
        let operation = new(r#"{"deviceId":7,"type":"t","c8y_Command":{"text":"ls"}}"#).unwrap();
        assert_eq!(operation.kind.as_deref(), Some("t"));
        let put = |patch: &str| operation.merge(patch.as_bytes(), &JsonLimits::default(), 1000);
        let done = put(r#"{"status":"SUCCESSFUL","type":null,"c8y_Command":{"result":"a"}}"#).unwrap();
        assert_eq!((&*done.status, done.kind.as_deref()), ("SUCCESSFUL", None));
        assert_eq!(String::from_utf8_lossy(&done.body), r#""c8y_Command":{"result":"a"},"status":"SUCCESSFUL""#);
        assert_eq!(
            put(r#"{"status":null}"#).unwrap_err().to_string(),
            "Following mandatory fields should be included: status"
        );
        assert_eq!(
            put(r#"{"status":"FAILED","deviceId":"7"}"#).unwrap_err().to_string(),
            "deviceId: cannot be changed"
        );
        assert!(put(r#"{"status":"OPEN"}"#).is_err());
    }

    #[test]
    fn failure_reason_is_removed_with_other_statuses() {
        let operation = new(r#"{"deviceId":7,"description":5}"#).unwrap();
        let put = |operation: &Operation, patch: &str| {
            let changed = operation.merge(patch.as_bytes(), &JsonLimits::default(), 1000).unwrap();
            let body = String::from_utf8(changed.body.to_vec()).unwrap();
            (changed, body)
        };
        let (failed, body) = put(&operation, r#"{"status":"FAILED","failureReason":7,"id":"1","deviceName":"x"}"#);
        assert_eq!(body, r#""description":"5","status":"FAILED","failureReason":"7""#);
        assert_eq!(put(&failed, r#"{"status":"FAILED"}"#).1, body);
        assert_eq!(put(&failed, r#"{"status":"PENDING"}"#).1, r#""description":"5","status":"PENDING""#);
    }

    #[test]
    fn invalid_fields_are_named() {
        for (body, expected) in [
            (r#"{"c8y_Restart":{}}"#, InvalidInput::new("", "Following mandatory fields should be included: deviceId")),
            (r#"{"deviceId":"pump"}"#, InvalidInput::new("deviceId", "must be an id of decimal digits")),
            (r#"{"deviceId":"7","description":{}}"#, InvalidInput::unreadable("description", "must be a string")),
        ] {
            assert_eq!(new(body).err(), Some(expected), "{body}");
        }
    }
}
