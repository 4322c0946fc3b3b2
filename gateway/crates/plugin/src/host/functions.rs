//! The host side of a guest: the log, time zones, and access to devices and to the bodies of the current batch.

use std::borrow::Cow;
use std::ops::Range;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use jiff::Timestamp;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tidegate_base::message::{Message, SourceId, Tenant};
use tidegate_base::raw_message::RawMessage;
use tidegate_base::telemetry::LogThrottle;
use wasmtime::Result;

use super::control_call::ControlCall;
use super::driver::state::DriverState;
use super::json_pointer as pointer;
use super::json_pointer::PointerValue;
use super::measurements::AddedMeasurements;
use crate::model::announcement::DiscoveryCall;
use crate::model::settable::{CommandAcknowledgement, CommandSupport, SettableDeclaration};
use crate::sandbox::bindings::decoder::tidegate::plugin::time_zones;
use crate::sandbox::bindings::filter::tidegate::plugin::{body_access, log, source_access, types};
use crate::sandbox::bindings::script::tidegate::plugin::device_types;
use crate::sandbox::cpu_time::{CpuBudget, CpuStopwatch};
use crate::sandbox::memory_limiter::MemoryLimiter;
use crate::{DecoderNotices, PluginId, PluginInstance, PluginLimits, ReportedValues, World};

/// The limit on guest text that is shown to a user or logged.
const MAX_TEXT_BYTES: usize = 512;
/// The limit on log lines that are collected per call, for trials.
const MAX_LOG_LINES: usize = 20;

/// Looks up the devices that messages come from.
pub trait SourceDirectory: Send + Sync {
    /// The device's main external id.
    fn external_id(&self, tenant: &Tenant, source: &str) -> Option<String>;

    /// The device's name.
    fn name(&self, tenant: &Tenant, source: &str) -> Option<String>;
}

/// The directory is set after the workers have started, and never in commands that run without a gateway.
pub(crate) type SharedDirectory = Arc<OnceLock<Arc<dyn SourceDirectory>>>;

/// A message that a plugin is called for.
pub(crate) trait CallInput: Send + Sync + 'static {
    fn source(&self) -> &SourceId;

    /// The size of the body or payload.
    fn bytes(&self) -> usize;
}

impl CallInput for Message {
    fn source(&self) -> &SourceId {
        &self.source
    }

    fn bytes(&self) -> usize {
        self.body.len()
    }
}

/// An input that is not a message, with the source that its failures are held against.
pub(crate) struct SourcedInput<T> {
    pub(crate) source: SourceId,
    pub(crate) input: T,
}

impl<T: Send + Sync + 'static> CallInput for SourcedInput<T> {
    fn source(&self) -> &SourceId {
        &self.source
    }

    /// The guest gets such inputs one at a time, so their sizes do not add up.
    fn bytes(&self) -> usize {
        0
    }
}

/// The messages of one call.
pub(crate) struct CallBatch<M = Message> {
    messages: Arc<Vec<Arc<M>>>,
    range: Range<usize>,
}

impl<M> Clone for CallBatch<M> {
    fn clone(&self) -> Self {
        Self::new(&self.messages, self.range.clone())
    }
}

impl<M> CallBatch<M> {
    pub(crate) fn new(messages: &Arc<Vec<Arc<M>>>, range: Range<usize>) -> Self {
        Self { messages: Arc::clone(messages), range }
    }

    /// Returns `None` if there are no messages.
    pub(crate) fn from_messages(messages: Vec<Arc<M>>) -> Option<Self> {
        let size = messages.len();
        (size > 0).then(|| Self::new(&Arc::new(messages), 0..size))
    }

    pub(crate) fn messages(&self) -> &[Arc<M>] {
        &self.messages[self.range.clone()]
    }

    /// The messages after the first `count`, or `None` if there are none.
    pub(crate) fn skip(&self, count: usize) -> Option<Self> {
        let rest = self.range.start + count..self.range.end;
        (!rest.is_empty()).then(|| Self::new(&self.messages, rest))
    }

    /// The first `count` messages.
    pub(crate) fn take(&self, count: usize) -> Self {
        Self::new(&self.messages, self.range.start..self.range.start + count)
    }

    /// Splits the batch into batches of one message.
    pub(crate) fn singletons(&self) -> impl Iterator<Item = Self> + '_ {
        self.range.clone().map(|i| Self::new(&self.messages, i..i + 1))
    }
}

/// A line that a guest logged.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct LogLine {
    /// The severity.
    #[schemars(extend("enum" = ["debug", "info", "warn", "error"]))]
    pub level: Cow<'static, str>,
    /// The text, truncated.
    pub text: Box<str>,
}

