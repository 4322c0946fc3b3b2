//! A running WebAssembly instance, and what all calls into it share.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use tidegate_base::message::Message;
use wasmtime::component::ResourceTableError;
use wasmtime::{Store, Trap, UpdateDeadline};

use super::bindings::filter::Filter;
use super::bindings::filter::exports::tidegate::plugin::filtering;
use super::bindings::filter::tidegate::plugin::types::{BodyForm, MetaFields, State};
use super::bindings::metadata::Metadata;
use super::bindings::metadata::exports::tidegate::plugin::describing;
use super::bindings::processor::Processor;
use super::bindings::script::ScriptRunner;
use super::bindings::script::exports::tidegate::plugin::deciding;
use super::bindings::script::exports::tidegate::script_runner::expressions;
use super::bindings::script::exports::tidegate::script_runner::script_loading::Script;
use super::bindings::transform::Transform;
use super::bindings::transform::exports::tidegate::plugin::transforming;
use super::cpu_time::{CpuBudget, CpuStopwatch};
use super::wasm_engine::EpochTicker;
use crate::calls::decoder::DecoderExports;
use crate::faults::exhaustion::TOO_MANY_HANDLES;
use crate::host::driver::state::DriverCall;
use crate::host::functions::{CallBatch, CallInput, HostState, SharedServices, truncate};
use crate::host::json_pointer as pointer;
use crate::host::json_pointer::PointerSet;
use crate::memory::instance_charge::InstanceCharge;
use crate::memory::reservation::MemoryNeed;
use crate::model::settable::CommandSupport;
use crate::model::source_key::SourceKey;
use crate::{Interest, LogLine, PluginFault, PluginInstance, PluginLimits, ScriptModule, World};

/// A call starts no further message after this time, so each message has nearly the whole time limit to itself.
pub(crate) const MAX_START_DELAY: Duration = Duration::from_millis(2);
const MAX_COMPONENT_HANDLES: usize = 1000;
/// The limit on JSON pointers that a filter may have extracted from each message.
const MAX_POINTERS: usize = 32;
/// The fields of a message's metadata, and their names.
const META_FIELDS: [(MetaFields, &str); 6] = [
    (MetaFields::TENANT, "tenant"),
    (MetaFields::API, "api"),
    (MetaFields::SOURCE, "source"),
    (MetaFields::TYPE, "type"),
    (MetaFields::ACTION, "action"),
    (MetaFields::TIME, "time"),
];

/// A configured instance in its own store. After an error it is unusable and must be dropped.
pub(crate) struct LiveInstance {
    pub(crate) store: Store<HostState>,
    pub(crate) guest: Guest,
    /// Why the guest has crashed on the message after those for which its last call returned results.
    pub(crate) crash: Option<PluginFault>,
    has_imports: bool,
    pub(crate) output_limits: OutputLimits,
    pub(crate) is_slow_to_configure: bool,
    commands: CommandSupport,
    /// When the last call began.
    pub(crate) last_used: Instant,
    _count_guard: InstanceCountGuard,
}

pub(crate) enum Guest {
    Filter(Filter, filtering::Interest, PointerSet),
    Transform(Transform, transforming::Interest),
    Metadata(Metadata, describing::Interest),
    /// A component or a script, with its source key.
    Decoder(DecoderExports, Arc<SourceKey>),
    Processor {
        processor: Processor,
        is_script: bool,
    },
    /// The script runner, as a filter, transform or metadata plugin, and whether the script takes a state.
    Script(Box<ScriptRunner>, World, bool),
    /// A component or a script.
    Rule(deciding::Guest),
    /// The script runner, for the expressions of rules.
    Expressions(expressions::Guest),
}

/// Limits on what a plugin returns for one message.
#[derive(Clone, Copy)]
pub(crate) struct OutputLimits {
    pub(crate) body_bytes: usize,
    pub(crate) frame_bytes: usize,
    pub(crate) results: usize,
    pub(crate) state_bytes: usize,
}

/// Keeps an instance in the process-wide count of live instances.
struct InstanceCountGuard(Arc<AtomicUsize>);

impl InstanceCountGuard {
    fn new(count: &Arc<AtomicUsize>) -> Self {
        count.fetch_add(1, Relaxed);
        Self(Arc::clone(count))
    }
}

impl Drop for InstanceCountGuard {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Relaxed);
    }
}

