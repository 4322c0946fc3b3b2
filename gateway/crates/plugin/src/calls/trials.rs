//! Runs sample messages on separate instances: one by one, and again in batches.
//!
//! ```text
//! message ─▶ instance ─▶ TrialResult
//!    └─ in batches of the gateway's size ─▶ a second instance ─▶ do the results differ?
//! ```

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tidegate_base::clock::Clock;
use tidegate_base::message::{Message, SourceId};
use tidegate_base::time::timestamps;

use super::caller::{CallLimits, TrialCall};
use super::filter_transform::{FilterCall, TransformCall};
use super::metadata::MetadataCall;
use super::stateful::{ChainedInput, StatefulCall, StatefulEvent, StatefulInput};
use crate::configured_plugin::Audience;
use crate::host::functions::truncate;
use crate::memory::plan::PlannedUse;
use crate::memory::reservation::MemoryNeed;
use crate::model::settable::{CommandSupport, Settable};
use crate::model::source_key::SourceKey;
use crate::sandbox::guest::{InstanceProperties, LiveInstance};
use crate::state_store::MemoryStore;
use crate::{
    Interest, LogLine, MemoryPlan, MemoryRefusal, PluginError, PluginFault, PluginInstance, Plugins, StateStore,
    StateWrites, UseItem, Verdict, World, configure_error,
};

/// The result of one sample message.
#[derive(Clone, Debug)]
pub struct TrialResult {
    /// The verdict or fault.
    pub outcome: Result<Verdict, PluginFault>,
    /// The CPU time of the call. After a fault, this includes creating a new instance.
    pub cpu_time: Duration,
    /// The instance's linear memory after the call, or 0 if the call failed.
    pub memory_bytes: usize,
    /// The lines that the plugin logged, at most 20 for each call.
    pub log: Vec<LogLine>,
}

/// Runs sample messages one by one, in order, on its own instance, and again in batches on a second instance.
pub struct TrialRunner {
    plugins: Plugins,
    instance: PluginInstance,
    live: Option<LiveInstance>,
    interest: Interest,
    batch_check: BatchCheck,
    source_key: Arc<SourceKey>,
    commands: CommandSupport,
    memory_need: MemoryNeed,
    keeps_state: bool,
    /// For a decoder or processor, each source's state and the time of its timer.
    states: BTreeMap<SourceId, (Bytes, Option<i64>)>,
    /// The state of a filter or transform, and the keys.
    store: Arc<MemoryStore>,
    hides_devices: bool,
}

/// Repeats the samples in batches as large as the gateway's, for a plugin that takes batches, since its results
/// must not depend on their size.
#[derive(Default)]
struct BatchCheck {
    live: Option<LiveInstance>,
    /// The next batch, with the result that each message had on its own.
    batch: Vec<(Arc<Message>, Result<Verdict, PluginFault>)>,
    /// The number of messages in earlier batches.
    compared_count: usize,
    /// Set once further comparison is pointless.
    is_finished: bool,
    difference: Option<String>,
}

impl TrialRunner {
    pub(crate) fn new(plugins: Plugins, instance: PluginInstance, mut live: LiveInstance) -> Self {
        let interest = live.interest();
        let InstanceProperties { source_key, commands, takes_batches, memory, keeps_state, .. } = live.properties();
        let store = Arc::new(MemoryStore::default());
        Self {
            plugins,
            instance: instance.with_store(store.clone()),
            store,
            live: live.charge_mut().settle_trial().then_some(live),
            interest,
            batch_check: BatchCheck { is_finished: !takes_batches, ..BatchCheck::default() },
            source_key: source_key.unwrap_or_default(),
            commands,
            memory_need: memory,
            keeps_state,
            states: BTreeMap::new(),
            hides_devices: false,
        }
    }

    /// Adds a use with this plugin and these settings to a plan. `is_replacement` says whether it takes the place of a
    /// use of the same plugin.
    ///
    /// # Errors
    /// If it does not fit the budget, together with the plan's other uses.
    pub fn add_to_plan(&self, plan: &mut MemoryPlan, is_replacement: bool) -> Result<(), MemoryRefusal> {
        let key = &self.instance.0;
        let audience = Audience::new(&UseItem::Trial, &key.plugin, &key.settings, self.secret_settings());
        let is_shared = !self.keeps_state && audience == Audience::Tenant;
        let planned = PlannedUse {
            owner: key.plugin_use.memory_owner(),
            need: self.memory_need,
            shared_key: is_shared.then(|| self.plugins.hash_with_audience(key.hash, &audience)),
            is_replacement,
        };
        plan.add(&key.budget, &planned)
    }

    /// See [`PluginInstance::keeps_state`].
    #[must_use]
    pub fn keeps_state(&self) -> bool {
        self.keeps_state
    }

