//! The definition of an input, and its form with a loaded decoder.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::sources::spec::InputSource;
use crate::base::config::allowed_range;
use crate::base::json::{self, InvalidInput, JsonFields};
use crate::base::message::SourceId;
use crate::base::raw_message::RawMessage;
use crate::broker::is_reserved;
use crate::engine::canary::ActiveCanary;
use crate::engine::subscription_extension::{CanaryRollback, CanarySpec, PluginRef};
use crate::engine::subscription_plugin_loader::{PluginLoadError, SubscriptionPluginLoader};
use crate::mqtt::topics::check_filter;
use crate::plugin::{PluginId, PluginInstance, SourceKey, World};

pub(crate) const DEFAULT_MAX_DEVICES: u64 = 10_000;
const MIN_QUOTA_BYTES: u64 = 1 << 10;
const MAX_NAME_CHARS: usize = 64;

const FIELDS: [&str; 11] = [
    "topic",
    "webhook",
    "broker",
    "stream",
    "decoder",
    "onFault",
    "sourceKey",
    "createDevices",
    "maxDevices",
    "quotaBytes",
    "onFull",
];
/// Clients may send back what they have read.
const READ_ONLY_FIELDS: [&str; 3] = ["name", "self", "status"];

/// What happens to a message that cannot be decoded (`onFault`).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum InputOnFault {
    /// Keep it with its error, and go on with the later messages of its source.
    #[default]
    SetAside,
    /// Keep it with its error. The later messages of its source wait behind it.
    Hold,
    /// Delete it.
    Drop,
}

/// An input as `input.body` stores it. `docs/reference/inputs.md` describes the fields.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct InputSpec {
    pub(crate) topic: String,
    pub(crate) source: InputSource,
    pub(crate) decoder: PluginRef,
    pub(crate) on_fault: InputOnFault,
    pub(crate) source_key: Option<String>,
    pub(crate) create_devices: bool,
    pub(crate) max_devices: u64,
    /// `None` follows `backlog.quota_bytes`.
    pub(crate) quota_bytes: Option<u64>,
    /// Otherwise a full input evicts its oldest messages.
    pub(crate) rejects_when_full: bool,
    pub(crate) canary: Option<CanarySpec>,
    pub(crate) rolled_back: Option<CanaryRollback>,
}

