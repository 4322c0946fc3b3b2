//! Managed objects: the fields that a client sets (name, type, owner, fragments) and those that the gateway adds.

use std::borrow::Cow;
use std::collections::HashSet;

use bytes::Bytes;
use futures_util::TryStreamExt as _;
use sqlx::sqlite::SqliteRow;
use sqlx::{Row as _, SqliteExecutor, SqlitePool};
use tidegate_base::json;
use tidegate_base::json::{InvalidInput, JsonField, JsonFields, JsonLimits};
use tidegate_base::message::Tenant;
use tidegate_engine::audit::View;
use tidegate_store::{Statement, Value};

use super::external_id::ExternalId;
use super::hierarchy::InventoryIndex;
use super::relation::{LinkKind, Relation};
use super::{availability, external_id};
use crate::device_data::object;
use crate::device_data::object::{parse_time, raw_field, stored_text};
use crate::device_data::table_mapping::id_list;
use crate::device_data::update_rules::{FieldUpdate, merge};
use crate::fields::{MANAGED_OBJECT_PATH, check_name, push_self, scalar_text};

/// The type of an object that a replacement has retired.
pub const RETIRED_TYPE: &str = "tidegate_Retired";
/// The end of the name that a replacement gives such an object.
pub(super) const RETIRED_SUFFIX: &str = " (retired)";
/// Standard string fields. Null does not remove them.
const STRING_FIELDS: [&str; 3] = ["name", "type", "owner"];
/// Maximum length of the [`STRING_FIELDS`].
const MAX_TEXT_CHARS: usize = 1000;

/// A managed object as a client sent it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NewManagedObject {
    /// `type`.
    pub(crate) kind: Option<Box<str>>,
    /// `creationTime`, in milliseconds since 1970.
    pub(crate) created_ms: Option<i64>,
    /// `externalIds`. They are bound to the object, not stored in its body.
    pub external_ids: Vec<ExternalId>,
    /// See [`ManagedObject::body`].
    pub(crate) body: Bytes,
}

/// A stored managed object.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ManagedObject {
    /// The object id.
    pub id: u64,
    /// `type`. It is also in the body.
    pub kind: Option<Box<str>>,
    /// Creation time, in milliseconds since 1970.
    pub created_ms: i64,
    /// Time of the last change.
    pub updated_ms: i64,
    /// All client fields, including `name`, `type` and `owner`: one line of JSON in the client's order, without the
    /// braces.
    pub body: Bytes,
}

/// Parses the body of a POST. No field is required, and `owner` is the default for the field of that name.
///
/// `id`, `self`, `lastUpdated` and the references are ignored, because the gateway sets them. JSON null counts as
/// absent.
///
/// # Errors
/// Names the first invalid field.
pub fn parse(body: &[u8], owner: &str, limits: &JsonLimits) -> Result<NewManagedObject, InvalidInput> {
    parse_fields(&JsonFields::parse(body, limits)?, owner, limits)
}

/// Like [`parse`], for fields that are already split, such as those of a collection element.
///
/// # Errors
/// Names the first invalid field.
pub fn parse_fields(
    fields: &JsonFields<'_>,
    owner: &str,
    limits: &JsonLimits,
) -> Result<NewManagedObject, InvalidInput> {
    const EXTERNAL_IDS: &str = "externalIds";
    let mut body = Vec::new();
    let mut kind = None;
    let mut has_owner = false;
    for (name, raw) in client_fields(fields)? {
        if json::is_null(&raw) || name == EXTERNAL_IDS {
            continue;
        }
        check_name(name)?;
        match name {
            "type" => kind = Some(json::string(&raw, name)?.into()),
            "owner" => has_owner = true,
            _ => {}
        }
        json::write_field(name, &raw, &mut body);
    }
    if !has_owner {
        json::write_string_field("owner", owner, &mut body);
    }
    let created_ms = fields.get("creationTime").map(|raw| parse_time(raw, "creationTime")).transpose()?;
    let external_ids = fields.get(EXTERNAL_IDS).map(|raw| external_id::parse_list(raw, EXTERNAL_IDS, limits));
    let mut external_ids = external_ids.transpose()?.unwrap_or_default();
    let mut seen = HashSet::new();
    external_ids.retain(|id| seen.insert(id.clone()));
    Ok(NewManagedObject { kind, created_ms: created_ms.map(|(_, ms)| ms), external_ids, body: body.into() })
}

