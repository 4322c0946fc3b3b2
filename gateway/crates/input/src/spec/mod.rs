//! The definition of an input, and its form with a loaded decoder.
//!
//! [`InputSpec`] has the fields that all kinds share. It follows the rules for a kind's struct in `sources/kind.rs`.

pub(crate) mod json;
pub(crate) mod naming;
pub(crate) mod row;
pub(crate) mod schema_fields;
pub(crate) mod secrets;

use std::collections::BTreeMap;
use std::sync::Arc;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tidegate_base::config::allowed_range;
use tidegate_base::json::InvalidInput;
use tidegate_base::message::SourceId;
use tidegate_base::raw_message::RawMessage;
use tidegate_core::App;
use tidegate_core::current_values::replace_impossible_times;
use tidegate_core::discrete::cache::DiscreteReport;
use tidegate_core::mixed_batch::ParsedObject;
use tidegate_core::operations::executor::InputIdTypes;
use tidegate_engine::canary::ActiveCanary;
use tidegate_engine::subscription_extension::{CanaryRollback, CanarySpec, PluginRef};
use tidegate_engine::subscription_plugin_loader::{PluginLoadError, SubscriptionPluginLoader};
use tidegate_plugin::{PluginId, PluginInstance, SourceKey, UseItem, World};
use tidegate_server::mqtt::topics::check_filter;

use super::discovery::format::{DiscoveryFormat, IDENTITY_TYPE};
use super::sources::{InputSource, default_source};

pub(super) const DEFAULT_MAX_DEVICES: u64 = 10_000;
const MIN_QUOTA_BYTES: u64 = 1 << 10;
const MAX_NAME_CHARS: usize = 64;

/// What happens to a message that cannot be decoded.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum InputOnFault {
    /// Keep it with its error, and go on with the later messages of its source.
    #[default]
    SetAside,
    /// Keep it with its error. The later messages of its source wait behind it.
    Hold,
    /// Delete it, and count it.
    Drop,
}

#[derive(Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub(super) enum InputOnFull {
    /// Delete and count the oldest messages of the sender that has the most in the input.
    #[default]
    EvictOldest,
    /// Refuse new messages. A webhook responds with 503, and reading from another broker or a stream pauses.
    Reject,
}

/// An input takes messages from one place, stores them, and decodes them into the values, events and alarms of devices.
/// It reads the gateway's own MQTT broker, unless one field, such as `webhook` or `broker`, names another place. Its
/// name has 1 to 64 letters, digits, `-` and `_`.
#[derive(Clone, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[schemars(title = "Input", deny_unknown_fields)]
pub struct InputSpec {
    /// With `false`, the input reads nothing and sends no commands, as for maintenance. If you omit it, an existing
    /// input keeps its value.
    #[serde(default = "default_true")]
    pub enabled: bool,
    /// Reads the devices that announce themselves in this format at the gateway's own broker, or with `sparkplug` at
    /// any. The input then needs no `topic` or `decoder`. It cannot be changed later.
    pub discovery: Option<DiscoveryFormat>,
    /// The MQTT filter that selects the messages, such as `tele/+/SENSOR`. Required to read the gateway's own broker or
    /// another one without `discovery`; otherwise it defaults to `#`.
    #[serde(default)]
    #[schemars(!default, with = "Option<String>")]
    pub topic: String,
    // A driver is stored here too, because it decodes its own messages.
    /// The plugin that decodes each message, such as the built-in `json`. Changing to another plugin deletes the
    /// state that the decoder has kept. Optional with `discovery`, `poll` and `host`. With `connect`, use `driver`.
    #[serde(default, alias = "driver")]
    #[schemars(!default, with = "Option<PluginRef>")]
    pub decoder: PluginRef,
    // The schema has no default, so that an exported site always has this field.
    /// What happens to a message that cannot be decoded. If you omit it, a new input gets `set-aside`, and an existing
    /// one keeps its value.
    #[serde(default)]
    #[schemars(!default, with = "Option<InputOnFault>")]
    pub on_fault: InputOnFault,
    /// A template that tells the sources of messages apart. Each source has its own decoder state, and is decoded in
    /// order. Set it if several devices share a topic, or if one device needs the same state on several topics.
    ///
    /// It can contain `{topic}`, `{clientId}`, `{user}`, what a wildcard of `topic` matched (`{1}`, `{2}`), a topic
    /// level (`{level2}`), and a JSON pointer into the payload (`{/device/id}`). Only the first 512 bytes of the result
    /// count. Defaults to the decoder's choice, usually `{topic}`.
    pub source_key: Option<String>,
    /// Whether to create unknown devices. Otherwise their messages fail, and `onFault` applies.
    #[serde(default = "default_true")]
    pub(crate) create_devices: bool,
    /// How many devices the input may create. The messages of further devices fail, and `onFault` applies.
    #[serde(default = "default_max_devices")]
    pub(crate) max_devices: u64,
    /// The limit on the input's waiting and held messages, each of which counts 64 bytes more than its size. Defaults
    /// to the setting `backlog.quota_bytes`; more than that needs `ROLE_TIDEGATE_OPERATOR`.
    #[schemars(range(min = MIN_QUOTA_BYTES, max = max_quota_bytes()))]
    pub quota_bytes: Option<u64>,
    /// What happens when `quotaBytes` is reached.
    #[serde(default)]
    pub(super) on_full: InputOnFull,

