//! The host side of a guest: the data of its store, time zones, units, and access to the bodies of the current batch.

use std::collections::HashMap;
use std::ops::Range;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use jiff::Timestamp;
use jiff::tz::TimeZone;
use parking_lot::RwLock;
use tidegate_base::message::{Message, SourceId, Tenant};
use tidegate_base::raw_message::RawMessage;
use tidegate_base::units::Conversion;
use wasmtime::Result;

use super::control_call::ControlCall;
use super::driver::state::DriverState;
use super::guest_log::GuestLog;
use super::json_pointer as pointer;
use super::json_pointer::PointerValue;
use super::measurements::AddedMeasurements;
use super::state_access::StateAccess;
use super::wasi::WasiState;
use crate::HubReport;
use crate::model::announcement::DiscoveryCall;
use crate::model::settable::{CommandAcknowledgement, CommandSupport, SettableDeclaration};
use crate::recent_logs::RecentLogs;
use crate::sandbox::bindings::decoder::tidegate::plugin::time_zones;
use crate::sandbox::bindings::filter::tidegate::plugin::{body_access, types, units};
use crate::sandbox::bindings::script::tidegate::plugin::device_types;
use crate::sandbox::bindings::transform::tidegate::plugin::content_type;
use crate::sandbox::cpu_time::{CpuBudget, CpuStopwatch};
use crate::sandbox::memory_limiter::MemoryLimiter;
use crate::{
    DecoderNotices, DeviceDirectory, MemoryBudget, PluginFault, PluginId, PluginInstance, PluginLimits, ReportedValues,
    ScriptModule, SourceDirectory, TableDirectory, World,
};

/// The limit on guest text that is shown to a user or logged.
const MAX_TEXT_BYTES: usize = 512;

/// What all guests share. The directories are set after the workers have started, if at all.
#[derive(Default)]
pub(crate) struct HostServices {
    pub(crate) sources: OnceLock<Arc<dyn SourceDirectory>>,
    pub(crate) devices: OnceLock<Arc<dyn DeviceDirectory>>,
    pub(crate) tables: OnceLock<Arc<dyn TableDirectory>>,
    pub(crate) site_zones: RwLock<HashMap<Tenant, TimeZone>>,
    pub(crate) logs: RecentLogs,
    pub(crate) memory: MemoryBudget,
}

