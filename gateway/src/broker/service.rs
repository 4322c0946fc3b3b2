//! Starts the broker, and runs its commits and timers.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use sqlx::SqlitePool;
use tokio::time::{Instant, timeout_at};

use super::commit::Commit;
use super::durable_subscribers::DurableSubscriber;
use super::recent::RecentLimits;
use super::state::BrokerState;
use super::stored::reading::load;
use crate::base::message::Tenant;
use crate::base::supervisor::supervised;
use crate::engine::backlog::TopicRegistry;
use crate::engine::writer::Writer;
use crate::http::shared_state::SharedState;
use crate::store::StoreError;

/// The broker for the ordinary topics of all tenants.
pub struct Broker {
    pub(super) state: Mutex<BrokerState>,
    pub(super) store: SqlitePool,
    pub(super) writer: Writer,
    /// Provides backlog time, which continues across restarts and ignores jumps of the system clock.
    pub(super) clock: TopicRegistry,
}

impl Broker {
    /// Loads the stored state and starts the commit task.
    ///
    /// # Errors
    /// Fails if the database cannot be read.
    pub async fn start(shared: &SharedState) -> Result<Arc<Self>, StoreError> {
        let (store, writer, clock) = (shared.store.clone(), shared.writer.clone(), shared.topics.clone());
        let config = &shared.config;
        let recent_limits = config.console.enabled.then(|| RecentLimits::for_profile(config.limits.profile));
        let mut state = BrokerState::new(config.mqtt.clone(), recent_limits, shared.auth.clone());
        let last_message_id = load(&store, &mut state, clock.now_ms()).await?;
        state.writes.schedule();
        let broker = Arc::new(Self { state: Mutex::new(state), store, writer, clock });
        let commits = shared.stopping.clone().run_until_cancelled_owned(broker.clone().run(last_message_id));
        tokio::spawn(supervised("MQTT broker", commits));
        Ok(broker)
    }

    /// Writes all pending changes. Call it at shutdown, after the connections have ended.
    pub async fn flush(&self) {
        let flushed = self.state.lock().writes.flush(None);
        if let Err(error) = flushed.await {
            tracing::warn!(%error, "cannot store the last changes of the MQTT broker");
        }
    }

    /// Subscribes to a valid filter for ordinary topics.
    pub fn add_subscriber(&self, tenant: &Tenant, filter: &str, subscriber: Arc<dyn DurableSubscriber>) {
        let mut state = self.state.lock();
        let subscribers = &mut state.tenants.entry(tenant.clone()).or_default().durable_subscribers;
        subscribers.entry(filter).get_or_insert_default().push(subscriber);
    }

    /// Moves a subscriber to another filter, or removes it. No message finds it under both filters or under neither.
    pub fn move_subscriber(
        &self,
        tenant: &Tenant,
        from: &str,
        to: Option<&str>,
        subscriber: &Arc<dyn DurableSubscriber>,
    ) {
        let mut state = self.state.lock();
        let Some(tenant) = state.tenants.get_mut(tenant) else { return };
        tenant.durable_subscribers.update(from, |slot| {
            slot.take_if(|subscribers| {
                subscribers.retain(|other| !Arc::ptr_eq(other, subscriber));
                subscribers.is_empty()
            });
        });
        if let Some(filter) = to {
            tenant.durable_subscribers.entry(filter).get_or_insert_default().push(subscriber.clone());
        }
    }

    pub(super) fn now_ms(&self) -> i64 {
        self.clock.now_ms()
    }

    async fn run(self: Arc<Self>, mut last_message_id: i64) {
        let wakeup = self.state.lock().writes.wakeup.clone();
        loop {
            match self.next_commit() {
                Ok(mut commit) => {
                    let outcome = commit.write(&self.writer, last_message_id).await;
                    commit.finish(&mut self.state.lock(), &outcome, &mut last_message_id);
                    // A commit without statements never waits.
                    tokio::task::consume_budget().await;
                }
                Err(deadline) => drop(timeout_at(deadline, wakeup.notified()).await),
            }
        }
    }

    /// Runs the timers, and returns the next commit, or else the time at which to try again.
    fn next_commit(&self) -> Result<Commit, Instant> {
        let (now_ms, mut state) = (self.now_ms(), self.state.lock());
        if state.next_expiry_ms <= now_ms {
            state.expire(now_ms);
        }
        Commit::collect(&mut state).ok_or_else(|| {
            let next_expiry = Instant::now() + Duration::from_millis(state.next_expiry_ms.abs_diff(now_ms));
            state.writes.due_at.map_or(next_expiry, |due_at| due_at.min(next_expiry))
        })
    }
}
