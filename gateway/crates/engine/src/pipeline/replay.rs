//! Runs messages from history through copies of some subscriptions' plugins.
//!
//! The stages are those of live messages, so the results are the same. But the plugins have their own state, their
//! clock shows the time of each message, and the results go to the caller instead of a topic. A message that would be
//! held ends the replay.

use std::collections::{BTreeMap, HashSet};
use std::ops::Range;
use std::sync::Arc;

use sqlx::SqlitePool;
use tidegate_base::message::{Message, SourceId};
use tidegate_base::notification_frame::encode_replayed_message;
use tidegate_base::process::background::give_way;
use tidegate_base::time::timestamps;
use tidegate_plugin::{PluginFault, PluginInstance, ReplayInstances};
use tidegate_store::{Statement, StoreError};

use super::evaluation::{Evaluation, ReplayContext, Transactions};
use super::state_joining::StateJoiner;
use super::timers::{MIN_TICK, timer_event};
use super::{MAX_BATCH_MESSAGES, Pipeline, PipelineState, RouteOutcome, RoutedMessage, SubscriptionSelector};
use crate::backlog::{HeldResult, ReplayedMessage, TopicKey, TopicMessage, TopicRegistry};
use crate::routing_table::SubscriptionRoute;
use crate::subscription_extension::OnFault;
use crate::subscription_state::{ReplayState, SubscriptionState};
use crate::writer::WriteError;

/// Limit on the distinct plugins and settings of one replay, each of which needs an instance.
const MAX_INSTANCES: usize = 32;
/// Limit on the results of one batch.
const MAX_RESULT_BYTES: usize = 32 << 20;

/// A message from history.
pub struct PastMessage {
    /// Its own time, in ms since the epoch.
    pub time_ms: i64,
    /// The message as it was when it arrived.
    pub message: Arc<Message>,
    /// Whether it has states that came without a measurement, and so are not joined to one.
    pub is_separate: bool,
}

/// A message that the plugins have made of history.
pub struct ReplayResult {
    /// The subscription whose plugins have run.
    pub subscription: u64,
    /// The message for the receiver.
    pub message: ReplayedMessage,
}

/// What the results of an evaluator are for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum ReplayPurpose {
    /// A person has asked for them, and gets the error of a fault.
    Request,
    /// They fill a gap. Nobody could act on an error, so a message on which a plugin fails has no result.
    Refill,
    /// Like `Refill`, but they describe the present, and so are not marked as replayed.
    PresentState,
}

/// Why a replay cannot go on.
#[derive(Debug, thiserror::Error)]
pub enum EvaluationError {
    /// A plugin has failed. The results of all earlier times are complete.
    #[error("the plugin {plugin} failed on a message of {}: {fault}", timestamps::format_ms(*.time_ms))]
    Fault {
        /// Its name and version.
        plugin: String,
        /// The time of the message or timer.
        time_ms: i64,
        /// The source of the message.
        device: SourceId,
        /// What went wrong.
        fault: PluginFault,
    },
    /// See [`MAX_INSTANCES`].
    #[error("the subscriptions of this queue have more than {MAX_INSTANCES} different plugins and settings")]
    TooManyInstances,
    /// See [`MAX_RESULT_BYTES`].
    #[error("one batch of messages or results exceeds {} MiB; make the transforms' results smaller", MAX_RESULT_BYTES >> 20)]
    ResultsTooLarge,
    /// The subscriptions of a message cannot be determined, or the gateway is stopping.
    #[error(transparent)]
    Pipeline(#[from] WriteError),
}

/// The plugins of one replay, with their state and clock.
pub struct ReplayEvaluator {
    pipeline: Arc<PipelineState>,
    selector: SubscriptionSelector,
    period: Range<i64>,
    purpose: ReplayPurpose,
    /// These maps are by subscription.
    routes: BTreeMap<u64, Arc<SubscriptionRoute>>,
    states: BTreeMap<u64, ReplayState>,
    current_states: Arc<BTreeMap<u64, Arc<SubscriptionState>>>,
    routes_with_processors: Vec<Arc<SubscriptionRoute>>,
    /// The time of the latest message or timer.
    clock_ms: i64,
    earliest_tick_ms: i64,
    ignored_faults: u64,
    /// The messages of a refill on which a plugin has failed, each with its subscription.
    set_aside: Vec<(u64, TopicMessage)>,
    /// Declared last, because it must be dropped after the routes.
    _instances: ReplayInstances,
}

/// A message that a plugin has not evaluated because its batch was full, with the results that must not be repeated.
type UnfinishedMessage = (RoutedMessage, Vec<HeldResult>);

impl ReplayEvaluator {
    /// The largest batch that [`ReplayEvaluator::evaluate`] should get.
    pub const MAX_BATCH_MESSAGES: usize = MAX_BATCH_MESSAGES;

