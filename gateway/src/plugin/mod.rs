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

mod admission;
mod announcement;
mod batch_split;
mod bindings;
mod built_in_loader;
mod caller;
mod code_cache;
mod command_declarations;
pub mod compile_target;
pub mod compiler;
mod configured_plugin;
mod cpu_time;
mod decoder_call;
mod device_value;
mod discovery_host;
mod driver_call;
mod encoder_call;
mod exact_numbers;
pub(crate) mod exchange;
mod expressions;
mod failure_tracker;
mod fair_lock;
mod guest;
mod host_functions;
mod instance_cache;
mod json_pointer;
mod limits;
mod linked_plugin;
mod live_driver;
mod loader;
mod manager;
mod memory_limiter;
mod metadata_call;
mod notices;
mod outcome;
pub mod precompiled;
mod quarantine;
mod reported_values;
mod rule_call;
mod script_position;
mod settable;
mod settings_error;
mod source_key;
mod stateful_call;
#[cfg(test)]
mod tests;
mod trials;
mod usage_and_failures;
mod verdict_cache;
mod wasm_engine;
mod worker_pool;
mod worker_thread;

pub use self::announcement::{
    AnnouncedCommand, AnnouncedDevice, AnnouncedEntity, AnnouncedValue, Announcement, Binding, StateRequest,
    TopicBinding, UnusableEntity,
};
pub use self::built_in_loader::{BuiltInPlugin, built_ins, is_reserved_name};
pub use self::code_cache::digest;
pub use self::configured_plugin::PluginInstance;
pub use self::device_value::DeviceValue;
pub use self::driver_call::{CommandResult, DriverEvent, DriverMessage, DriverStep, QueryAnswer, WaitingCommand};
pub use self::encoder_call::{EncodeRequest, EncodedCommand};
pub use self::exchange::{ExchangeEntry, ExchangeLine};
pub use self::expressions::{Expression, ExpressionBatch};
pub use self::host_functions::{LogLine, SourceDirectory};
pub use self::limits::PluginLimits;
pub use self::linked_plugin::{Plugin, PluginId, WeakPlugin, World};
pub use self::live_driver::LiveDriver;
pub(crate) use self::manager::MAX_SCRIPT_BYTES;
use self::manager::configure_error;
pub use self::manager::{PluginSource, Plugins};
pub use self::notices::{DecoderNotices, Notice};
pub use self::outcome::{
    BatchResults, DecodedObject, Interest, PluginError, PluginFault, ReportedValues, StatefulOutcome, Verdict,
};
pub use self::quarantine::{Quarantine, QuarantineChange, QuarantineEntry};
pub use self::rule_call::{ChosenAction, RuleDecision, RuleMode, RuleSituation, RuleTrigger};
pub use self::script_position::ScriptPosition;
pub use self::settable::{CommandAcknowledgement, Confirmation, Settable, SettableDeclaration, SettableKind};
pub use self::source_key::SourceKey;
pub use self::stateful_call::{StatefulEvent, StatefulInput};
pub use self::trials::{TrialResult, TrialRunner};
pub use self::usage_and_failures::{LastFault, PluginUsage};
pub use self::verdict_cache::CachedVerdicts;
pub(crate) use self::worker_pool::MAX_DECODING_TIME;