    /// The kind of input, with its own fields.
    #[serde(skip, default = "default_source")]
    pub source: Box<dyn InputSource>,
    /// Another version of the decoder, which is being tried on a share of the sources.
    #[serde(skip)]
    pub canary: Option<CanarySpec>,
    /// Why the last canary was removed, if it failed.
    #[serde(skip)]
    pub rolled_back: Option<CanaryRollback>,
    /// The decoder before the last promotion, or the driver before its last change. A rollback restores it.
    #[serde(skip)]
    pub previous_decoder: Option<PluginRef>,
    /// With discovery, the user whose MQTT permissions limit the commands. `None` if the author had all rights.
    #[serde(skip)]
    pub(super) restricted_author: Option<String>,
    /// The driver's secret settings, by name.
    #[serde(skip)]
    pub secrets: BTreeMap<String, String>,
    /// Until a request's driver is loaded, the paths of the settings whose `***` must stand for a declared secret.
    #[serde(skip)]
    pub(super) unresolved_masks: Vec<String>,
}

fn default_true() -> bool {
    true
}

fn default_max_devices() -> u64 {
    DEFAULT_MAX_DEVICES
}

fn max_quota_bytes() -> u64 {
    *allowed_range("backlog.quota_bytes").end()
}

impl InputSpec {
    /// Checks that the field `discovery` suits a decoder that reads announcements, or one that does not.
    pub fn check_discovery(&self, reads_announcements: bool) -> Result<(), InvalidInput> {
        match (self.discovery, reads_announcements) {
            (Some(_), false) => Err(InvalidInput::new("decoder", "reads no announcements; omit it with discovery")),
            (None, true) => Err(InvalidInput::new("discovery", "is required for a decoder that reads announcements")),
            _ => Ok(()),
        }
    }