impl LiveInstance {
    /// Instantiates and configures a plugin within `timeout`. `PluginFault::Refused` means that the guest rejected the
    /// settings.
    pub(crate) fn new(
        instance: &PluginInstance,
        limits: &PluginLimits,
        count: &Arc<AtomicUsize>,
        services: &SharedServices,
        timeout: Duration,
    ) -> Result<Self, PluginFault> {
        let loaded = &instance.plugin().0;
        let host = HostState::new(instance, limits, services);
        let mut store = loaded.new_store(host)?;
        store.limiter(|host| &mut host.limiter);
        store.set_hostcall_fuel(limits.copy_bytes);
        store.set_max_component_handles(MAX_COMPONENT_HANDLES);
        store.epoch_deadline_callback(|context| match context.data().budget.remaining() {
            Some(left) => Ok(UpdateDeadline::Continue(EpochTicker::ticks_for(left))),
            None => Err(Trap::Interrupt.into()),
        });
        // Instantiation runs guest code, so set the deadline first.
        let stopwatch = CpuStopwatch::start();
        set_deadline(&mut store, stopwatch, timeout);
        let guest = match loaded.configure(&mut store, instance.settings()) {
            Ok(Ok(guest)) => guest,
            Ok(Err(text)) => return Err(refusal_fault(&text)),
            Err(error) => return Err(fault_from_error(&store, &error)),
        };
        store.data_mut().limiter.stop_meter();
        guest.check()?;
        // A script says itself when it leaves state in its instance.
        if !loaded.is_script() && guest.state() == State::PerSource {
            store.data_mut().limiter.charge.may_be_postponed = false;
        }
        store.data_mut().flush_wasi_output(false);
        let commands = store.data_mut().command_support.take().expect("invariant: it is set until here");
        let commands = commands.map_err(|text| refusal_fault(&text))?;
        // Allow for configuration taking twice as long next time.
        let is_slow_to_configure = stopwatch.elapsed() > limits.call_timeout() / 2;
        let (last_used, _count_guard) = (stopwatch.started, InstanceCountGuard::new(count));
        let output_limits = OutputLimits {
            body_bytes: limits.output_bytes,
            frame_bytes: limits.frame_bytes,
            results: limits.results_per_message,
            state_bytes: limits.state_bytes,
        };
        Ok(Self {
            store,
            guest,
            crash: None,
            has_imports: loaded.has_imports,
            output_limits,
            is_slow_to_configure,
            commands,
            last_used,
            _count_guard,
        })
    }

    /// Reuses a stateless script instance for the settings of another instance. Returns false if the script rejects
    /// them.
    pub(crate) fn reconfigure(&mut self, instance: &PluginInstance, timeout: Duration) -> bool {
        let (Guest::Script(runner, world, _), Some(script)) = (&self.guest, instance.plugin().0.script_module()) else {
            return false;
        };
        // Only a new instance can enable keys.
        if self.store.data().state.is_enabled {
            return false;
        }
        set_deadline(&mut self.store, CpuStopwatch::start(), timeout);
        self.store.data_mut().log.user = instance.0.configured_for;
        self.store.data_mut().item = instance.table_item();
        self.store.data_mut().limiter.charge.transfer(instance.0.hash);
        let scripting = runner.tidegate_script_runner_scripting();
        let is_configured = matches!(load_script(runner, &mut self.store, *world, script), Ok(Ok(())))
            && matches!(scripting.call_configure(&mut self.store, instance.settings()), Ok(Ok(false)));
        self.store.data_mut().limiter.stop_meter();
        is_configured
    }

    pub(crate) fn properties(&self) -> InstanceProperties {
        InstanceProperties {
            is_cacheable: matches!(
                &self.guest,
                Guest::Filter(_, interest, _) if !self.has_imports && depends_only_on_kind(interest)
            ),
            keeps_state: self.guest.state() == State::PerSource,
            uses_store: self.uses_store(),
            memory: self.memory_need(),
            takes_batches: self.takes_batches(),
            is_slow_to_configure: self.is_slow_to_configure,
            source_key: if let Guest::Decoder(_, key) = &self.guest { Some(key.clone()) } else { None },
            commands: self.commands.clone(),
        }
    }

    fn memory_need(&self) -> MemoryNeed {
        let host = self.store.data();
        MemoryNeed {
            instance_bytes: host.limiter.charge.bytes(),
            is_pinned: self.has_instance_state() || host.is_driver,
            has_state: self.uses_store() || host.world.has_stored_state(),
        }
    }

    pub(crate) fn charge(&self) -> &InstanceCharge {
        &self.store.data().limiter.charge
    }

