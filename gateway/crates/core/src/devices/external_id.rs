//! External ids: the names that other systems use for a managed object. Each is a type and a value, and is unique
//! within the tenant.

use hyper::StatusCode;
use sqlx::{Row as _, SqliteExecutor};
use tidegate_base::json;
use tidegate_base::json::{InvalidInput, JsonFields, JsonLimits};
use tidegate_base::message::Tenant;
use tidegate_store::{Statement, Value};

use crate::error::ApiError;
use crate::fields::{missing_fields_error, scalar_text};

const EXTERNAL_IDS_PATH: &str = "/identity/externalIds/";

/// An external name of a managed object.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct ExternalId {
    /// `type`, such as `c8y_Serial`.
    pub kind: Box<str>,
    /// `externalId`
    pub value: Box<str>,
}

/// Parses the body of a POST. Other fields are ignored: either the gateway sets them, or Cumulocity ignores them too.
///
/// # Errors
/// Names the first invalid field, or all missing mandatory fields.
pub fn parse(body: &[u8], limits: &JsonLimits) -> Result<ExternalId, InvalidInput> {
    parse_fields(&JsonFields::parse(body, limits)?)
}

/// Parses an array of external ids. `field` is the array's name, for errors.
///
/// # Errors
/// Names the first invalid field and its index.
pub fn parse_list(array: &str, field: &str, limits: &JsonLimits) -> Result<Vec<ExternalId>, InvalidInput> {
    let mut ids = Vec::new();
    json::for_each_element(array, |raw| {
        let index = ids.len();
        if index == limits.elements {
            return Err(InvalidInput::new(field, format!("has more than {index} elements")));
        }
        let id = JsonFields::from_validated(raw, limits).and_then(|fields| parse_fields(&fields));
        ids.push(id.map_err(|error| error.within(&format!("{field}[{index}]")))?);
        Ok(())
    })
    .map_err(|error| if error.field.is_empty() { InvalidInput::unreadable(field, error.reason) } else { error })?;
    Ok(ids)
}

fn parse_fields(fields: &JsonFields<'_>) -> Result<ExternalId, InvalidInput> {
    let [kind, value] =
        ["type", "externalId"].map(|name| fields.get(name).map(|raw| parse_text(raw, name)).transpose());
    let (kind, value) = (kind?, value?);
    let presence = [("externalId", value.is_some()), ("type", kind.is_some())];
    let (Some(kind), Some(value)) = (kind, value) else { return Err(missing_fields_error(&presence)) };
    Ok(ExternalId { kind, value })
}

fn parse_text(raw: &str, field: &str) -> Result<Box<str>, InvalidInput> {
    check_text(&scalar_text(raw, field)?, field)
}

fn check_text(text: &str, field: &str) -> Result<Box<str>, InvalidInput> {
    if text.is_empty() {
        Err(InvalidInput::new(field, "must not be empty"))
    } else if text.contains('\0') {
        // SQLite's JSON functions treat NUL as the end of a string.
        Err(InvalidInput::new(field, "must not contain the character U+0000"))
    } else {
        json::check_short_text(text, field)?;
        Ok(text.into())
    }
}

/// The 422 error for an object that has reached its limit of external ids.
pub(crate) fn limit_error(limit: usize) -> ApiError {
    ApiError::unprocessable(format!("A managed object may have at most {limit} external ids."))
}

impl ExternalId {
    /// Appends the percent-encoded URL path of this id.
    pub fn push_path(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(EXTERNAL_IDS_PATH.as_bytes());
        push_segment(&self.kind, out);
        out.push(b'/');
        push_segment(&self.value, out);
    }

    /// Validates a type and a value.
    pub fn new(kind: &str, value: &str) -> Result<Self, InvalidInput> {
        Ok(Self {
            kind: check_text(kind, "the type of the external id")?,
            value: check_text(value, "the external id")?,
        })
    }

    /// The 409 error for an external id that is bound to another object.
    pub(crate) fn conflict_error(&self) -> ApiError {
        let message =
            format!("The external id '{}' of type '{}' is already bound to another object.", self.value, self.kind);
        ApiError::new(StatusCode::CONFLICT, "identity/Duplicate", message)
    }

    /// The values of the columns that identify the row.
    pub(crate) fn key_values(&self, tenant: &Tenant) -> Vec<Value> {
        [tenant.as_str(), &self.kind, &self.value].map(|text| Value::Text(text.to_owned())).into()
    }

    /// Returns the statement that binds this id to an object.
    pub fn bind_statement(&self, tenant: &Tenant, object_id: u64) -> Statement {
        let mut values = self.key_values(tenant);
        values.push(Value::Int(object_id.cast_signed()));
        Statement { sql: "INSERT INTO external_id(tenant, type, value, object) VALUES (?, ?, ?, ?)", values }
    }
}

