//! Subscriptions as clients define them (Notifications 2.0 API, "Subscriptions").

use std::collections::HashSet;

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use tidegate_base::json;
use tidegate_base::json::InvalidInput;
use tidegate_base::message::Action;
use tidegate_engine::audit::{self, View};
use tidegate_engine::backlog::owning_output;
use tidegate_engine::subscription_extension::SubscriptionExtension;
use tidegate_server::access::Role;

use super::device_selector::DeviceSelector;
use crate::api::Api;
use crate::fields::parse_id;

/// The role that is needed to read and change subscriptions.
pub const ROLE: Role = Role::Notification2Admin;
/// Maximum length of a topic or consumer name.
const MAX_NAME_CHARS: usize = 255;

/// `context`: what kind of messages a subscription may forward.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum SubscriptionContext {
    /// Messages of one managed object.
    Mo,
    /// Messages of the whole tenant.
    Tenant,
}

/// A subscription, which forwards matching messages to the topic `subscription`. Its plugin settings are in its
/// [`SubscriptionExtension`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Subscription {
    /// The subscription id.
    pub id: u64,
    /// Whether it covers one managed object or the whole tenant.
    pub context: SubscriptionContext,
    /// Id of the managed object; set if and only if the context is `mo`.
    pub source: Option<u64>,
    /// Restricts a tenant-wide subscription to one device.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub device: Option<DeviceSelector>,
    /// Name of the topic.
    pub subscription: String,
    /// Whether the topic is the non-persistent one of that name.
    #[serde(default)]
    pub non_persistent: bool,
    /// The APIs whose messages it forwards. `None`, `[]` and `["*"]` mean all.
    pub apis: Option<Vec<String>>,
    /// The filter expression on `type`, as the client wrote it. The plugin `type-filter` evaluates it.
    pub type_filter: Option<String>,
    /// The fragments to keep in a body besides the standard properties. The plugin `fragments-to-copy` removes the
    /// others.
    pub fragments_to_copy: Option<Vec<String>>,
    /// A copy of [`SubscriptionExtension::inventory_updates`] for matching. The extension writes it to the row.
    #[serde(default, skip_serializing)]
    pub inventory_updates: bool,
    /// Likewise a copy of [`SubscriptionExtension::include_states`].
    #[serde(default, skip_serializing)]
    pub include_states: bool,
    /// Whether an earlier version of this subscription selected the audit log.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_sent_audit_log: bool,
}

/// Whether a new subscription or output with this selection gets on/off and text values, if it does not say.
///
/// They belong to the readings, so a receiver of only alarms or events gets none. Nor does one that asks for certain
/// types, because the type filter would not apply to them.
#[must_use]
pub fn includes_states_by_default(apis: &[String], type_filter: Option<&str>) -> bool {
    let has_readings = apis.is_empty() || apis.iter().any(|api| api == "*" || api == Api::Measurements.as_str());
    has_readings && type_filter.is_none()
}

/// Checks the name in the field with the given name.
pub type NameCheck = fn(&str, &str) -> Result<(), InvalidInput>;

impl Subscription {
    /// Whether the output that has this subscription sends the audit log.
    #[must_use]
    pub fn sends_audit_log(&self) -> bool {
        self.apis.iter().flatten().any(|api| api == audit::AUDIT)
    }

    /// Whether its output sends the audit log, or ever has. Entries can remain in its queue, dead letters, errors and
    /// plugins, in any form, so the output stays guarded until it is deleted.
    #[must_use]
    pub fn may_hold_audit_log(&self) -> bool {
        self.has_sent_audit_log || self.sends_audit_log()
    }

    /// Parses a create request. The id is set to 0.
    ///
    /// JSON null counts as absent. Both spellings of the filter are accepted: `subscriptionFilter` with `typeFilter`,
    /// and `filter` with `type` as in Cumulocity's older examples. Fields that the server sets are ignored, and unknown
    /// fields are rejected by name.
    pub fn parse(body: &[u8]) -> Result<(Self, SubscriptionExtension), InvalidInput> {
        Self::parse_with(body, check_name)
    }

    /// Like [`Subscription::parse`], with other rules for the name.
    pub fn parse_with(body: &[u8], check_name: NameCheck) -> Result<(Self, SubscriptionExtension), InvalidInput> {
        Self::from_fields(parse_object(body)?, body, check_name)
    }

    /// Parses a request to update this subscription, which belongs to `tenant`. The fields that cannot change may be
    /// absent, or as [`Subscription::render`] writes them.
    pub fn parse_update(&self, body: &[u8], tenant: &str) -> Result<(Self, SubscriptionExtension), InvalidInput> {
        let mut object = parse_object(body)?;
        object.retain(|_, value| !value.is_null());
        let context = serde_json::json!(self.context);
        if *object.entry("context").or_insert_with(|| context.clone()) != context {
            return Err(InvalidInput::new("context", "cannot be changed; create another subscription"));
        }
        object.entry("subscription").or_insert_with(|| self.subscription.as_str().into());
        object.entry("nonPersistent").or_insert_with(|| self.non_persistent.into());
        if let Some(source) = self.source {
            object.entry("source").or_insert_with(|| serde_json::json!({"id": source}));
        } else if object.get("source").is_some_and(|source| source["id"] == tenant) {
            object.remove("source");
        }
        let (mut subscription, mut extension) = Self::from_fields(object, body, check_extended_name)?;
        subscription.complete_include_states(&mut extension, Some(self));
        Ok((Self { id: self.id, ..subscription }, extension))
    }

