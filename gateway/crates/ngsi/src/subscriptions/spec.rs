//! Parses and validates the JSON of a subscription, and translates it between contexts.

use std::sync::Arc;
use std::time::Duration;

use regex_lite::Regex;
use serde_json::{Map, Value};
use tidegate_base::json::InvalidInput;
use tidegate_base::time::timestamps;

use super::endpoint::NotificationEndpoint;
use crate::context::JsonLdContext;
use crate::entity_model::Entity;
use crate::entity_model::parse::NONE;
use crate::entity_model::render::{EntityFormat, Projection};
use crate::entity_model::update::AttributeChange;
use crate::names::{expand_name, is_name, is_uri};
use crate::query::geo_query::GeoQuery;
use crate::query::q_language::{ValueQuery, compile_regex};
use crate::query::scopes::ScopeQuery;
use crate::query::types::TypeSelection;

/// Fields that the gateway sets. They are ignored in requests.
pub(crate) const READ_ONLY_FIELDS: [&str; 3] = ["status", "createdAt", "modifiedAt"];
pub(crate) const READ_ONLY_NOTIFICATION_FIELDS: [&str; 6] =
    ["status", "timesSent", "timesFailed", "lastNotification", "lastSuccess", "lastFailure"];
/// The fields that a client may send.
const SUBSCRIPTION_FIELDS: [&str; 27] = [
    "id",
    "type",
    "subscriptionName",
    "description",
    "entities",
    "watchedAttributes",
    "notificationTrigger",
    "timeInterval",
    "throttling",
    "q",
    "geoQ",
    "scopeQ",
    "csf",
    "temporalQ",
    "lang",
    "datasetId",
    "expiresAt",
    "isActive",
    "jsonldContext",
    "expandValues",
    "jsonKeys",
    "localOnly",
    "splitEntities",
    "ngsildConformance",
    "notification",
    "tidegate",
    "@context",
];
const NOTIFICATION_FIELDS: [&str; 10] =
    ["endpoint", "format", "attributes", "pick", "omit", "sysAttrs", "showChanges", "join", "joinLevel", "id"];
/// Field names of early NGSI-LD versions, with their current names.
const RENAMED_FIELDS: [(&str, &str); 2] = [("name", "subscriptionName"), ("expires", "expiresAt")];
const MAX_JOIN_LEVEL: u64 = 5;
/// The lower limit for `timeInterval` and `throttling`.
const MIN_INTERVAL_SECONDS: f64 = 0.001;

/// The kinds of change that trigger a notification.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct NotificationTriggers {
    pub(crate) entity_created: bool,
    pub(crate) entity_deleted: bool,
    attribute_created: bool,
    attribute_updated: bool,
    attribute_deleted: bool,
}

impl Default for NotificationTriggers {
    fn default() -> Self {
        Self {
            entity_created: false,
            entity_deleted: false,
            attribute_created: true,
            attribute_updated: true,
            attribute_deleted: false,
        }
    }
}

impl NotificationTriggers {
    pub(crate) fn includes(self, change: AttributeChange) -> bool {
        match change {
            AttributeChange::Created => self.attribute_created,
            AttributeChange::Updated => self.attribute_updated,
            AttributeChange::Deleted => self.attribute_deleted,
        }
    }
}

/// One element of `entities`.
#[derive(Clone, Debug)]
pub(crate) struct EntitySelector {
    pub(crate) types: TypeSelection,
    /// Empty means any id.
    pub(crate) ids: Vec<Box<str>>,
    /// A pattern for the id. Subscriptions ignore it if `ids` is set.
    pub(crate) pattern: Option<Regex>,
}

impl EntitySelector {
    pub(crate) fn matches(&self, entity: &Entity) -> bool {
        self.types.matches(&entity.types)
            && (self.ids.is_empty() || self.ids.contains(&entity.id))
            && self.pattern.as_ref().is_none_or(|pattern| pattern.is_match(&entity.id))
    }
}