/// Returns the fields that a client may set, with their raw values. Numbers and booleans in string fields are converted
/// to strings.
fn client_fields<'m>(fields: &'m JsonFields<'_>) -> Result<Vec<FieldUpdate<'m>>, InvalidInput> {
    let is_client_field = |field: &&JsonField<'_>| match &*field.name {
        "id" | "self" | "creationTime" | "lastUpdated" => false,
        name if STRING_FIELDS.contains(&name) => !json::is_null(field.raw),
        name => !Relation::ALL.iter().any(|relation| relation.name() == name),
    };
    let fields = fields.iter().filter(is_client_field);
    fields
        .map(|JsonField { name, raw }| {
            if &**name == availability::REQUIRED_AVAILABILITY {
                availability::parse_interval_ms(raw)?;
            }
            Ok((&**name, if STRING_FIELDS.contains(&&**name) { string_literal(name, raw)? } else { (*raw).into() }))
        })
        .collect()
}

/// Validates a string field and returns its JSON literal.
fn string_literal<'a>(name: &str, raw: &'a str) -> Result<Cow<'a, str>, InvalidInput> {
    let text = scalar_text(raw, name)?;
    if text.len() > MAX_TEXT_CHARS && text.chars().nth(MAX_TEXT_CHARS).is_some() {
        return Err(InvalidInput::new(name, format!("is longer than {MAX_TEXT_CHARS} characters")));
    }
    Ok(if raw.starts_with('"') { raw.into() } else { format!("\"{raw}\"").into() })
}

impl NewManagedObject {
    /// Creates the stored form of the object.
    #[must_use]
    pub fn into_stored(self, id: u64, now_ms: i64) -> ManagedObject {
        let created_ms = self.created_ms.unwrap_or(now_ms);
        ManagedObject { id, kind: self.kind, created_ms, updated_ms: now_ms, body: self.body }
    }
}

impl ManagedObject {
    /// Applies the `patch` of a PUT: fields replace those of the same name in place, null removes a field, and new
    /// fields are appended.
    ///
    /// Returns `None` for a heartbeat, which is a patch without client fields, such as `{"id":"1"}`. Values are
    /// replaced as a whole. A patch that repeats the current values counts as a change.
    ///
    /// # Errors
    /// Names the invalid field. Also fails if the object would exceed `limits.fields` or `max_bytes`.
    pub fn merge(
        &self,
        patch: &[u8],
        now_ms: i64,
        limits: &JsonLimits,
        max_bytes: usize,
    ) -> Result<Option<Self>, InvalidInput> {
        self.merge_fields(&JsonFields::parse(patch, limits)?, now_ms, limits, max_bytes)
    }

    /// Like [`ManagedObject::merge`], for fields that are already split, such as those of a collection element.
    ///
    /// # Errors
    /// See [`ManagedObject::merge`].
    pub fn merge_fields(
        &self,
        patch: &JsonFields<'_>,
        now_ms: i64,
        limits: &JsonLimits,
        max_bytes: usize,
    ) -> Result<Option<Self>, InvalidInput> {
        let patch = client_fields(patch)?;
        if patch.is_empty() {
            return Ok(None);
        }
        let body = merge(&self.body, &patch, limits, max_bytes, |name, _| check_name(name))?;
        let kind = match patch.iter().find(|(name, _)| *name == "type") {
            Some((name, raw)) => Some(json::string(raw, name)?.into()),
            None => self.kind.clone(),
        };
        Ok(Some(Self { kind, updated_ms: now_ms, body, ..*self }))
    }

    /// The object's `name`, if any.
    #[must_use]
    pub fn name(&self) -> Option<Box<str>> {
        stored_text(&self.body, "name")
    }

    /// The fields that belong to the set-up. The others are data, and may have secrets.
    pub(crate) fn audit_view(&self) -> View {
        let view = View::public(
            serde_json::json!({"id": self.id, "name": self.name(), "owner": stored_text(&self.body, "owner")}),
        );
        // Maintenance silences the device's alarms.
        let body = object::with_braces(&self.body);
        let required =
            std::str::from_utf8(&body).ok().and_then(|body| raw_field(body, availability::REQUIRED_AVAILABILITY));
        let interval_ms = required.and_then(|raw| availability::parse_interval_ms(raw).ok()?);
        view.with_public("maintenance", interval_ms.is_some_and(|interval_ms| interval_ms <= 0).then_some(true))
    }

