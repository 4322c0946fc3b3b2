//! Starts and stops the broker, and serves the subscribers and publishers inside the gateway.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use sqlx::SqlitePool;
use tidegate_base::message::Tenant;
use tidegate_base::process::supervisor::supervised;
use tidegate_engine::backlog::TopicRegistry;
use tidegate_engine::writer::Writer;
use tidegate_server::access::{Principal, Role};
use tidegate_server::http::shared_state::SharedState;
use tidegate_server::mqtt::message::ApplicationMessage;
use tidegate_server::mqtt::transmission::{Outbound, Transmission};
use tidegate_store::StoreError;
use tokio::sync::mpsc;

use super::commit::task::CommitTask;
use super::durable_subscribers::DurableSubscriber;
use super::limits::budgets::DiskBudget;
use super::permissions::acl::Grant;
use super::permissions::reserved_topics::{check_ordinary_topic, is_reserved};
use super::state::BrokerState;
use super::stored::loading::load;
use super::topics::recent::RecentLimits;
use super::topics::subscriptions::SessionId;

/// How many of the retained messages that were lost at shutdown are named in the log.
const MAX_LOGGED_TOPICS: usize = 10;

/// The broker for the ordinary topics of all tenants.
pub struct Broker {
    pub(super) state: Arc<Mutex<BrokerState>>,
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
    pub fn start(shared: &SharedState) -> BoxFuture<'_, Result<Arc<Self>, StoreError>> {
        Box::pin(async move {
            let store = shared.store.clone();
            let writer = shared.writer.clone();
            let clock = shared.topics.clone();
            let config = &shared.config;
            let recent_limits = config.console.enabled.then(|| RecentLimits::for_profile(config.limits.profile));
            let disk = DiskBudget::new(config.store.max_bytes, config.retention.when_full);
            let (ended_sender, ended_sessions) = mpsc::unbounded_channel();
            let mut state = BrokerState::new(shared, disk, recent_limits, ended_sender);
            load(&store, &mut state, clock.now_ms()).await?;
            state.writes.schedule();
            let state = Arc::new(Mutex::new(state));
            state.lock().this = Arc::downgrade(&state);
            let task = CommitTask::new(state.clone(), store.clone(), writer.clone(), clock.clone());
            tokio::spawn(supervised("MQTT broker", shared.stopping.clone().run_until_cancelled_owned(task.run())));
            let broker = Arc::new(Self { state, store, writer, clock });
            let task = broker.clone().run_reassignments(ended_sessions);
            tokio::spawn(supervised(
                "MQTT shared subscriptions",
                shared.stopping.clone().run_until_cancelled_owned(task),
            ));
            Ok(broker)
        })
    }

    /// Publishes the wills that a crash has left, and starts the timers. Call it once the inputs have subscribed, and
    /// before clients can connect.
    pub fn publish_due_wills(&self) {
        let mut state = self.state.lock();
        state.expire(self.now_ms());
        // Nobody waits for this. It removes the wills from the disk in the commit that publishes them.
        drop(state.writes.flush(None));
    }

    /// Writes all pending changes. Call it at shutdown, after the connections have ended.
    pub async fn flush(&self) {
        self.state.lock().writes.is_closing = true;
        // A failed attempt shows that the store is full, so the second one can use its reserve.
        for is_last_attempt in [false, true] {
            let flushed = self.state.lock().writes.flush(None);
            if let Err(error) = flushed.await
                && is_last_attempt
            {
                tracing::warn!(%error, "cannot store the last changes of the MQTT broker");
            }
        }
        let state = self.state.lock();
        let lost = &state.writes.dirty.retained;
        if !lost.is_empty() {
            let topics: Vec<_> = lost.iter().take(MAX_LOGGED_TOPICS).map(|(_, topic)| topic).collect();
            tracing::error!(
                count = lost.len(),
                ?topics,
                "retained MQTT messages could not be stored and are lost; free disk space, or raise store.max_bytes"
            );
        }
    }

    /// The disk space of the messages in the queues of all sessions, including those whose commit may be running.
    pub fn queued_disk_bytes(&self) -> u64 {
        let state = self.state.lock();
        // A row can take up to twice its size.
        state.disk.used() + 2 * state.writes.message_bytes as u64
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

    /// Queues a message of the gateway for its subscribers, without waiting for the disk. Fails if it has none.
    pub fn publish(&self, tenant: &Tenant, message: &Outbound) -> Result<Transmission, String> {
        self.publish_to(tenant, message, &|_| true)
    }

    /// The connected sessions that would receive a message on this topic.
    pub fn connected_subscribers(&self, tenant: &Tenant, topic: &str) -> Vec<SessionId> {
        self.state.lock().connected_subscribers(tenant, topic)
    }

    /// Like [`Broker::publish`], for only some of the subscribers.
    pub fn publish_to(
        &self,
        tenant: &Tenant,
        message: &Outbound,
        is_addressed: &dyn Fn(SessionId) -> bool,
    ) -> Result<Transmission, String> {
        let topic = &message.topic;
        check_ordinary_topic(topic)?;
        let now_ms = self.now_ms();
        let (ticket, receivers, has_direct_receiver) =
            self.state.lock().publish_own(tenant, message, false, is_addressed, now_ms);
        if receivers.is_empty() {
            return Err(format!("no client subscribes to '{topic}'"));
        }
        let state = self.state.clone();
        let mut transmission = Transmission::new(&ticket, move |ticket| state.lock().withdraw_own(ticket, &receivers));
        transmission.has_direct_receiver = has_direct_receiver;
        Ok(transmission)
    }

    /// Like [`Broker::publish`], and retains the message. That counts as its delivery, unless a device subscribes.
    ///
    /// With `awaits_disk`, the transmission is not settled before the message is stored. Otherwise a power cut could
    /// bring back the message that it has replaced.
    pub fn publish_retained(
        &self,
        tenant: &Tenant,
        message: &Outbound,
        awaits_disk: bool,
    ) -> Result<Transmission, String> {
        let retained = self.retained_message(&message.topic, &message.payload, 1)?;
        let mut state = self.state.lock();
        if let Err(reason) = state.retain_own(tenant, &retained) {
            // The topic's previous message would undo this one whenever the device subscribes again.
            let deletion = Arc::new(ApplicationMessage { topic: message.topic.clone(), ..Default::default() });
            if state.retained_message(tenant, &message.topic).is_some() && state.retain_own(tenant, &deletion).is_ok() {
                state.writes.mark_retained(tenant, message.topic.clone());
            }
            drop(state);
            // A connected device must get its safe state, even if nothing more can be retained.
            return self.publish(tenant, message).map_err(|_| reason);
        }
        state.writes.mark_retained(tenant, message.topic.clone());
        let (ticket, receivers, has_direct_receiver) =
            state.publish_own(tenant, message, true, &|_| true, retained.time_ms);
        let flushed = awaits_disk.then(|| state.writes.flush(None));
        drop(state);
        let state = self.state.clone();
        let mut transmission = Transmission::new(&ticket, move |ticket| state.lock().withdraw_own(ticket, &receivers));
        transmission.has_direct_receiver = has_direct_receiver;
        ticket.record_sending();
        let receipt = (!has_direct_receiver).then(|| ticket.receipt());
        tokio::spawn(async move {
            if let Some(flushed) = flushed {
                // The broker repeats a write that fails.
                let _ = flushed.await;
            }
            if let Some(receipt) = receipt {
                receipt.confirm();
            }
            drop(ticket);
        });
        Ok(transmission)
    }

    /// Publishes a message that is retained only in memory. An empty payload deletes it. Inputs do not receive it.
    pub fn publish_state(&self, tenant: &Tenant, topic: &str, payload: &str) -> Result<(), String> {
        let message = self.retained_message(topic, payload.as_bytes(), 0)?;
        self.state.lock().publish_state(tenant, &message)
    }

    fn retained_message(&self, topic: &str, payload: &[u8], qos: u32) -> Result<Arc<ApplicationMessage>, String> {
        check_ordinary_topic(topic)?;
        let (topic, payload) = (topic.to_owned(), payload.to_vec());
        Ok(Arc::new(ApplicationMessage {
            topic,
            payload,
            qos,
            retain: true,
            time_ms: self.now_ms(),
            ..Default::default()
        }))
    }

    /// Checks that a user may have the gateway publish to a topic, or to all topics of a filter.
    pub fn check_publish_right(&self, principal: &Principal, filter: &str) -> Result<(), String> {
        let Principal { tenant, user, .. } = principal;
        if is_reserved(filter) {
            return Err(format!("'{filter}' is reserved for one of the gateway's APIs; use an ordinary topic"));
        }
        if principal.allows(Role::TidegateMqttAdmin) {
            return Ok(());
        }
        let access = self.state.lock().access_without_client(tenant, user);
        if access.may_publish(filter) {
            return Ok(());
        }
        Err(format!("the user may not publish to '{filter}'; {}", access.advice(user, Grant::Write, filter)))
    }

    pub(super) fn now_ms(&self) -> i64 {
        self.clock.now_ms()
    }
}