/// A parsed and validated subscription.
#[derive(Clone, Debug)]
pub(crate) struct SubscriptionSpec {
    /// `None` matches entities of any type.
    pub(crate) selectors: Option<Vec<EntitySelector>>,
    /// `None` watches all attributes.
    pub(crate) watched: Option<Vec<Box<str>>>,
    pub(crate) triggers: NotificationTriggers,
    /// The interval of periodic notifications, which are sent regardless of changes.
    pub(crate) interval: Option<Duration>,
    /// The minimum time between two notifications.
    pub(crate) throttling: Option<Duration>,
    values: Option<ValueQuery>,
    geo_query: Option<GeoQuery>,
    scopes: Option<ScopeQuery>,
    pub(crate) language: Option<Box<str>>,
    pub(crate) datasets: Vec<Box<str>>,
    pub(crate) expires_ms: Option<i64>,
    pub(crate) is_active: bool,
    pub(crate) format: EntityFormat,
    pub(crate) projection: Projection,
    pub(crate) with_system_times: bool,
    pub(crate) shows_changes: bool,
    /// How to include related entities, and to what depth.
    pub(crate) join: Option<(JoinMode, usize)>,
    /// Where notifications are sent.
    pub(crate) endpoint: NotificationEndpoint,
}

/// Where related entities appear in a notification.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum JoinMode {
    /// Next to the entity that refers to them.
    Flat,
    /// Inside the relationship.
    Inline,
}

impl SubscriptionSpec {
    /// Whether an entity satisfies the selectors and queries.
    pub(crate) fn matches(&self, entity: &Entity) -> bool {
        self.unmatched_field(entity).is_none()
    }

    /// The first selector or query that an entity does not satisfy.
    pub(super) fn unmatched_field(&self, entity: &Entity) -> Option<&'static str> {
        if self.selectors.as_ref().is_some_and(|all| !all.iter().any(|selector| selector.matches(entity))) {
            Some("entities")
        } else if self.values.as_ref().is_some_and(|query| !query.matches(entity)) {
            Some("q")
        } else if self.geo_query.as_ref().is_some_and(|query| !query.matches(entity)) {
            Some("geoQ")
        } else if self.scopes.as_ref().is_some_and(|query| !query.matches(&entity.scopes)) {
            Some("scopeQ")
        } else {
            None
        }
    }

    pub(crate) fn watches(&self, name: &str) -> bool {
        self.watched.as_ref().is_none_or(|watched| watched.iter().any(|watched_name| &**watched_name == name))
    }

    /// Parses a subscription that is written in the terms of `context`.
    ///
    /// # Errors
    /// Reports the first invalid field.
    pub(crate) fn parse(fields: &Map<String, Value>, context: &JsonLdContext) -> Result<Self, InvalidInput> {
        if let Some(name) = fields.keys().find(|name| !SUBSCRIPTION_FIELDS.contains(&&***name)) {
            return Err(InvalidInput::new(name, "is not a field of a subscription"));
        }
        if fields.get("type").and_then(Value::as_str) != Some("Subscription") {
            return Err(InvalidInput::new("type", "must be \"Subscription\""));
        }
        if let Some(name) = ["csf", "temporalQ"].into_iter().find(|name| fields.contains_key(*name)) {
            return Err(InvalidInput::new(name, "is for subscriptions to context sources, which are not supported"));
        }
        let text = |name: &str| text(fields, name);
        for name in ["subscriptionName", "description", "expandValues", "jsonKeys"] {
            text(name)?;
        }
        let (interval, throttling) = (seconds_field(fields, "timeInterval")?, seconds_field(fields, "throttling")?);
        let selectors = fields.get("entities").map(|entities| parse_selectors(entities, context)).transpose()?;
        let watched = names_field(fields, "watchedAttributes", context)?;
        if interval.is_some()
            && let Some(name) = ["throttling", "watchedAttributes"].into_iter().find(|name| fields.contains_key(*name))
        {
            return Err(InvalidInput::new(name, "cannot be combined with timeInterval"));
        }
        let is_local = bool_field(fields, "localOnly")? == Some(true);
        bool_field(fields, "splitEntities")?;
        if selectors.is_none() && (watched.is_none() || interval.is_some()) && !is_local {
            return Err(InvalidInput::new("entities", "is missing; without it, watchedAttributes is needed"));
        }
        if text("ngsildConformance")?.is_some_and(|version| !is_version(version)) {
            return Err(InvalidInput::new("ngsildConformance", "must be a version, such as 1.8"));
        }
        let notification = match fields.get("notification") {
            Some(Value::Object(notification)) => notification,
            _ => return Err(InvalidInput::new("notification", "must be an object with an endpoint")),
        };
        let notification =
            NotificationOptions::parse(notification, context).map_err(|error| error.within("notification"))?;
        let datasets = match fields.get("datasetId") {
            None => Vec::new(),
            Some(value) => string_array(value)
                .filter(|ids| !ids.is_empty() && ids.iter().all(|id| *id == NONE || is_uri(id)))
                .ok_or_else(|| InvalidInput::new("datasetId", "must be an array of URIs and @none"))?
                .into_iter()
                .map(Box::from)
                .collect(),
        };
        let expires = text("expiresAt")?
            .map(|text| timestamps::parse(text).map_err(|error| InvalidInput::new("expiresAt", error.to_string())));
        let mut values = text("q")?.map(|query| ValueQuery::parse_encoded(query, context)).transpose()?;
        if let Some(query) = &mut values {
            // Requests with an invalid list are refused in `unsupported`. A stored subscription must still load.
            let _ = query.expand_values(text("expandValues")?, text("jsonKeys")?, context);
        }
        Ok(Self {
            selectors,
            watched,
            triggers: parse_triggers(fields)?,
            interval,
            throttling,
            values,
            geo_query: fields
                .get("geoQ")
                .map(|query| parse_geo_query(query, context).map_err(|error| error.within("geoQ")))
                .transpose()?,
            scopes: text("scopeQ")?.map(ScopeQuery::parse).transpose()?,
            language: text("lang")?.map(Box::from),
            datasets,
            expires_ms: expires.transpose()?,
            is_active: bool_field(fields, "isActive")?.unwrap_or(true),
            format: notification.format,
            projection: notification.projection,
            with_system_times: notification.with_system_times,
            shows_changes: notification.shows_changes,
            join: notification.join,
            endpoint: notification.endpoint,
        })
    }
}

