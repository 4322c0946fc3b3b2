//! Parses and validates the JSON of a subscription, and translates it between contexts.

use std::sync::Arc;
use std::time::Duration;

use regex_lite::Regex;
use serde_json::{Map, Value};

use super::endpoint::Endpoint;
use crate::base::json::InvalidInput;
use crate::base::timestamps;
use crate::ngsi::context::Context;
use crate::ngsi::entity::Entity;
use crate::ngsi::entity::changing::Change;
use crate::ngsi::entity::reading::NONE;
use crate::ngsi::entity::rendering::{Format, Members};
use crate::ngsi::names::{expanded, is_name, is_uri};
use crate::ngsi::query::geometry::GeoQuery;
use crate::ngsi::query::scopes::ScopeQuery;
use crate::ngsi::query::types::TypeSelection;
use crate::ngsi::query::values::{ValueQuery, regex};

/// Fields that the gateway sets. They are ignored in requests.
pub(crate) const TOLD: [&str; 3] = ["status", "createdAt", "modifiedAt"];
pub(crate) const TOLD_OF_NOTIFICATIONS: [&str; 6] =
    ["status", "timesSent", "timesFailed", "lastNotification", "lastSuccess", "lastFailure"];
/// The fields that a client may send.
const MEMBERS: [&str; 27] = [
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
const OF_NOTIFICATIONS: [&str; 10] =
    ["endpoint", "format", "attributes", "pick", "omit", "sysAttrs", "showChanges", "join", "joinLevel", "id"];
/// Field names of early NGSI-LD versions, with their current names.
const RENAMED: [(&str, &str); 2] = [("name", "subscriptionName"), ("expires", "expiresAt")];
const JOINED_LEVELS: u64 = 5;
/// The lower limit for `timeInterval` and `throttling`.
const SHORTEST: f64 = 0.001;

/// The kinds of change that trigger a notification.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Triggers {
    pub(crate) entity_created: bool,
    pub(crate) entity_deleted: bool,
    created: bool,
    updated: bool,
    deleted: bool,
}

impl Default for Triggers {
    fn default() -> Self {
        Self { entity_created: false, entity_deleted: false, created: true, updated: true, deleted: false }
    }
}

impl Triggers {
    pub(crate) fn has(self, change: Change) -> bool {
        match change {
            Change::Created => self.created,
            Change::Updated => self.updated,
            Change::Deleted => self.deleted,
        }
    }
}

/// One element of `entities`.
#[derive(Clone, Debug)]
pub(crate) struct Selector {
    pub(crate) types: TypeSelection,
    /// Empty means any id.
    pub(crate) ids: Vec<Box<str>>,
    /// A pattern for the id. Subscriptions ignore it if `ids` is set.
    pub(crate) pattern: Option<Regex>,
}

impl Selector {
    pub(crate) fn selects(&self, entity: &Entity) -> bool {
        self.types.selects(&entity.types)
            && (self.ids.is_empty() || self.ids.contains(&entity.id))
            && self.pattern.as_ref().is_none_or(|pattern| pattern.is_match(&entity.id))
    }
}

/// A parsed and validated subscription.
#[derive(Clone, Debug)]
pub(crate) struct Meaning {
    /// `None` matches entities of any type.
    pub(crate) selectors: Option<Vec<Selector>>,
    /// `None` watches all attributes.
    pub(crate) watched: Option<Vec<Box<str>>>,
    pub(crate) triggers: Triggers,
    /// The interval of periodic notifications, which are sent regardless of changes.
    pub(crate) interval: Option<Duration>,
    /// The minimum time between two notifications.
    pub(crate) throttling: Option<Duration>,
    values: Option<ValueQuery>,
    place: Option<GeoQuery>,
    scopes: Option<ScopeQuery>,
    pub(crate) language: Option<Box<str>>,
    pub(crate) datasets: Vec<Box<str>>,
    pub(crate) expires_ms: Option<i64>,
    pub(crate) is_active: bool,
    pub(crate) format: Format,
    pub(crate) members: Members,
    pub(crate) system: bool,
    pub(crate) shows_changes: bool,
    /// How to include related entities, and to what depth.
    pub(crate) join: Option<(Join, usize)>,
    pub(crate) endpoint: Endpoint,
}