    pub(crate) fn charge_mut(&mut self) -> &mut InstanceCharge {
        &mut self.store.data_mut().limiter.charge
    }

    fn uses_store(&self) -> bool {
        self.store.data().state.is_enabled || matches!(self.guest, Guest::Script(.., true))
    }

    /// Whether the guest gets several messages per call. It must be stateless, so that a failed call can be repeated
    /// message by message. With WASI, each message has its own time and output.
    pub(crate) fn takes_batches(&self) -> bool {
        let host = self.store.data();
        matches!(self.guest, Guest::Filter(..) | Guest::Transform(..) | Guest::Metadata(..))
            && self.guest.state() == State::None
            && !host.state.is_enabled
            && host.wasi.is_none()
    }

    /// Whether state would be lost with this instance, as far as the gateway can tell.
    pub(crate) fn has_instance_state(&self) -> bool {
        match self.guest {
            Guest::Script(..) => self.store.data().has_instance_state,
            _ => self.guest.state() == State::PerSource,
        }
    }

    /// The parts of messages that the guest asked for.
    pub(crate) fn interest(&self) -> Interest {
        let (meta, body, pointers) = match &self.guest {
            Guest::Filter(_, interest, _) => (interest.meta, interest.body, interest.pointers.clone()),
            Guest::Transform(_, interest) => (interest.meta, interest.body, Vec::new()),
            Guest::Metadata(_, interest) => (MetaFields::empty(), interest.body, Vec::new()),
            Guest::Decoder(..) => (MetaFields::empty(), BodyForm::Bytes, Vec::new()),
            Guest::Rule(_) | Guest::Expressions(_) => (MetaFields::empty(), BodyForm::None, Vec::new()),
            // These are the fields of `ScriptArguments`.
            Guest::Script(..) | Guest::Processor { .. } => {
                (MetaFields::all() ^ MetaFields::TENANT, BodyForm::Text, Vec::new())
            }
        };
        let meta = META_FIELDS.iter().filter(|(field, _)| meta.contains(*field)).map(|(_, name)| *name).collect();
        let body = match body {
            BodyForm::None => "none",
            BodyForm::Bytes => "bytes",
            BodyForm::Text => "text",
        };
        let InstanceProperties { keeps_state, uses_store, .. } = self.properties();
        Interest { meta, body, pointers, keeps_state: keeps_state || uses_store }
    }

    /// The size of the instance's linear memory, which never shrinks.
    pub(crate) fn memory_bytes(&self) -> usize {
        self.store.data().limiter.used_bytes()
    }

    /// Takes the lines that the guest has logged since it was created, or since the last call began.
    pub(crate) fn take_log(&mut self) -> Vec<LogLine> {
        std::mem::take(&mut self.store.data_mut().log.lines)
    }

    /// Prepares for a call, which is interrupted when `stopwatch` reaches `timeout`.
    pub(crate) fn begin_call(&mut self, stopwatch: CpuStopwatch, timeout: Duration) {
        set_deadline(&mut self.store, stopwatch, timeout);
        self.store.data_mut().log.lines.clear();
        self.store.data_mut().driver.call = DriverCall::default();
    }

    /// Calls the guest with a batch. The call is interrupted when `stopwatch` reaches `timeout`.
    pub(crate) fn call<C: PluginCall>(
        &mut self,
        batch: &CallBatch<C::Input>,
        stopwatch: CpuStopwatch,
        timeout: Duration,
    ) -> Result<Vec<Result<C::Output, PluginFault>>, PluginFault> {
        self.begin_call(stopwatch, timeout);
        let results = C::call(self, batch);
        let host = self.store.data_mut();
        host.limiter.stop_meter();
        host.flush_wasi_output(results.is_err() || self.crash.is_some());
        host.batch = None;
        host.state.store = None;
        self.last_used = stopwatch.started;
        results
    }

    /// Makes a call into the instance for expressions, which is interrupted after `timeout`.
    pub(crate) fn call_expressions<T>(
        &mut self,
        timeout: Duration,
        call: impl FnOnce(&expressions::Guest, &mut Store<HostState>) -> wasmtime::Result<T>,
    ) -> Result<T, PluginFault> {
        let Guest::Expressions(runner) = &self.guest else { return Err(refusal_fault("it is not for expressions")) };
        let stopwatch = CpuStopwatch::start_cached();
        set_deadline(&mut self.store, stopwatch, timeout);
        self.last_used = stopwatch.started;
        call(runner, &mut self.store).map_err(|error| fault_from_error(&self.store, &error))
    }
}

