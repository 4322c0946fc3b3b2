//! A running WebAssembly instance, and the filter and transform calls into it.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use bytes::Bytes;
use serde_json::value::RawValue;
use tidegate_base::message::Message;
use tidegate_base::{json, notification_frame};
use wasmtime::{Store, Trap, UpdateDeadline};

use super::bindings::filter::Filter;
use super::bindings::filter::exports::tidegate::plugin::filtering;
use super::bindings::filter::tidegate::plugin::types::{Body, BodyForm, Meta, MetaFields, State, ValueParam};
use super::bindings::metadata::Metadata;
use super::bindings::metadata::exports::tidegate::plugin::describing;
use super::bindings::processor::Processor;
use super::bindings::script::ScriptRunner;
use super::bindings::script::exports::tidegate::plugin::deciding;
use super::bindings::script::exports::tidegate::script_runner::scripting::Shaped;
use super::bindings::script::exports::tidegate::script_runner::{expressions, scripting};
use super::bindings::transform::Transform;
use super::bindings::transform::exports::tidegate::plugin::transforming;
use super::bindings::transform::exports::tidegate::plugin::transforming::NewBody;
use super::cpu_time::{CpuBudget, CpuStopwatch};
use super::wasm_engine::EpochTicker;
use crate::calls::decoder::DecoderExports;
use crate::host::driver::state::DriverCall;
use crate::host::functions::{CallBatch, CallInput, HostState, LogLine, SharedDirectory, truncate};
use crate::host::json_pointer as pointer;
use crate::host::json_pointer::{PointerSet, PointerValue};
use crate::model::settable::CommandSupport;
use crate::model::source_key::SourceKey;
use crate::scripts::exact_numbers;
use crate::{Interest, PluginFault, PluginInstance, PluginLimits, World};

/// A call starts no further message after this time, so each message has nearly the whole time limit to itself.
const MAX_START_DELAY: Duration = Duration::from_millis(2);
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
    has_imports: bool,
    pub(crate) output_limits: OutputLimits,
    is_slow_to_configure: bool,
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
    /// The script runner, as a filter or transform.
    Script(Box<ScriptRunner>, World, State),
    /// A component or a script.
    Rule(deciding::Guest),
    /// The script runner, for the expressions of rules.
    Expressions(expressions::Guest),
}

