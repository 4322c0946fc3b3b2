//! The results of plugin calls, and their errors.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use serde::Serialize;
use tidegate_base::message::Message;
use tidegate_base::reading::NamedDiscreteValues;

use crate::model::announcement::{AnnouncedValue, Announcement, Binding};
use crate::model::decoded_object::DecodedObject;
use crate::{CommandAcknowledgement, DecoderNotices, KeyWrite, MemoryRefusal, PluginId, SettableDeclaration};

/// Why a plugin returned no result for a message. The texts come from the guest or from wasmtime. They are truncated
/// and contain no file paths.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum PluginFault {
    /// The guest trapped.
    #[error("the plugin failed: {0}")]
    Trap(Box<str>),
    /// The call exceeded `call_ms`, or configuration exceeded `configure_ms`.
    #[error("the plugin exceeded its time limit")]
    Deadline,
    /// The guest tried to use more than `memory_bytes`.
    #[error("the plugin exceeded its memory limit")]
    Memory,
    /// The number of results differs from the number of messages.
    #[error("the plugin returned {results} results for {messages} messages")]
    WrongLength {
        /// The number of messages passed in.
        messages: usize,
        /// The number of results returned.
        results: usize,
    },
    /// The output is invalid. The text says why.
    #[error("the plugin returned {0}")]
    Output(Box<str>),
    /// The guest returned an error for this message or for its settings.
    #[error("the plugin refused: {0}")]
    Refused(Box<str>),
    /// The use has no capacity for the state of this message. The text names the setting.
    #[error("the plugin's state is full: {0}")]
    StateFull(Box<str>),
    /// The message was not evaluated: the gateway is stopping, it waits behind a failed message of its source, the use
    /// has turned out slow, or a decoder or processor has already returned too much data for the batch.
    #[error("the gateway is stopping")]
    Stopped,
    /// The plugin failed too often and was not called.
    #[error("the plugin is in quarantine: {0}")]
    Quarantined(Box<str>),
    /// The plugin could not be loaded or configured, and was not called.
    #[error("the plugin is unavailable: {0}")]
    Unavailable(Box<str>),
    /// The gateway has just started and has not loaded this plugin yet.
    #[error("the plugin is being loaded")]
    Loading,
}

impl PluginFault {
    /// Whether the plugin was called for the message. Other faults say nothing about the message.
    #[must_use]
    pub fn is_from_call(&self) -> bool {
        !matches!(self, Self::Stopped | Self::Loading | Self::Quarantined(_) | Self::Unavailable(_))
    }

    /// All values of [`PluginFault::kind`].
    pub const KINDS: [&str; 11] = [
        "trap",
        "deadline",
        "memory",
        "wrong_length",
        "output",
        "refused",
        "state_full",
        "stopped",
        "quarantined",
        "unavailable",
        "loading",
    ];

    /// The label for this fault in metrics.
    #[must_use]
    pub fn kind(&self) -> &'static str {
        match self {
            Self::Trap(_) => "trap",
            Self::Deadline => "deadline",
            Self::Memory => "memory",
            Self::WrongLength { .. } => "wrong_length",
            Self::Output(_) => "output",
            Self::Refused(_) => "refused",
            Self::StateFull(_) => "state_full",
            Self::Stopped => "stopped",
            Self::Quarantined(_) => "quarantined",
            Self::Unavailable(_) => "unavailable",
            Self::Loading => "loading",
        }
    }
}

/// Rejects the first amount that is too large. Each comes with its unit, its limit, and the origin of that limit.
pub(crate) fn check_amounts(amounts: &[(usize, &str, usize, &str)]) -> Result<(), PluginFault> {
    match amounts.iter().find(|(amount, _, limit, _)| amount > limit) {
        Some((amount, unit, limit, setting)) => {
            Err(PluginFault::Output(format!("{amount} {unit}, above the limit of {limit} ({setting})").into()))
        }
        None => Ok(()),
    }
}

/// A plugin's result for one message.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Verdict {
    /// The filter accepts the message.
    Pass,
    /// The filter drops the message.
    Drop,
    /// The transform's new body.
    Body(NewBody),
    /// The results of a decoder or processor.
    Results(Arc<StatefulOutcome>),
}

/// What a transform returns for one message.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NewBody {
    /// The body.
    pub bytes: Bytes,
    /// Its media type, if the transform has declared one.
    pub content_type: Option<Arc<str>>,
}

/// What a decoder or processor returns for one message or timer.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub struct StatefulOutcome {
    /// A decoder's objects, which have not been validated.
    pub objects: Vec<DecodedObject>,
    /// A decoder's on/off, text and unavailable values.
    pub values: Vec<ReportedValues>,
    /// The hub that a decoder's message comes from.
    pub hub: Option<HubReport>,
    /// Whether a decoder's message has the present state of its source, whatever its times say.
    pub is_live: bool,
    /// What the devices of a decoder's message can set.
    pub declarations: Vec<SettableDeclaration>,
    /// The commands that a decoded message acknowledges or rejects.
    pub acknowledgements: Vec<CommandAcknowledgement>,
    /// What a decoded message announces.
    pub announcements: Vec<Announcement>,
    /// The topic on which a device is asked to announce itself again, and whether that is needed.
    pub announcement_need: Option<(String, bool)>,
    /// What a decoded message says for each binding of an availability topic.
    pub availability: Vec<(Binding, bool)>,
    /// Values that only this message reveals, each with the external id of its device.
    pub descriptions: Vec<(String, AnnouncedValue)>,
    /// A processor's messages.
    pub messages: Vec<Arc<Message>>,
    /// The new state of the source.
    pub state: Bytes,
    /// The keys that a processor has changed.
    pub key_writes: Vec<KeyWrite>,
    /// The source's new timer.
    pub wake_after_ms: Option<u32>,
    /// Whether the processor counts the message as late.
    pub is_late: bool,
    /// What a decoder has reported besides its objects.
    pub notices: DecoderNotices,
}