    /// Copies `originals`, without their canaries. `selector` must select no other subscriptions.
    ///
    /// # Errors
    /// [`EvaluationError::TooManyInstances`].
    pub fn new(
        pipeline: &Pipeline,
        originals: &[Arc<SubscriptionRoute>],
        selector: SubscriptionSelector,
        period: Range<i64>,
        purpose: ReplayPurpose,
    ) -> Result<Self, EvaluationError> {
        let pipeline = pipeline.0.clone();
        let mut instances = ReplayInstances::new(pipeline.plugins.clone());
        let routes: BTreeMap<_, _> = originals
            .iter()
            .map(|original| (original.id, Arc::new(copy_route(original, &pipeline.topics, &mut instances, purpose))))
            .collect();
        if purpose == ReplayPurpose::Request && instances.count() > MAX_INSTANCES {
            return Err(EvaluationError::TooManyInstances);
        }
        let new_state = |id: &u64| (*id, ReplayState::in_memory(*id, pipeline.replay_states.clone()));
        let states = routes.keys().map(new_state).collect();
        Ok(Self {
            selector,
            period,
            purpose,
            current_states: current_states(&states),
            states,
            routes_with_processors: routes.values().filter(|route| route.has_processors()).cloned().collect(),
            routes,
            clock_ms: i64::MIN,
            earliest_tick_ms: i64::MIN,
            ignored_faults: 0,
            set_aside: Vec::new(),
            pipeline,
            _instances: instances,
        })
    }

    /// Continues with stored state. Subscription number N, in the order of their ids, has the owner `first_owner + N`.
    ///
    /// # Errors
    /// Fails if the database cannot be read.
    pub async fn load_state(&mut self, store: &SqlitePool, first_owner: u64) -> Result<(), StoreError> {
        for (owner, (id, state)) in (first_owner..).zip(&mut self.states) {
            *state = ReplayState::load(store, *id, owner, self.pipeline.replay_states.clone()).await?;
        }
        self.current_states = current_states(&self.states);
        Ok(())
    }

    /// The statements that store how the state has changed since the last call. The caller must commit them or give up.
    pub fn save_state(&mut self) -> Vec<Statement> {
        let mut statements = Vec::new();
        for state in self.states.values_mut() {
            state.save(self.clock_ms, &mut statements);
        }
        statements
    }

    /// Whether plugins can set timers. A batch must then end before [`ReplayEvaluator::next_tick_ms`], and have only
    /// one time for each source.
    pub fn has_processors(&self) -> bool {
        !self.routes_with_processors.is_empty()
    }

    /// When the next timers run.
    pub fn next_tick_ms(&self) -> Option<i64> {
        let due = self.routes_with_processors.iter().filter_map(|route| self.current_states[&route.id].next_due_ms());
        due.min().map(|due_ms| due_ms.max(self.earliest_tick_ms))
    }

    /// Lets the timers that are due before `time_ms` run only once, at that time.
    pub fn skip_to(&mut self, time_ms: i64) {
        self.earliest_tick_ms = self.earliest_tick_ms.max(time_ms);
    }

    /// Returns how many faults `onFault` has skipped or passed since the last call.
    pub fn take_ignored_faults(&mut self) -> u64 {
        std::mem::take(&mut self.ignored_faults)
    }

    /// Returns the messages that a refill has set aside since the last call, each with its subscription. The caller must
    /// give them their topic.
    pub fn take_set_aside(&mut self) -> Vec<(u64, TopicMessage)> {
        std::mem::take(&mut self.set_aside)
    }

    /// Runs the next timers, and adds their results to `results`. Returns false if none is due by `until_ms`.
    ///
    /// # Errors
    /// See [`EvaluationError`].
    pub async fn run_timers(
        &mut self,
        until_ms: i64,
        results: &mut Vec<ReplayResult>,
    ) -> Result<bool, EvaluationError> {
        let Some(tick_ms) = self.next_tick_ms().filter(|tick_ms| *tick_ms <= until_ms) else { return Ok(false) };
        self.earliest_tick_ms = tick_ms + MIN_TICK.as_millis() as i64;
        let mut routed = Vec::new();
        for route in &self.routes_with_processors {
            let mut due = self.current_states[&route.id].take_due(tick_ms, MAX_BATCH_MESSAGES);
            // A second timer of the source waits, because the first one's messages may change it.
            let mut sources = HashSet::new();
            due.retain(|(_, source)| sources.insert(source.clone()));
            routed.extend(due.iter().map(|timer| timer_event(0, route, timer, tick_ms)));
        }
        self.run(routed, vec![tick_ms], results).await?;
        Ok(true)
    }