/// Where related entities appear in a notification.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Join {
    /// Next to the entity that refers to them.
    Flat,
    /// Inside the relationship.
    Inline,
}

impl Meaning {
    /// Whether an entity satisfies the selectors and queries.
    pub(crate) fn selects(&self, entity: &Entity) -> bool {
        let of_kind = |selectors: &Vec<Selector>| selectors.iter().any(|selector| selector.selects(entity));
        self.selectors.as_ref().is_none_or(of_kind)
            && self.values.as_ref().is_none_or(|query| query.selects(entity))
            && self.place.as_ref().is_none_or(|query| query.selects(entity))
            && self.scopes.as_ref().is_none_or(|query| query.selects(&entity.scopes))
    }

    pub(crate) fn watches(&self, name: &str) -> bool {
        self.watched.as_ref().is_none_or(|watched| watched.iter().any(|known| &**known == name))
    }

    /// Parses a subscription that is written in the terms of `context`.
    ///
    /// # Errors
    /// Reports the first invalid field.
    pub(crate) fn read(members: &Map<String, Value>, context: &Context) -> Result<Self, InvalidInput> {
        if let Some(name) = members.keys().find(|name| !MEMBERS.contains(&&***name)) {
            return Err(InvalidInput::new(name, "is not a field of a subscription"));
        }
        if members.get("type").and_then(Value::as_str) != Some("Subscription") {
            return Err(InvalidInput::new("type", "must be \"Subscription\""));
        }
        if let Some(name) = ["csf", "temporalQ"].into_iter().find(|name| members.contains_key(*name)) {
            return Err(InvalidInput::new(name, "is for subscriptions to context sources, which are not supported"));
        }
        let text = |name: &str| text(members, name);
        for name in ["subscriptionName", "description", "expandValues", "jsonKeys"] {
            text(name)?;
        }
        let (interval, throttling) = (seconds(members, "timeInterval")?, seconds(members, "throttling")?);
        let selectors = members.get("entities").map(|entities| selectors(entities, context)).transpose()?;
        let watched = names(members, "watchedAttributes", context)?;
        if interval.is_some()
            && let Some(name) = ["throttling", "watchedAttributes"].into_iter().find(|name| members.contains_key(*name))
        {
            return Err(InvalidInput::new(name, "cannot be combined with timeInterval"));
        }
        let is_local = flag(members, "localOnly")? == Some(true);
        flag(members, "splitEntities")?;
        if selectors.is_none() && (watched.is_none() || interval.is_some()) && !is_local {
            return Err(InvalidInput::new("entities", "is missing; without it, watchedAttributes is needed"));
        }
        if text("ngsildConformance")?.is_some_and(|version| !is_version(version)) {
            return Err(InvalidInput::new("ngsildConformance", "must be a version, such as 1.8"));
        }
        let notification = match members.get("notification") {
            Some(Value::Object(notification)) => notification,
            _ => return Err(InvalidInput::new("notification", "must be an object with an endpoint")),
        };
        let notification = Notification::read(notification, context).map_err(|error| error.within("notification"))?;
        let datasets = match members.get("datasetId") {
            None => Vec::new(),
            Some(value) => texts(value)
                .filter(|all| !all.is_empty() && all.iter().all(|id| *id == NONE || is_uri(id)))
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
            triggers: triggers(members)?,
            interval,
            throttling,
            values,
            place: members
                .get("geoQ")
                .map(|query| place(query, context).map_err(|error| error.within("geoQ")))
                .transpose()?,
            scopes: text("scopeQ")?.map(ScopeQuery::parse).transpose()?,
            language: text("lang")?.map(Box::from),
            datasets,
            expires_ms: expires.transpose()?,
            is_active: flag(members, "isActive")?.unwrap_or(true),
            format: notification.format,
            members: notification.members,
            system: notification.system,
            shows_changes: notification.shows_changes,
            join: notification.join,
            endpoint: notification.endpoint,
        })
    }
}

