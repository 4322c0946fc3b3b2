//! The usage statistics of plugins, and `/tidegate/v1/subscriptions/{id}/usage`.

use std::collections::{BTreeMap, BTreeSet};
use std::ptr;

use axum::extract::State;
use axum::response::Response;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tidegate_base::time::timestamps;
use tidegate_core::data_guard::DataOwner;
use tidegate_core::error::ApiError;
use tidegate_core::subscriptions::lookup;
use tidegate_engine::subscription_extension::{OnFault, PluginRef};
use tidegate_feature::{GatewayExtractor, GatewayRoute};
use tidegate_plugin::{LastFault, PluginFault, PluginInstance, PluginUsage, World};
use tidegate_server::access::Role;
use tidegate_server::http::caller::Caller;
use tidegate_server::http::json_response::ok;
use tidegate_server::http::open_enum::OpenEnum;
use tidegate_server::http::openapi::{Operation, schema};
use tidegate_server::http::request::PathParams;
use tidegate_server::http::route_access::Access;
use tidegate_server::http::routes::HttpRoute;

use super::canary_json::PLACE_PATTERN;
use super::{TAG, all_of};

/// A plugin's most recent fault.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "PluginFault")]
pub(super) struct RecentFault {
    #[schemars(extend("format" = "date-time"))]
    time: String,
    /// The kind of fault, as in the metric `tidegate_plugin_faults_total`.
    kind: &'static str,
    /// The reason for the fault, at most 512 bytes.
    reason: Box<str>,
}

impl RecentFault {
    /// `guard` returns what the viewer may see of the reason.
    pub(super) fn new(
        LastFault { time_ms, kind, reason }: LastFault,
        guard: impl FnOnce(Box<str>) -> Box<str>,
    ) -> Self {
        Self { time: timestamps::format_ms(time_ms), kind, reason: guard(reason) }
    }
}

/// A plugin's message counts, faults and CPU time.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
#[schemars(rename = "PluginShare")]
pub struct UsageCounters {
    /// The number of messages that the plugin received.
    pub messages: u64,
    /// The number of messages that the filter dropped.
    pub dropped: u64,
    /// The number of messages that the processor counted as late.
    pub late: u64,
    /// Always absent, because the gateway no longer discards the state of a source.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub evicted_sources: Option<u64>,
    /// Present if the plugin is known to keep state in its instance, where a restart or a crash loses it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub state_in_instance: Option<bool>,
    /// The number of faults by kind. Kinds that did not occur are omitted.
    #[schemars(extend("additionalProperties" = {"type": "integer", "minimum": 1}))]
    pub faults: BTreeMap<String, u64>,
    /// The CPU time spent in calls to the plugin.
    pub processor_microseconds: u64,
    #[serde(skip_serializing_if = "Option::is_none", skip_deserializing)]
    last_fault: Option<RecentFault>,
}

impl UsageCounters {
    fn new(usage: PluginUsage, guard: impl FnOnce(Box<str>) -> Box<str>) -> Self {
        let faults = PluginFault::KINDS.into_iter().zip(usage.faults).filter(|(_, count)| *count > 0);
        Self {
            messages: usage.messages,
            dropped: usage.dropped,
            late: usage.late,
            evicted_sources: None,
            state_in_instance: usage.has_instance_state.then_some(true),
            faults: faults.map(|(kind, count)| (kind.to_owned(), count)).collect(),
            processor_microseconds: u64::try_from(usage.cpu_time.as_micros()).unwrap_or(u64::MAX),
            last_fault: usage.last_fault.map(|fault| RecentFault::new(fault, guard)),
        }
    }
}

/// The tenant's usage of the plugin since it was loaded, either at gateway startup or when the first subscription that
/// uses it was created.
#[derive(Default, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[schemars(rename = "PluginUsage")]
pub(super) struct TenantUsage {
    #[serde(flatten)]
    #[schemars(schema_with = "all_of::<UsageCounters>")]
    counters: UsageCounters,
    /// The number of calls, including retries.
    calls: u64,
    /// The memory size of the largest instance.
    memory_bytes: u64,
}

impl TenantUsage {
    pub(super) fn new(usage: PluginUsage, guard: impl FnOnce(Box<str>) -> Box<str>) -> Self {
        Self { calls: usage.calls, memory_bytes: usage.memory_bytes, counters: UsageCounters::new(usage, guard) }
    }
}

/// The usage statistics of a subscription's plugins.
#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct SubscriptionUsage {
    #[serde(rename = "self", default)]
    link: String,
    /// When the gateway started. The counts begin then, or when a plugin was added later.
    #[serde(default)]
    #[schemars(extend("format" = "date-time"))]
    since: String,
    /// The number of held messages that are waiting to be processed.
    pub held_messages: u64,
    /// The subscription's `onFault`, or else the default of its queue.
    #[serde(skip_deserializing)]
    on_fault: OnFault,
    /// Usage for each plugin in execution order: filters first, then transforms. A dropped message does not reach later
    /// plugins. If several subscriptions share a call, its CPU time is divided among the messages in the call.
    pub plugins: Vec<SubscriptionPluginUsage>,
    #[serde(skip_serializing_if = "Option::is_none", skip_deserializing)]
    canary: Option<CanaryUsage>,
}