/// See `quality.report-hub` in `wit/plugin.wit`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct HubReport {
    /// Identifies the hub within its input.
    pub name: String,
    /// `None` unless the message is the hub's own status or last will.
    pub is_online: Option<bool>,
}

/// On/off, text and unavailable values from a decoder. See `values` and `quality` in `wit/plugin.wit`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ReportedValues {
    /// The external id of the device, which has not been validated.
    pub external_id: String,
    /// The type of that id, unless it is the default.
    pub external_id_type: Option<String>,
    /// Milliseconds since 1970.
    pub time_ms: i64,
    /// Never empty.
    pub values: NamedDiscreteValues,
}

impl ReportedValues {
    /// An estimate of the memory in use.
    pub(crate) fn bytes(&self) -> usize {
        let id_bytes = self.external_id.len() + self.external_id_type.as_ref().map_or(0, String::len);
        let text_bytes: usize = self.values.iter().map(|(name, value)| name.len() + value.text_bytes()).sum();
        size_of::<Self>() + size_of_val(&*self.values) + id_bytes + text_bytes
    }
}

impl StatefulOutcome {
    /// Whether both have the same objects, values, messages, announcements and reports about commands.
    #[must_use]
    pub fn has_same_results(&self, other: &Self) -> bool {
        self.objects == other.objects
            && self.values == other.values
            && self.hub == other.hub
            && self.messages == other.messages
            && self.declarations == other.declarations
            && self.acknowledgements == other.acknowledgements
            && self.announcements == other.announcements
            && self.descriptions == other.descriptions
    }

    pub(crate) fn result_bytes(&self) -> usize {
        self.objects
            .iter()
            .map(DecodedObject::bytes)
            .chain(self.messages.iter().map(|message| message.body.len()))
            .sum()
    }
}

impl From<Arc<StatefulOutcome>> for Verdict {
    fn from(outcome: Arc<StatefulOutcome>) -> Self {
        Self::Results(outcome)
    }
}

impl From<bool> for Verdict {
    fn from(passes: bool) -> Self {
        if passes { Self::Pass } else { Self::Drop }
    }
}

impl From<NewBody> for Verdict {
    fn from(body: NewBody) -> Self {
        Self::Body(body)
    }
}

impl From<Bytes> for Verdict {
    fn from(bytes: Bytes) -> Self {
        Self::Body(NewBody { bytes, content_type: None })
    }
}

/// The results of a plugin for one batch.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct BatchResults<T> {
    /// One for each message, in the same order.
    pub per_message: Vec<Result<T, PluginFault>>,
    /// The CPU time of the calls. Zero if the plugin was not called.
    pub cpu_time: Duration,
}

impl<T> Default for BatchResults<T> {
    fn default() -> Self {
        Self { per_message: Vec::new(), cpu_time: Duration::ZERO }
    }
}

impl<T> BatchResults<T> {
    /// Appends the results for the following messages.
    pub(crate) fn append(&mut self, mut next: Self) {
        self.per_message.append(&mut next.per_message);
        self.cpu_time += next.cpu_time;
    }
}

/// The parts of each message that a configured plugin asks to receive.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Interest {
    /// The fields of `meta` in `wit/plugin.wit`.
    pub(crate) meta: Vec<&'static str>,
    /// The form of the body: `none`, `bytes` or `text`.
    pub(crate) body: &'static str,
    /// JSON pointers to the values that the plugin receives.
    pub(crate) pointers: Vec<String>,
    /// Whether the plugin keeps state for each source.
    pub(crate) keeps_state: bool,
}

/// Why the plugin runtime could not be started, or an instance could not be configured.
#[derive(Debug, thiserror::Error)]
pub enum PluginError {
    /// The plugin rejected the settings. The text comes from the guest and is meant for the user.
    #[error("{0}")]
    Settings(Box<str>),
    /// The component file is unusable.
    #[error("plugin {plugin}: {reason}")]
    Component {
        /// The affected plugin.
        plugin: PluginId,
        /// Why it is unusable.
        reason: String,
    },
    /// The plugin failed during configuration.
    #[error("plugin {plugin}: {fault}")]
    Fault {
        /// The affected plugin.
        plugin: PluginId,
        /// How it failed.
        fault: PluginFault,
    },
    /// The plugin keeps state, and the limit on stateful instances is reached.
    #[error(
        "it keeps state for the subscription, but at most {0} such plugins are allowed (plugins.instances); raise that \
         limit, or use the plugin in one subscription for many devices"
    )]
    TooManyStatefulInstances(usize),
    /// The share of a new use does not fit the memory budget.
    #[error(transparent)]
    NoMemory(#[from] MemoryRefusal),
    /// The wasmtime engine or a thread could not be started.
    #[error("plugins could not be started: {0}")]
    Start(String),
}