/// The parsed field `notification`.
struct NotificationOptions {
    format: EntityFormat,
    projection: Projection,
    with_system_times: bool,
    shows_changes: bool,
    join: Option<(JoinMode, usize)>,
    endpoint: NotificationEndpoint,
}

impl NotificationOptions {
    fn parse(fields: &Map<String, Value>, context: &JsonLdContext) -> Result<Self, InvalidInput> {
        if let Some(name) = fields.keys().find(|name| !NOTIFICATION_FIELDS.contains(&&***name)) {
            return Err(InvalidInput::new(name, "is not a field of notification"));
        }
        let endpoint = fields.get("endpoint").ok_or_else(|| InvalidInput::new("endpoint", "is missing"))?;
        let format = match text(fields, "format")? {
            None => EntityFormat::default(),
            Some(name) => EntityFormat::from_name(name)
                .ok_or_else(|| InvalidInput::new("format", "must be normalized, concise, simplified or keyValues"))?,
        };
        let level = match fields.get("joinLevel") {
            None => 1,
            Some(level) => level
                .as_u64()
                .filter(|level| (1..=MAX_JOIN_LEVEL).contains(level))
                .ok_or_else(|| InvalidInput::new("joinLevel", format!("must be 1 to {MAX_JOIN_LEVEL}")))?,
        };
        let join = match text(fields, "join")? {
            None | Some(NONE) => None,
            Some("flat") => Some((JoinMode::Flat, level as usize)),
            Some("inline") => Some((JoinMode::Inline, level as usize)),
            Some(_) => return Err(InvalidInput::new("join", "must be flat, inline or @none")),
        };
        let shows_changes = bool_field(fields, "showChanges")? == Some(true);
        if shows_changes && format == EntityFormat::Simplified {
            return Err(InvalidInput::new("showChanges", "cannot be combined with the simplified format"));
        }
        let core_fields = ["id", "type", "scope"];
        let attributes = names_field(fields, "attributes", context)?;
        if attributes.as_ref().is_some_and(|names| names.iter().any(|name| core_fields.contains(&&**name))) {
            return Err(InvalidInput::new("attributes", "must name attributes; use pick for id, type and scope"));
        }
        let (pick, omit) = (names_field(fields, "pick", context)?, names_field(fields, "omit", context)?);
        let projection = match (attributes, pick, omit) {
            (Some(attributes), None, None) => Projection::Attributes(attributes),
            (Some(_), ..) => return Err(InvalidInput::new("attributes", "cannot be combined with pick or omit")),
            (None, Some(pick), Some(omit)) => {
                if pick.iter().any(|name| omit.contains(name)) {
                    return Err(InvalidInput::new("omit", "lists a field that is also in pick"));
                }
                Projection::Pick(pick)
            }
            (None, Some(pick), None) => Projection::Pick(pick),
            (None, None, Some(omit)) => Projection::Omit(omit),
            (None, None, None) => Projection::All,
        };
        Ok(Self {
            format,
            projection,
            with_system_times: bool_field(fields, "sysAttrs")? == Some(true),
            shows_changes,
            join,
            endpoint: NotificationEndpoint::parse(endpoint).map_err(|error| error.within("endpoint"))?,
        })
    }
}