/// The parsed field `notification`.
struct Notification {
    format: Format,
    members: Members,
    system: bool,
    shows_changes: bool,
    join: Option<(Join, usize)>,
    endpoint: Endpoint,
}

impl Notification {
    fn read(members: &Map<String, Value>, context: &Context) -> Result<Self, InvalidInput> {
        if let Some(name) = members.keys().find(|name| !OF_NOTIFICATIONS.contains(&&***name)) {
            return Err(InvalidInput::new(name, "is not a field of notification"));
        }
        let endpoint = members.get("endpoint").ok_or_else(|| InvalidInput::new("endpoint", "is missing"))?;
        let format = match text(members, "format")? {
            None => Format::default(),
            Some(name) => Format::named(name)
                .ok_or_else(|| InvalidInput::new("format", "must be normalized, concise, simplified or keyValues"))?,
        };
        let level = match members.get("joinLevel") {
            None => 1,
            Some(level) => level
                .as_u64()
                .filter(|level| (1..=JOINED_LEVELS).contains(level))
                .ok_or_else(|| InvalidInput::new("joinLevel", format!("must be 1 to {JOINED_LEVELS}")))?,
        };
        let join = match text(members, "join")? {
            None | Some(NONE) => None,
            Some("flat") => Some((Join::Flat, level as usize)),
            Some("inline") => Some((Join::Inline, level as usize)),
            Some(_) => return Err(InvalidInput::new("join", "must be flat, inline or @none")),
        };
        let shows_changes = flag(members, "showChanges")? == Some(true);
        if shows_changes && format == Format::Simplified {
            return Err(InvalidInput::new("showChanges", "cannot be combined with the simplified format"));
        }
        let own = ["id", "type", "scope"];
        let attributes = names(members, "attributes", context)?;
        if attributes.as_ref().is_some_and(|names| names.iter().any(|name| own.contains(&&**name))) {
            return Err(InvalidInput::new("attributes", "must name attributes; pick takes id, type and scope, too"));
        }
        let (pick, omit) = (names(members, "pick", context)?, names(members, "omit", context)?);
        let members_shown = match (attributes, pick, omit) {
            (Some(attributes), None, None) => Members::Attributes(attributes),
            (Some(_), ..) => return Err(InvalidInput::new("attributes", "cannot be combined with pick or omit")),
            (None, Some(pick), Some(omit)) => {
                if pick.iter().any(|name| omit.contains(name)) {
                    return Err(InvalidInput::new("omit", "lists a field that is also in pick"));
                }
                Members::Pick(pick)
            }
            (None, Some(pick), None) => Members::Pick(pick),
            (None, None, Some(omit)) => Members::Omit(omit),
            (None, None, None) => Members::All,
        };
        Ok(Self {
            format,
            members: members_shown,
            system: flag(members, "sysAttrs")? == Some(true),
            shows_changes,
            join,
            endpoint: Endpoint::parse(endpoint).map_err(|error| error.within("endpoint"))?,
        })
    }
}

/// Prepares a subscription for storage: removes read-only fields and updates old field names.
pub(crate) fn cleaned(mut members: Map<String, Value>) -> Map<String, Value> {
    for (old, new) in RENAMED {
        if let Some(value) = members.remove(old) {
            members.entry(new).or_insert(value);
        }
    }
    members.retain(|name, _| !TOLD.contains(&&**name) && name != "@context");
    if let Some(Value::Object(notification)) = members.get_mut("notification") {
        notification.retain(|name, _| !TOLD_OF_NOTIFICATIONS.contains(&&**name));
    }
    members
}

