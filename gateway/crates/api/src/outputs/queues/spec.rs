//! The fields with which an output selects its messages and limits its queue.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tidegate_base::config::allowed_range;
use tidegate_base::json::{InvalidInput, JsonFields, JsonLimits, MAX_NAME_CHARS};
use tidegate_base::spec;
use tidegate_core::App;
use tidegate_core::api::Api;
use tidegate_core::subscriptions::device_selector::DeviceSelector;
use tidegate_core::subscriptions::subscription::{
    Subscription, SubscriptionContext, check_quotes, includes_states_by_default,
};
use tidegate_engine::audit::AUDIT;
use tidegate_engine::backlog::TopicKey;
use tidegate_engine::output::Output;
use tidegate_engine::output::target_options::OutputTarget;
use tidegate_engine::plugin_secrets::keep_in_list;
use tidegate_engine::subscription_extension::{MAX_PLUGINS_PER_LIST, OnFault, PluginRef, SubscriptionExtension};
use tidegate_plugin::BuiltInPlugin;

/// The error for one of these fields in an output that reads a subscription's topic.
pub const NOT_WITH_SUBSCRIPTION: &str =
    "cannot be combined with 'subscription'; set it in the subscription or its queue, or create an output without one";
/// The error for `nonPersistent` in an output with its own queue.
pub const ALWAYS_PERSISTENT: &str = "is not for an output with its own queue, which is always on disk";

/// The error for `subscription`, whose topic would lack states and current values.
pub const NOT_FOR_SITE_LINK: &str = "is not for the format tidegate, which needs an output with its own queue";

/// What an output sends, and how much its queue on disk keeps.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
pub struct OutputQueueSpec {
    /// The kinds of data to send. `managedobjects` means new, changed and deleted devices. Default: `measurements`, and
    /// with the format `cumulocity` also `events`, `alarms` and `managedobjects`.
    /// The format `tidegate` adds `events` and `alarms`.
    /// `audit` is the audit log, and needs `ROLE_TIDEGATE_AUDIT_READ`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(min = 1, max = Api::ALL.len() + 1))]
    #[schemars(extend("items" = {"type": "string", "enum": ([&Api::ALL.map(Api::as_str)[..], &[AUDIT]].concat())}))]
    pub apis: Vec<String>,
    /// Whether to also send on/off values, texts and availability when they change. `typeFilter` and the built-in
    /// filters let them pass. Default: `true` for a new item that sends measurements and has no `typeFilter`. An
    /// existing item keeps its value. Always `true` for the format `tidegate`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub include_states: Option<bool>,
    /// Follows from the format; see [`OutputTarget::joins_states`].
    #[serde(skip)]
    pub joins_states: bool,
    /// Sends only data of this type, or of several, as in `'climate' or 'power'`. Default: all types.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub type_filter: Option<String>,
    /// Sends only the data of the device with this id, such as `inside` or `id:42`. The device does not have to exist
    /// yet. Default: all devices.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = MAX_NAME_CHARS))]
    pub device: Option<String>,
    /// The type of the external id in `device`. Needed only if that is not the id that the device list shows.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = MAX_NAME_CHARS))]
    pub device_id_type: Option<String>,
    /// Plugins that decide, in this order, whether a message is sent.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = MAX_PLUGINS_PER_LIST))]
    pub filters: Vec<PluginRef>,
    /// Plugins that change or aggregate the messages, in this order, before they enter the queue.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = MAX_PLUGINS_PER_LIST))]
    pub transforms: Vec<PluginRef>,
    /// What happens to a message on which one of these plugins fails. Default: `set-aside`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub on_fault: Option<OnFault>,
    /// The maximum size of the queue. Default: its share of the store.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = max_of("backlog.quota_bytes")))]
    pub quota_bytes: Option<u64>,
    /// How long a message may wait in the queue. By default, messages do not expire.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = max_of("backlog.ttl_seconds")))]
    pub ttl_seconds: Option<u64>,
}

fn max_of(setting: &str) -> u64 {
    *allowed_range(setting).end()
}