    /// See [`PluginInstance::command_topics`].
    #[must_use]
    pub fn command_topics(&self) -> &[String] {
        &self.commands.topics
    }

    /// Whether it has [`PluginInstance::announcement_filters`].
    #[must_use]
    pub fn reads_announcements(&self) -> bool {
        !self.commands.announcement_filters.is_empty()
    }

    /// See [`PluginInstance::secret_settings`].
    #[must_use]
    pub fn secret_settings(&self) -> &[String] {
        &self.commands.secret_settings
    }

    /// See [`PluginInstance::default_settables`].
    #[must_use]
    pub fn default_settables(&self) -> &[Settable] {
        &self.commands.defaults
    }

    /// Sets the state with which a source starts, unless an earlier call has left one.
    pub fn seed_state(&mut self, source: SourceId, state: Bytes) {
        self.states.entry(source).or_insert((state, None));
    }

    /// Starts with the keys of `base`, and with its states for a filter or transform. It is never changed.
    pub fn start_from(&mut self, base: Arc<dyn StateStore>) {
        self.store = Arc::new(MemoryStore::starting_from(base));
        self.instance = self.instance.clone().with_store(self.store.clone());
    }

    /// Makes all devices unknown to the plugin, for a user who may not read them.
    pub fn hide_devices(&mut self) {
        self.hides_devices = true;
    }

    /// Applies [`Self::hide_devices`] to the instance of the next call, also to one that replaces a crashed instance.
    async fn restrict(&mut self, live: Option<LiveInstance>) -> Result<Option<LiveInstance>, PluginError> {
        if !self.hides_devices {
            return Ok(live);
        }
        let mut live = match live {
            Some(live) => live,
            None => {
                self.plugins.0.pool.start_trial_instance(&self.instance).await.map_err(|fault| self.to_error(fault))?
            }
        };
        // The instance must not keep the overdraft while it waits for the trial thread. Its call checks the budget.
        live.charge_mut().settle_trial();
        live.store.data_mut().hides_devices = true;
        Ok(Some(live))
    }

    /// How the decoder tells sources apart.
    #[must_use]
    pub fn source_key(&self) -> Arc<SourceKey> {
        self.source_key.clone()
    }

    /// The plugin's text, if it is a script.
    #[must_use]
    pub fn script(&self) -> Option<&str> {
        self.instance.plugin().0.script()
    }

    /// The sources for which the processor has set a timer, each with the time at which it is due.
    #[must_use]
    pub fn timers(&self) -> Vec<(SourceId, i64)> {
        self.states.iter().filter_map(|(source, (_, due_ms))| Some((source.clone(), (*due_ms)?))).collect()
    }

    /// Calls a decoder or processor with the state that the source's earlier samples have left.
    ///
    /// # Errors
    /// [`PluginError::Fault`] if the gateway is stopping.
    pub async fn run_stateful(
        &mut self,
        source: SourceId,
        event: StatefulEvent,
        now_ms: i64,
    ) -> Result<TrialResult, PluginError> {
        let state = self.states.get(&source).map(|(state, _)| state.clone()).unwrap_or_default();
        let inputs = ChainedInput::chain(vec![StatefulInput { source: source.clone(), state, event, now_ms }]);
        self.store.set_clock(now_ms);
        let live = self.live.take();
        let live = self.restrict(live).await?;
        let called = self.plugins.0.pool.run_trial::<StatefulCall>(&self.instance, live, inputs).await;
        let result = self.finish_call(called.map_err(|fault| self.to_error(fault))?);
        if let Ok(Verdict::Results(outcome)) = &result.outcome {
            let due_ms = outcome.wake_after_ms.map(|delay| now_ms + i64::from(delay));
            let writes = StateWrites { source_state: None, keys: outcome.key_writes.clone() };
            self.store.write(0, &source, writes).map_err(|fault| self.to_error(fault))?;
            self.states.insert(source, (outcome.state.clone(), due_ms));
        }
        Ok(result)
    }

    fn finish_call(&mut self, (call, surviving): (TrialCall, Option<LiveInstance>)) -> TrialResult {
        let TrialCall { results, cpu_time, memory_bytes, log } = call;
        self.live = surviving;
        let outcome =
            results.and_then(|results| results.into_iter().next().expect("invariant: one result per message"));
        TrialResult { outcome, cpu_time, memory_bytes, log }
    }

    fn to_error(&self, fault: PluginFault) -> PluginError {
        configure_error(self.instance.plugin(), self.instance.settings(), fault)
    }

    /// The parts of messages that the plugin asked for.
    #[must_use]
    pub fn interest(&self) -> &Interest {
        &self.interest
    }