    /// Replaces the name, or appends it.
    pub(super) fn set_name(&mut self, name: &str) {
        if self.name().as_deref() == Some(name) {
            return;
        }
        let patch = [("name", Cow::Owned(serde_json::Value::from(name).to_string()))];
        // Without limits, only a damaged body fails.
        if let Ok(body) = merge(&self.body, &patch, &JsonLimits::UNLIMITED, usize::MAX, |_, _| Ok(())) {
            self.body = body;
        }
    }

    /// Appends the object as one line of JSON for notifications. As in Cumulocity, the references are empty.
    ///
    /// `base_url` has no trailing slash.
    pub(crate) fn render(&self, base_url: &str, out: &mut Vec<u8>) {
        self.render_with(base_url, push_empty_references, out);
    }

    /// Appends the object for a response. `references` appends the fields of a relation that follow `self`.
    pub fn render_with(&self, base_url: &str, references: impl Fn(Relation, &mut Vec<u8>), out: &mut Vec<u8>) {
        const OVERHEAD_BYTES: usize = 800;
        out.reserve(self.body.len() + 7 * base_url.len() + OVERHEAD_BYTES);
        object::push_object_start(self.id, base_url, MANAGED_OBJECT_PATH, out);
        object::push_time("creationTime", self.created_ms, out);
        object::push_time("lastUpdated", self.updated_ms, out);
        self.push_relations(base_url, references, out);
        object::push_object_end(&self.body, out);
    }

    /// Appends the response to a PUT that changes nothing, which contains only the id and links.
    pub fn render_unchanged(&self, base_url: &str, out: &mut Vec<u8>) {
        object::push_object_start(self.id, base_url, MANAGED_OBJECT_PATH, out);
        self.push_relations(base_url, push_empty_references, out);
        out.push(b'}');
    }

    fn push_relations(&self, base_url: &str, references: impl Fn(Relation, &mut Vec<u8>), out: &mut Vec<u8>) {
        for relation in Relation::ALL {
            out.extend_from_slice(b",\"");
            out.extend_from_slice(relation.name().as_bytes());
            out.extend_from_slice(b"\":{");
            push_self(base_url, MANAGED_OBJECT_PATH, self.id, relation.name(), out);
            references(relation, out);
            out.push(b'}');
        }
    }

    /// Whether the object is a group. Deleting a group also deletes its subgroups.
    #[must_use]
    pub(crate) fn is_group(&self) -> bool {
        self.is_group_by_type() || self.has_fragment("c8y_IsDeviceGroup")
    }

    /// Whether the object has a group type.
    #[must_use]
    pub(crate) fn is_group_by_type(&self) -> bool {
        self.kind.as_deref().is_some_and(is_group_type)
    }

    /// Whether the object has the fragment `c8y_IsDevice`.
    #[must_use]
    pub(crate) fn is_device(&self) -> bool {
        self.has_fragment("c8y_IsDevice")
    }

    fn has_fragment(&self, fragment: &str) -> bool {
        raw_field(&self.to_json(), fragment).is_some()
    }

    /// The body as a JSON object.
    pub fn to_json(&self) -> String {
        format!("{{{}}}", String::from_utf8_lossy(&self.body))
    }

    /// Reads a row with all columns except the tenant.
    pub fn from_row(row: &SqliteRow) -> sqlx::Result<Self> {
        Ok(Self {
            id: row.try_get::<i64, _>("id")?.cast_unsigned(),
            kind: row.try_get::<Option<String>, _>("type")?.map(Box::from),
            created_ms: row.try_get("created")?,
            updated_ms: row.try_get("updated")?,
            body: row.try_get::<Vec<u8>, _>("body")?.into(),
        })
    }
}

fn push_empty_references(_: Relation, out: &mut Vec<u8>) {
    out.extend_from_slice(b",\"references\":[]");
}

/// The subgroup type has two spellings that differ in case.
fn is_group_type(kind: &str) -> bool {
    kind == "c8y_DeviceGroup" || kind.eq_ignore_ascii_case("c8y_DeviceSubgroup")
}

