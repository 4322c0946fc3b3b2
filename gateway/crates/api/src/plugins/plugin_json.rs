//! The responses of `/tidegate/v1/plugins`.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tidegate_base::time::timestamps;
use tidegate_engine::plugin_registry::{PluginLanguage, PluginVersion};
use tidegate_feature::Gateway;
use tidegate_plugin::{LastFault, PluginId, QuarantineEntry, World};
use tidegate_server::access::Principal;
use tidegate_server::http::caller::Caller;
use tidegate_server::http::open_enum::OpenEnum;

use super::data_access::visible_plugin_error;
use super::usage::{RecentFault, TenantUsage};
use super::{PLUGINS_PATH, all_of};

/// The form of an uploaded plugin's name.
pub(super) const NAME_PATTERN: &str = "^[a-z][a-z0-9-]{0,63}$";

/// A plugin with its versions. Only a built-in plugin has `subscriptions`, `inputs`, `rules`, `heldMessages`, `usage`
/// and `quarantine`; an uploaded one has them in each version.
#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[schemars(rename = "Plugin")]
pub struct PluginSummary {
    /// The plugin's name.
    pub name: String,
    #[serde(rename = "self", default)]
    link: String,
    /// Whether the plugin is built into the gateway. Built-in plugins have no versions.
    #[serde(default)]
    built_in: bool,
    /// The kind of plugin.
    pub world: OpenEnum<World>,
    /// The plugin's versions, oldest first.
    pub versions: Vec<VersionSummary>,
    /// The number of subscriptions that use the plugin.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub subscriptions: Option<usize>,
    /// The number of inputs that use the plugin.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub inputs: Option<usize>,
    /// The number of rules that use the plugin.
    #[serde(skip_serializing_if = "Option::is_none")]
    rules: Option<usize>,
    /// The number of messages that are held in the subscriptions and inputs that use the plugin.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub held_messages: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none", skip_deserializing)]
    usage: Option<TenantUsage>,
    /// Present while the plugin is in quarantine.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub quarantine: Option<PluginQuarantine>,
}

impl PluginSummary {
    /// Returns `None` if there are no versions.
    pub(super) fn uploaded(app: &Gateway, caller: &Caller, versions: &[PluginVersion]) -> Option<Self> {
        let first = versions.first()?;
        Some(Self {
            name: first.name.clone(),
            link: format!("{}{PLUGINS_PATH}/{}", caller.base_url, first.name),
            built_in: false,
            world: first.world.into(),
            versions: versions.iter().map(|version| VersionSummary::new(app, caller, version)).collect(),
            subscriptions: None,
            inputs: None,
            rules: None,
            held_messages: None,
            usage: None,
            quarantine: None,
        })
    }

    pub(super) fn built_in(app: &Gateway, caller: &Caller, name: &'static str, world: World) -> Self {
        let state = RuntimeState::new(app, &caller.principal, &PluginId::built_in(name));
        Self {
            name: name.to_owned(),
            link: format!("{}{PLUGINS_PATH}/{name}", caller.base_url),
            built_in: true,
            world: world.into(),
            versions: Vec::new(),
            subscriptions: Some(state.subscriptions),
            inputs: Some(state.inputs),
            rules: Some(state.rules),
            held_messages: Some(state.held_messages),
            usage: Some(state.usage),
            quarantine: state.quarantine,
        }
    }
}

/// One version of an uploaded plugin.
#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[schemars(rename = "PluginVersion")]
pub struct VersionSummary {
    /// The plugin's name.
    #[schemars(regex(pattern = NAME_PATTERN))]
    pub name: String,
    /// The version number.
    #[schemars(range(min = 1))]
    pub version: u32,
    #[serde(rename = "self", default)]
    pub(super) link: String,
    world: OpenEnum<World>,
    /// The format of the uploaded file.
    pub language: OpenEnum<PluginLanguage>,
    /// The SHA-256 digest of the uploaded file.
    #[serde(default)]
    #[schemars(regex(pattern = "^[0-9a-f]{64}$"))]
    digest: String,
    /// The size of the uploaded file, in bytes.
    pub size: u64,
    /// The user who uploaded this version.
    pub author: String,
    /// When it was uploaded.
    #[schemars(extend("format" = "date-time"))]
    pub creation_time: String,
    /// The number of subscriptions that use this version.
    pub subscriptions: usize,
    /// The number of inputs that use this version.
    #[serde(default)]
    pub inputs: usize,
    /// The number of rules that use this version.
    #[serde(default)]
    pub rules: usize,
    /// The number of messages that are held in the subscriptions and inputs that use this version.
    pub held_messages: u64,
    #[serde(skip_deserializing)]
    usage: TenantUsage,
    /// Present while this version is in quarantine.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub quarantine: Option<PluginQuarantine>,
    /// The error that the plugin returned for an empty settings object. Present only in the response to an upload.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) configure: Option<String>,
}