    /// Evaluates messages that are in the order of their times, and adds the results to `results`.
    ///
    /// # Errors
    /// See [`EvaluationError`].
    pub async fn evaluate(
        &mut self,
        batch: &[PastMessage],
        results: &mut Vec<ReplayResult>,
    ) -> Result<(), EvaluationError> {
        let mut times_ms = Vec::new();
        let mut routed = Vec::with_capacity(batch.len());
        let mut routed_bytes = 0;
        for PastMessage { time_ms, message, is_separate } in batch {
            give_way();
            // The messages of one time count as one request, so that a measurement and its states can be joined.
            if *is_separate || times_ms.last() != Some(time_ms) {
                times_ms.push(*time_ms);
            }
            for (id, kind) in (self.selector)(message, &|_, _| false)? {
                let route = &self.routes[&id];
                if *time_ms < self.period.end || route.has_processors() {
                    routed_bytes += message.body.len();
                    routed.push(RoutedMessage::new(times_ms.len() - 1, message.clone(), route.clone(), kind.into()));
                }
            }
            if routed_bytes > MAX_RESULT_BYTES {
                return Err(EvaluationError::ResultsTooLarge);
            }
        }
        let mut selected = HashSet::new();
        for routed in routed.iter().filter(|routed| selected.insert(routed.route.id)) {
            // This drops the keys that have expired.
            self.current_states[&routed.route.id].take_due(times_ms[0], 0);
        }
        self.run(routed, times_ms, results).await
    }

    async fn run(
        &mut self,
        routed: Vec<RoutedMessage>,
        times_ms: Vec<i64>,
        results: &mut Vec<ReplayResult>,
    ) -> Result<(), EvaluationError> {
        self.clock_ms = times_ms.last().copied().unwrap_or(self.clock_ms);
        let context = ReplayContext { states: self.current_states.clone(), times_ms: times_ms.into() };
        let mut unfinished: Vec<UnfinishedMessage> = routed.into_iter().map(|routed| (routed, Vec::new())).collect();
        let mut passed = Vec::new();
        let mut outcome = Ok(());
        while outcome.is_ok() && !unfinished.is_empty() {
            outcome = self.run_plugins(&mut unfinished, &context, &mut passed).await;
        }
        // Only a retry disturbs the order.
        passed.sort_by_key(|routed| routed.request_index);
        if outcome.is_err() {
            let first_unfinished = unfinished.first().map_or(0, |(routed, _)| routed.request_index);
            passed.retain(|routed| routed.request_index < first_unfinished);
        }
        passed.retain(|routed| self.is_in_period(routed, context.times_ms[routed.request_index]));
        self.encode(&passed, results);
        outcome
    }

    /// Moves the results to `passed`, and leaves the messages that were held in `unfinished`.
    async fn run_plugins(
        &mut self,
        unfinished: &mut Vec<UnfinishedMessage>,
        context: &ReplayContext,
        passed: &mut Vec<RoutedMessage>,
    ) -> Result<(), EvaluationError> {
        let remaining_before = remaining_steps(unfinished);
        let (routed, remembered): (Vec<_>, Vec<_>) = unfinished.drain(..).unzip();
        let mut evaluation = Evaluation::new(routed, Transactions::for_replay(context.clone()));
        for (number, results) in remembered.into_iter().enumerate() {
            evaluation.remembered.add_stored(number, results);
        }
        self.pipeline.run_filters(&mut evaluation).await;
        self.pipeline.run_transforms(&mut evaluation).await;
        if let Some(transaction) = evaluation.transactions.take(0) {
            ReplayState::accept(&mut self.states, &transaction);
        }
        let mut error = None;
        let mut last_held = None;
        for mut routed in evaluation.routed {
            if self.purpose == ReplayPurpose::Refill && routed.is_set_aside() {
                // The refill goes on, so the result of a retry will be late.
                routed.is_late = true;
                let held = self.pipeline.build_topic_message(&routed, &evaluation.remembered, &mut None);
                self.set_aside.extend(held.ok().flatten().map(|message| (routed.route.id, message)));
            }
            let fault = routed.fault.as_deref().filter(|fault| **fault != PluginFault::Stopped);
            if routed.outcome != RouteOutcome::Held {
                self.ignored_faults += u64::from(fault.is_some());
                if routed.outcome == RouteOutcome::Passed {
                    passed.push(routed);
                }
                continue;
            }
            if let Some(fault) = fault.filter(|_| error.is_none()) {
                let first_held = unfinished.first().map_or(&routed, |(first, _)| first);
                error = Some(fault_error(&routed, fault, context.times_ms[first_held.request_index]));
            }
            if last_held.replace(routed.number) != Some(routed.number) {
                let remembered = evaluation.remembered.to_store(&routed);
                unfinished.push((routed.restarted(), remembered));
            }
        }
        if let Some(error) = error {
            return Err(error);
        }
        if passed.iter().map(|routed| routed.message.body.len()).sum::<usize>() > MAX_RESULT_BYTES {
            return Err(EvaluationError::ResultsTooLarge);
        }
        if remaining_steps(unfinished) == remaining_before {
            return Err(WriteError::Stopping.into());
        }
        Ok(())
    }