/// Limits on what a plugin returns for one message.
#[derive(Clone, Copy)]
pub(crate) struct OutputLimits {
    pub(crate) body_bytes: usize,
    frame_bytes: usize,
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
        directory: &SharedDirectory,
        timeout: Duration,
    ) -> Result<Self, PluginFault> {
        let loaded = &instance.plugin().0;
        let host = HostState::new(&loaded.guest_log_throttle, instance, limits, directory);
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
        guest.check()?;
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
        let (Guest::Script(runner, ..), Some(text)) = (&self.guest, instance.plugin().0.script()) else { return false };
        set_deadline(&mut self.store, CpuStopwatch::start(), timeout);
        let scripting = runner.tidegate_script_runner_scripting();
        matches!(scripting.call_configure(&mut self.store, text, Some(instance.settings())), Ok(Ok(false)))
    }

    pub(crate) fn properties(&self) -> InstanceProperties {
        InstanceProperties {
            is_cacheable: matches!(
                &self.guest,
                Guest::Filter(_, interest, _) if !self.has_imports && depends_only_on_kind(interest)
            ),
            keeps_state: self.guest.state() == State::PerSource,
            is_slow_to_configure: self.is_slow_to_configure,
            source_key: if let Guest::Decoder(_, key) = &self.guest { Some(key.clone()) } else { None },
            commands: self.commands.clone(),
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
            // These are the fields of `ScriptBatch`.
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
        Interest { meta, body, pointers, keeps_state: self.properties().keeps_state }
    }

    /// The size of the instance's linear memory, which never shrinks.
    pub(crate) fn memory_bytes(&self) -> usize {
        self.store.data().limiter.used_bytes()
    }

    /// Takes the lines that the guest has logged since it was created, or since the last call began.
    pub(crate) fn take_log(&mut self) -> Vec<LogLine> {
        std::mem::take(&mut self.store.data_mut().log_lines)
    }

    /// Prepares for a call, which is interrupted when `stopwatch` reaches `timeout`.
    pub(crate) fn begin_call(&mut self, stopwatch: CpuStopwatch, timeout: Duration) {
        set_deadline(&mut self.store, stopwatch, timeout);
        self.store.data_mut().log_lines.clear();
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
        let results = C::call(self, batch)?;
        self.store.data_mut().batch = None;
        self.last_used = stopwatch.started;
        Ok(results)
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
    /// Whether the plugin keeps state for each source.
    pub(crate) keeps_state: bool,
    /// Whether configuration may take longer than the time limit of a call.
    pub(crate) is_slow_to_configure: bool,
    /// How a decoder tells sources apart.
    pub(crate) source_key: Option<Arc<SourceKey>>,
    pub(crate) commands: CommandSupport,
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

    pub(crate) fn script(runner: ScriptRunner, world: World, stateful: bool) -> Self {
        Self::Script(Box::new(runner), world, if stateful { State::PerSource } else { State::None })
    }

    fn state(&self) -> State {
        match self {
            Self::Filter(_, interest, _) => interest.state,
            Self::Transform(_, interest) => interest.state,
            Self::Metadata(..) | Self::Decoder(..) | Self::Processor { .. } | Self::Rule(_) | Self::Expressions(_) => {
                State::None
            }
            Self::Script(_, _, state) => *state,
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

/// Implements [`PluginCall::call`] for a guest that takes one message at a time.
pub(crate) fn call_each<'a, M, T>(
    batch: &'a CallBatch<M>,
    mut call: impl FnMut(&'a M) -> CallResult<T>,
) -> Result<Vec<Result<T, PluginFault>>, PluginFault> {
    let started = Instant::now();
    let mut results = Vec::new();
    for message in batch.messages() {
        results.push(call(message)?);
        if started.elapsed() > MAX_START_DELAY {
            break;
        }
    }
    Ok(results)
}

pub(crate) struct FilterCall;

impl PluginCall for FilterCall {
    type Input = Message;
    type Output = bool;

    fn is_drop(passes: &bool) -> bool {
        !passes
    }

    fn call(live: &mut LiveInstance, batch: &CallBatch) -> Result<Vec<Result<bool, PluginFault>>, PluginFault> {
        live.store.data_mut().batch = Some(batch.clone());
        let messages = batch.messages();
        let (filter, interest, pointers) = match &live.guest {
            Guest::Filter(filter, interest, pointers) => (filter, interest, pointers),
            Guest::Script(runner, World::Filter, _) => return filter_with_script(runner, &mut live.store, messages),
            _ => return Err(PluginFault::Refused("it is not a filter".into())),
        };
        let pointer_count = pointers.len();
        let mut pointer_values: Vec<PointerValue<'_>> = Vec::with_capacity(messages.len() * pointer_count);
        if pointer_count > 0 {
            messages.iter().for_each(|message| pointers.find(&message.body, &mut pointer_values));
        }
        let values: Vec<ValueParam<'_>> = pointer_values.iter().map(to_value_param).collect();
        let batch: Vec<filtering::Message<'_>> = messages
            .iter()
            .enumerate()
            .map(|(i, message)| filtering::Message {
                meta: meta(message, interest.meta),
                body: body(message, interest.body),
                values: (pointer_count > 0).then(|| &values[i * pointer_count..][..pointer_count]),
            })
            .collect();
        let verdicts = filter.tidegate_plugin_filtering().call_evaluate(&mut live.store, &batch);
        let verdicts = check_result_count(verdicts.map_err(|error| fault_from_error(&live.store, &error))?, messages)?;
        Ok(verdicts.into_iter().map(|verdict| verdict.map_err(|text| refusal_fault(&text))).collect())
    }
}

pub(crate) struct TransformCall;

impl PluginCall for TransformCall {
    type Input = Message;
    type Output = Bytes;

    fn call(live: &mut LiveInstance, batch: &CallBatch) -> Result<Vec<Result<Bytes, PluginFault>>, PluginFault> {
        let messages = batch.messages();
        let (transform, interest) = match &live.guest {
            Guest::Transform(transform, interest) => (transform, interest),
            Guest::Script(runner, World::Transform, _) => {
                return transform_with_script(runner, &mut live.store, messages, live.output_limits);
            }
            _ => return Err(PluginFault::Refused("it is not a transform".into())),
        };
        let batch: Vec<transforming::Message<'_>> = messages
            .iter()
            .map(|message| transforming::Message {
                meta: meta(message, interest.meta),
                body: body(message, interest.body),
            })
            .collect();
        let bodies = transform.tidegate_plugin_transforming().call_apply(&mut live.store, &batch);
        let bodies = check_result_count(bodies.map_err(|error| fault_from_error(&live.store, &error))?, messages)?;
        Ok(bodies
            .into_iter()
            .zip(messages)
            .map(|(body, message)| match body {
                Ok(NewBody::Unchanged) => Ok(message.body.clone()),
                Ok(NewBody::Bytes(body)) => check_output(body, message, live.output_limits),
                Ok(NewBody::Text(body)) => check_output(body.into_bytes(), message, live.output_limits),
                Err(text) => Err(refusal_fault(&text)),
            })
            .collect())
    }
}

fn filter_with_script(
    runner: &ScriptRunner,
    store: &mut Store<HostState>,
    messages: &[Arc<Message>],
) -> Result<Vec<Result<bool, PluginFault>>, PluginFault> {
    let output = ScriptBatch::from_messages(messages)
        .with_columns(|batch| runner.tidegate_script_runner_scripting().call_judge(&mut *store, batch));
    let output = output.map_err(|error| fault_from_error(store, &error))?;
    let mut faults = output.faults.iter();
    let mut verdict = |number| match number {
        0 => Ok(false),
        1 => Ok(true),
        _ => Err(refusal_fault(faults.next().map_or("", String::as_str))),
    };
    Ok(check_result_count(output.verdicts, messages)?.into_iter().map(&mut verdict).collect())
}

fn transform_with_script(
    runner: &ScriptRunner,
    store: &mut Store<HostState>,
    messages: &[Arc<Message>],
    output_limits: OutputLimits,
) -> Result<Vec<Result<Bytes, PluginFault>>, PluginFault> {
    let bodies = ScriptBatch::from_messages(messages)
        .with_columns(|batch| runner.tidegate_script_runner_scripting().call_shape(&mut *store, batch));
    let bodies = check_result_count(bodies.map_err(|error| fault_from_error(store, &error))?, messages)?;
    let body = |(body, message): (Shaped, &Arc<Message>)| match body {
        Shaped::Unchanged => Ok(message.body.clone()),
        Shaped::Bytes(body) => check_output(body, message, output_limits),
        Shaped::Text(body) => {
            let body = exact_numbers::restore_digits(body_text(message).unwrap_or_default(), body);
            check_output(body.map_err(|text| refusal_fault(&text))?.into_bytes(), message, output_limits)
        }
        Shaped::Fault(text) => Err(refusal_fault(&text)),
    };
    Ok(bodies.into_iter().zip(messages).map(body).collect())
}

/// A batch in the columnar form that the script runner takes.
struct ScriptBatch<'a> {
    apis: Vec<&'a str>,
    sources: Vec<&'a str>,
    types: Vec<Option<&'a str>>,
    actions: Vec<&'a str>,
    times: Vec<Option<&'a str>>,
    instants: Vec<Option<f64>>,
    bodies: Vec<Option<&'a str>>,
}

impl<'a> ScriptBatch<'a> {
    fn from_messages(messages: &'a [Arc<Message>]) -> Self {
        Self {
            apis: messages.iter().map(|message| message.api.as_str()).collect(),
            sources: messages.iter().map(|message| message.source.as_str()).collect(),
            types: messages.iter().map(|message| kind(message)).collect(),
            actions: messages.iter().map(|message| message.action.as_str()).collect(),
            times: messages.iter().map(|message| time(message)).collect(),
            instants: messages.iter().map(|message| time_ms(message)).collect(),
            bodies: messages.iter().map(|message| body_text(message)).collect(),
        }
    }

    fn with_columns<T>(&self, call: impl FnOnce(scripting::Columns<'_>) -> T) -> T {
        let Self { apis, sources, types, actions, times, instants, bodies } = self;
        call(scripting::Columns { apis, sources, types, actions, times, instants, bodies })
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

/// Rejects results unless there is exactly one for each message.
pub(crate) fn check_result_count<T>(results: Vec<T>, messages: &[Arc<Message>]) -> Result<Vec<T>, PluginFault> {
    if results.len() == messages.len() {
        Ok(results)
    } else {
        Err(PluginFault::WrongLength { messages: messages.len(), results: results.len() })
    }
}

fn meta(message: &Message, fields: MetaFields) -> Meta<'_> {
    let if_requested = |field, text| fields.contains(field).then_some(text).flatten();
    Meta {
        tenant: if_requested(MetaFields::TENANT, Some(message.tenant.as_str())),
        api: if_requested(MetaFields::API, Some(message.api.as_str())),
        source: if_requested(MetaFields::SOURCE, Some(message.source.as_str())),
        type_: if_requested(MetaFields::TYPE, kind(message)),
        action: if_requested(MetaFields::ACTION, Some(message.action.as_str())),
        time: if_requested(MetaFields::TIME, time(message)),
    }
}

pub(crate) fn kind(message: &Message) -> Option<&str> {
    message.kind.as_deref().filter(|kind| !kind.is_empty())
}

pub(crate) fn time(message: &Message) -> Option<&str> {
    Some(&*message.time).filter(|time| !time.is_empty())
}

/// Milliseconds since the epoch, which a JavaScript number represents exactly.
fn time_ms(message: &Message) -> Option<f64> {
    time(message).and_then(|time| tidegate_base::time::timestamps::parse(time).ok()).map(|ms| ms as f64)
}

/// Bodies are created as JSON text. Returns `None` for one that is not UTF-8.
pub(crate) fn body_text(message: &Message) -> Option<&str> {
    std::str::from_utf8(&message.body).ok()
}

fn body(message: &Message, form: BodyForm) -> Body<'_> {
    match form {
        BodyForm::None => Body::None,
        BodyForm::Bytes => Body::Bytes(&message.body),
        BodyForm::Text => body_text(message).map_or(Body::None, Body::Text),
    }
}

fn to_value_param<'a>(found: &'a PointerValue<'_>) -> ValueParam<'a> {
    match found {
        PointerValue::Missing => ValueParam::Missing,
        PointerValue::Null => ValueParam::Null,
        PointerValue::Boolean(value) => ValueParam::Boolean(*value),
        PointerValue::Number(value) => ValueParam::Number(*value),
        PointerValue::Text(text) => ValueParam::Text(text),
        PointerValue::Json(text) => ValueParam::Json(text),
    }
}

/// Checks the size of a transform's output, and puts JSON on one line.
pub(crate) fn check_output(
    body: Vec<u8>,
    message: &Message,
    output_limits: OutputLimits,
) -> Result<Bytes, PluginFault> {
    let check = |what, bytes, limit, key| {
        let too_long =
            || PluginFault::Output(format!("{what} of {bytes} bytes, above the limit of {limit} ({key})").into());
        (bytes <= limit).then_some(()).ok_or_else(too_long)
    };
    check("a body", body.len(), output_limits.body_bytes, "plugins.output_bytes")?;
    let body = json_to_one_line(body);
    // An oversized frame is the transform's fault, not the sender's.
    let frame_bytes = notification_frame::frame_bytes(message, &body);
    check("a body that makes a notification", frame_bytes, output_limits.frame_bytes, "limits.frame_bytes")?;
    Ok(body)
}

/// Puts JSON on one line, for clients that read frames line by line. Other bodies are unchanged.
fn json_to_one_line(body: Vec<u8>) -> Bytes {
    // No early exit, so that the compiler can vectorize the loop.
    let plain = body.iter().fold(true, |plain, byte| plain & (b' '..=b'~').contains(byte));
    if !plain && let Ok(json) = serde_json::from_slice::<&RawValue>(&body) {
        let mut line = Vec::with_capacity(body.len());
        json::write_one_line(json.get(), &mut line);
        return line.into();
    }
    body.into()
}

/// Interrupts the next call when `stopwatch` reaches `timeout`.
fn set_deadline(store: &mut Store<HostState>, stopwatch: CpuStopwatch, timeout: Duration) {
    store.data_mut().budget = CpuBudget::new(stopwatch, timeout);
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
    match error.downcast_ref::<Trap>() {
        Some(Trap::Interrupt) => PluginFault::Deadline,
        Some(Trap::StackOverflow | Trap::MemoryOutOfBounds) => {
            PluginFault::Trap("stack overflow or out-of-bounds memory access".into())
        }
        _ => {
            let text = error.root_cause().to_string();
            // wasmtime has no public type for these two errors.
            if text.contains("fuel allocated for hostcalls") {
                return PluginFault::Output("more data than plugins.copy_bytes allows".into());
            }
            if text.contains("instance count too high") {
                return PluginFault::Trap("too many core instances (plugins.max_instances)".into());
            }
            // A panic hook logs the message, which the trap itself does not carry.
            let last_error = store.data().log_lines.last().filter(|line| line.level == "error");
            let text =
                last_error.map_or(text.clone(), |last_error| format!("{text}; last logged error: {}", last_error.text));
            PluginFault::Trap(truncate(&text).into())
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use tidegate_base::message::{Action, ApiName};

    use super::*;

    fn message() -> Message {
        Message {
            tenant: "t1".into(),
            api: ApiName::new("measurements", 12),
            action: Action::Create,
            source: "17".into(),
            kind: Some("a".into()),
            time: "2026-11-30T00:00:00Z".into(),
            body: Bytes::from_static(b"{}"),
        }
    }

    #[test]
    fn plugin_sees_only_requested_metadata() {
        let mut message = message();
        let visible = |message: &Message, fields| {
            let Meta { tenant, api, source, type_, action, time } = meta(message, fields);
            [tenant, api, source, type_, action, time].map(|text| text.map(str::to_owned))
        };
        assert_eq!(visible(&message, MetaFields::empty()), [const { None }; 6]);
        let all = ["t1", "measurements", "17", "a", "CREATE", "2026-11-30T00:00:00Z"].map(|text| Some(text.to_owned()));
        assert_eq!(visible(&message, MetaFields::all()), all);
        let [tenant, _, _, kind, ..] = visible(&message, MetaFields::TENANT | MetaFields::TYPE);
        assert_eq!((tenant.as_deref(), kind.as_deref()), (Some("t1"), Some("a")));
        (message.kind, message.time) = (None, "".into());
        assert_eq!(visible(&message, MetaFields::TYPE | MetaFields::TIME), [const { None }; 6]);
    }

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

    #[test]
    fn only_json_is_put_on_one_line() {
        for (body, expected) in [
            (&b"{\"a\":1}"[..], &b"{\"a\":1}"[..]),
            (b"{\n \"a\":\r\n\t1.50\n}\n", b"{\"a\":1.50}"),
            ("{\"a\":\"\u{2028}ä\"}".as_bytes(), "{\"a\":\"\\u2028ä\"}".as_bytes()),
            (b"[1,\n2]", b"[1,2]"),
            (b"a,b\n1,2\n", b"a,b\n1,2\n"),
            (b"{\"a\":\n", b"{\"a\":\n"),
            (b"\xff\n\n\0", b"\xff\n\n\0"),
            (b"", b""),
        ] {
            assert_eq!(json_to_one_line(body.to_vec()), expected, "{body:?}");
        }
    }

    #[test]
    fn output_is_limited_by_body_and_frame_size() {
        let message = message();
        let output_limits = OutputLimits {
            body_bytes: 20,
            frame_bytes: notification_frame::frame_bytes(&message, &[0xff; 18]),
            results: 1,
            state_bytes: 0,
        };
        let check =
            |body: &[u8]| check_output(body.to_vec(), &message, output_limits).map_err(|fault| fault.to_string());
        assert!(check(&[b'x'; 20]).is_ok());
        let too_long = "the plugin returned a body of 21 bytes, above the limit of 20 (plugins.output_bytes)";
        assert_eq!(check(&[b'x'; 21]).unwrap_err(), too_long);
        // A binary body is sent as Base64.
        assert!(check(&[0xff; 18]).is_ok());
        let error = check(&[0xff; 19]).unwrap_err();
        let limit = output_limits.frame_bytes;
        let too_large =
            format!("makes a notification of {} bytes, above the limit of {limit} (limits.frame_bytes)", limit + 4);
        assert!(error.ends_with(&too_large), "{error}");
    }
}