    /// Runs one message. After a crash the instance is recreated. The clock of a processor, and the one by which keys
    /// expire, show the message's time.
    ///
    /// # Errors
    /// [`PluginError::Fault`] if the gateway is stopping.
    pub async fn run(&mut self, message: Arc<Message>) -> Result<TrialResult, PluginError> {
        let now_ms = timestamps::parse(&message.time).unwrap_or_else(|_| Clock::system().now_ms());
        if self.instance.plugin().world().has_stored_state() {
            return self.run_stateful(message.source.clone(), StatefulEvent::Message(message), now_ms).await;
        }
        self.store.set_clock(now_ms);
        let live = self.live.take();
        let called = self.call(live, vec![message.clone()]).await?;
        let result = self.finish_call(called);
        self.add_to_batch_check(message, &result.outcome).await?;
        Ok(result)
    }

    /// Describes how the results in batches differed from the single results, if they did.
    ///
    /// # Errors
    /// [`PluginError::Fault`] if the gateway is stopping.
    pub async fn finish(mut self) -> Result<Option<String>, PluginError> {
        // A batch of one message would only repeat the single call.
        if self.batch_check.compared_count + self.batch_check.batch.len() > 1 {
            self.compare().await?;
        }
        Ok(self.batch_check.difference)
    }

    async fn call(
        &mut self,
        live: Option<LiveInstance>,
        messages: Vec<Arc<Message>>,
    ) -> Result<(TrialCall, Option<LiveInstance>), PluginError> {
        let live = self.restrict(live).await?;
        let (pool, instance) = (&self.plugins.0.pool, &self.instance);
        let trial_call = match instance.plugin().world() {
            World::Filter => pool.run_trial::<FilterCall>(instance, live, messages).await,
            World::Transform => pool.run_trial::<TransformCall>(instance, live, messages).await,
            World::Metadata => pool.run_trial::<MetadataCall>(instance, live, messages).await,
            World::Decoder | World::Driver | World::Processor | World::Rule => {
                unreachable!("invariant: `run` passes these to `run_stateful`")
            }
        };
        trial_call.map_err(|fault| self.to_error(fault))
    }

    /// Adds a message to the next batch, and first compares that batch if it is full.
    async fn add_to_batch_check(
        &mut self,
        message: Arc<Message>,
        outcome: &Result<Verdict, PluginFault>,
    ) -> Result<(), PluginError> {
        // Stop after a failed call: it would fail the whole batch, and the new instance has lost its state.
        self.batch_check.is_finished |= self.live.is_none();
        let call_limits = CallLimits::for_instance(&self.instance);
        let batch = &self.batch_check.batch;
        let bytes = batch.iter().map(|(message, _)| message.body.len()).sum::<usize>() + message.body.len();
        if batch.len() == call_limits.messages || (bytes > call_limits.bytes && !batch.is_empty()) {
            self.compare().await?;
        }
        if !self.batch_check.is_finished {
            self.batch_check.batch.push((message, outcome.clone()));
        }
        Ok(())
    }

    async fn compare(&mut self) -> Result<(), PluginError> {
        let (messages, individual): (Vec<_>, Vec<_>) = std::mem::take(&mut self.batch_check.batch).into_iter().unzip();
        if self.batch_check.is_finished || messages.is_empty() {
            return Ok(());
        }
        let live = self.batch_check.live.take();
        let (trial_call, surviving) = self.call(live, messages).await?;
        let BatchCheck { live, compared_count, is_finished, difference, .. } = &mut self.batch_check;
        *live = surviving;
        *difference = match trial_call.results {
            Err(fault) => Some(fault.to_string()),
            Ok(batched) => first_difference(&individual, &batched).map(|index| {
                let number = *compared_count + index + 1;
                let individual = describe_outcome(&individual[index]);
                let batched = describe_outcome(&batched[index]);
                format!("message {number} gives {batched} in a batch, but {individual} on its own")
            }),
        };
        *compared_count += individual.len();
        *is_finished |= difference.is_some();
        Ok(())
    }
}

/// The index of the first differing result. Faults are compared by kind only.
fn first_difference(
    individual: &[Result<Verdict, PluginFault>],
    batched: &[Result<Verdict, PluginFault>],
) -> Option<usize> {
    individual.iter().zip(batched).position(|pair| match pair {
        (Err(a), Err(b)) => a.kind() != b.kind(),
        (a, b) => a != b,
    })
}

fn describe_outcome(outcome: &Result<Verdict, PluginFault>) -> String {
    match outcome {
        Ok(Verdict::Pass) => "pass".to_owned(),
        Ok(Verdict::Drop) => "drop".to_owned(),
        Ok(Verdict::Body(body)) => format!("`{}`", truncate(&String::from_utf8_lossy(&body.bytes))),
        Ok(Verdict::Results(_)) => "results".to_owned(),
        Err(fault) => format!("a fault ({fault})"),
    }
}