/// Prepares a subscription for storage: removes read-only fields and updates old field names.
pub(crate) fn normalize_fields(mut fields: Map<String, Value>) -> Map<String, Value> {
    for (old, new) in RENAMED_FIELDS {
        if let Some(value) = fields.remove(old) {
            fields.entry(new).or_insert(value);
        }
    }
    fields.retain(|name, _| !READ_ONLY_FIELDS.contains(&&**name) && name != "@context");
    if let Some(Value::Object(notification)) = fields.get_mut("notification") {
        notification.retain(|name, _| !READ_ONLY_NOTIFICATION_FIELDS.contains(&&**name));
    }
    fields
}

/// Rewrites the type and attribute names of a subscription into the terms of another context.
pub(crate) fn translate_fields(
    fields: &Map<String, Value>,
    from: &JsonLdContext,
    to: &Arc<JsonLdContext>,
) -> Map<String, Value> {
    let mut fields = fields.clone();
    if from == &**to {
        return fields;
    }
    let translate_name = |translate_name: &str| match translate_name {
        "*" | "id" | "type" | "scope" => translate_name.to_owned(),
        _ => to.compact(&from.expand(translate_name)).into_owned(),
    };
    // Translate each name in a type selection, and keep the operators.
    let translate_selection = |text: &str| {
        let mut translated = String::new();
        for part in text.split_inclusive(['(', ')', ';', '|', ',']) {
            let end = part.trim_end_matches(['(', ')', ';', '|', ',']);
            translated += &if end.is_empty() { String::new() } else { translate_name(end) };
            translated += &part[end.len()..];
        }
        translated
    };
    let translate_each = |list: Option<&mut Value>, change: &dyn Fn(&str) -> String| {
        for value in list.and_then(Value::as_array_mut).into_iter().flatten() {
            if let Value::String(text) = value {
                *text = change(text);
            }
        }
    };
    for entity in fields.get_mut("entities").and_then(Value::as_array_mut).into_iter().flatten() {
        if let Some(Value::String(types)) = entity.get_mut("type") {
            *types = translate_selection(types);
        }
    }
    translate_each(fields.get_mut("watchedAttributes"), &translate_name);
    for list in ["expandValues", "jsonKeys"] {
        if let Some(Value::String(names)) = fields.get_mut(list) {
            let translated = |entry: &str| if is_name(entry) { translate_name(entry) } else { entry.to_owned() };
            *names = names.split(',').map(str::trim).map(translated).collect::<Vec<_>>().join(",");
        }
    }
    if let Some(Value::String(query)) = fields.get_mut("q")
        && let Some(translated) = ValueQuery::translate(query, from, to)
    {
        *query = translated;
    }
    if let Some(Value::String(property)) = fields.get_mut("geoQ").and_then(|query| query.get_mut("geoproperty")) {
        *property = translate_name(property);
    }
    if let Some(notification) = fields.get_mut("notification") {
        for list in ["attributes", "pick", "omit"] {
            translate_each(notification.get_mut(list), &translate_name);
        }
    }
    fields
}