/// Reads one managed object.
///
/// # Errors
/// If the store fails.
pub async fn get(store: impl SqliteExecutor<'_>, tenant: &str, id: u64) -> sqlx::Result<Option<ManagedObject>> {
    let row = sqlx::query("SELECT id, type, created, updated, body FROM managed_object WHERE id = ? AND tenant = ?")
        .bind(id.cast_signed())
        .bind(tenant)
        .fetch_optional(store)
        .await?;
    row.as_ref().map(ManagedObject::from_row).transpose()
}

/// Returns the statements that delete managed objects along with their subscriptions, links and external ids.
#[must_use]
pub fn delete_statements<'a>(ids: impl IntoIterator<Item = &'a u64>) -> Vec<Statement> {
    let ids = id_list(ids);
    [
        "DELETE FROM managed_object WHERE id IN (SELECT value FROM json_each(?))",
        "DELETE FROM subscription WHERE source IN (SELECT value FROM json_each(?))",
        "DELETE FROM external_id WHERE object IN (SELECT value FROM json_each(?))",
        "DELETE FROM link WHERE parent IN (SELECT value FROM json_each(?))",
        "DELETE FROM link WHERE child IN (SELECT value FROM json_each(?))",
    ]
    .map(|sql| Statement { sql, values: vec![Value::Text(ids.clone())] })
    .into()
}