pub(crate) type SharedServices = Arc<HostServices>;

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

    /// The position of the first message in the whole batch.
    pub(crate) fn start(&self) -> usize {
        self.range.start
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

/// The data of a wasmtime store.
pub(crate) struct HostState {
    pub(crate) is_driver: bool,
    pub(crate) limiter: MemoryLimiter,
    /// The CPU time that the current call may still use.
    pub(crate) budget: CpuBudget,
    /// Set during a call of a filter or transform.
    pub(crate) batch: Option<CallBatch>,
    /// Set during a call of a decoder.
    pub(crate) raw_message: Option<Arc<RawMessage>>,
    /// What a decoder has reported during its current call.
    pub(crate) notices: DecoderNotices,
    pub(crate) measurements: AddedMeasurements,
    /// The on/off and text values of a decoder's current call, and their number.
    pub(crate) values: Vec<ReportedValues>,
    pub(crate) value_count: usize,
    /// What a decoder's current call has said through the interface `quality`.
    pub(crate) hub: Option<HubReport>,
    pub(crate) is_live: bool,
    /// Set during `configure`: what a decoder has declared so far, or its first mistake.
    pub(crate) command_support: Option<Result<CommandSupport, String>>,
    /// What a decoder has reported about commands during its current call.
    pub(crate) declarations: Vec<SettableDeclaration>,
    pub(crate) acknowledgements: Vec<CommandAcknowledgement>,
    pub(crate) discovery: DiscoveryCall,
    pub(crate) control: ControlCall,
    pub(crate) driver: DriverState,
    /// The media types that a transform has declared in its current call, by message.
    pub(crate) content_types: Vec<Option<Arc<str>>>,
    pub(crate) state: StateAccess,
    /// Whether a script has left a source's state in its instance.
    pub(crate) has_instance_state: bool,
    /// Set if a filter or transform script has failed on the current message.
    pub(crate) script_fault: Option<PluginFault>,
    pub(crate) script: Option<Arc<ScriptModule>>,
    /// Set in a trial whose user may not read the inventory.
    pub(crate) hides_devices: bool,
    /// Set if the guest imports WASI.
    pub(crate) wasi: Option<Box<WasiState>>,
    /// The source of the current or last message, for a guest that gets one message at a time.
    pub(crate) source: Option<SourceId>,
    pub(crate) log: GuestLog,
    /// The item whose tables the current call reads.
    pub(crate) item: Option<u64>,
    // The plugin id and tenant are copied: holding the `PluginInstance` would keep it from ever looking unused.
    pub(crate) plugin: PluginId,
    pub(crate) world: World,
    pub(crate) tenant: Tenant,
    pub(crate) services: SharedServices,
}

impl HostState {
    pub(crate) fn new(instance: &PluginInstance, limits: &PluginLimits, services: &SharedServices) -> Self {
        let plugin = instance.plugin();
        Self {
            is_driver: plugin.world() == World::Driver,
            limiter: MemoryLimiter::new(instance, limits),
            budget: CpuBudget::new(CpuStopwatch::start_cached(), Duration::ZERO),
            batch: None,
            raw_message: None,
            notices: DecoderNotices::default(),
            measurements: AddedMeasurements::new(limits),
            values: Vec::new(),
            value_count: 0,
            hub: None,
            is_live: false,
            command_support: Some(Ok(CommandSupport::default())),
            declarations: Vec::new(),
            acknowledgements: Vec::new(),
            discovery: DiscoveryCall::default(),
            control: ControlCall::default(),
            driver: DriverState::default(),
            content_types: Vec::new(),
            state: StateAccess::new(limits),
            has_instance_state: false,
            script_fault: None,
            hides_devices: false,
            script: plugin.0.script_module().cloned(),
            wasi: plugin.0.imports_wasi.then(|| Box::new(WasiState::new())),
            source: None,
            log: GuestLog::new(instance),
            item: instance.table_item(),
            plugin: plugin.id().clone(),
            world: plugin.world(),
            tenant: instance.tenant().clone(),
            services: Arc::clone(services),
        }
    }

    pub(crate) fn is_configuring(&self) -> bool {
        self.command_support.is_some()
    }

    /// Starts the call for the message at `index` of its batch.
    pub(crate) fn begin_message(&mut self, index: usize, source: &SourceId) {
        self.flush_wasi_output(false);
        self.source = Some(source.clone());
        self.log.stack = None;
        self.state.begin_message(index);
    }

    /// Sets the guest's wall clock, if it has one.
    pub(crate) fn set_clock(&mut self, time_ms: impl FnOnce() -> i64) {
        if let Some(wasi) = &mut self.wasi {
            wasi.wall_clock_ms = time_ms();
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

    fn site_offset(&mut self, time: i64) -> Result<i32> {
        let time = Timestamp::from_millisecond(time).unwrap_or(if time < 0 { Timestamp::MIN } else { Timestamp::MAX });
        let zones = self.services.site_zones.read();
        let zone = zones.get(&self.tenant).unwrap_or_else(|| tidegate_base::time::time_zones::of_machine());
        Ok(zone.to_offset(time).seconds())
    }
}

impl units::Host for HostState {
    fn convert(&mut self, number: f64, unit: String, target: String) -> Result<Option<f64>> {
        // For `Conversion`, an empty unit stands for any unit.
        if unit.is_empty() || target.is_empty() || !number.is_finite() {
            return Ok(None);
        }
        let conversion = Conversion::between(truncate(&unit), truncate(&target));
        Ok((conversion != Conversion::Impossible).then(|| conversion.apply(number)))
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

impl content_type::Host for HostState {
    fn declare(&mut self, index: u32, media_type: String) -> Result<()> {
        let count = self.batch.as_ref().map_or(0, |batch| batch.messages().len());
        let index = usize::try_from(index).ok().filter(|index| *index < count);
        let index =
            index.ok_or_else(|| wasmtime::format_err!("a content type for a message that is not in the batch"))?;
        self.content_types.resize(count, None);
        self.content_types[index] = Some(truncate(&media_type).into());
        Ok(())
    }
}

/// Truncates a guest's text to [`MAX_TEXT_BYTES`].
pub(crate) fn truncate(text: &str) -> &str {
    &text[..text.floor_char_boundary(MAX_TEXT_BYTES)]
}