    /// Checks what the schema cannot.
    pub(super) fn check(&self) -> Result<(), InvalidInput> {
        if let Some(template) = &self.source_key {
            SourceKey::parse(template).map_err(|reason| InvalidInput::new("sourceKey", reason))?;
        }
        let invalid_topic = |reason: &str| InvalidInput::new("topic", reason);
        let has_sessions = self.discovery.is_some_and(DiscoveryFormat::has_sessions);
        if has_sessions && !self.source.reads_own_broker() && self.source.remote_broker().is_none() {
            return Err(InvalidInput::new("discovery", "reads only the gateway's own broker, or the one in 'broker'"));
        }
        if has_sessions && self.source_key.is_some() {
            return Err(InvalidInput::new("sourceKey", "is fixed for this format of discovery; omit it"));
        }
        let finds_topics = self.discovery.is_some() && !has_sessions;
        if finds_topics && !self.source.reads_own_broker() {
            let reason = "reads only the gateway's own broker; use a bridge to bring in the topics of another one";
            return Err(InvalidInput::new("discovery", reason));
        }
        if finds_topics && self.topic != "#" {
            return Err(invalid_topic("cannot be combined with discovery, which finds the topics by itself"));
        }
        if self.topic.is_empty() {
            return Err(invalid_topic("must be an MQTT filter, such as 'tele/+/SENSOR'"));
        }
        self.source.check_topic(&self.topic).map_err(invalid_topic)?;
        check_filter(&self.topic).map_err(|reason| invalid_topic(&format!("is not a valid MQTT filter: {reason}")))
    }

    /// Checks that the stored announcements stay meaningful if this definition replaces `previous`.
    pub fn check_replaces(&self, previous: &Self) -> Result<(), InvalidInput> {
        let advice = "delete the input and create it again; its devices stay";
        if self.discovery != previous.discovery {
            return Err(InvalidInput::new("discovery", format!("cannot be changed: {advice}")));
        }
        let without_version = |Self { decoder, .. }: &Self| {
            (decoder.plugin.clone(), serde_json::from_str::<serde_json::Value>(decoder.settings.as_str()).ok())
        };
        if self.discovery.is_some() && without_version(self) != without_version(previous) {
            return Err(InvalidInput::new("decoder", format!("can only change its version with discovery: {advice}")));
        }
        Ok(())
    }

    pub(super) fn default_topic(&self) -> Option<&str> {
        self.discovery.map(DiscoveryFormat::default_topic).or_else(|| self.source.default_topic())
    }

    /// The decoder that applies if the definition names none.
    pub fn default_decoder(&self) -> Option<PluginRef> {
        self.discovery.map(DiscoveryFormat::decoder).or_else(|| self.source.default_decoder())
    }

    /// The world of the plugin in `decoder`. Users write that plugin in the field of the world's name.
    pub fn world(&self) -> World {
        if self.source.has_driver() { World::Driver } else { World::Decoder }
    }

    /// Accepts 1 to 64 ASCII letters, digits, `-` and `_`.
    pub fn check_name(name: &str) -> Result<(), InvalidInput> {
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_');
        if name.is_empty() || name.len() > MAX_NAME_CHARS || !name.bytes().all(is_allowed) {
            return Err(InvalidInput::new(
                "name",
                format!("must have 1 to {MAX_NAME_CHARS} letters, digits, '-' and '_'"),
            ));
        }
        Ok(())
    }

    /// The filter at the gateway's own broker, if that is the source.
    pub fn local_filter(&self) -> Option<&str> {
        self.source.reads_own_broker().then_some(&self.topic)
    }

    /// Whether the input notices when its source fails. See `origins/mod.rs`.
    pub(super) fn monitors_source(&self) -> bool {
        let has_sessions = self.discovery.is_some_and(DiscoveryFormat::has_sessions);
        self.enabled && (has_sessions || self.source.has_driver() || self.source.is_polled())
    }

    /// Adds the types of external id by which this input can find a device.
    pub(crate) fn add_id_types(&self, types: &mut InputIdTypes) {
        if self.discovery.is_some() {
            types.named.insert(IDENTITY_TYPE.to_owned());
        }
        for plugin in self.canary.iter().map(|canary| &canary.named).chain([&self.decoder]) {
            let settings: serde_json::Value = serde_json::from_str(plugin.settings.as_str()).unwrap_or_default();
            types.named.extend(settings["idType"].as_str().map(str::to_owned));
            types.includes_unknown |= plugin.version.is_some();
        }
    }

    pub(super) fn rejects_when_full(&self) -> bool {
        self.on_full == InputOnFull::Reject
    }
}