    /// A processor's result for a time before the period lacks the earlier readings. After the period, the replay reads
    /// on only to complete the results for times within it.
    fn is_in_period(&self, routed: &RoutedMessage, clock_ms: i64) -> bool {
        if !routed.route.has_processors() {
            return true;
        }
        let time_ms = timestamps::parse(&routed.message.time).unwrap_or(clock_ms);
        time_ms >= self.period.start && time_ms.min(clock_ms) < self.period.end
    }

    fn encode(&self, passed: &[RoutedMessage], results: &mut Vec<ReplayResult>) {
        let mut messages = Vec::with_capacity(passed.len());
        let mut subscriptions = Vec::with_capacity(passed.len());
        let mut joiner = StateJoiner::default();
        for routed in passed {
            give_way();
            let body = match self.purpose {
                ReplayPurpose::PresentState => routed.encode(),
                _ => encode_replayed_message(&routed.message, &routed.kind, routed.content_type.as_deref()),
            };
            let topic = routed.route.topic.clone();
            let message =
                TopicMessage { topic, slot: 0, body, record: routed.original.record, held: None, missed: None };
            if routed.route.extension.joins_states {
                joiner.add(routed, message, &mut messages, |frame| frame.len() < self.pipeline.limits.frame_bytes);
            } else {
                messages.push(message);
            }
            subscriptions.resize(messages.len(), routed.route.id);
        }
        for (TopicMessage { body, record, .. }, subscription) in messages.into_iter().zip(subscriptions) {
            results.push(ReplayResult { subscription, message: ReplayedMessage { frame: body, record } });
        }
    }
}

fn copy_route(
    original: &SubscriptionRoute,
    topics: &TopicRegistry,
    instances: &mut ReplayInstances,
    purpose: ReplayPurpose,
) -> SubscriptionRoute {
    // No topic has this name, so live consumers do not count the replay's drops as theirs.
    let name = format!("replay of {}", original.topic.name).into();
    let topic = Arc::new(TopicKey { tenant: original.topic.tenant.clone(), name, non_persistent: false });
    let mut copy_all = |originals: &[PluginInstance]| originals.iter().map(|plugin| instances.copy(plugin)).collect();
    let mut route = original.without_canary(None);
    // The default depends on the topic.
    route.extension.on_fault = Some(match original.on_fault(topics) {
        // The topic holds such a message itself.
        OnFault::Hold if purpose != ReplayPurpose::Request => OnFault::SetAside,
        on_fault => on_fault,
    });
    SubscriptionRoute {
        topic,
        filters: copy_all(&original.filters),
        transforms: copy_all(&original.transforms),
        ..route
    }
}

fn current_states(states: &BTreeMap<u64, ReplayState>) -> Arc<BTreeMap<u64, Arc<SubscriptionState>>> {
    Arc::new(states.iter().map(|(id, state)| (*id, state.current.clone())).collect())
}

/// Shrinks with every message that is finished, and with every filter that a message passes.
fn remaining_steps(unfinished: &[UnfinishedMessage]) -> usize {
    unfinished.iter().map(|(routed, _)| routed.route.filters.len() - routed.step + 1).sum()
}

fn fault_error(routed: &RoutedMessage, fault: &PluginFault, time_ms: i64) -> EvaluationError {
    let SubscriptionRoute { filters, transforms, .. } = &*routed.route;
    let has_failed = |transform: &&PluginInstance| transform.subscription_usage().last_fault.is_some();
    let plugin = filters.get(routed.step).or_else(|| transforms.iter().find(has_failed));
    EvaluationError::Fault {
        plugin: plugin.map(|instance| instance.plugin().id().to_string()).unwrap_or_default(),
        time_ms,
        device: routed.original.source.clone(),
        fault: fault.clone(),
    }
}
