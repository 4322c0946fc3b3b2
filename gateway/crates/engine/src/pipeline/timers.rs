//! Wakes the processors whose timers are due, and drops expired keys. That happens between a tenant's batches, or for a
//! slow plugin as a step in the background, so it never overlaps with a release of the same topic.

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tidegate_base::message::{Action, ApiName, Message, RecordRef, Tenant};
use tokio::time::Instant;

use super::background::{Background, StepOutcome, timers_per_step};
use super::evaluation::{Evaluation, Transactions};
use super::overtaking::mark_overtaken_in_batch;
use super::{PipelineState, RouteOutcome, RoutedMessage};
use crate::backlog::TopicKey;
use crate::consumer::slot_of;
use crate::plugin_state::StateKey;
use crate::routing_table::SubscriptionRoute;
use crate::subscription_state::SubscriptionState;

/// Timers that are due within this time share a commit.
pub(super) const MIN_TICK: Duration = Duration::from_millis(100);
/// How long a timer waits after a fault, or while its plugin is loading or its source has held messages.
const RETRY_DELAY_MS: i64 = 2_000;
/// How long expired keys are kept at a time, while held messages wait that may have arrived before the expiry.
const KEY_DELAY_MS: i64 = 60_000;

impl PipelineState {
    /// When the tenant's next timer is due.
    pub(super) fn next_timer(&self, tenant: &Tenant) -> Option<Instant> {
        let due_ms = self.routes.next_timer_ms(tenant)?;
        Some(Instant::now() + Duration::from_millis(u64::try_from(due_ms - self.topics.now_ms()).unwrap_or(0)))
    }

    /// Runs due timers, up to each subscription's limit, of one topic or of all. Returns the earliest time for the next
    /// run.
    pub(super) async fn run_timers(
        self: &Arc<Self>,
        tenant: &Tenant,
        only_topic: Option<&Arc<TopicKey>>,
        background: &mut Background,
    ) -> Instant {
        let per_second = self.limits.wakeups_per_second;
        let per_tick = per_second.div_ceil(Duration::from_secs(1).div_duration_f32(MIN_TICK).round() as u32);
        let mut slow: BTreeMap<Arc<TopicKey>, Vec<_>> = BTreeMap::new();
        for (route, state) in self.routes.states(tenant) {
            let now_ms = self.topics.now_ms();
            if only_topic.is_some_and(|topic| *topic != route.topic) {
                continue;
            }
            if background.is_busy(&route.topic) {
                background.add_topic(&route.topic).has_due_timers |=
                    state.next_due_ms().is_some_and(|due| due <= now_ms);
                continue;
            }
            let is_waiting = background.has_topic(&route.topic)
                || self.topics.get(&route.topic).is_some_and(|topic| topic.has_blocked_slots());
            if is_waiting && self.plugins.memory().has_spare_state_capacity() {
                state.keep_expired_keys(now_ms, now_ms + KEY_DELAY_MS, self.limits.state);
            }
            let due = state.take_due(now_ms, per_tick as usize);
            let mut ready = self.ready_timers(&route, &state, due).await;
            if ready.is_empty() {
                continue;
            }
            if route.is_slow() {
                // The others stay due.
                ready.truncate(timers_per_step(&route));
                slow.entry(route.topic.clone()).or_default().push((route, state, ready));
            } else {
                self.wake_sources(&route, &state, &ready, true).await;
            }
        }
        for (topic, timers) in slow {
            let pipeline = self.clone();
            background.start(topic, 0, async move {
                for (route, state, ready) in timers {
                    pipeline.wake_sources(&route, &state, &ready, false).await;
                }
                StepOutcome::Timers
            });
        }
        Instant::now() + Duration::from_secs(1) * per_tick / per_second
    }

    /// Returns the due timers that can run now, and postpones the others.
    async fn ready_timers(
        &self,
        route: &SubscriptionRoute,
        state: &SubscriptionState,
        due: Vec<StateKey>,
    ) -> Vec<StateKey> {
        if due.is_empty() {
            return due;
        }
        // A source's held messages come before its timer, and appear in memory only once they are committed.
        self.writer.wait_until_written().await;
        let topic = self.topics.get(&route.topic);
        let mut ready = Vec::new();
        let mut sources = HashSet::new();
        for key in due {
            let is_held = topic.as_ref().is_some_and(|topic| topic.has_held_messages(slot_of(&key.1)));
            if is_held || !route.has_processor_at(key.0) {
                state.postpone(&key, self.topics.now_ms() + RETRY_DELAY_MS);
            } else if sources.insert(key.1.clone()) {
                // A second timer of the source waits, because the first one's messages may change it.
                ready.push(key);
            }
        }
        ready
    }

    /// Runs timers, commits their results, and postpones those that have failed.
    async fn wake_sources(
        &self,
        route: &Arc<SubscriptionRoute>,
        state: &SubscriptionState,
        timers: &[StateKey],
        is_foreground: bool,
    ) {
        // After a restart a timer can be hours late, but a refill fires it when it is due.
        let due_ms = |key| self.topics.to_wall_ms(state.due_ms(key).unwrap_or_else(|| self.topics.now_ms()));
        let to_event = |(index, key)| RoutedMessage { is_foreground, ..timer_event(index, route, key, due_ms(key)) };
        let mut evaluation = Evaluation::new(timers.iter().enumerate().map(to_event).collect(), Transactions::single());
        self.run_transforms(&mut evaluation).await;
        mark_overtaken_in_batch(&mut evaluation.routed);
        let held = evaluation.routed.iter().filter(|routed| routed.outcome == RouteOutcome::Held);
        let failed: HashSet<usize> = held.map(|routed| routed.request_index).collect();
        let is_committed = self.commit_results(evaluation).await;
        for (_, key) in timers.iter().enumerate().filter(|(index, _)| !is_committed || failed.contains(index)) {
            state.postpone(key, self.topics.now_ms() + RETRY_DELAY_MS);
        }
    }
}

/// Represents a timer as an empty message that enters the route at its processor.
pub(super) fn timer_event(
    index: usize,
    route: &Arc<SubscriptionRoute>,
    (step, source): &StateKey,
    time_ms: i64,
) -> RoutedMessage {
    let message = Message {
        tenant: route.topic.tenant.clone(),
        api: ApiName::new("", 0),
        action: Action::Create,
        source: source.clone(),
        kind: None,
        time: "".into(),
        body: Bytes::new(),
        record: Some(RecordRef { id: RecordRef::TIMER_ID, time_ms }),
    };
    let routed = RoutedMessage::new(index, Arc::new(message), route.clone(), "".into());
    RoutedMessage { wake_step: Some(*step), step: route.filters.len(), ..routed }
}
