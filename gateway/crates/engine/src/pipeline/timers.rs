//! Wakes the processors whose timers are due, and drops expired keys. Runs between a tenant's batches, so it never overlaps with a release.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tidegate_base::message::{Action, ApiName, Message, RecordRef, Tenant};
use tokio::time::Instant;

use super::evaluation::{Evaluation, Transactions};
use super::overtaking::mark_overtaken_in_batch;
use super::{PipelineState, RouteOutcome, RoutedMessage};
use crate::backlog::{MissedTopics, TopicMessage};
use crate::consumer::slot_of;
use crate::plugin_state::StateKey;
use crate::routing_table::SubscriptionRoute;
use crate::subscription_state::SubscriptionState;
use crate::writer::Change;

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

    /// Runs due timers, up to each subscription's limit. Returns the earliest time for the next run.
    pub(super) async fn run_timers(&self, tenant: &Tenant) -> Instant {
        let per_second = self.limits.wakeups_per_second;
        let per_tick = per_second.div_ceil(Duration::from_secs(1).div_duration_f32(MIN_TICK).round() as u32);
        for (route, state) in self.routes.states(tenant) {
            let now_ms = self.topics.now_ms();
            if self.topics.get(&route.topic).is_some_and(|topic| topic.has_blocked_slots()) {
                state.keep_expired_keys(now_ms, now_ms + KEY_DELAY_MS, self.limits.state);
            }
            let due = state.take_due(now_ms, per_tick as usize);
            if !due.is_empty() {
                self.wake_sources(&route, &state, due).await;
            }
        }
        Instant::now() + Duration::from_secs(1) * per_tick / per_second
    }

    async fn wake_sources(&self, route: &Arc<SubscriptionRoute>, state: &SubscriptionState, due: Vec<StateKey>) {
        // A source's held messages come before its timer, and appear in memory only once they are committed.
        self.writer.wait_until_written().await;
        let topic = self.topics.get(&route.topic);
        let (mut ready, mut sources) = (Vec::new(), HashSet::new());
        for key in due {
            let is_held = topic.as_ref().is_some_and(|topic| topic.has_held_messages(slot_of(&key.1)));
            if is_held || !route.has_processor_at(key.0) {
                state.postpone(&key, self.topics.now_ms() + RETRY_DELAY_MS);
            } else if sources.insert(key.1.clone()) {
                // A second timer of the source waits, because the first one's messages may change it.
                ready.push(key);
            }
        }
        let failed = self.wake_and_commit(route, state, &ready).await;
        for (_, key) in ready.iter().enumerate().filter(|(index, _)| failed.as_ref().is_none_or(|f| f.contains(index)))
        {
            state.postpone(key, self.topics.now_ms() + RETRY_DELAY_MS);
        }
    }

    /// Returns the indexes of the timers on which a plugin failed, or `None` if the commit failed.
    async fn wake_and_commit(
        &self,
        route: &Arc<SubscriptionRoute>,
        state: &SubscriptionState,
        timers: &[StateKey],
    ) -> Option<HashSet<usize>> {
        // After a restart a timer can be hours late, but a refill fires it when it is due.
        let due_ms = |key| self.topics.to_wall_ms(state.due_ms(key).unwrap_or_else(|| self.topics.now_ms()));
        let routed =
            timers.iter().enumerate().map(|(index, key)| timer_event(index, route, key, due_ms(key))).collect();
        let mut evaluation = Evaluation::new(routed, Transactions::single());
        self.run_transforms(&mut evaluation).await;
        mark_overtaken_in_batch(&mut evaluation.routed);
        let missed = Some(MissedTopics::default());
        let mut failed = HashSet::new();
        let mut messages = Vec::new();
        for routed in &evaluation.routed {
            if routed.outcome == RouteOutcome::Held {
                failed.insert(routed.request_index);
                continue;
            }
            let message = self.build_topic_message(routed, &evaluation.remembered, &mut None).ok()?;
            messages.extend(message.map(|message| TopicMessage { missed: missed.clone(), ..message }));
        }
        let states = evaluation.transactions.take(0);
        // The writer has logged any error.
        self.writer.commit(Change { messages, states, ..Change::default() }).await.ok()?;
        Some(failed)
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