/// Rewrites the type and attribute names of a subscription into the terms of another context.
pub(crate) fn translated(members: &Map<String, Value>, from: &Context, to: &Arc<Context>) -> Map<String, Value> {
    let mut members = members.clone();
    if from == &**to {
        return members;
    }
    let name = |name: &str| match name {
        "*" | "id" | "type" | "scope" => name.to_owned(),
        _ => to.compact(&from.expand(name)).into_owned(),
    };
    // Translate each name in a type selection, and keep the operators.
    let selection = |text: &str| {
        let mut translated = String::new();
        for part in text.split_inclusive(['(', ')', ';', '|', ',']) {
            let end = part.trim_end_matches(['(', ')', ';', '|', ',']);
            translated += &if end.is_empty() { String::new() } else { name(end) };
            translated += &part[end.len()..];
        }
        translated
    };
    let each = |list: Option<&mut Value>, change: &dyn Fn(&str) -> String| {
        for value in list.and_then(Value::as_array_mut).into_iter().flatten() {
            if let Value::String(text) = value {
                *text = change(text);
            }
        }
    };
    for entity in members.get_mut("entities").and_then(Value::as_array_mut).into_iter().flatten() {
        if let Some(Value::String(types)) = entity.get_mut("type") {
            *types = selection(types);
        }
    }
    each(members.get_mut("watchedAttributes"), &name);
    for list in ["expandValues", "jsonKeys"] {
        if let Some(Value::String(names)) = members.get_mut(list) {
            let translated = |one: &str| if is_name(one) { name(one) } else { one.to_owned() };
            *names = names.split(',').map(str::trim).map(translated).collect::<Vec<_>>().join(",");
        }
    }
    if let Some(Value::String(query)) = members.get_mut("q")
        && let Some(translated) = ValueQuery::translated(query, from, to)
    {
        *query = translated;
    }
    if let Some(Value::String(property)) = members.get_mut("geoQ").and_then(|query| query.get_mut("geoproperty")) {
        *property = name(property);
    }
    if let Some(notification) = members.get_mut("notification") {
        for list in ["attributes", "pick", "omit"] {
            each(notification.get_mut(list), &name);
        }
    }
    members
}

pub(crate) fn selectors(entities: &Value, context: &Context) -> Result<Vec<Selector>, InvalidInput> {
    let Some(all) = entities.as_array().filter(|all| !all.is_empty()) else {
        return Err(InvalidInput::new("entities", "must be an array with at least one object"));
    };
    let selector = |(at, entity): (usize, &Value)| {
        let read = || {
            let Value::Object(members) = entity else {
                return Err(InvalidInput::new("", "must be an object with a type"));
            };
            if let Some(name) = members.keys().find(|name| !["id", "idPattern", "type"].contains(&&***name)) {
                return Err(InvalidInput::new(name, "is not a field of an entity selector"));
            }
            let types = text(members, "type")?.ok_or_else(|| InvalidInput::new("type", "is missing"))?;
            let ids = match members.get("id") {
                None => Vec::new(),
                Some(Value::String(id)) => vec![id.as_str()],
                Some(list) => texts(list).unwrap_or_default(),
            };
            if members.contains_key("id") && (ids.is_empty() || !ids.iter().all(|id| is_uri(id))) {
                return Err(InvalidInput::new("id", "must be a URI, or an array of URIs"));
            }
            let pattern =
                text(members, "idPattern")?.map(regex).transpose().map_err(|error| error.within("idPattern"))?;
            Ok(Selector {
                types: TypeSelection::parse(types, context)?,
                pattern: pattern.filter(|_| ids.is_empty()),
                ids: ids.into_iter().map(Box::from).collect(),
            })
        };
        read().map_err(|error| error.within(&format!("entities[{at}]")))
    };
    all.iter().enumerate().map(selector).collect()
}

fn triggers(members: &Map<String, Value>) -> Result<Triggers, InvalidInput> {
    const RULE: &str = "must be an array of entityCreated, entityUpdated, entityDeleted, attributeCreated, attributeUpdated and attributeDeleted";
    let Some(list) = members.get("notificationTrigger") else { return Ok(Triggers::default()) };
    let refused = || InvalidInput::new("notificationTrigger", RULE);
    let names = texts(list).filter(|names| !names.is_empty()).ok_or_else(refused)?;
    let mut triggers =
        Triggers { entity_created: false, entity_deleted: false, created: false, updated: false, deleted: false };
    for name in names {
        match name {
            "entityCreated" => triggers.entity_created = true,
            "entityDeleted" => triggers.entity_deleted = true,
            "entityUpdated" => (triggers.created, triggers.updated, triggers.deleted) = (true, true, true),
            "attributeCreated" => triggers.created = true,
            "attributeUpdated" => triggers.updated = true,
            "attributeDeleted" => triggers.deleted = true,
            _ => return Err(refused()),
        }
    }
    Ok(triggers)
}