/// The settings of a built-in decoder that the gateway reads too.
pub struct BuiltInSettings {
    /// The template that names the devices.
    pub device: Option<String>,
    /// Whether the wildcards name the devices if that template is absent.
    pub is_device_from_topic: bool,
    /// The type of their external ids, unless it is the default.
    pub(crate) id_type: Option<String>,
    /// Whether the decoder knows the topics of a device family, and names devices and series by them.
    pub has_family: bool,
}

/// An input's definition with its loaded plugins. It is replaced as a whole.
#[derive(Clone)]
pub struct ActiveInput {
    /// The stored definition.
    pub spec: InputSpec,
    /// The current version of `spec.decoder`, with its settings.
    pub decoder: PluginInstance,
    /// The loaded form of `spec.canary`.
    pub canary: Option<Arc<ActiveCanary>>,
    /// `spec.topic`
    pub filter: Arc<str>,
    /// From `spec.source_key`.
    source_key: Option<Arc<SourceKey>>,
    decoder_key: Arc<SourceKey>,
    trusts_times: bool,
}

fn trusts_times(decoder: &PluginRef) -> bool {
    serde_json::from_str::<serde_json::Value>(decoder.settings.as_str()).is_ok_and(|it| it["trustTime"] == true)
}

impl ActiveInput {
    /// Replaces the times that a live message cannot have, unless the decoder has the setting `trustTime`. Returns one
    /// of them.
    pub(crate) fn replace_impossible_times(
        &self,
        app: &App,
        objects: &mut [(u64, ParsedObject)],
        reports: &mut [(u64, DiscreteReport)],
    ) -> Option<i64> {
        if self.trusts_times { None } else { replace_impossible_times(app, objects, reports) }
    }

    /// How many messages the decoder can be given at once. With keys, each message must see the changes of the previous
    /// one, which are known only once its results are accepted.
    pub(crate) fn messages_per_call(&self) -> usize {
        let canary = self.canary.as_ref().map(|canary| &canary.instance);
        let uses_keys = self.decoder.uses_store() || canary.is_some_and(PluginInstance::uses_store);
        if uses_keys { 1 } else { usize::MAX }
    }

    /// Loads the plugins, and fills in their versions.
    pub(super) async fn load(
        loader: SubscriptionPluginLoader<'_>,
        id: u64,
        mut spec: InputSpec,
    ) -> Result<Self, PluginLoadError> {
        let world = spec.world();
        let decoder = loader.load(world, &mut spec.decoder, UseItem::Input(id), world.name()).await?;
        // Sources can overtake each other, but a state must stay behind its announcement.
        let by_client = spec.discovery.filter(|format| !format.has_sessions()).map(|_| "{clientId}");
        let template = spec.source_key.as_deref().or(by_client);
        let source_key = template.and_then(|template| SourceKey::parse(template).ok()).map(Arc::new);
        let filter = spec.topic.as_str().into();
        let decoder_key = decoder.source_key();
        let canary = spec.canary.take();
        let trusts_times = trusts_times(&spec.decoder);
        let active = Self { spec, decoder, canary: None, filter, source_key, decoder_key, trusts_times };
        let Some(mut canary) = canary else { return Ok(active) };
        let instance = loader.load_canary(UseItem::Input(id), &mut canary).await?;
        Ok(active.with_canary(canary, instance))
    }

    /// Loads a user's definition, whose driver may have secrets among its settings.
    pub(super) async fn load_new(
        loader: SubscriptionPluginLoader<'_>,
        id: u64,
        mut spec: InputSpec,
        previous: Option<&InputSpec>,
    ) -> Result<Self, PluginLoadError> {
        spec.decoder.keep_built_in(previous.map(|previous| &previous.decoder));
        let mut active = Self::load(loader, id, spec).await?;
        active.spec.separate_secrets(active.decoder.secret_settings(), previous)?;
        if active.spec.decoder.settings.as_str() == active.decoder.settings() {
            return Ok(active);
        }
        active.spec.decoder.version.get_or_insert(PluginRef::BUILT_IN);
        Self::load(loader, id, active.spec).await
    }