    /// `object` has the fields of `body`, from which the extension is read as text.
    fn from_fields(
        mut object: Map<String, Value>,
        body: &[u8],
        check_name: NameCheck,
    ) -> Result<(Self, SubscriptionExtension), InvalidInput> {
        for set_by_server in ["id", "self"] {
            object.remove(set_by_server);
        }
        let context = match take_string(&mut object, "context", "context")?.as_deref() {
            Some("mo") => SubscriptionContext::Mo,
            Some("tenant") => SubscriptionContext::Tenant,
            Some(_) => return Err(InvalidInput::new("context", "must be 'mo' or 'tenant'")),
            None => return Err(missing_field("context")),
        };
        let subscription =
            take_string(&mut object, "subscription", "subscription")?.ok_or_else(|| missing_field("subscription"))?;
        check_name("subscription", &subscription)?;
        let source = parse_source(&mut object, context)?;
        let non_persistent = take_bool(&mut object, "nonPersistent", "nonPersistent")?.unwrap_or(false);
        let (apis, type_filter) = parse_filter(&mut object, context)?;
        let fragments_to_copy =
            take_strings(&mut object, "fragmentsToCopy", "fragmentsToCopy")?.filter(|names| !names.is_empty());
        object.remove("tidegate");
        let mut extension = SubscriptionExtension::from_request(body)?;
        extension.on_fault = extension.on_fault.map(|policy| policy.in_topic(non_persistent));
        if extension.metadata.is_some() {
            return Err(InvalidInput::new("tidegate.metadata", "is for NGSI-LD subscriptions"));
        }
        if non_persistent && extension.gap_messages == Some(true) {
            return Err(InvalidInput::new("tidegate.gapMessages", "is only for persistent subscriptions"));
        }
        if let Some(unknown) = object.keys().next() {
            return Err(InvalidInput::new(unknown, "is not a known field of a subscription"));
        }
        let inventory_updates = extension.inventory_updates == Some(true);
        let subscription = Self {
            id: 0,
            context,
            source,
            device: DeviceSelector::from_extension(&extension)?,
            subscription,
            non_persistent,
            apis,
            type_filter,
            fragments_to_copy,
            inventory_updates,
            include_states: extension.include_states == Some(true),
            has_sent_audit_log: false,
        };
        let tenant_wide_fields = [
            ("tidegate.includeStates", subscription.include_states),
            ("tidegate.onlyDevice", subscription.device.is_some()),
        ];
        if let Some((field, _)) = tenant_wide_fields.iter().find(|(_, is_set)| *is_set && source.is_some()) {
            return Err(InvalidInput::new(field, "is only for subscriptions of the whole tenant"));
        }
        if inventory_updates && context == SubscriptionContext::Mo {
            let text = "is only for the context 'tenant'; the context 'mo' always forwards updates";
            return Err(InvalidInput::new("tidegate.inventoryUpdates", text));
        }
        if inventory_updates && !subscription.includes_type(Api::ManagedObjects.as_str()) {
            return Err(InvalidInput::new("tidegate.inventoryUpdates", "needs 'managedobjects' among the apis"));
        }
        Ok((subscription, extension))
    }

    /// See [`includes_states_by_default`]. Only subscriptions of the whole tenant can have states.
    #[must_use]
    pub fn includes_states_by_default(&self) -> bool {
        self.context == SubscriptionContext::Tenant
            && includes_states_by_default(self.apis.as_deref().unwrap_or_default(), self.type_filter.as_deref())
    }

    /// Sets `includeStates` if the request has left it out. A change keeps the value of the `existing` subscription, so
    /// that its consumers get no new kind of message unasked.
    pub fn complete_include_states(&mut self, extension: &mut SubscriptionExtension, existing: Option<&Self>) {
        if extension.include_states.is_none() {
            self.include_states =
                existing.map_or_else(|| self.includes_states_by_default(), |existing| existing.include_states);
            extension.include_states = self.include_states.then_some(true);
        }
    }

    /// Serializes the subscription and its plugin settings for the database.
    #[must_use]
    pub(crate) fn to_row(&self, extension: &SubscriptionExtension) -> String {
        serde_json::to_string(&SubscriptionRow { subscription: self, extension })
            .expect("invariant: a subscription serializes")
    }

    /// Parses a row written by [`Subscription::to_row`] or by an earlier release.
    ///
    /// # Errors
    /// If the row is corrupt.
    pub(crate) fn from_row(text: &str) -> serde_json::Result<(Self, SubscriptionExtension)> {
        let subscription: Self = serde_json::from_str(text)?;
        let mut extension: SubscriptionExtension = serde_json::from_str(text)?;
        extension.on_fault = extension.on_fault.map(|policy| policy.in_topic(subscription.non_persistent));
        Ok((subscription, extension))
    }

