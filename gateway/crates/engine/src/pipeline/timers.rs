//! Wakes the processors whose timers are due. Runs between a tenant's batches, so it never overlaps with a release.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tidegate_base::message::{Action, ApiName, Message, Tenant};
use tokio::time::Instant;

use super::{PipelineState, RouteOutcome, RoutedMessage};
use crate::backlog::{MissedTopics, TopicMessage};
use crate::consumer::slot_of;
use crate::plugin_state::{StateKey, StateTable};
use crate::routing_table::SubscriptionRoute;
use crate::writer::{Change, WriteError};

/// Timers that are due within this time share a commit.
const MIN_TICK: Duration = Duration::from_millis(100);
/// How long a timer waits after a fault, or while its plugin is loading or its source has held messages.
const RETRY_DELAY_MS: i64 = 2_000;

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
        for (route, table) in self.routes.state_tables(tenant) {
            let now_ms = self.topics.now_ms();
            let due: Vec<StateKey> = {
                let table = table.lock();
                let due = table.timers().take_while(|(due_ms, _)| *due_ms <= now_ms);
                due.take(per_tick as usize).map(|(_, key)| key.clone()).collect()
            };
            if !due.is_empty() {
                self.wake_sources(&route, &table, due).await;
            }
        }
        Instant::now() + Duration::from_secs(1) * per_tick / per_second
    }

    async fn wake_sources(&self, route: &Arc<SubscriptionRoute>, table: &Mutex<StateTable>, due: Vec<StateKey>) {
        // A source's held messages come before its timer, and appear in memory only once they are committed.
        self.writer.wait_until_written().await;
        let topic = self.topics.get(&route.topic);
        let (mut ready, mut sources) = (Vec::new(), HashSet::new());
        for key in due {
            let is_held = topic.as_ref().is_some_and(|topic| topic.has_held_messages(slot_of(&key.1)));
            if is_held || !route.has_processor_at(key.0) {
                table.lock().postpone(&key, self.topics.now_ms() + RETRY_DELAY_MS);
            } else if sources.insert(key.1.clone()) {
                // A second timer of the source waits, because the first one's messages may change it.
                ready.push(key);
            }
        }
        let failed = self.wake_and_commit(route, &ready).await;
        for (_, key) in ready.iter().enumerate().filter(|(index, _)| failed.as_ref().is_none_or(|f| f.contains(index)))
        {
            table.lock().postpone(key, self.topics.now_ms() + RETRY_DELAY_MS);
        }
    }

    /// Returns the indexes of the timers on which a plugin failed, or `None` if the commit failed.
    async fn wake_and_commit(&self, route: &Arc<SubscriptionRoute>, timers: &[StateKey]) -> Option<HashSet<usize>> {
        let mut routed = timers.iter().enumerate().map(|(index, key)| timer_event(index, route, key)).collect();
        let updates = self.run_transforms_and_processors(&mut routed).await;
        let held = routed.iter().filter(|routed| routed.outcome == RouteOutcome::Held);
        let failed: HashSet<usize> = held.map(|routed| routed.request_index).collect();
        let (statements, prepared) = updates.prepare(|index| !failed.contains(&index));
        let (missed, mut messages) = (Some(MissedTopics::default()), Vec::new());
        for routed in routed.iter().filter(|routed| !failed.contains(&routed.request_index)) {
            let message = self.build_topic_message(routed, &mut None).ok()?;
            messages.extend(message.map(|message| TopicMessage { missed: missed.clone(), ..message }));
        }
        match self.writer.commit(Change { statements, messages, ..Change::default() }).await {
            Ok(()) | Err(WriteError::Rejected(_)) => prepared.apply(),
            // The writer has logged the error.
            Err(_) => return None,
        }
        Some(failed)
    }
}

/// Represents a timer as an empty message that enters the route at its processor.
fn timer_event(index: usize, route: &Arc<SubscriptionRoute>, (step, source): &StateKey) -> RoutedMessage {
    let message = Message {
        tenant: route.topic.tenant.clone(),
        api: ApiName::new("", 0),
        action: Action::Create,
        source: source.clone(),
        kind: None,
        time: "".into(),
        body: Bytes::new(),
    };
    RoutedMessage { wake_step: Some(*step), ..RoutedMessage::new(index, Arc::new(message), route.clone(), "".into()) }
}