impl OutputQueueSpec {
    /// The names of the fields in JSON.
    pub fn field_names() -> Vec<&'static str> {
        static SCHEMA: LazyLock<serde_json::Value> = LazyLock::new(spec::schema::<OutputQueueSpec>);
        spec::field_names(&SCHEMA)
    }

    /// Parses a JSON object that has only these fields.
    pub fn parse(text: &str) -> Result<Self, InvalidInput> {
        let parsed: Self = spec::parse(text)?;
        if parsed.device_id_type.is_some() && parsed.device.is_none() {
            return Err(InvalidInput::new("deviceIdType", "needs 'device'"));
        }
        if let Some(type_filter) = &parsed.type_filter {
            check_quotes(type_filter).map_err(|reason| InvalidInput::new("typeFilter", reason))?;
        }
        if parsed.transforms.iter().any(|named| named.plugin == BuiltInPlugin::FragmentsToCopy.name()) {
            return Err(InvalidInput::new("transforms", "cannot have 'fragments-to-copy'; use a script instead"));
        }
        Ok(parsed)
    }

    /// Applies those fields of a request that belong to this struct. Null resets a field. It works on text, so that
    /// the numbers in a plugin's settings keep their digits.
    pub(crate) fn with_changes(&self, request: &JsonFields<'_>) -> Result<Self, InvalidInput> {
        let current = serde_json::to_string(self).expect("invariant: the fields serialize");
        let current = JsonFields::from_validated(&current, &JsonLimits::default())?;
        let merged: BTreeMap<&str, &str> =
            current.iter().chain(request).map(|field| (&*field.name, field.raw)).collect();
        let to_text = |name: &str| Some(format!("\"{name}\":{}", merged.get(name)?));
        let fields: Vec<_> = Self::field_names().into_iter().filter_map(to_text).collect();
        let mut changed = Self::parse(&format!("{{{}}}", fields.join(",")))?;
        keep_in_list(&mut changed.filters, &self.filters, "filters")?;
        keep_in_list(&mut changed.transforms, &self.transforms, "transforms")?;
        Ok(changed)
    }

    /// The fields as responses show them.
    pub(crate) fn masked(mut self) -> Self {
        for named in self.filters.iter_mut().chain(&mut self.transforms) {
            *named = named.masked();
        }
        self
    }

    /// The active fields of an output, if it owns its queue.
    pub fn of(app: &App, output: &Output) -> Option<Self> {
        output.topic.owning_output()?;
        let tenant = &output.topic.tenant;
        let policy = app.topics.resolve_settings(&output.topic, app.topics.topic_settings(&output.topic));
        let limits = Self { quota_bytes: policy.quota_bytes, ttl_seconds: policy.ttl_seconds, ..Self::default() };
        // The recovery of a damaged database can lose the subscription. The next update creates it again.
        let Some((subscription, route)) =
            app.subscription_index.get(tenant, output.id).zip(app.routes.get(tenant, output.id))
        else {
            return Some(limits);
        };
        let device = subscription.device.as_ref();
        let (states, apis): (Vec<_>, Vec<_>) =
            subscription.apis.iter().flatten().cloned().partition(|api| api == Api::States.as_str());
        Some(Self {
            // An output to Home Assistant selects nothing.
            include_states: (!apis.is_empty()).then_some(!states.is_empty()),
            apis,
            joins_states: route.extension.joins_states,
            type_filter: subscription.type_filter.clone(),
            device: device.map(|device| device.address.clone()),
            device_id_type: device.and_then(|device| device.id_type.clone()),
            filters: route.extension.filters.clone(),
            transforms: route.extension.transforms.clone(),
            on_fault: route.extension.on_fault,
            ..limits
        })
    }

    /// Fills in what depends on the target, such as the default of `apis`.
    pub fn for_target(mut self, target: &OutputTarget) -> Result<Self, InvalidInput> {
        if let Some(reason) = target.selection_refusal() {
            self.include_states.take_if(|includes_states| !*includes_states);
            let selection = serde_json::json!(Self { quota_bytes: None, ttl_seconds: None, ..self.clone() });
            let field = selection.as_object().and_then(|fields| fields.keys().next());
            return field.map_or(Ok(self), |field| Err(InvalidInput::new(field, reason)));
        }
        let includes_states =
            target.is_site_link() || self.include_states.unwrap_or_else(|| self.includes_states_by_default());
        self.include_states = Some(includes_states);
        if self.sends_audit_log() && (target.is_uplink() || self.device.is_some()) {
            return Err(InvalidInput::new("apis", "cannot have 'audit' in an uplink or with 'device'; add an output"));
        }
        self.joins_states = includes_states && target.joins_states();
        if self.apis.is_empty() {
            self.apis.push(Api::Measurements.as_str().to_owned());
            if target.is_site_link() {
                self.apis.extend([Api::Events, Api::Alarms].map(|api| api.as_str().to_owned()));
            } else if target.is_uplink() {
                self.apis.extend([Api::Events, Api::Alarms, Api::ManagedObjects].map(|api| api.as_str().to_owned()));
            }
        }
        Ok(self)
    }

    /// Whether the output gets on/off and text values unless `includeStates` says otherwise.
    pub fn includes_states_by_default(&self) -> bool {
        includes_states_by_default(&self.apis, self.type_filter.as_deref())
    }

    /// Whether the output gets on/off and text values.
    pub fn includes_states(&self) -> bool {
        self.include_states == Some(true)
    }

    pub(crate) fn sends_audit_log(&self) -> bool {
        self.apis.iter().any(|api| api == AUDIT)
    }

    /// The subscription that feeds the queue of the output `id`.
    pub fn to_subscription(&self, id: u64, queue: &TopicKey) -> (Subscription, SubscriptionExtension) {
        let inventory_updates = self.apis.iter().any(|api| api == Api::ManagedObjects.as_str());
        let mut apis = self.apis.clone();
        if self.includes_states() {
            apis.push(Api::States.as_str().to_owned());
        }
        let subscription = Subscription {
            id,
            context: SubscriptionContext::Tenant,
            source: None,
            device: self.device.clone().map(|address| DeviceSelector { address, id_type: self.device_id_type.clone() }),
            subscription: queue.name.to_string(),
            non_persistent: false,
            apis: Some(apis),
            type_filter: self.type_filter.clone(),
            fragments_to_copy: None,
            inventory_updates,
            include_states: false,
            has_sent_audit_log: false,
        };
        let extension = SubscriptionExtension {
            inventory_updates: inventory_updates.then_some(true),
            joins_states: self.joins_states,
            filters: self.filters.clone(),
            transforms: self.transforms.clone(),
            on_fault: self.on_fault,
            ..SubscriptionExtension::default()
        };
        (subscription, extension)
    }
}