    /// Returns the types (line 2 of a frame) under which this subscription forwards a message. There are up to two,
    /// because `*` includes both `events` and `eventsWithChildren`. `is_own_source` is false for a message from a
    /// descendant of the subscription's source.
    ///
    /// The `mo` context never forwards the creation of a managed object, and the `tenant` context forwards only the
    /// creation, unless `inventoryUpdates` is set. Tenant-wide measurements must be named explicitly, because `*` does
    /// not include them. Neither does it include states or the audit log.
    pub fn frame_types(&self, api: Api, action: Action, is_own_source: bool) -> impl Iterator<Item = &'static str> {
        let includes_all = self.includes_all_apis();
        let is_forwardable = match (self.context, api, action) {
            (_, Api::States, _) if self.include_states => true,
            (SubscriptionContext::Mo, Api::ManagedObjects, Action::Create) => false,
            (SubscriptionContext::Tenant, Api::ManagedObjects, action) => {
                action == Action::Create || self.inventory_updates
            }
            (SubscriptionContext::Tenant, Api::Measurements, _) | (_, Api::States | Api::Audit, _) => !includes_all,
            _ => true,
        };
        let plain = (is_forwardable && is_own_source).then(|| api.as_str());
        let with_children = api.name_with_children().filter(|_| self.context == SubscriptionContext::Mo);
        let is_selected = |name: &&str| self.includes_type(name);
        [plain.filter(is_selected), with_children.filter(is_selected)].into_iter().flatten()
    }

    /// Whether the filter includes this type (line 2 of a frame).
    #[must_use]
    pub(crate) fn includes_type(&self, kind: &str) -> bool {
        self.includes_all_apis()
            || self.apis.iter().flatten().any(|name| name == kind)
            || (self.include_states && kind == Api::States.as_str())
    }

    fn includes_all_apis(&self) -> bool {
        self.apis.as_ref().is_none_or(|apis| apis.is_empty() || apis.iter().any(|name| name == "*"))
    }

    /// Whether the subscription can also match messages from descendants of its source.
    #[must_use]
    pub(crate) fn follows_children(&self) -> bool {
        let names_with_children = || self.apis.iter().flatten().any(|name| name.ends_with("WithChildren"));
        self.context == SubscriptionContext::Mo && (self.includes_all_apis() || names_with_children())
    }

    /// Whether the subscription feeds an output's own queue. Users see and change it only as a part of that output.
    pub fn belongs_to_output(&self) -> bool {
        owning_output(&self.subscription).is_some()
    }

    /// The subscription for the audit log.
    pub fn audit_view(&self, extension: &SubscriptionExtension) -> View {
        let fields = serde_json::json!({
            "source": self.source,
            "device": self.device,
            "nonPersistent": self.non_persistent.then_some(true),
            "apis": self.apis,
            "typeFilter": self.type_filter,
            "fragmentsToCopy": self.fragments_to_copy,
        });
        View::public(fields).with_extension(extension)
    }

    /// Describes a change for the audit log, as one of the output if the subscription belongs to one.
    pub fn audit_change(&self, before: Option<View>, after: Option<View>) {
        let output = owning_output(&self.subscription);
        let kind = if output.is_some() { "output" } else { "subscription" };
        audit::change(kind, output.unwrap_or(&self.subscription), || (before, after));
    }

    /// Whether both have the same context, source and topic. Filters are not compared.
    #[must_use]
    pub(crate) fn is_duplicate_of(&self, other: &Self) -> bool {
        let key = |subscription: &Self| (subscription.context, subscription.source, subscription.non_persistent);
        key(self) == key(other) && self.subscription == other.subscription
    }

    /// Returns the subscription's JSON for clients. A tenant-wide subscription reports the tenant as its source,
    /// because c8y_api cannot read one without a source.
    #[must_use]
    pub fn render(
        &self,
        tenant: &str,
        extension: &SubscriptionExtension,
        base_url: &str,
        source_name: Option<&str>,
    ) -> String {
        let mut out = Map::new();
        let mut set = |name: &str, value: Value| out.insert(name.to_owned(), value);
        set("id", self.id.to_string().into());
        set("self", format!("{base_url}/notification2/subscriptions/{}", self.id).into());
        if let Some(source) = self.source {
            let url = format!("{base_url}/inventory/managedObjects/{source}");
            let mut rendered =
                Map::from_iter([("id".to_owned(), source.to_string().into()), ("self".to_owned(), url.into())]);
            rendered.extend(source_name.map(|name| ("name".to_owned(), name.into())));
            set("source", rendered.into());
        } else {
            set("source", serde_json::json!({"id": tenant}));
        }
        set("context", if self.context == SubscriptionContext::Mo { "mo" } else { "tenant" }.into());
        set("subscription", self.subscription.clone().into());
        if self.apis.is_some() || self.type_filter.is_some() {
            let apis = self.apis.clone().unwrap_or_default();
            let mut filter = Map::from_iter([("apis".to_owned(), apis.into())]);
            if let Some(type_filter) = &self.type_filter {
                filter.insert("typeFilter".to_owned(), type_filter.clone().into());
            }
            set("subscriptionFilter", filter.into());
        }
        if let Some(fragments) = &self.fragments_to_copy {
            set("fragmentsToCopy", fragments.clone().into());
        }
        set("nonPersistent", self.non_persistent.into());
        let rendered = SubscriptionJson { members: out, tidegate: extension.to_json() };
        serde_json::to_string(&rendered).expect("invariant: strings and JSON values serialize")
    }
}