impl InputSpec {
    /// Parses the body of a PUT that replaces `previous`. Also returns the secret of a webhook, if one was generated.
    pub(crate) fn parse(
        fields: &JsonFields<'_>,
        previous: Option<&Self>,
    ) -> Result<(Self, Option<String>), InvalidInput> {
        fields.without(&READ_ONLY_FIELDS).reject_unknown(&FIELDS)?;
        let text = |name| fields.get(name).map(|raw| json::string(raw, name)).transpose();
        let (source, secret) = InputSource::parse(fields, previous.map(|previous| &previous.source))?;
        let decoder = fields
            .get("decoder")
            .ok_or_else(|| InvalidInput::new("decoder", r#"is required, such as {"plugin":"json"}"#))?;
        let source_key = text("sourceKey")?.map(String::from);
        if let Some(template) = &source_key {
            SourceKey::parse(template).map_err(|reason| InvalidInput::new("sourceKey", reason))?;
        }
        let spec = Self {
            topic: parse_topic(text("topic")?.as_deref(), &source)?,
            source,
            decoder: PluginRef::parse(decoder).map_err(|error| error.within("decoder"))?,
            on_fault: match text("onFault")?.as_deref() {
                None => previous.map(|previous| previous.on_fault).unwrap_or_default(),
                Some("set-aside") => InputOnFault::SetAside,
                Some("hold") => InputOnFault::Hold,
                Some("drop") => InputOnFault::Drop,
                Some(_) => return Err(InvalidInput::new("onFault", "must be 'set-aside', 'hold' or 'drop'")),
            },
            source_key,
            create_devices: fields.get("createDevices").map_or(Ok(true), |raw| json::boolean(raw, "createDevices"))?,
            max_devices: parse_count(fields, "maxDevices", 0)?.unwrap_or(DEFAULT_MAX_DEVICES),
            quota_bytes: parse_quota(fields)?,
            rejects_when_full: match text("onFull")?.as_deref() {
                None | Some("evict-oldest") => false,
                Some("reject") => true,
                Some(_) => return Err(InvalidInput::new("onFull", "must be 'evict-oldest' or 'reject'")),
            },
            canary: None,
            rolled_back: None,
        };
        Ok((spec, secret))
    }

    pub(crate) fn check_name(name: &str) -> Result<(), InvalidInput> {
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
    pub(crate) fn local_filter(&self) -> Option<&str> {
        matches!(self.source, InputSource::Topic).then_some(&self.topic)
    }

    pub(super) fn to_row(&self) -> String {
        serde_json::to_string(self).expect("invariant: strings and numbers serialize")
    }
}

fn parse_topic(topic: Option<&str>, source: &InputSource) -> Result<String, InvalidInput> {
    let invalid = |reason: &str| Err(InvalidInput::new("topic", reason));
    match (topic, source) {
        (None, InputSource::Webhook(_) | InputSource::Stream(_)) => Ok("#".to_owned()),
        (None | Some(""), _) => invalid("must be an MQTT filter, such as 'tele/+/SENSOR'"),
        (Some(topic), InputSource::Topic) if is_reserved(topic) => invalid(
            "is reserved for one of the gateway's APIs; an input reads ordinary topics, or a stream by its name",
        ),
        (Some(topic), _) => match check_filter(topic) {
            Ok(()) => Ok(topic.to_owned()),
            Err(reason) => invalid(&format!("is not a valid MQTT filter: {reason}")),
        },
    }
}

fn parse_quota(fields: &JsonFields<'_>) -> Result<Option<u64>, InvalidInput> {
    let max = *allowed_range("backlog.quota_bytes").end();
    match parse_count(fields, "quotaBytes", MIN_QUOTA_BYTES)? {
        Some(bytes) if bytes > max => Err(InvalidInput::new("quotaBytes", format!("must be at most {max}"))),
        quota => Ok(quota),
    }
}

fn parse_count(fields: &JsonFields<'_>, name: &str, min: u64) -> Result<Option<u64>, InvalidInput> {
    let parse = |raw: &str| raw.parse().ok().filter(|count| *count >= min);
    let invalid = || InvalidInput::new(name, format!("must be a whole number, at least {min}"));
    fields.get(name).map(|raw| parse(raw).ok_or_else(invalid)).transpose()
}

/// The settings of a built-in decoder that the gateway reads too.
pub(crate) struct BuiltInSettings {
    /// The template that names the devices.
    pub(crate) device: Option<String>,
    /// Whether the decoder knows the topics of a device family, and names devices and series by them.
    pub(crate) has_family: bool,
}

/// An input's definition with its loaded plugins. It is replaced as a whole.
#[derive(Clone)]
pub(crate) struct ActiveInput {
    pub(crate) spec: InputSpec,
    pub(crate) decoder: PluginInstance,
    pub(crate) canary: Option<Arc<ActiveCanary>>,
    /// `spec.topic`
    pub(crate) filter: Arc<str>,
    /// From `spec.source_key`.
    source_key: Option<Arc<SourceKey>>,
    decoder_key: Arc<SourceKey>,
}

impl ActiveInput {
    /// Loads the plugins, and fills in their versions.
    pub(super) async fn load(
        loader: SubscriptionPluginLoader<'_>,
        id: u64,
        mut spec: InputSpec,
    ) -> Result<Self, PluginLoadError> {
        let decoder = loader.load(World::Decoder, &mut spec.decoder, id, "decoder").await?;
        let source_key = spec.source_key.as_deref().and_then(|template| SourceKey::parse(template).ok()).map(Arc::new);
        let (filter, decoder_key, canary) = (spec.topic.as_str().into(), decoder.source_key(), spec.canary.take());
        let active = Self { spec, decoder, canary: None, filter, source_key, decoder_key };
        let Some(mut canary) = canary else { return Ok(active) };
        let instance = loader.load_canary(id, &mut canary).await?;
        Ok(active.with_canary(canary, instance))
    }

    /// The decoder's settings, if it is a built-in one.
    pub(crate) fn built_in_settings(&self) -> Option<BuiltInSettings> {
        if self.decoder.plugin().id().tenant.is_some() {
            return None;
        }
        let settings: serde_json::Value = serde_json::from_str(self.decoder.settings()).ok()?;
        let device = settings["device"].as_str().map(str::to_owned);
        Some(BuiltInSettings { device, has_family: settings["family"].is_string() })
    }

    /// The source of a message.
    pub(crate) fn source_of(&self, message: &RawMessage) -> SourceId {
        self.source_key().source_of(message, &self.filter)
    }

    pub(super) fn source_key(&self) -> &Arc<SourceKey> {
        self.source_key.as_ref().unwrap_or(&self.decoder_key)
    }

    pub(crate) fn uses_plugin(&self, plugin: &PluginId) -> bool {
        let canary = self.canary.iter().map(|canary| &canary.instance);
        canary.chain([&self.decoder]).any(|instance| instance.plugin().id() == plugin)
    }

    /// Returns a copy with this canary, which replaces any previous one.
    pub(crate) fn with_canary(&self, canary: CanarySpec, instance: PluginInstance) -> Self {
        let active = Arc::new(ActiveCanary::new(World::Decoder, 0, canary.share, instance));
        let spec = InputSpec { canary: Some(canary), rolled_back: None, ..self.spec.clone() };
        Self { spec, canary: Some(active), ..self.clone() }
    }

    /// Returns a copy without a canary. `rolled_back` records why the canary was removed, if it failed.
    pub(crate) fn without_canary(&self, rolled_back: Option<CanaryRollback>) -> Self {
        Self { spec: InputSpec { canary: None, rolled_back, ..self.spec.clone() }, canary: None, ..self.clone() }
    }

    /// Returns a copy in which the canary has replaced the decoder, or `None` if there is no canary.
    pub(crate) fn with_canary_promoted(&self) -> Option<Self> {
        let decoder = self.canary.as_ref()?.instance.clone();
        let mut promoted = Self { decoder_key: decoder.source_key(), decoder, ..self.without_canary(None) };
        promoted.spec.decoder = self.spec.canary.as_ref()?.named.clone();
        Some(promoted)
    }
}
