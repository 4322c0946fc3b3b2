//! Publishes the `$SYS/` topics: a tenant's statistics, and the states of its bridges.
//!
//! They act like retained messages, but exist only in memory, and have QoS 0, so that no offline session queues them.
//! The statistics are sampled only while a connected client subscribes.

use std::ops::Bound;
use std::sync::Arc;

use tidegate_base::message::Tenant;
use tidegate_server::mqtt::codec::SubscriptionOptions;
use tidegate_server::mqtt::message::{ApplicationMessage, DeliveryOptions};
use tidegate_server::mqtt::topics::{SYS_PREFIX, filters_overlap};

use super::BrokerState;
use super::own_messages::NO_SESSION;
use crate::session_state::SessionState;
use crate::topics::statistics::StatisticsSample;
use crate::topics::subscriptions::{Receiver, SessionId};

/// The default of Mosquitto's `sys_interval`.
const INTERVAL_MS: i64 = 10_000;
/// A sample visits all sessions of the tenant, so subscriptions that are close together share one.
const MIN_SAMPLE_INTERVAL_MS: i64 = 1_000;

impl BrokerState {
    /// Publishes the statistics that have changed, for the tenants in which a connected client subscribes.
    pub(crate) fn publish_statistics(&mut self, now_ms: i64) {
        let is_watched = |tenant: &&Tenant| self.sessions_of(tenant).any(|(_, session)| is_watching(session));
        let watched: Vec<Tenant> = self.tenants.keys().filter(is_watched).cloned().collect();
        self.next_statistics_ms = if watched.is_empty() { i64::MAX } else { now_ms + INTERVAL_MS };
        for tenant in watched {
            self.update_statistics(&tenant, now_ms);
        }
    }

    /// Starts the timer, if the session needs it.
    pub(super) fn schedule_statistics(&mut self, id: SessionId, now_ms: i64) {
        if self.next_statistics_ms == i64::MAX && self.sessions.get(&id).is_some_and(|session| is_watching(session)) {
            self.next_statistics_ms = now_ms + INTERVAL_MS;
            self.writes.wakeup.notify_one();
        }
    }

    pub(super) fn update_statistics(&mut self, name: &Tenant, now_ms: i64) {
        let uptime_ms = self.wall_clock.monotonic_ms();
        let Some(tenant) = self.tenants.get(name) else { return };
        if tenant.counters.sampled_ms.is_some_and(|sampled_ms| uptime_ms - sampled_ms < MIN_SAMPLE_INTERVAL_MS) {
            return;
        }
        let mut sample = StatisticsSample {
            uptime_ms,
            retained: tenant.retained.count(),
            stored_bytes: tenant.retained.bytes(),
            dropped: self.drops.of_tenant(name).iter().map(|drops| drops.count).sum(),
            ..StatisticsSample::default()
        };
        for (_, session) in self.sessions_of(name) {
            sample.connected += usize::from(session.connection.is_some());
            sample.offline += usize::from(session.connection.is_none());
            sample.subscriptions += session.subscriptions.len();
            sample.queued += session.queue.waiting_count();
            sample.stored_bytes += session.queue.waiting_bytes();
        }
        let Some(tenant) = self.tenants.get_mut(name) else { return };
        for (topic, payload) in tenant.counters.report(&sample) {
            self.set_system_topic(name, &format!("{SYS_PREFIX}broker/{topic}"), &payload, now_ms);
        }
    }

    /// Keeps the payload for later subscriptions, and publishes it if it has changed.
    pub(crate) fn set_system_topic(&mut self, tenant: &Tenant, topic: &str, payload: &str, now_ms: i64) {
        let Some(tenant) = self.tenants.get_mut(tenant) else { return };
        let previous = tenant.system_topics.insert(topic.to_owned(), payload.to_owned());
        if previous.as_deref() == Some(payload) {
            return;
        }
        let message = system_message(topic, payload, now_ms);
        let availability = |id| self.sessions.get(&id)?.availability(topic);
        let (receivers, _) = tenant.subscriptions.receivers_of(&message, NO_SESSION, availability);
        let entry_bytes = receivers.iter().map(|receiver| self.enqueue(&message, receiver, None)).sum();
        self.charge_entries(&message, entry_bytes);
    }

    /// Queues the current payloads for a new subscription.
    pub(super) fn send_system_topics(
        &mut self,
        id: SessionId,
        filter: &str,
        SubscriptionOptions { identifier, .. }: SubscriptionOptions,
        now_ms: i64,
    ) {
        let Some(session) = self.sessions.get(&id) else { return };
        let Some(tenant) = self.tenants.get(&session.tenant) else { return };
        let topics = tenant.system_topics.iter();
        let wanted = topics.filter(|(topic, _)| filters_overlap(filter, topic) && session.access.may_receive(topic));
        let messages: Vec<_> = wanted.map(|(topic, payload)| system_message(topic, payload, now_ms)).collect();
        let subscription_ids = identifier.as_slice().into();
        let options = DeliveryOptions { retain: true, subscription_ids, ..DeliveryOptions::default() };
        let receiver = Receiver { session: id, options, is_durable: false, gap: 0 };
        for message in messages {
            let entry_bytes = self.enqueue(&message, &receiver, None);
            self.charge_entries(&message, entry_bytes);
        }
    }
}

fn is_watching(session: &SessionState) -> bool {
    let mut filters = session.subscriptions.range::<str, _>((Bound::Included(SYS_PREFIX), Bound::Unbounded));
    session.connection.is_some() && filters.next().is_some_and(|(filter, _)| filter.starts_with(SYS_PREFIX))
}

fn system_message(topic: &str, payload: &str, time_ms: i64) -> Arc<ApplicationMessage> {
    let topic = topic.to_owned();
    Arc::new(ApplicationMessage { topic, payload: payload.into(), retain: true, time_ms, ..Default::default() })
}