/// Properties of a configured plugin that affect how it is run.
pub(crate) struct InstanceProperties {
    /// Whether this is a filter that sees only the API, action and type of a message, so that its verdicts can be
    /// cached.
    pub(crate) is_cacheable: bool,
    /// Whether the live instance may keep state, and so belongs to one subscription.
    pub(crate) keeps_state: bool,
    /// Whether the gateway keeps state or keys for the plugin.
    pub(crate) uses_store: bool,
    /// See [`LiveInstance::takes_batches`].
    pub(crate) takes_batches: bool,
    /// Whether configuration may take longer than the time limit of a call.
    pub(crate) is_slow_to_configure: bool,
    /// How a decoder tells sources apart.
    pub(crate) source_key: Option<Arc<SourceKey>>,
    pub(crate) commands: CommandSupport,
    pub(crate) memory: MemoryNeed,
}

fn depends_only_on_kind(interest: &filtering::Interest) -> bool {
    let uncacheable_fields = MetaFields::SOURCE | MetaFields::TIME;
    let reads_only_kind = interest.body == BodyForm::None
        && interest.pointers.is_empty()
        && !interest.meta.intersects(uncacheable_fields);
    reads_only_kind && interest.state == State::None
}

impl Guest {
    pub(crate) fn filter(filter: Filter, interest: filtering::Interest) -> Self {
        let pointers = PointerSet::new(&interest.pointers);
        Self::Filter(filter, interest, pointers)
    }

    pub(crate) fn decoder(decoder: DecoderExports, source_key: Option<String>) -> Result<Self, String> {
        let key = source_key.map(|template| SourceKey::parse(&template)).transpose();
        let key = key.map_err(|reason| format!("the decoder's source key {reason}"))?;
        Ok(Self::Decoder(decoder, Arc::new(key.unwrap_or_default())))
    }

    fn state(&self) -> State {
        match self {
            Self::Filter(_, interest, _) => interest.state,
            Self::Transform(_, interest) => interest.state,
            Self::Metadata(..) | Self::Decoder(..) | Self::Processor { .. } | Self::Rule(_) | Self::Expressions(_) => {
                State::None
            }
            Self::Script(.., true) => State::PerSource,
            Self::Script(.., false) => State::None,
        }
    }

    /// Rejects requests for too many or invalid JSON pointers.
    fn check(&self) -> Result<(), PluginFault> {
        let Self::Filter(_, filtering::Interest { pointers, .. }, _) = self else { return Ok(()) };
        if pointers.len() > MAX_POINTERS {
            return Err(PluginFault::Refused(format!("it asks for more than {MAX_POINTERS} pointers").into()));
        }
        pointers.iter().try_for_each(|pointer| {
            let invalid = |reason| refusal_fault(&format!("`{}` is not a JSON pointer: {reason}", truncate(pointer)));
            pointer::check(pointer).map_err(invalid)
        })
    }
}

/// A kind of call into a guest.
pub(crate) trait PluginCall: 'static {
    type Input: CallInput;

    /// The result for one message.
    type Output: Send + 'static;

    /// Whether the result drops the message.
    fn is_drop(_: &Self::Output) -> bool {
        false
    }

    /// What the result counts towards the limit on a batch's results. Only callers that can continue after a part of a
    /// batch have that limit.
    fn buffered_bytes(_: &Self::Output) -> usize {
        0
    }

    /// Calls the guest for at least the first message. If the whole call fails (the outer error), the instance is
    /// unusable.
    fn call(
        live: &mut LiveInstance,
        batch: &CallBatch<Self::Input>,
    ) -> Result<Vec<Result<Self::Output, PluginFault>>, PluginFault>;
}

/// The result for one message. The outer error means that the instance is unusable.
pub(crate) type CallResult<T> = Result<Result<T, PluginFault>, PluginFault>;

/// Implements [`PluginCall::call`] for a guest that takes one message at a time. It stops after a fault, so that
/// the guest's stack belongs to the last result.
pub(crate) fn call_each<'a, M: CallInput, T>(
    live: &mut LiveInstance,
    batch: &'a CallBatch<M>,
    mut call: impl FnMut(&mut LiveInstance, &'a M) -> CallResult<T>,
) -> Result<Vec<Result<T, PluginFault>>, PluginFault> {
    let started = Instant::now();
    let mut results = Vec::with_capacity(batch.messages().len());
    for (index, message) in (batch.start()..).zip(batch.messages()) {
        live.store.data_mut().begin_message(index, message.source());
        let result = call(live, message)?;
        let has_failed = result.is_err();
        results.push(result);
        if has_failed || started.elapsed() > MAX_START_DELAY {
            break;
        }
    }
    Ok(results)
}