/// Finds the object that an external id is bound to.
///
/// # Errors
/// If the store fails.
pub async fn find(store: impl SqliteExecutor<'_>, tenant: &str, id: &ExternalId) -> sqlx::Result<Option<u64>> {
    let object_id = sqlx::query_scalar("SELECT object FROM external_id WHERE tenant = ? AND type = ? AND value = ?")
        .bind(tenant)
        .bind(&*id.kind)
        .bind(&*id.value)
        .fetch_optional(store)
        .await?;
    Ok(object_id.map(i64::cast_unsigned))
}

/// Returns the index in `ids` and the object of each id that is bound, in order.
///
/// # Errors
/// If the store fails.
pub async fn find_all(
    store: impl SqliteExecutor<'_>,
    tenant: &str,
    ids: &[ExternalId],
) -> sqlx::Result<Vec<(usize, u64)>> {
    let keys: serde_json::Value = ids.iter().map(|id| serde_json::json!([id.kind, id.value])).collect();
    let found: Vec<(i64, i64)> = sqlx::query_as(
        "SELECT wanted.key, external_id.object FROM json_each(?) AS wanted CROSS JOIN external_id
         ON external_id.tenant = ? AND external_id.type = wanted.value ->> 0 AND external_id.value = wanted.value ->> 1
         ORDER BY wanted.key",
    )
    .bind(keys.to_string())
    .bind(tenant)
    .fetch_all(store)
    .await?;
    let found = found.into_iter();
    Ok(found
        .map(|(index, object_id)| (usize::try_from(index).unwrap_or_default(), object_id.cast_unsigned()))
        .collect())
}

/// Returns all external ids of an object, ordered by type and value. Their number is limited when they are bound.
///
/// # Errors
/// If the store fails.
pub async fn list_for_object(store: impl SqliteExecutor<'_>, object_id: u64) -> sqlx::Result<Vec<ExternalId>> {
    let rows = sqlx::query("SELECT type, value FROM external_id WHERE object = ? ORDER BY type, value")
        .bind(object_id.cast_signed())
        .fetch_all(store)
        .await?;
    let from_row = |row: &sqlx::sqlite::SqliteRow| {
        Ok(ExternalId { kind: row.try_get::<String, _>(0)?.into(), value: row.try_get::<String, _>(1)?.into() })
    };
    rows.iter().map(from_row).collect()
}

/// Appends a path segment, percent-encoding everything but unreserved characters (RFC 3986, section 2.3).
fn push_segment(text: &str, out: &mut Vec<u8>) {
    const DIGITS: &[u8; 16] = b"0123456789ABCDEF";
    for byte in text.bytes() {
        if byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'.' | b'_' | b'~') {
            out.push(byte);
        } else {
            out.extend([b'%', DIGITS[usize::from(byte >> 4)], DIGITS[usize::from(byte & 0xf)]]);
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use super::*;

    #[test]
    fn invalid_external_ids_are_named() {
        let long = format!(r#"{{"type":"t","externalId":"{}"}}"#, "x".repeat(257));
        for (body, reason) in [
            ("{}", "Following mandatory fields should be included: externalId,type"),
            (r#"{"type":"t","externalId":null}"#, "Following mandatory fields should be included: externalId"),
            (r#"{"type":"","externalId":"x"}"#, "type: must not be empty"),
            (r#"{"type":{},"externalId":"x"}"#, "type: must be a string"),
            (r#"{"type":"a\u0000b","externalId":"x"}"#, "type: must not contain the character U+0000"),
            (&long, "externalId: is longer than 256 characters"),
            ("[]", "must be a JSON object"),
        ] {
            assert_eq!(parse(body.as_bytes(), &JsonLimits::default()).unwrap_err().to_string(), reason, "{body}");
        }
    }

    #[test]
    fn list_errors_name_the_index() {
        let id = |value: &str| ExternalId { kind: "7".into(), value: value.into() };
        let parse = |array| parse_list(array, "ids", &JsonLimits { elements: 2, ..JsonLimits::default() });
        assert_eq!(
            parse(r#"[{"type":7,"externalId":"x","colour":1},{"type":"7","externalId":true}]"#),
            Ok(vec![id("x"), id("true")])
        );
        for (array, reason, unreadable) in [
            ("{}", "ids: must be a JSON array", true),
            ("[1]", "ids[0]: must be a JSON object", false),
            (r#"[{"type":"a","externalId":""}]"#, "ids[0].externalId: must not be empty", false),
            (
                r#"[{"type":"a","externalId":"b"},{"type":"a","externalId":"b"},{}]"#,
                "ids: has more than 2 elements",
                false,
            ),
        ] {
            let error = parse(array).unwrap_err();
            assert_eq!((error.to_string().as_str(), error.is_unreadable), (reason, unreadable), "{array}");
        }
    }
}