/// The stored form of a subscription and its extension.
#[derive(Serialize)]
struct SubscriptionRow<'a> {
    #[serde(flatten)]
    subscription: &'a Subscription,
    #[serde(flatten)]
    extension: &'a SubscriptionExtension,
}

/// The form of a subscription in responses.
#[derive(Serialize)]
struct SubscriptionJson<T> {
    #[serde(flatten)]
    members: Map<String, Value>,
    #[serde(skip_serializing_if = "Option::is_none")]
    tidegate: Option<T>,
}

/// Checks a topic or consumer name in Cumulocity's API. Only ASCII letters and digits are allowed, so that tokens work with every base64
/// decoder.
pub fn check_name(field: &str, name: &str) -> Result<(), InvalidInput> {
    check_name_length(field, name)?;
    if !name.bytes().all(|byte| byte.is_ascii_alphanumeric()) {
        return Err(InvalidInput::new(field, "must consist of the letters a-z and A-Z and digits"));
    }
    Ok(())
}

/// Checks the name of an output or a subscription outside of Cumulocity's API, where it can also have hyphens and
/// underscores.
pub fn check_extended_name(field: &str, name: &str) -> Result<(), InvalidInput> {
    check_name_length(field, name)?;
    if !name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte)) {
        return Err(InvalidInput::new(field, "must consist of the letters a-z and A-Z, digits, '-' and '_'"));
    }
    // The command line would read a leading hyphen as an option.
    if name.starts_with(['-', '_']) {
        return Err(InvalidInput::new(field, "must begin with a letter or a digit"));
    }
    Ok(())
}

fn check_name_length(field: &str, name: &str) -> Result<(), InvalidInput> {
    if name.is_empty() {
        Err(InvalidInput::new(field, "must not be empty"))
    } else if name.len() > MAX_NAME_CHARS {
        Err(InvalidInput::new(field, format!("must have at most {MAX_NAME_CHARS} characters")))
    } else {
        Ok(())
    }
}

fn parse_source(object: &mut Map<String, Value>, context: SubscriptionContext) -> Result<Option<u64>, InvalidInput> {
    let source = match (take_field(object, "source"), context) {
        (None, SubscriptionContext::Tenant) => return Ok(None),
        (None, SubscriptionContext::Mo) => return Err(missing_field("source.id")),
        (Some(_), SubscriptionContext::Tenant) => {
            return Err(InvalidInput::new("source", "is only for the context 'mo'"));
        }
        (Some(source), SubscriptionContext::Mo) => source,
    };
    let mut source = into_object("source", source)?;
    source.remove("name");
    source.remove("self");
    let id = match take_field(&mut source, "id") {
        None => return Err(missing_field("source.id")),
        Some(Value::String(text)) => parse_id(&text),
        Some(Value::Number(number)) => parse_id(&number.to_string()),
        Some(_) => None,
    };
    if let Some(unknown) = source.keys().next() {
        return Err(InvalidInput::new(&format!("source.{unknown}"), "is not a known field of a source"));
    }
    id.map(Some).ok_or_else(|| InvalidInput::new("source.id", "must be the id of a managed object"))
}

type ParsedFilter = (Option<Vec<String>>, Option<String>);

fn parse_filter(object: &mut Map<String, Value>, context: SubscriptionContext) -> Result<ParsedFilter, InvalidInput> {
    let (name, filter) = match (take_field(object, "subscriptionFilter"), take_field(object, "filter")) {
        (None, None) => return Ok((None, None)),
        (Some(filter), None) => ("subscriptionFilter", filter),
        (None, Some(filter)) => ("filter", filter),
        (Some(_), Some(_)) => return Err(InvalidInput::new("filter", "cannot be combined with 'subscriptionFilter'")),
    };
    let mut filter = into_object(name, filter)?;
    let mut apis = take_strings(&mut filter, "apis", &format!("{name}.apis"))?;
    if let Some(apis) = &mut apis {
        // Remove duplicates to keep the list short.
        let mut seen = HashSet::new();
        apis.retain(|api| seen.insert(api.clone()));
        check_apis(apis, context).map_err(|reason| InvalidInput::new(&format!("{name}.apis"), reason))?;
    }
    let from_type_filter = take_string(&mut filter, "typeFilter", &format!("{name}.typeFilter"))?;
    let from_type = take_string(&mut filter, "type", &format!("{name}.type"))?;
    if from_type_filter.is_some() && from_type.is_some() {
        return Err(InvalidInput::new(&format!("{name}.type"), "cannot be combined with 'typeFilter'"));
    }
    if let Some(unknown) = filter.keys().next() {
        return Err(InvalidInput::new(&format!("{name}.{unknown}"), "is not a known field of a filter"));
    }
    let (key, type_filter) =
        if from_type_filter.is_some() { ("typeFilter", from_type_filter) } else { ("type", from_type) };
    if let Some(text) = &type_filter {
        check_quotes(text).map_err(|reason| InvalidInput::new(&format!("{name}.{key}"), reason))?;
    }
    Ok((apis, type_filter))
}