pub(crate) fn parse_selectors(entities: &Value, context: &JsonLdContext) -> Result<Vec<EntitySelector>, InvalidInput> {
    let Some(elements) = entities.as_array().filter(|elements| !elements.is_empty()) else {
        return Err(InvalidInput::new("entities", "must be an array with at least one object"));
    };
    let selector = |(index, entity): (usize, &Value)| {
        let parse_selector = || {
            let Value::Object(fields) = entity else {
                return Err(InvalidInput::new("", "must be an object with a type"));
            };
            if let Some(name) = fields.keys().find(|name| !["id", "idPattern", "type"].contains(&&***name)) {
                return Err(InvalidInput::new(name, "is not a field of an entity selector"));
            }
            let types = text(fields, "type")?.ok_or_else(|| InvalidInput::new("type", "is missing"))?;
            let ids = match fields.get("id") {
                None => Vec::new(),
                Some(Value::String(id)) => vec![id.as_str()],
                Some(list) => string_array(list).unwrap_or_default(),
            };
            if fields.contains_key("id") && (ids.is_empty() || !ids.iter().all(|id| is_uri(id))) {
                return Err(InvalidInput::new("id", "must be a URI, or an array of URIs"));
            }
            let pattern =
                text(fields, "idPattern")?.map(compile_regex).transpose().map_err(|error| error.within("idPattern"))?;
            Ok(EntitySelector {
                types: TypeSelection::parse(types, context)?,
                pattern: pattern.filter(|_| ids.is_empty()),
                ids: ids.into_iter().map(Box::from).collect(),
            })
        };
        parse_selector().map_err(|error| error.within(&format!("entities[{index}]")))
    };
    elements.iter().enumerate().map(selector).collect()
}

fn parse_triggers(fields: &Map<String, Value>) -> Result<NotificationTriggers, InvalidInput> {
    const RULE: &str = "must be an array of entityCreated, entityUpdated, entityDeleted, attributeCreated, \
        attributeUpdated and attributeDeleted";
    let Some(list) = fields.get("notificationTrigger") else { return Ok(NotificationTriggers::default()) };
    let invalid = || InvalidInput::new("notificationTrigger", RULE);
    let names = string_array(list).filter(|names| !names.is_empty()).ok_or_else(invalid)?;
    let mut triggers = NotificationTriggers {
        entity_created: false,
        entity_deleted: false,
        attribute_created: false,
        attribute_updated: false,
        attribute_deleted: false,
    };
    for name in names {
        match name {
            "entityCreated" => triggers.entity_created = true,
            "entityDeleted" => triggers.entity_deleted = true,
            "entityUpdated" => {
                (triggers.attribute_created, triggers.attribute_updated, triggers.attribute_deleted) =
                    (true, true, true);
            }
            "attributeCreated" => triggers.attribute_created = true,
            "attributeUpdated" => triggers.attribute_updated = true,
            "attributeDeleted" => triggers.attribute_deleted = true,
            _ => return Err(invalid()),
        }
    }
    Ok(triggers)
}

/// Parses the field `geoQ`.
pub(crate) fn parse_geo_query(query: &Value, context: &JsonLdContext) -> Result<GeoQuery, InvalidInput> {
    let Value::Object(fields) = query else {
        return Err(InvalidInput::new("", "must be an object with geometry, coordinates and georel"));
    };
    let required = |name: &str| text(fields, name)?.ok_or_else(|| InvalidInput::new(name, "is missing"));
    let coordinates = fields.get("coordinates").ok_or_else(|| InvalidInput::new("coordinates", "is missing"))?;
    let property = expand_name(context, text(fields, "geoproperty")?.unwrap_or("location"), "geoproperty")?;
    GeoQuery::parse(required("georel")?, required("geometry")?, coordinates, &property)
}