/// A subscription's usage of one plugin.
#[derive(Serialize, Deserialize, JsonSchema)]
pub struct SubscriptionPluginUsage {
    /// The plugin's name.
    pub plugin: String,
    /// The plugin version. Absent for a built-in plugin.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1))]
    pub version: Option<u32>,
    /// The kind of plugin.
    pub world: OpenEnum<World>,
    /// True for a filter or transform that keeps state. That state is deleted when the plugin's settings change.
    #[serde(rename = "stateEndsWithSettings", default, skip_serializing_if = "std::ops::Not::not")]
    pub state_ends_with_settings: bool,
    /// The statistics.
    #[serde(flatten)]
    #[schemars(schema_with = "all_of::<UsageCounters>")]
    pub counters: UsageCounters,
}

/// Usage for the messages in the canary's share. The active version processes these messages too.
#[derive(Serialize, JsonSchema)]
#[schemars(inline)]
struct CanaryUsage {
    #[serde(flatten)]
    #[schemars(schema_with = "all_of::<SubscriptionPluginUsage>")]
    usage: SubscriptionPluginUsage,
    /// The plugin's position in the subscription, such as `filters[0]`.
    #[schemars(regex(pattern = PLACE_PATTERN))]
    place: String,
}

/// Whether the plugin has state that other settings would delete. A processor keeps its state.
pub fn state_ends_with_settings(instance: &PluginInstance) -> bool {
    instance.plugin().world() != World::Processor && (instance.uses_store() || instance.has_instance_state())
}

/// The names of the plugins in `old` that `new` uses with other settings instead.
#[must_use]
pub fn with_changed_settings<'a>(old: &'a [PluginRef], new: &[PluginRef]) -> BTreeSet<&'a str> {
    let is_in = |list: &[PluginRef], named: &PluginRef| {
        list.iter().any(|other| other.plugin == named.plugin && other.settings == named.settings)
    };
    let has_successor = |named: &PluginRef| new.iter().any(|other| other.plugin == named.plugin && !is_in(old, other));
    old.iter().filter(|named| !is_in(new, named) && has_successor(named)).map(|named| &*named.plugin).collect()
}

const READERS: Access =
    Access::AnyRole(&[Role::TidegatePluginAdmin, Role::Notification2Admin, Role::TidegateConfigRead]);

pub(crate) fn routes() -> Vec<GatewayRoute> {
    vec![HttpRoute::new("/tidegate/v1/subscriptions/{id}/usage").parameter(lookup::id_parameter).get(
        READERS,
        get,
        describe_get,
    )]
}

fn describe_get() -> Operation {
    let description = "Statistics since the gateway started or the subscription was created. For a plugin version \
                       that was added later, they start at that time.";
    Operation::new(TAG, "Get usage statistics for a subscription's plugins")
        .response(200, description, schema::<SubscriptionUsage>())
        .errors(&[404, 409])
}

async fn get(
    State(app): GatewayExtractor,
    caller: Caller,
    PathParams(id): PathParams<String>,
) -> Result<Response, ApiError> {
    let tenant = &caller.principal.tenant;
    let route = lookup::find_route(&app, tenant, &id)?;
    let owner = DataOwner::Subscription(route.id);
    let type_filter = route.filters[..route.implicit_filters].first();
    let usage_of = |instance: &PluginInstance| {
        let mut usage = instance.subscription_usage();
        if type_filter.is_some_and(|filter| ptr::eq(filter, instance)) {
            let dropped = app.subscription_index.dropped_count(tenant, route.id);
            usage.messages += dropped;
            usage.dropped += dropped;
        }
        let plugin = instance.plugin().id();
        SubscriptionPluginUsage {
            plugin: plugin.name.to_string(),
            version: plugin.tenant.as_ref().map(|_| plugin.version),
            world: instance.plugin().world().into(),
            state_ends_with_settings: state_ends_with_settings(instance),
            counters: UsageCounters::new(usage, |error| owner.visible_error(&app, &caller.principal, error)),
        }
    };
    let canary = route.canary.as_ref().zip(route.extension.canary.as_ref());
    Ok(ok(&SubscriptionUsage {
        link: format!("{}/tidegate/v1/subscriptions/{}/usage", caller.base_url, route.id),
        since: timestamps::format_ms(app.clock.now_ms() - app.clock.monotonic_ms()),
        held_messages: app.topics.held_statistics(&route.topic, route.id).messages,
        on_fault: route.on_fault(&app.topics),
        plugins: route.filters.iter().chain(&route.transforms).map(usage_of).collect(),
        canary: canary
            .map(|(active, spec)| CanaryUsage { usage: usage_of(&active.instance), place: spec.place.to_string() }),
    }))
}