impl VersionSummary {
    pub(super) fn new(app: &Gateway, caller: &Caller, version: &PluginVersion) -> Self {
        let tenant = &caller.principal.tenant;
        let state = RuntimeState::new(app, &caller.principal, &version.id(tenant));
        let PluginVersion { name, version, world, language, digest, size, author, created_ms } = version.clone();
        Self {
            link: format!("{}{PLUGINS_PATH}/{name}/versions/{version}", caller.base_url),
            name,
            version,
            world: world.into(),
            language: language.into(),
            digest,
            size,
            author,
            creation_time: timestamps::format_ms(created_ms),
            subscriptions: state.subscriptions,
            inputs: state.inputs,
            rules: state.rules,
            held_messages: state.held_messages,
            usage: state.usage,
            quarantine: state.quarantine,
            configure: None,
        }
    }
}

/// A tenant's use of a built-in plugin, or of one version of an uploaded one.
struct RuntimeState {
    subscriptions: usize,
    inputs: usize,
    rules: usize,
    held_messages: u64,
    usage: TenantUsage,
    quarantine: Option<PluginQuarantine>,
}

impl RuntimeState {
    fn new(app: &Gateway, viewer: &Principal, plugin: &PluginId) -> Self {
        let tenant = &viewer.tenant;
        let routes = app.routes.routes_using_plugin(tenant, plugin);
        let inputs = app.inputs.using_plugin(tenant, plugin);
        let held_by_routes = routes.iter().map(|route| app.topics.held_statistics(&route.topic, route.id).messages);
        let held_by_inputs = inputs.iter().map(|input| input.queue.statistics().held_messages as u64);
        Self {
            subscriptions: routes.len(),
            inputs: inputs.len(),
            rules: app.rules.plugin_users(tenant, plugin).len(),
            held_messages: held_by_routes.chain(held_by_inputs).sum(),
            usage: TenantUsage::new(app.plugins.usage(tenant, plugin), |error| {
                visible_plugin_error(app, viewer, plugin, error)
            }),
            quarantine: PluginQuarantine::find(app, viewer, plugin),
        }
    }
}

/// Present while the plugin is in quarantine: it failed too often in this tenant, so the gateway does not call it.
#[derive(Serialize, Deserialize, JsonSchema)]
pub struct PluginQuarantine {
    #[serde(default)]
    #[schemars(extend("format" = "date-time"))]
    since: String,
    /// The fault that triggered the quarantine.
    pub reason: Box<str>,
}

impl PluginQuarantine {
    pub(super) fn find(app: &Gateway, viewer: &Principal, plugin: &PluginId) -> Option<Self> {
        let QuarantineEntry { since_ms, reason } = app.plugins.quarantine().get(&viewer.tenant, plugin)?;
        Some(Self { since: timestamps::format_ms(since_ms), reason: visible_plugin_error(app, viewer, plugin, reason) })
    }
}

/// The outcome of a release from quarantine.
#[derive(Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(super) struct PluginRelease {
    /// Whether the plugin was in quarantine.
    pub(super) lifted: bool,
    /// The number of subscriptions that use the plugin.
    pub(super) subscriptions: usize,
    /// The number of inputs that use the plugin.
    pub(super) inputs: usize,
    /// The number of held messages that were forwarded or decoded.
    pub(super) passed: u64,
    /// The number of held messages that were dropped.
    pub(super) dropped: u64,
    /// The number of messages that are still held, or were held again.
    pub(super) held: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) last_fault: Option<RemainingFault>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) quarantine: Option<PluginQuarantine>,
}

/// The most recent plugin fault in a subscription or input that still holds messages.
#[derive(Serialize, JsonSchema)]
#[schemars(inline)]
pub(super) struct RemainingFault {
    plugin: String,
    /// The plugin version. Absent for a built-in plugin.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1))]
    version: Option<u32>,
    #[serde(flatten)]
    #[schemars(schema_with = "all_of::<RecentFault>")]
    fault: RecentFault,
}

impl RemainingFault {
    pub(super) fn new(app: &Gateway, viewer: &Principal, plugin: &PluginId, fault: LastFault) -> Self {
        let version = plugin.tenant.as_ref().map(|_| plugin.version);
        let fault = RecentFault::new(fault, |error| visible_plugin_error(app, viewer, plugin, error));
        Self { plugin: plugin.name.to_string(), version, fault }
    }
}