    /// Checks that the decoder suits the field `discovery`, and that the definition may replace `previous`.
    pub(super) fn check_discovery(&self, previous: Option<&InputSpec>) -> Result<(), InvalidInput> {
        self.spec.check_discovery(!self.decoder.announcement_filters().is_empty())?;
        previous.map_or(Ok(()), |previous| self.spec.check_replaces(previous))
    }

    /// The decoder's settings, if it is a built-in one.
    pub fn built_in_settings(&self) -> Option<BuiltInSettings> {
        if self.decoder.plugin().id().tenant.is_some() {
            return None;
        }
        let settings: serde_json::Value = serde_json::from_str(self.decoder.settings()).ok()?;
        let device = settings["device"].as_str().map(str::to_owned);
        let id_type = settings["idType"].as_str().map(str::to_owned);
        let is_device_from_topic = settings["deviceFromTopic"] != false;
        Some(BuiltInSettings { device, is_device_from_topic, id_type, has_family: settings["family"].is_string() })
    }

    /// The source of a message.
    pub fn source_of(&self, message: &RawMessage) -> SourceId {
        self.source_key().source_of(message, &self.filter)
    }

    pub(super) fn source_key(&self) -> &Arc<SourceKey> {
        self.source_key.as_ref().unwrap_or(&self.decoder_key)
    }

    /// Whether it has a driver, or a decoder with commands of its own. Announced commands do not count.
    pub fn sends_commands(&self) -> bool {
        self.spec.source.has_driver() || !self.decoder.command_topics().is_empty()
    }

    pub(crate) fn uses_plugin(&self, plugin: &PluginId) -> bool {
        let canary = self.canary.iter().map(|canary| &canary.instance);
        canary.chain([&self.decoder]).any(|instance| instance.plugin().id() == plugin)
    }

    /// Returns a copy with this canary, which replaces any previous one.
    pub fn with_canary(&self, canary: CanarySpec, instance: PluginInstance) -> Self {
        let active = Arc::new(ActiveCanary::new(World::Decoder, 0, canary.share, instance));
        let spec = InputSpec { canary: Some(canary), rolled_back: None, ..self.spec.clone() };
        Self { spec, canary: Some(active), ..self.clone() }
    }

    /// Returns a copy without a canary. `rolled_back` records why the canary was removed, if it failed.
    pub fn without_canary(&self, rolled_back: Option<CanaryRollback>) -> Self {
        Self { spec: InputSpec { canary: None, rolled_back, ..self.spec.clone() }, canary: None, ..self.clone() }
    }

    /// Returns a copy in which the canary has replaced the decoder, or `None` if there is no canary.
    pub fn with_canary_promoted(&self) -> Option<Self> {
        let decoder = self.canary.as_ref()?.instance.clone();
        let mut promoted = Self { decoder_key: decoder.source_key(), decoder, ..self.without_canary(None) };
        promoted.spec.decoder = self.spec.canary.as_ref()?.named.clone();
        promoted.trusts_times = trusts_times(&promoted.spec.decoder);
        promoted.spec.previous_decoder = Some(self.spec.decoder.clone());
        Some(promoted)
    }

    /// Records what a rollback restores after this definition has replaced `before`. A driver has no canary, so saving
    /// it with another version or other settings counts as a roll.
    pub(super) fn remember_previous_decoder(&mut self, before: &InputSpec) {
        let spec = &mut self.spec;
        let keeps_driver =
            spec.source.has_driver() && before.source.has_driver() && spec.decoder.plugin == before.decoder.plugin;
        spec.previous_decoder = if spec.decoder == before.decoder {
            before.previous_decoder.clone()
        } else {
            keeps_driver.then(|| before.decoder.clone())
        };
    }
}
