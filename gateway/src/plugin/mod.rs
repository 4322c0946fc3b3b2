//! Sandboxed WebAssembly plugins, which decode, filter, transform and aggregate messages, encode commands, talk to
//! equipment, and run the code of rules.
//!
//! Each [`PluginInstance`] is assigned to one worker thread, where a live WebAssembly instance is created on demand. A
//! busy decoder also gets live instances on idle threads. A failed call discards the live instance, and only the
//! messages that cause the failure get a [`PluginFault`]. No other module uses wasmtime.
//!
//! Each call has limits on time, memory, stack and output, and can use only the interfaces in `wit/`. A plugin has no
//! clock, only the message's time, so it gives the same result live, on a retry and in a trial. Only processors, rules
//! and encoders get the gateway's time, as an argument, and drivers the time since their start.
//!
//! All scripts run in one component that embeds `QuickJS`, with the script as its settings. A new script therefore
//! needs neither a compiler nor a second sandbox. `plugins/README.md` explains how that component is built.

pub(crate) mod calls;
mod configured_plugin;
mod expressions;
pub(crate) mod faults;
pub(crate) mod host;
pub mod loading;
mod manager;
pub mod model;
pub(crate) mod sandbox;
pub(crate) mod scripts;
mod settings_error;
#[cfg(test)]
mod tests;
pub(crate) mod workers;

pub use self::calls::driver::CommandResult;
pub use self::calls::driver::DriverEvent;
pub use self::calls::driver::DriverMessage;
pub use self::calls::driver::DriverStep;
pub use self::calls::driver::QueryAnswer;
pub use self::calls::driver::WaitingCommand;
pub use self::calls::encoder::EncodeRequest;
pub use self::calls::encoder::EncodedCommand;
pub use self::calls::live_driver::LiveDriver;
pub use self::calls::outcome::BatchResults;
pub use self::calls::outcome::DecodedObject;
pub(crate) use self::calls::outcome::Interest;
pub use self::calls::outcome::PluginError;
pub use self::calls::outcome::PluginFault;
pub use self::calls::outcome::ReportedValues;
pub use self::calls::outcome::StatefulOutcome;
pub use self::calls::outcome::Verdict;
pub use self::calls::rule::ChosenAction;
pub use self::calls::rule::RuleDecision;
pub use self::calls::rule::RuleMode;
pub use self::calls::rule::RuleSituation;
pub use self::calls::rule::RuleTrigger;
pub use self::calls::stateful::StatefulEvent;
pub use self::calls::stateful::StatefulInput;
pub use self::calls::trials::TrialResult;
pub use self::calls::trials::TrialRunner;
pub use self::calls::verdict_cache::CachedVerdicts;
pub use self::configured_plugin::PluginInstance;
pub use self::expressions::Expression;
pub use self::expressions::ExpressionBatch;
pub(crate) use self::faults::quarantine::Quarantine;
pub use self::faults::quarantine::QuarantineChange;
pub use self::faults::quarantine::QuarantineEntry;
pub use self::faults::usage_and_failures::LastFault;
pub use self::faults::usage_and_failures::PluginUsage;
pub use self::host::functions::LogLine;
pub use self::host::functions::SourceDirectory;
pub use self::host::notices::DecoderNotices;
pub use self::host::notices::Notice;
pub use self::loading::built_ins::BuiltInPlugin;
pub use self::loading::built_ins::built_ins;
pub use self::loading::built_ins::is_reserved_name;
pub use self::loading::code_cache::digest;
pub use self::loading::linked_plugin::Plugin;
pub use self::loading::linked_plugin::PluginId;
pub use self::loading::linked_plugin::WeakPlugin;
pub use self::loading::linked_plugin::World;
pub use self::manager::MAX_SCRIPT_BYTES;
use self::manager::configure_error;
pub use self::manager::PluginSource;
pub use self::manager::Plugins;
pub use self::model::announcement::AnnouncedCommand;
pub use self::model::announcement::AnnouncedDevice;
pub use self::model::announcement::AnnouncedEntity;
pub use self::model::announcement::AnnouncedValue;
pub use self::model::announcement::Announcement;
pub use self::model::announcement::Binding;
pub(crate) use self::model::announcement::StateRequest;
pub use self::model::announcement::TopicBinding;
pub(crate) use self::model::announcement::UnusableEntity;
pub use self::model::device_value::DeviceValue;
pub use self::model::exchange::ExchangeEntry;
pub use self::model::exchange::ExchangeLine;
pub use self::model::settable::CommandAcknowledgement;
pub use self::model::settable::Confirmation;
pub use self::model::settable::Settable;
pub use self::model::settable::SettableDeclaration;
pub use self::model::settable::SettableKind;
pub use self::model::source_key::SourceKey;
pub use self::sandbox::limits::PluginLimits;
pub use self::scripts::position::ScriptPosition;
pub use self::workers::pool::MAX_DECODING_TIME;