/// The data of a wasmtime store.
pub(crate) struct HostState {
    pub(crate) is_driver: bool,
    pub(crate) limiter: MemoryLimiter,
    /// The CPU time that the current call may still use.
    pub(crate) budget: CpuBudget,
    /// Set during a call of a filter.
    pub(crate) batch: Option<CallBatch>,
    /// Set during a call of a decoder.
    pub(crate) raw_message: Option<Arc<RawMessage>>,
    /// What a decoder has reported during its current call.
    pub(crate) notices: DecoderNotices,
    pub(crate) measurements: AddedMeasurements,
    /// The on/off and text values of a decoder's current call, and their number.
    pub(crate) values: Vec<ReportedValues>,
    pub(crate) value_count: usize,
    /// Set during `configure`: what a decoder has declared so far, or its first mistake.
    pub(crate) command_support: Option<Result<CommandSupport, String>>,
    /// What a decoder has reported about commands during its current call.
    pub(crate) declarations: Vec<SettableDeclaration>,
    pub(crate) acknowledgements: Vec<CommandAcknowledgement>,
    pub(crate) discovery: DiscoveryCall,
    pub(crate) control: ControlCall,
    pub(crate) driver: DriverState,
    /// The lines logged since the last call began, or during configuration.
    pub(crate) log_lines: Vec<LogLine>,
    log_throttle: Arc<LogThrottle>,
    // The plugin id and tenant are copied: holding the `PluginInstance` would keep it from ever looking unused.
    plugin: PluginId,
    pub(crate) tenant: Tenant,
    directory: SharedDirectory,
}

impl HostState {
    pub(crate) fn new(
        log_throttle: &Arc<LogThrottle>,
        instance: &PluginInstance,
        limits: &PluginLimits,
        directory: &SharedDirectory,
    ) -> Self {
        Self {
            is_driver: instance.plugin().world() == World::Driver,
            limiter: MemoryLimiter::new(limits, instance.plugin().0.is_script()),
            budget: CpuBudget::new(CpuStopwatch::start_cached(), Duration::ZERO),
            batch: None,
            raw_message: None,
            notices: DecoderNotices::default(),
            measurements: AddedMeasurements::new(limits),
            values: Vec::new(),
            value_count: 0,
            command_support: Some(Ok(CommandSupport::default())),
            declarations: Vec::new(),
            acknowledgements: Vec::new(),
            discovery: DiscoveryCall::default(),
            control: ControlCall::default(),
            driver: DriverState::default(),
            log_lines: Vec::new(),
            log_throttle: Arc::clone(log_throttle),
            plugin: instance.plugin().id().clone(),
            tenant: instance.tenant().clone(),
            directory: directory.clone(),
        }
    }
}

impl types::Host for HostState {}

impl device_types::Host for HostState {}

impl time_zones::Host for HostState {
    fn utc_offset(&mut self, zone: String, time: i64) -> Result<Result<i32, String>> {
        let Ok(time) = Timestamp::from_millisecond(time) else {
            return Ok(Err("the time must be between the years -9999 and 9999".to_owned()));
        };
        Ok(tidegate_base::time::time_zones::find(truncate(&zone)).map(|zone| zone.to_offset(time).seconds()))
    }
}

impl body_access::Host for HostState {
    fn get(&mut self, index: u32, pointer: String) -> Result<types::ValueResult> {
        let messages = self.batch.as_ref().map(CallBatch::messages).unwrap_or_default();
        let message = usize::try_from(index).ok().and_then(|index| messages.get(index));
        let message = message.ok_or_else(|| wasmtime::format_err!("no message {index} in the batch"))?;
        Ok(match pointer::find(&message.body, &pointer) {
            PointerValue::Missing => types::ValueResult::Missing,
            PointerValue::Null => types::ValueResult::Null,
            PointerValue::Boolean(value) => types::ValueResult::Boolean(value),
            PointerValue::Number(value) => types::ValueResult::Number(value),
            PointerValue::Text(text) => types::ValueResult::Text(text.into_owned()),
            PointerValue::Json(text) => types::ValueResult::Json(text.to_owned()),
        })
    }
}

impl source_access::Host for HostState {
    fn external_id(&mut self, source: String) -> Result<Option<String>> {
        Ok(self.directory.get().and_then(|directory| directory.external_id(&self.tenant, &source)))
    }

    fn name(&mut self, source: String) -> Result<Option<String>> {
        Ok(self.directory.get().and_then(|directory| directory.name(&self.tenant, &source)))
    }
}

impl log::Host for HostState {
    fn write(&mut self, level: log::Level, text: String) -> Result<()> {
        let text = self.driver.redact(text);
        let text = truncate(&text);
        if self.log_lines.len() < MAX_LOG_LINES {
            let level = match level {
                log::Level::Debug => "debug",
                log::Level::Info => "info",
                log::Level::Warn => "warn",
                log::Level::Error => "error",
            };
            self.log_lines.push(LogLine { level: level.into(), text: text.into() });
        }
        let Some(suppressed) = self.log_throttle.try_pass(Instant::now()) else {
            return Ok(());
        };
        let (plugin, tenant) = (&self.plugin, &self.tenant);
        // Log with `Debug` formatting, so that a guest cannot forge log lines.
        match level {
            log::Level::Debug => tracing::debug!(%plugin, %tenant, ?text, suppressed, "plugin"),
            log::Level::Info => tracing::info!(%plugin, %tenant, ?text, suppressed, "plugin"),
            log::Level::Warn => tracing::warn!(%plugin, %tenant, ?text, suppressed, "plugin"),
            log::Level::Error => tracing::error!(%plugin, %tenant, ?text, suppressed, "plugin"),
        }
        Ok(())
    }
}

/// Truncates a guest's text to [`MAX_TEXT_BYTES`].
pub(crate) fn truncate(text: &str) -> &str {
    &text[..text.floor_char_boundary(MAX_TEXT_BYTES)]
}