/// Rejects quotes other than `'`. They would become part of the type name, which then matches no message. In a list of
/// types, they are only allowed inside `'`.
pub fn check_quotes(type_filter: &str) -> Result<(), String> {
    const TYPOGRAPHIC: &str = "‘’‚‛“”„‟«»‹›´`′″＇＂";
    let text = type_filter.trim_start();
    let is_list = text.starts_with('\'') || text.starts_with("type eq ");
    let outside: String = if is_list { text.split('\'').step_by(2).collect() } else { text.chars().take(1).collect() };
    let kind = match outside.chars().find(|char| *char == '"' || TYPOGRAPHIC.contains(*char)) {
        Some('"') => "double quotes (\")".to_owned(),
        Some(quote) => format!("typographic quotes ({quote})"),
        None => return Ok(()),
    };
    Err(format!("has {kind}: put types in straight single quotes, as in 'temperature' or 'pressure'"))
}

fn check_apis(apis: &[String], context: SubscriptionContext) -> Result<(), String> {
    for api in apis {
        match api.as_str() {
            "*" if apis.len() > 1 => return Err("'*' cannot be combined with other APIs".to_owned()),
            "*" | "measurements" | "managedobjects" | "alarms" | "events" | "operations" => {}
            "alarmsWithChildren" | "eventsWithChildren" if context == SubscriptionContext::Mo => {}
            "alarmsWithChildren" | "eventsWithChildren" => return Err(format!("'{api}' is only for the context 'mo'")),
            _ => {
                let api_names = Api::ALL.map(Api::as_str).join(", ");
                return Err(format!("'{api}' is not a known API; known: {api_names}"));
            }
        }
    }
    Ok(())
}

fn missing_field(field: &str) -> InvalidInput {
    InvalidInput::new("", format!("Following mandatory fields should be included: {field}"))
}

/// Removes and returns a field. JSON null counts as absent.
fn take_field(object: &mut Map<String, Value>, name: &str) -> Option<Value> {
    object.remove(name).filter(|value| !value.is_null())
}

fn parse_object(body: &[u8]) -> Result<Map<String, Value>, InvalidInput> {
    into_object("", json::parse(body).map_err(|error| InvalidInput::new("", error.reason))?)
}

fn into_object(field: &str, value: Value) -> Result<Map<String, Value>, InvalidInput> {
    match value {
        Value::Object(object) => Ok(object),
        _ => Err(InvalidInput::new(field, "must be an object")),
    }
}

fn take_string(object: &mut Map<String, Value>, name: &str, field: &str) -> Result<Option<String>, InvalidInput> {
    match take_field(object, name) {
        None => Ok(None),
        Some(Value::String(text)) => Ok(Some(text)),
        Some(_) => Err(InvalidInput::new(field, "must be a string")),
    }
}

fn take_strings(object: &mut Map<String, Value>, name: &str, field: &str) -> Result<Option<Vec<String>>, InvalidInput> {
    let Some(value) = take_field(object, name) else { return Ok(None) };
    serde_json::from_value(value).map(Some).map_err(|_| InvalidInput::new(field, "must be an array of strings"))
}