fn text<'a>(fields: &'a Map<String, Value>, name: &str) -> Result<Option<&'a str>, InvalidInput> {
    match fields.get(name) {
        None => Ok(None),
        Some(Value::String(text)) if !text.is_empty() => Ok(Some(text)),
        Some(_) => Err(InvalidInput::new(name, "must be a non-empty string")),
    }
}

fn bool_field(fields: &Map<String, Value>, name: &str) -> Result<Option<bool>, InvalidInput> {
    let invalid = || InvalidInput::new(name, "must be true or false");
    fields.get(name).map(|value| value.as_bool().ok_or_else(invalid)).transpose()
}

fn seconds_field(fields: &Map<String, Value>, name: &str) -> Result<Option<Duration>, InvalidInput> {
    let Some(value) = fields.get(name) else { return Ok(None) };
    let number = value.as_f64().filter(|number| (MIN_INTERVAL_SECONDS..=1e9).contains(number));
    let duration = number.map(Duration::from_secs_f64);
    duration.map(Some).ok_or_else(|| InvalidInput::new(name, "must be a number of seconds from 0.001 to 1000000000"))
}

fn string_array(value: &Value) -> Option<Vec<&str>> {
    value.as_array()?.iter().map(Value::as_str).collect()
}

fn names_field(
    fields: &Map<String, Value>,
    name: &str,
    context: &JsonLdContext,
) -> Result<Option<Vec<Box<str>>>, InvalidInput> {
    let Some(value) = fields.get(name) else { return Ok(None) };
    let names = string_array(value).ok_or_else(|| InvalidInput::new(name, "must be an array of names"))?;
    Projection::expand_names(names, context, name).map(Some)
}