/// Compiles a script, and runs its top level. The inner error is for its author.
pub(crate) fn load_script(
    runner: &ScriptRunner,
    store: &mut Store<HostState>,
    world: World,
    module: &ScriptModule,
) -> wasmtime::Result<Result<(), String>> {
    fn borrowed(pairs: &[(String, String)]) -> Vec<(&str, &str)> {
        pairs.iter().map(|(name, variable)| (name.as_str(), variable.as_str())).collect()
    }
    let script =
        Script { body: &module.body, exports: &borrowed(&module.exports), imports: &borrowed(&module.imports) };
    runner.tidegate_script_runner_script_loading().call_load(store, world.name(), script)
}

/// Rejects results unless there is exactly one for each message.
pub(crate) fn check_result_count<T>(results: Vec<T>, messages: &[Arc<Message>]) -> Result<Vec<T>, PluginFault> {
    if results.len() == messages.len() {
        Ok(results)
    } else {
        Err(PluginFault::WrongLength { messages: messages.len(), results: results.len() })
    }
}

/// Interrupts the next call when `stopwatch` reaches `timeout`, and starts to count its page faults.
fn set_deadline(store: &mut Store<HostState>, stopwatch: CpuStopwatch, timeout: Duration) {
    store.data_mut().budget = CpuBudget::new(stopwatch, timeout);
    store.data_mut().limiter.start_meter();
    store.set_epoch_deadline(EpochTicker::ticks_for(timeout));
}

/// Wraps an error text from the guest.
pub(crate) fn refusal_fault(text: &str) -> PluginFault {
    PluginFault::Refused(truncate(text).into())
}

/// Converts a wasmtime error to a fault for the plugin's user. Omits the backtrace, whose names may contain file paths.
pub(crate) fn fault_from_error(store: &Store<HostState>, error: &wasmtime::Error) -> PluginFault {
    if store.data().limiter.is_exceeded {
        return PluginFault::Memory;
    }
    if store.data().limiter.is_postponed {
        return PluginFault::Stopped;
    }
    match error.downcast_ref::<Trap>() {
        Some(Trap::Interrupt) => PluginFault::Deadline,
        Some(Trap::StackOverflow | Trap::MemoryOutOfBounds) => {
            PluginFault::Trap("stack overflow or out-of-bounds memory access".into())
        }
        _ => {
            let text = error.root_cause().to_string();
            // wasmtime has no public type for these errors, except for a full table of WASI's resources.
            let is_table_full = matches!(error.downcast_ref(), Some(ResourceTableError::Full));
            if is_table_full || text.contains("store handle limit exceeded") {
                return PluginFault::Trap(TOO_MANY_HANDLES.into());
            }
            if text.contains("fuel allocated for hostcalls") {
                return PluginFault::Output("more data than plugins.copy_bytes allows".into());
            }
            if text.contains("instance count too high") {
                return PluginFault::Trap("too many core instances (plugins.max_instances)".into());
            }
            if let Some(reason) = store.data().wasi.as_ref().and_then(|wasi| wasi.crash_reason()) {
                return PluginFault::Trap(truncate(&reason).into());
            }
            // A panic hook logs the message, which the trap itself does not carry.
            let last_error = store.data().log.lines.last().filter(|line| line.level == "error");
            let text =
                last_error.map_or(text.clone(), |last_error| format!("{text}; last logged error: {}", last_error.text));
            PluginFault::Trap(truncate(&text).into())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_kind_based_filters_are_cacheable() {
        let kind = filtering::Interest {
            meta: MetaFields::TENANT | MetaFields::API | MetaFields::TYPE | MetaFields::ACTION,
            body: BodyForm::None,
            pointers: Vec::new(),
            state: State::None,
        };
        assert!(depends_only_on_kind(&kind));
        for interest in [
            filtering::Interest { meta: MetaFields::SOURCE, ..kind.clone() },
            filtering::Interest { meta: kind.meta | MetaFields::TIME, ..kind.clone() },
            filtering::Interest { body: BodyForm::Text, ..kind.clone() },
            filtering::Interest { pointers: vec!["/c8y_Temperature".into()], ..kind.clone() },
            filtering::Interest { state: State::PerSource, ..kind.clone() },
        ] {
            assert!(!depends_only_on_kind(&interest), "{interest:?}");
        }
    }
}