/// Builds the in-memory index of all managed objects, with their names, external ids and links.
///
/// # Errors
/// If the store fails.
pub async fn load_index(store: &SqlitePool) -> sqlx::Result<InventoryIndex> {
    let inventory = InventoryIndex::default();
    inventory.shares().load(store).await?;
    inventory.former_addresses.load(store).await?;
    let mut rows = sqlx::query("SELECT tenant, id, name, type FROM managed_object_key ORDER BY tenant").fetch(store);
    let mut tenant = Tenant::from("");
    while let Some(row) = rows.try_next().await? {
        let tenant_name: &str = row.try_get(0)?;
        if tenant.as_str() != tenant_name {
            // All objects of a tenant share one allocation of its name.
            tenant = Tenant::from(tenant_name);
        }
        let id = row.try_get::<i64, _>(1)?.cast_unsigned();
        inventory.insert(&tenant, id, row.try_get(2)?);
        inventory.set_group(id, row.try_get::<Option<&str>, _>(3)?.is_some_and(is_group_type));
    }
    drop(rows);
    let mut ids = sqlx::query("SELECT tenant, type, value, object FROM external_id").fetch(store);
    while let Some(row) = ids.try_next().await? {
        let tenant = row.try_get::<&str, _>(0)?.into();
        inventory.bind_external_id(
            &tenant,
            row.try_get(1)?,
            row.try_get(2)?,
            row.try_get::<i64, _>(3)?.cast_unsigned(),
        );
    }
    drop(ids);
    let query = sqlx::query_as("SELECT tenant, address, device FROM kept_address");
    let kept: Vec<(String, String, u64)> = query.fetch_all(store).await?;
    for (tenant, address, device) in kept {
        inventory.keep_address(&tenant.as_str().into(), &address, device);
    }
    let mut links = sqlx::query("SELECT parent, kind, child FROM link").fetch(store);
    while let Some(row) = links.try_next().await? {
        if let Some(kind) = LinkKind::from_stored(row.try_get("kind")?) {
            let [parent, child] = ["parent", "child"].map(|end| row.try_get::<i64, _>(end));
            inventory.link(kind, parent?.cast_unsigned(), child?.cast_unsigned());
        }
    }
    Ok(inventory)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use proptest::prelude::*;
    use serde_json::{Map, Value};
    use tidegate_store::Store;

    use super::*;

    const MAX_BYTES: usize = 1 << 20;

    fn new(body: &str) -> Result<NewManagedObject, InvalidInput> {
        parse(body.as_bytes(), "admin", &JsonLimits::default())
    }

    fn body(object: &[u8]) -> &str {
        std::str::from_utf8(object).unwrap()
    }

    fn object(text: &str) -> ManagedObject {
        let fields = JsonFields::parse(text.as_bytes(), &JsonLimits::default()).unwrap();
        let kind = fields.get("type").map(|raw| json::string(raw, "type").unwrap().into());
        let body = Bytes::copy_from_slice(&text.as_bytes()[1..text.len() - 1]);
        ManagedObject { id: 7, kind, created_ms: 1000, updated_ms: 1000, body }
    }

    fn merged(stored: &str, patch: &str) -> Result<Option<ManagedObject>, InvalidInput> {
        object(stored).merge(patch.as_bytes(), 2000, &JsonLimits::default(), MAX_BYTES)
    }

    #[test]
    fn new_object_keeps_only_client_fields() {
        let text = r#"{ "id":"1","self":"x","c8y_IsDevice": { }, "creationTime":null, "lastUpdated":"x", "type":"c8y_Linux",
            "childDevices":{"references":[1]},"childAssets":1,"childAdditions":1,"deviceParents":1,"assetParents":1,
            "additionParents":1, "name": "One", "gone": null }"#;
        let object = new(text).unwrap();
        assert_eq!(object.kind.as_deref(), Some("c8y_Linux"));
        assert_eq!(body(&object.body), r#""c8y_IsDevice":{},"type":"c8y_Linux","name":"One","owner":"admin""#);
    }

    #[test]
    fn nothing_is_required() {
        for text in ["{}", r#"{"name":null,"type":null,"owner":null}"#] {
            let object = new(text).unwrap();
            assert_eq!((object.kind, body(&object.body)), (None, r#""owner":"admin""#));
        }
        assert_eq!(body(&new(r#"{"owner":"me"}"#).unwrap().body), r#""owner":"me""#);
    }

    #[test]
    fn invalid_fields_are_named() {
        let long = "x".repeat(1001);
        for (text, reason) in [
            (r#"{"type":{}}"#, "type: must be a string"),
            (r#"{"owner":[]}"#, "owner: must be a string"),
            (&format!(r#"{{"name":"{long}"}}"#), "name: is longer than 1000 characters"),
            (r#"{"":1}"#, "the name of a fragment or series is empty"),
            ("[]", "must be a JSON object"),
        ] {
            assert_eq!(new(text).unwrap_err().to_string(), reason);
            let patched = merged("{}", text).unwrap_err();
            assert_eq!(patched.to_string(), reason);
        }
        assert!(new(&format!(r#"{{"{long}":1}}"#)).unwrap_err().to_string().ends_with("longer than 256 characters"));
        assert!(new(r#"{"creationTime":"yesterday"}"#).unwrap_err().is_unreadable);
    }

    #[test]
    fn numbers_and_booleans_become_strings() {
        let object = new(r#"{"name":5,"type":true,"owner":1.50}"#).unwrap();
        assert_eq!(object.kind.as_deref(), Some("true"));
        assert_eq!(body(&object.body), r#""name":"5","type":"true","owner":"1.50""#);
        let patched = merged(r#"{"name":"x"}"#, r#"{"type":7,"name":false}"#).unwrap().unwrap();
        assert_eq!((patched.kind.as_deref(), body(&patched.body)), (Some("7"), r#""name":"false","type":"7""#));
    }

    #[test]
    fn external_ids_and_creation_time_are_not_in_the_body() {
        let text = r#"{"creationTime":"2021-09-03T14:29:01.664+02:00","externalIds":[
            {"type":"a","externalId":7}, {"type":"a","externalId":"7"}]}"#;
        let object = new(text).unwrap();
        assert_eq!(object.external_ids, [ExternalId { kind: "a".into(), value: "7".into() }]);
        assert_eq!(body(&object.body), r#""owner":"admin""#);
        let object = object.into_stored(7, 2000);
        assert_eq!((object.created_ms, object.updated_ms), (1_630_672_141_664, 2000));
    }

    #[test]
    fn a_patch_replaces_removes_and_appends() {
        let stored = r#"{"name":"One","a":{"x":1},"type":"t","b":2}"#;
        for (patch, expected, kind) in [
            (r#"{"c": [1], "a":{"y":2}}"#, r#""name":"One","a":{"y":2},"type":"t","b":2,"c":[1]"#, Some("t")),
            (r#"{"a":null,"z":null,"type":"u"}"#, r#""name":"One","type":"u","b":2"#, Some("u")),
            (r#"{"type":null,"owner":null,"b":null}"#, r#""name":"One","a":{"x":1},"type":"t""#, Some("t")),
            (r#"{"b":2}"#, r#""name":"One","a":{"x":1},"type":"t","b":2"#, Some("t")),
            (r#"{"\u0062":3,"lastUpdated":"x"}"#, r#""name":"One","a":{"x":1},"type":"t","b":3"#, Some("t")),
            (r#"{"name":null,"a":null,"type":null,"b":null}"#, r#""name":"One","type":"t""#, Some("t")),
        ] {
            let object = merged(stored, patch).unwrap().unwrap();
            assert_eq!((body(&object.body), object.kind.as_deref()), (expected, kind), "{patch}");
            assert_eq!((object.id, object.created_ms, object.updated_ms), (7, 1000, 2000));
        }
    }

    #[test]
    fn a_heartbeat_changes_nothing() {
        for patch in
            ["{}", r#"{"id":"7"}"#, r#"{"id":"7","lastUpdated":"x","childDevices":{},"owner":null,"name":null}"#]
        {
            assert_eq!(merged(r#"{"a":1}"#, patch).unwrap(), None, "{patch}");
        }
    }

    #[test]
    fn a_merged_object_is_limited() {
        let stored = object(r#"{"a":"12345"}"#);
        let patched = |max_bytes| stored.merge(br#"{"b":1}"#, 0, &JsonLimits::default(), max_bytes);
        assert!(patched(r#""a":"12345","b":1"#.len()).is_ok());
        let error = patched(r#""a":"12345","b":1"#.len() - 1).unwrap_err();
        assert_eq!(error.to_string(), "the object would be larger than 16 bytes");

        let limits = JsonLimits { fields: 2, ..JsonLimits::default() };
        let patched = |patch: &str| stored.merge(patch.as_bytes(), 0, &limits, MAX_BYTES);
        assert!(patched(r#"{"b":1}"#).is_ok());
        assert!(patched(r#"{"a":null,"b":1}"#).is_ok());
        assert_eq!(patched(r#"{"b":1,"c":1}"#).unwrap_err().to_string(), "the object would have more than 2 fields");
    }

    #[test]
    fn rendering_includes_all_six_relations() {
        let object = new(r#"{"name":"One","c8y_IsDevice":{}}"#).unwrap().into_stored(7, 1_630_672_141_664);
        let mut out = Vec::new();
        object.render("http://gate:8080", &mut out);
        let text = body(&out);
        let prefix = "{\"id\":\"7\",\"self\":\"http://gate:8080/inventory/managedObjects/7\",\
            \"creationTime\":\"2021-09-03T12:29:01.664Z\",\"lastUpdated\":\"2021-09-03T12:29:01.664Z\",\
            \"childDevices\":{\"self\":\"http://gate:8080/inventory/managedObjects/7/childDevices\",\
            \"references\":[]},";
        assert!(text.starts_with(prefix), "{text}");
        assert!(text.ends_with(r#","name":"One","c8y_IsDevice":{},"owner":"admin"}"#), "{text}");
        let parsed: Value = serde_json::from_str(text).unwrap();
        for name in Relation::ALL.map(Relation::name) {
            let link = format!("http://gate:8080/inventory/managedObjects/7/{name}");
            assert_eq!(parsed[name], serde_json::json!({"self": link, "references": []}));
        }
    }

    #[test]
    fn empty_body_and_odd_base_url_give_valid_json() {
        let mut out = Vec::new();
        object("{}").render("http://a\"b\\", &mut out);
        let parsed: Value = serde_json::from_slice(&out).unwrap();
        assert_eq!(parsed["self"], "http://a\"b\\/inventory/managedObjects/7");
    }

    #[tokio::test]
    async fn stored_objects_are_read_and_indexed() {
        let dir = tempfile::tempdir().unwrap();
        let mut store = Store::open(dir.path(), &tidegate_base::config::StoreConfig::default()).await.unwrap();
        let first = object(r#"{"type":"t","a":{"name":1},"name":"pump \"1\""}"#);
        assert_eq!(first.name().as_deref(), Some("pump \"1\""));
        let second = object(r#"{"c8y_IsDevice":{}}"#);
        assert_eq!((second.name(), second.is_device(), first.is_device()), (None, true, false));
        for (tenant, id, object) in [("b", 3, &second), ("a", 9, &second), ("a", 7, &first)] {
            sqlx::query(
                "INSERT INTO managed_object(id, tenant, type, created, updated, body) VALUES (?, ?, ?, ?, ?, ?)",
            )
            .bind(id)
            .bind(tenant)
            .bind(object.kind.as_deref())
            .bind(object.created_ms)
            .bind(object.updated_ms)
            .bind(&object.body[..])
            .execute(store.writer.connection())
            .await
            .unwrap();
        }
        sqlx::raw_sql("INSERT INTO link(parent, kind, child) VALUES (7, 1, 9)")
            .execute(store.writer.connection())
            .await
            .unwrap();
        let store = &store.readers;
        assert_eq!(get(store, "a", 7).await.unwrap(), Some(first));
        assert_eq!(get(store, "a", 9).await.unwrap().unwrap().kind, None);
        assert_eq!(get(store, "b", 7).await.unwrap(), None);
        assert_eq!(get(store, "a", 8).await.unwrap(), None);
        let inventory = load_index(store).await.unwrap();
        let (a, b) = (Tenant::from("a"), Tenant::from("b"));
        let exists = [(&a, 7), (&a, 9), (&b, 3), (&b, 7), (&a, 8)].map(|(tenant, id)| inventory.exists(tenant, id));
        assert_eq!(exists, [true, true, true, false, false]);
        assert_eq!((inventory.name(7).as_deref(), inventory.name(9)), (Some("pump \"1\""), None));
        assert!(inventory.is_child(LinkKind::Assets, 7, 9) && !inventory.is_child(LinkKind::Devices, 7, 9));
    }

    /// Generates objects from few field names, so that patches overlap with them. Stored objects contain no nulls.
    fn arbitrary_fields(with_null: bool) -> impl Strategy<Value = Map<String, Value>> {
        let value = prop_oneof![
            any::<i32>().prop_map(Value::from),
            any::<String>().prop_map(Value::from),
            prop::collection::vec(any::<u8>(), 0..3).prop_map(Value::from),
            Just(if with_null { Value::Null } else { Value::Bool(true) }),
        ];
        let name = prop_oneof!["[a-f]", "[a-fé\"\u{2028}]{1,2}"];
        prop::collection::btree_map(name, value, 0..6).prop_map(|fields| fields.into_iter().collect())
    }

    proptest! {
        #[test]
        fn merge_matches_a_json_tree_merge(stored in arbitrary_fields(false), patch in arbitrary_fields(true)) {
            let merged =
                merged(&serde_json::to_string(&stored).unwrap(), &serde_json::to_string(&patch).unwrap()).unwrap();
            let mut expected = stored;
            prop_assert_eq!(merged.is_none(), patch.is_empty());
            for (name, value) in patch {
                if value.is_null() {
                    expected.remove(&name);
                } else {
                    expected.insert(name, value);
                }
            }
            if let Some(merged) = merged {
                let text = format!("{{{}}}", body(&merged.body));
                prop_assert_eq!(serde_json::from_str::<Map<String, Value>>(&text).unwrap(), expected);
                let split = text.contains('\u{2028}');
                prop_assert!(!split);
            }
        }
    }

    #[test]
    fn unreadable_bodies_are_distinguished_from_invalid_ones() {
        let deep = format!(r#"{{"a":{}1{}}}"#, "[".repeat(500), "]".repeat(500));
        let long = format!(r#"{{"type":"{}"}}"#, "x".repeat(1001));
        for (text, is_unreadable, reason) in [
            ("", true, "must be a JSON object"),
            ("{", true, "EOF while parsing"),
            ("[]", true, "object"),
            ("7", true, "object"),
            (r#"{"name":{}}"#, true, "name: must be a string"),
            (r#"{"type":["a"]}"#, true, "type: must be a string"),
            (r#"{"a":1,}"#, true, "comma before a closing bracket"),
            (r#"{"a":1} x"#, true, "trailing characters"),
            (r#"{"a":NaN}"#, true, "expected value"),
            (deep.as_str(), false, "nested deeper"),
            (long.as_str(), false, "type: is longer than 1000 characters"),
        ] {
            for error in [new(text).unwrap_err(), merged("{}", text).unwrap_err()] {
                assert!(error.to_string().contains(reason), "{text}: {error}");
                assert_eq!(error.is_unreadable, is_unreadable, "{text}: {error}");
            }
        }
    }
}