fn is_version(text: &str) -> bool {
    let is_number = |part: &str| !part.is_empty() && part.bytes().all(|byte| byte.is_ascii_digit());
    text.split_once('.').is_some_and(|(major, minor)| is_number(major) && is_number(minor))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use serde_json::json;

    use super::*;
    use crate::context::tests::context;

    fn parse_with_changes(changes: &Value) -> Result<SubscriptionSpec, String> {
        let mut subscription = json!({
            "type": "Subscription", "entities": [{"type": "Room"}], "notification": {"endpoint": {"uri": "mqtt://h/t"}},
        });
        for (name, value) in changes.as_object().unwrap() {
            match (name.strip_prefix("notification."), value) {
                (Some(name), value) => subscription["notification"][name] = value.clone(),
                (None, Value::Null) => drop(subscription.as_object_mut().unwrap().remove(name)),
                (None, value) => subscription[name] = value.clone(),
            }
        }
        let fields = normalize_fields(subscription.as_object().unwrap().clone());
        SubscriptionSpec::parse(&fields, &JsonLdContext::default()).map_err(|error| error.to_string())
    }

    #[test]
    fn errors_name_the_invalid_field() {
        for (changes, field) in [
            (json!({"type": "Sub"}), "type"),
            (json!({"entities": []}), "entities"),
            (json!({"entities": null}), "entities"),
            (json!({"entities": [{"id": "urn:a:1"}]}), "entities[0].type"),
            (json!({"entities": [{"type": "Room", "idPattern": "["}]}), "entities[0].idPattern"),
            (json!({"entities": [{"type": "Room", "id": "x"}]}), "entities[0].id"),
            (json!({"watchedAttributes": []}), "watchedAttributes"),
            (json!({"timeInterval": 5, "throttling": 5}), "throttling"),
            (json!({"timeInterval": 5, "watchedAttributes": ["a"]}), "watchedAttributes"),
            (json!({"throttling": 0}), "throttling"),
            (json!({"throttling": -1}), "throttling"),
            (json!({"notificationTrigger": ["entityChanged"]}), "notificationTrigger"),
            (json!({"q": "a=="}), "q"),
            (json!({"geoQ": {"georel": "near"}}), "geoQ.coordinates"),
            (json!({"scopeQ": "a b"}), "scopeQ"),
            (json!({"expiresAt": "soon"}), "expiresAt"),
            (json!({"isActive": "yes"}), "isActive"),
            (json!({"unknown": 1}), "unknown"),
            (json!({"notification": {}}), "notification.endpoint"),
            (json!({"notification.format": "keyvalues"}), "notification.format"),
            (json!({"notification.attributes": []}), "notification.attributes"),
            (json!({"notification.attributes": ["id"]}), "notification.attributes"),
            (json!({"notification.pick": ["a"], "notification.omit": ["a"]}), "notification.omit"),
            (json!({"notification.showChanges": true, "notification.format": "keyValues"}), "notification.showChanges"),
            (json!({"notification.endpoint": {"uri": "tcp://h:1883/t"}}), "notification.endpoint.uri"),
        ] {
            let error = parse_with_changes(&changes).unwrap_err();
            assert!(error.starts_with(&format!("{field}: ")), "{changes}: {error}");
        }
        for changes in [
            json!({"throttling": 0.5, "status": "active"}),
            json!({"name": "x", "expires": "2030-01-01T00:00:00Z"}),
            json!({"notification.timesSent": 5}),
            json!({"entities": null, "watchedAttributes": ["a"]}),
        ] {
            parse_with_changes(&changes).unwrap();
        }
    }

    #[test]
    fn translates_names_to_the_callers_context() {
        let (from, to) = (
            context(&[("Room", "https://ex.org/Room"), ("t", "https://ex.org/t")]),
            context(&[("Zimmer", "https://ex.org/Room")]),
        );
        let fields = json!({
            "entities": [{"type": "(Room;Hall)|Door"}], "watchedAttributes": ["t"],
            "notification": {"pick": ["id", "t"]},
        });
        let translated = translate_fields(fields.as_object().unwrap(), &from, &Arc::new(to));
        let expected = json!({
            "entities": [{"type": "(Zimmer;Hall)|Door"}], "watchedAttributes": ["https://ex.org/t"],
            "notification": {"pick": ["id", "https://ex.org/t"]},
        });
        assert_eq!(Value::Object(translated), expected);
    }

    /// The maximum, the error text for one more, and a function that builds subscription fields of a given size.
    type Limit = (usize, &'static str, fn(usize) -> Value);

    fn bracketed(depth: usize) -> String {
        format!("{}a{}", "(".repeat(depth), ")".repeat(depth))
    }

    #[test]
    fn fields_are_bounded() {
        let limits: [Limit; 8] = [
            (200, "more than 200 terms", |count| json!({"q": vec!["a"; count].join(";")})),
            (16, "nested too deeply", |depth| json!({"q": bracketed(depth)})),
            (8, "entities[0].type", |depth| json!({"entities": [{"type": bracketed(depth)}]})),
            (
                1_000,
                "1000 alternatives",
                |count| json!({"entities": [{"type": format!("({});B", vec!["A"; count].join("|"))}]}),
            ),
            (
                1,
                "idPattern",
                |depth| json!({"entities": [{"type": "A", "idPattern": format!("a{}", "{1000}".repeat(depth))}]}),
            ),
            (5, "joinLevel: must be 1 to 5", |level| json!({"notification.joinLevel": level})),
            (64, "at most 64", |count| {
                let pairs: Vec<_> = (0..count).map(|index| json!({"key": format!("k{index}"), "value": ""})).collect();
                json!({"notification.endpoint": {"uri": "http://h/", "receiverInfo": pairs}})
            }),
            (10_000, "10000 points", |count| {
                let points = json!(vec![[1, 1]; count]).to_string();
                json!({"geoQ": {"georel": "intersects", "geometry": "MultiPoint", "coordinates": points}})
            }),
        ];
        for (max, cause, changes) in limits {
            assert_eq!(parse_with_changes(&changes(max)).err(), None, "{cause}");
            let error = parse_with_changes(&changes(max + 1)).unwrap_err();
            assert!(error.contains(cause), "{cause}: {error}");
        }
    }
}