/// Parses the field `geoQ`.
pub(crate) fn place(query: &Value, context: &Context) -> Result<GeoQuery, InvalidInput> {
    let Value::Object(members) = query else {
        return Err(InvalidInput::new("", "must be an object with geometry, coordinates and georel"));
    };
    let needed = |name: &str| text(members, name)?.ok_or_else(|| InvalidInput::new(name, "is missing"));
    let coordinates = members.get("coordinates").ok_or_else(|| InvalidInput::new("coordinates", "is missing"))?;
    let property = expanded(context, text(members, "geoproperty")?.unwrap_or("location"), "geoproperty")?;
    GeoQuery::parse(needed("georel")?, needed("geometry")?, coordinates, &property)
}

fn text<'a>(members: &'a Map<String, Value>, name: &str) -> Result<Option<&'a str>, InvalidInput> {
    match members.get(name) {
        None => Ok(None),
        Some(Value::String(text)) if !text.is_empty() => Ok(Some(text)),
        Some(_) => Err(InvalidInput::new(name, "must be a non-empty string")),
    }
}

fn flag(members: &Map<String, Value>, name: &str) -> Result<Option<bool>, InvalidInput> {
    let refused = || InvalidInput::new(name, "must be true or false");
    members.get(name).map(|value| value.as_bool().ok_or_else(refused)).transpose()
}

fn seconds(members: &Map<String, Value>, name: &str) -> Result<Option<Duration>, InvalidInput> {
    let Some(value) = members.get(name) else { return Ok(None) };
    let number = value.as_f64().filter(|number| (SHORTEST..=1e9).contains(number));
    let duration = number.map(Duration::from_secs_f64);
    duration.map(Some).ok_or_else(|| InvalidInput::new(name, "must be a number of seconds from 0.001 to 1000000000"))
}

fn texts(value: &Value) -> Option<Vec<&str>> {
    value.as_array()?.iter().map(Value::as_str).collect()
}

fn names(members: &Map<String, Value>, name: &str, context: &Context) -> Result<Option<Vec<Box<str>>>, InvalidInput> {
    let Some(value) = members.get(name) else { return Ok(None) };
    let names = texts(value).ok_or_else(|| InvalidInput::new(name, "must be an array of names"))?;
    Members::names(names, context, name).map(Some)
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
    use crate::ngsi::context::tests::context;

    fn read(changes: &Value) -> Result<Meaning, String> {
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
        let members = cleaned(subscription.as_object().unwrap().clone());
        Meaning::read(&members, &Context::default()).map_err(|error| error.to_string())
    }

    #[test]
    fn what_is_wrong_is_named() {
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
            let error = read(&changes).unwrap_err();
            assert!(error.starts_with(&format!("{field}: ")), "{changes}: {error}");
        }
        for changes in [
            json!({"throttling": 0.5, "status": "active"}),
            json!({"name": "x", "expires": "2030-01-01T00:00:00Z"}),
            json!({"notification.timesSent": 5}),
            json!({"entities": null, "watchedAttributes": ["a"]}),
        ] {
            read(&changes).unwrap();
        }
    }

    #[test]
    fn names_are_told_in_the_terms_of_whoever_asks() {
        let (from, to) = (
            context(&[("Room", "https://ex.org/Room"), ("t", "https://ex.org/t")]),
            context(&[("Zimmer", "https://ex.org/Room")]),
        );
        let members = json!({
            "entities": [{"type": "(Room;Hall)|Door"}], "watchedAttributes": ["t"], "notification": {"pick": ["id", "t"]},
        });
        let translated = translated(members.as_object().unwrap(), &from, &Arc::new(to));
        let wanted = json!({
            "entities": [{"type": "(Zimmer;Hall)|Door"}], "watchedAttributes": ["https://ex.org/t"],
            "notification": {"pick": ["id", "https://ex.org/t"]},
        });
        assert_eq!(Value::Object(translated), wanted);
    }
}