fn take_bool(object: &mut Map<String, Value>, name: &str, field: &str) -> Result<Option<bool>, InvalidInput> {
    match take_field(object, name) {
        None => Ok(None),
        Some(Value::Bool(value)) => Ok(Some(value)),
        Some(_) => Err(InvalidInput::new(field, "must be true or false")),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use serde_json::json;
    use tidegate_engine::subscription_extension::{
        CanarySpec, MAX_PLUGINS_PER_LIST, OnFault, PluginPosition, PluginRef, PluginSettings,
    };
    use tidegate_plugin::World;

    use super::*;

    fn parse_error(body: &str) -> String {
        Subscription::parse(body.as_bytes()).unwrap_err().to_string()
    }

    #[test]
    fn both_filter_spellings_are_equivalent() {
        let platform = r#"{"context":"mo","subscription":"s","source":{"id":"2468"},
            "subscriptionFilter":{"apis":["measurements"],"typeFilter":"'a'"}}"#;
        let legacy = r#"{"context":"mo","subscription":"s","source":{"id":2468,"name":"x","self":"y"},
            "filter":{"apis":["measurements"],"type":"'a'"},"id":"1","self":"z","fragmentsToCopy":null}"#;
        assert_eq!(Subscription::parse(platform.as_bytes()).unwrap(), Subscription::parse(legacy.as_bytes()).unwrap());
    }

    #[test]
    fn extension_lists_the_plugins() {
        let body = r#"{"context":"tenant","subscription":"s","tidegate":{"onFault":"pass","filters":[
            {"plugin":"threshold","version":2,"settings":{"limit": 1.50}},{"plugin":"sampling","version":"latest"}],
            "transforms":[{"plugin":"fragments-to-copy","settings":null}]}}"#;
        let (subscription, parsed) = Subscription::parse(body.as_bytes()).unwrap();
        assert_eq!(parsed.on_fault, Some(OnFault::Pass));
        assert_eq!((parsed.filters[0].version, parsed.filters[1].version), (Some(2), None));
        assert_eq!(parsed.filters[0].settings.as_str(), r#"{"limit": 1.50}"#);
        let extension = r#""tidegate":{"filters":[{"plugin":"threshold","version":2,"settings":{"limit": 1.50}},{"plugin":"sampling","settings":{}}],"transforms":[{"plugin":"fragments-to-copy","settings":{}}],"onFault":"pass"}}"#;
        let rendered = subscription.render("edge", &parsed, "", None);
        assert!(rendered.ends_with(extension), "{rendered}");
        let row = subscription.to_row(&parsed);
        assert_eq!(Subscription::from_row(&row).unwrap(), (subscription, parsed));
        let extension =
            |text: &str| parse_error(&format!(r#"{{"context":"tenant","subscription":"s","tidegate":{text}}}"#));
        for (text, expected) in [
            (r#"{"filters":{}}"#, "tidegate.filters: must be a JSON array"),
            (r#"{"filters":[{}]}"#, "tidegate.filters[0].plugin: must name a plugin"),
            (
                r#"{"transforms":[{"plugin":"a","version":0}]}"#,
                "tidegate.transforms[0].version: must be a positive integer",
            ),
            (r#"{"filters":[{"plugin":"a"},{"plugin":"b","x":1}]}"#, "tidegate.filters[1].x: is not a known field"),
            (r#"{"filters":[1]}"#, "tidegate.filters[0]: must be a JSON object"),
            (r#"{"filters":[{"plugin":1}]}"#, "tidegate.filters[0].plugin: must be a string"),
            (r#"{"filters":[{"plugin":"a","plugin":"b"}]}"#, "tidegate.filters[0].plugin: occurs twice"),
            (r#"{"onFault":"drop","onFault":"pass"}"#, "tidegate.onFault: occurs twice"),
            (r#"{"onFault":"retry"}"#, "tidegate.onFault: must be 'set-aside', 'hold', 'drop' or 'pass'"),
        ] {
            let text = extension(text);
            assert!(text.starts_with(expected), "{text}");
        }
        let many = format!(r#"{{"filters":[{}]}}"#, [r#"{"plugin":"a"}"#; MAX_PLUGINS_PER_LIST + 1].join(","));
        assert_eq!(extension(&many), "tidegate.filters: must have at most 8 elements");
    }

    #[test]
    fn canary_is_stored_and_can_be_promoted() {
        let body = r#"{"context":"tenant","subscription":"s","tidegate":{"filters":[
            {"plugin":"a","version":1},{"plugin":"a","version":2}]}}"#;
        let (subscription, mut extension) = Subscription::parse(body.as_bytes()).unwrap();
        let before = subscription.to_row(&extension);
        let position = PluginPosition { world: World::Filter, at: 1 };
        let settings = PluginSettings::new("1.50").unwrap();
        let plugin_ref = PluginRef { plugin: "b".into(), version: Some(3), settings };
        extension.canary = Some(CanarySpec { place: position, named: plugin_ref.clone(), share: 0.1, since_ms: 7 });
        assert!(extension.plugins().any(|plugin| *plugin == plugin_ref));
        let (_, restored) = Subscription::from_row(&subscription.to_row(&extension)).unwrap();
        assert_eq!(restored, extension);
        extension.promote();
        assert_eq!((extension.filters.len(), extension.plugin_at(position)), (2, Some(&plugin_ref)));
        assert!(extension.canary.is_none() && extension.plugin_at(PluginPosition { at: 2, ..position }).is_none());
        // The row format of earlier releases.
        let without = before.replace(r#","canary":null,"rolled_back":null"#, "");
        assert_ne!(without, before);
        assert_eq!(Subscription::from_row(&without).unwrap().1.canary, None);
    }

    #[test]
    fn invalid_fields_are_named() {
        for (body, expected) in [
            ("[]", "must be an object"),
            (r#"{"subscription":"s"}"#, "mandatory fields should be included: context"),
            (r#"{"context":"x","subscription":"s"}"#, "context: must be 'mo' or 'tenant'"),
            (r#"{"context":"tenant"}"#, "mandatory fields should be included: subscription"),
            (r#"{"context":"tenant","subscription":"a b"}"#, "subscription: must consist of"),
            (r#"{"context":"mo","subscription":"s"}"#, "mandatory fields should be included: source.id"),
            (r#"{"context":"mo","subscription":"s","source":{"id":"x"}}"#, "source.id: must be the id"),
            (r#"{"context":"mo","subscription":"s","source":{"id":"+1"}}"#, "source.id: must be the id"),
            (r#"{"context":"mo","subscription":"s","source":{"id":9223372036854775808}}"#, "source.id: must be the id"),
            (r#"{"context":"tenant","subscription":"s","source":{"id":"1"}}"#, "source: is only for"),
            (r#"{"context":"tenant","subscription":"s","colour":1}"#, "colour: is not a known field"),
            (
                r#"{"context":"tenant","subscription":"s","filter":{},"subscriptionFilter":{}}"#,
                "filter: cannot be combined",
            ),
            (
                r#"{"context":"tenant","subscription":"s","filter":{"type":"a","typeFilter":"a"}}"#,
                "filter.type: cannot be combined",
            ),
            (
                r#"{"context":"tenant","subscription":"s","filter":{"apis":["*","measurements"]}}"#,
                "'*' cannot be combined",
            ),
            (
                r#"{"context":"tenant","subscription":"s","filter":{"apis":["eventsWithChildren"]}}"#,
                "only for the context",
            ),
            (r#"{"context":"tenant","subscription":"s","filter":{"apis":["audits"]}}"#, "'audits' is not a known API"),
            (r#"{"context":"tenant","subscription":"s","filter":{"apis":"*"}}"#, "filter.apis: must be an array"),
            (
                r#"{"context":"tenant","subscription":"s","subscriptionFilter":{"typeFilter":"‘a’ or ‘b’"}}"#,
                "subscriptionFilter.typeFilter: has typographic quotes (‘): put types in straight single quotes",
            ),
            (
                r#"{"context":"tenant","subscription":"s","filter":{"type":" \"a\""}}"#,
                "filter.type: has double quotes (\"): put types",
            ),
            (r#"{"context":"tenant","subscription":"s","fragmentsToCopy":[1]}"#, "fragmentsToCopy: must be an array"),
            (r#"{"context":"tenant","subscription":"s","nonPersistent":1}"#, "nonPersistent: must be true or false"),
            (r#"{"context":"tenant","subscription":"s","tidegate":1}"#, "tidegate: must be a JSON object"),
            (r#"{"context":"tenant","subscription":"s","tidegate":{"x":1}}"#, "tidegate.x: is not a known field"),
            (
                r#"{"context":"tenant","subscription":"s","tidegate":{"gapMessages":1}}"#,
                "tidegate.gapMessages: must be true or false",
            ),
            (
                r#"{"context":"tenant","subscription":"s","nonPersistent":true,"tidegate":{"gapMessages":true}}"#,
                "tidegate.gapMessages: is only for persistent subscriptions",
            ),
        ] {
            let text = parse_error(body);
            assert!(text.contains(expected), "{body}: {text}");
        }
        let long = format!(r#"{{"context":"tenant","subscription":"{}"}}"#, "a".repeat(MAX_NAME_CHARS + 1));
        assert!(parse_error(&long).contains("at most 255 characters"));
    }

    #[test]
    fn frame_types_by_context_and_api() {
        let all = [
            (Api::ManagedObjects, Action::Create),
            (Api::ManagedObjects, Action::Update),
            (Api::ManagedObjects, Action::Delete),
            (Api::Measurements, Action::Create),
            (Api::Events, Action::Create),
            (Api::Alarms, Action::Update),
            (Api::Operations, Action::Create),
        ];
        let everything = "- managedobjects managedobjects measurements events+eventsWithChildren \
                          alarms+alarmsWithChildren operations";
        for (context, apis, is_own_source, expected) in [
            ("mo", r#"["*"]"#, true, everything),
            ("mo", "null", true, everything),
            ("mo", r#"["*"]"#, false, "- - - - eventsWithChildren alarmsWithChildren -"),
            ("mo", r#"["measurements"]"#, true, "- - - measurements - - -"),
            ("mo", r#"["managedobjects"]"#, true, "- managedobjects managedobjects - - - -"),
            ("mo", r#"["events","operations"]"#, true, "- - - - events - operations"),
            ("mo", r#"["events","operations"]"#, false, "- - - - - - -"),
            ("mo", r#"["alarmsWithChildren"]"#, true, "- - - - - alarmsWithChildren -"),
            ("mo", r#"["alarmsWithChildren","alarms"]"#, true, "- - - - - alarms+alarmsWithChildren -"),
            ("mo", r#"["alarmsWithChildren","alarms"]"#, false, "- - - - - alarmsWithChildren -"),
            ("tenant", r#"["*"]"#, true, "managedobjects - - - events alarms operations"),
            ("tenant", "null", true, "managedobjects - - - events alarms operations"),
            ("tenant", r#"["measurements"]"#, true, "- - - measurements - - -"),
            ("tenant", r#"["measurements","managedobjects"]"#, true, "managedobjects - - measurements - - -"),
            ("tenant", r#"["events"]"#, true, "- - - - events - -"),
            ("tenant", "[]", true, "managedobjects - - - events alarms operations"),
            ("mo", "[]", false, "- - - - eventsWithChildren alarmsWithChildren -"),
        ] {
            let source = if context == "mo" { r#","source":{"id":"1"}"# } else { "" };
            let body = format!(
                r#"{{"context":"{context}","subscription":"s"{source},"subscriptionFilter":{{"apis":{apis}}}}}"#
            );
            let (subscription, _) = Subscription::parse(body.as_bytes()).unwrap();
            let types = all.map(|(api, action)| {
                let types: Vec<_> = subscription.frame_types(api, action, is_own_source).collect();
                if types.is_empty() { "-".to_owned() } else { types.join("+") }
            });
            assert_eq!(types.join(" "), expected, "{context} {apis} {is_own_source}");
        }
    }

    #[test]
    fn invalid_updates_are_explained() {
        let parse = |body: &str| Subscription::parse(body.as_bytes()).unwrap().0;
        let of_tenant = parse(r#"{"context":"tenant","subscription":"s","filter":{"apis":["managedobjects"]}}"#);
        let of_device = parse(r#"{"context":"mo","subscription":"s","source":{"id":"7"}}"#);
        for (subscription, body, reason) in [
            (&of_tenant, r#"{"colour":1}"#, "colour: is not a known field"),
            (&of_tenant, r#"{"subscriptionFilter":{"apis":["audits"]}}"#, "'audits' is not a known API"),
            (&of_tenant, r#"{"tidegate":{"inventoryUpdates":1}}"#, "tidegate.inventoryUpdates: must be true or false"),
            (
                &of_tenant,
                r#"{"subscriptionFilter":{"apis":["measurements"]},"tidegate":{"inventoryUpdates":true}}"#,
                "tidegate.inventoryUpdates: needs 'managedobjects'",
            ),
            (
                &of_device,
                r#"{"tidegate":{"inventoryUpdates":true}}"#,
                "tidegate.inventoryUpdates: is only for the context 'tenant'",
            ),
        ] {
            let error = subscription.parse_update(body.as_bytes(), "edge").unwrap_err();
            assert!(!error.is_unreadable && error.to_string().contains(reason), "{body}: {error}");
        }
    }

    #[test]
    fn mistakes_are_validation_errors() {
        let filter = |filter: Value| json!({"context": "tenant", "subscription": "S", "subscriptionFilter": filter});
        for (body, field) in [
            (json!({}), "context"),
            (json!({"context": "tenant"}), "subscription"),
            (json!({"context": "group", "subscription": "S"}), "context"),
            (json!({"context": "", "subscription": "S"}), "context"),
            (json!({"context": "tenant", "subscription": ""}), "subscription"),
            (json!({"context": "tenant", "subscription": "a-b"}), "subscription"),
            (json!({"context": "tenant", "subscription": "ä"}), "subscription"),
            (json!({"context": "tenant", "subscription": 7}), "subscription"),
            (json!({"context": "mo", "subscription": "S"}), "source"),
            (json!({"context": "mo", "subscription": "S", "source": {}}), "source.id"),
            (json!({"context": "tenant", "subscription": "S", "source": {"id": "7"}}), "source"),
            (json!({"context": "tenant", "subscription": "S", "colour": "red"}), "colour"),
            (json!({"context": "tenant", "subscription": "S", "nonPersistent": "no"}), "nonPersistent"),
            (json!({"context": "tenant", "subscription": "S", "fragmentsToCopy": "a"}), "fragmentsToCopy"),
            (json!({"context": "tenant", "subscription": "S", "fragmentsToCopy": [7]}), "fragmentsToCopy"),
            (filter(json!([])), "subscriptionFilter"),
            (filter(json!({"colour": 1})), "colour"),
            (filter(json!({"apis": "measurements"})), "apis"),
            (filter(json!({"apis": ["*", "measurements"]})), "apis"),
            (filter(json!({"apis": ["audits"]})), "audits"),
            (filter(json!({"apis": ["alarmsWithChildren"]})), "alarmsWithChildren"),
            (filter(json!({"typeFilter": 7})), "typeFilter"),
            (filter(json!({"typeFilter": "‘a’ or ‘b’"})), "typeFilter: has typographic quotes"),
            (filter(json!({"typeFilter": "'a' or ’b’"})), "typeFilter: has typographic quotes"),
            (filter(json!({"typeFilter": "type eq “a”"})), "typeFilter: has typographic quotes"),
            (filter(json!({"typeFilter": "\"a\""})), "typeFilter: has double quotes"),
            (json!({"context": "tenant", "subscription": "a".repeat(256)}), "subscription"),
            (json!({"context": "mo", "subscription": "S", "source": {"id": "+7"}}), "source.id"),
        ] {
            let error = Subscription::parse(body.to_string().as_bytes()).unwrap_err();
            assert!(!error.is_unreadable && error.to_string().contains(field), "{body}: {error}");
        }
    }
}
