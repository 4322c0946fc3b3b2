//! Sandboxed WebAssembly plugins, which decode, filter, transform and aggregate messages, encode commands, talk to
//! equipment, and run the code of rules.
//!
//! Each [`PluginInstance`] is assigned to one worker thread, where a live WebAssembly instance is created on demand. A
//! busy decoder also gets live instances on idle threads. A failed call discards the live instance, and only the
//! messages that cause the failure get a [`PluginFault`]. No other crate uses wasmtime.
//!
//! Each call has limits on time, memory, stack and output, and can use only the interfaces in `wit/` and WASI without
//! capabilities. A plugin has no clock, only the message's time, so it gives the same result live, on a retry and in a trial. Only processors, rules
//! and encoders get the gateway's time, as an argument, and drivers through their [`DriverHost`].
//!
//! All scripts run in one component that embeds `QuickJS`, with the script as its settings. A new script therefore
//! needs neither a compiler nor a second sandbox. `plugins/README.md` explains how that component is built.
//!
//! # Exports
//!
//! - [`Plugins`]: loads components and scripts. [`PluginLimits`] bounds what they may use.
//! - [`Plugin`]: loaded code. [`PluginInstance`]: that code with its settings, ready to be called.
//! - [`PluginUse`]: the faults, quarantine and CPU time of one plugin with its settings in one item.
//! - [`LiveDriver`], [`ExpressionBatch`] and [`TrialRunner`]: for drivers, the expressions of rules, and trials.
//! - [`MemoryBudget`]: the memory of all plugins together. A [`StateAccount`] counts the state of one use.
//! - [`ReplayInstances`]: copies of a subscription's plugins, for replaying history.
//! - [`model`]: the types in which decoders and drivers describe devices, values and commands.

mod calls;
mod configured_plugin;
mod cryptography;
mod expressions;
mod faults;
mod host;
pub mod loading;
mod manager;
mod memory;
mod metrics;
pub mod model;
mod recent_logs;
mod replay_instances;
mod sandbox;
mod scrape;
mod scripts;
mod settings_error;
mod state_store;
#[cfg(test)]
mod tests;
mod uses;
mod workers;

pub use tidegate_base::tls::fingerprint::Fingerprint;

pub use self::calls::driver::{CommandResult, DriverEvent, DriverMessage, DriverStep, QueryAnswer, WaitingCommand};
pub use self::calls::encoder::{EncodeRequest, EncodedCommand, TimerRequest};
pub use self::calls::live_driver::LiveDriver;
use self::calls::outcome::Interest;
pub use self::calls::outcome::{
    BatchResults, HubReport, NewBody, PluginError, PluginFault, ReportedValues, StatefulOutcome, Verdict,
};
pub use self::calls::rule::{ChosenAction, RuleDecision, RuleMode, RuleSituation, RuleTrigger};
pub use self::calls::stateful::{StatefulEvent, StatefulInput};
pub use self::calls::trials::{TrialResult, TrialRunner};
pub use self::calls::verdict_cache::CachedVerdicts;
pub use self::configured_plugin::PluginInstance;
pub use self::cryptography::certificate::Certificate;
pub use self::cryptography::driver_key::DriverKey;
pub use self::expressions::{Expression, ExpressionBatch};
pub use self::faults::exhaustion::ExhaustedResource;
use self::faults::quarantine::Quarantine;
pub use self::faults::quarantine::{QuarantineChange, QuarantineEntry};
pub use self::faults::usage_and_failures::{LastFault, PluginUsage};
pub use self::host::directories::{DeviceDirectory, SourceDirectory, TableDirectory};
pub use self::host::driver::state::DriverHost;
pub use self::host::guest_log::LogLine;
pub use self::host::notices::{DecoderNotices, Notice};
pub use self::loading::built_ins::{BuiltInPlugin, built_ins, is_reserved_name};
pub use self::loading::linked_plugin::{Plugin, PluginId, WeakPlugin, World};
pub use self::manager::Plugins;
use self::manager::configuring::configure_error;
pub use self::manager::loading::{MAX_SCRIPT_BYTES, PluginSource};
pub use self::memory::budget::MemoryBudget;
pub use self::memory::plan::MemoryPlan;
pub use self::memory::report::{MemoryOwner, MemoryRefusal, MemoryShortage, MemoryUsage, ShortageEffect};
pub use self::memory::state_account::{StateAccount, StateKind};
pub use self::metrics::METRICS;
pub use self::model::announcement::{
    AnnouncedCommand, AnnouncedDevice, AnnouncedEntity, AnnouncedValue, Announcement, AvailabilityMode, Binding,
    EntityAvailability, TopicBinding, UnusableEntity,
};
pub use self::model::decoded_object::{DecodedBody, DecodedObject};
pub use self::model::device_value::DeviceValue;
pub use self::model::exchange::{ExchangeEntry, ExchangeLine};
pub use self::model::settable::{CommandAcknowledgement, Confirmation, Settable, SettableDeclaration, SettableKind};
pub use self::model::source_key::SourceKey;
pub use self::recent_logs::{LogEntry, RecentLog};
pub use self::replay_instances::ReplayInstances;
pub use self::sandbox::instance_cache::StatefulLoan;
pub use self::sandbox::limits::PluginLimits;
pub use self::scrape::observe_metrics;
pub use self::scripts::module::ScriptModule;
pub use self::scripts::position::ScriptPosition;
pub use self::state_store::{KeyWrite, STATE_IN_INSTANCE, StateStore, StateWrites};
pub use self::uses::{PluginUse, RecentFaults, UseItem, UseKey};
pub use self::workers::pool::MAX_DECODING_TIME;
