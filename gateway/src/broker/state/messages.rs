//! Moves messages from publishers to the queues of sessions, and from there to their connections.

use std::sync::{Arc, LazyLock};

use super::{BrokerState, session_removed};
use crate::base::message::Tenant;
use crate::base::telemetry::{LogThrottle, RefusalReason, RefusedPublication};
use crate::broker::drops::DropReason;
use crate::broker::durable_subscribers::{DurableSubscriber, Publisher};
use crate::broker::pending_writes::{QueuedWrite, RoutedMessage};
use crate::broker::queue::{QueuedMessage, StoredMessage};
use crate::broker::subscriptions::SessionId;
use crate::mqtt::codec::{AckType, PacketAck, Reason, ReasonCode};
use crate::mqtt::message::ApplicationMessage;
use crate::mqtt::session::SessionEvent;
use crate::mqtt::topics::check_name;

static REFUSAL_LOG_THROTTLE: LazyLock<LogThrottle> = LazyLock::new(|| LogThrottle::new(5));

impl BrokerState {
    /// Checks a publication, updates the retained message, and chooses the receivers. Refusals are counted and logged.
    pub(in crate::broker) fn route_publication(
        &mut self,
        id: SessionId,
        message: ApplicationMessage,
    ) -> Result<RoutedMessage, Reason> {
        let session = self.sessions.get(&id).ok_or_else(session_removed)?;
        let publisher = Publisher { user: session.user.clone(), client_id: session.client_id.clone() };
        let recent_limits = self.recent_limits.map(|limits| limits.share(self.tenants.len()));
        let tenant = self.tenants.get_mut(&session.tenant).ok_or_else(session_removed)?;
        let mut durable_subscribers: Vec<Arc<dyn DurableSubscriber>> = Vec::new();
        let refusal = if let Err(error) = check_name(&message.topic) {
            Some((RefusalReason::UnknownTopic, ReasonCode::TopicNameInvalid, format!("the topic is invalid: {error}")))
        } else if !session.access.may_publish(&message.topic) {
            let command = format!("tidegate mqtt allow {} --publish FILTER", session.user);
            let text = format!("the user may not publish to this topic; allow it with: {command}");
            Some((RefusalReason::Forbidden, ReasonCode::NotAuthorized, text))
        } else if message.retain && !tenant.retained.has_capacity_for(&message, self.config.retained_bytes) {
            let text = "the retained messages have reached mqtt.retained_bytes; delete some, or raise the limit";
            Some((RefusalReason::LatestFull, ReasonCode::QuotaExceeded, text.to_owned()))
        } else {
            tenant
                .durable_subscribers
                .for_each_match(&message.topic, &mut |found| durable_subscribers.extend_from_slice(found));
            let text = durable_subscribers.iter().find_map(|subscriber| subscriber.refusal(&message, &publisher));
            text.map(|text| (RefusalReason::TopicFull, ReasonCode::QuotaExceeded, text))
        };
        if let Some((reason, code, text)) = refusal {
            report_refusal(&session.tenant, &session.client_id, &message, reason, &text);
            return Err(Reason::new(code, text));
        }
        self.counters.received.increment(1);
        tenant.published += 1;
        let message = Arc::new(message);
        if message.retain {
            tenant.retained.put(&message);
            self.writes.mark_retained(&session.tenant, message.topic.clone());
        }
        let availability = |id| self.sessions.get(&id)?.availability(&message.topic);
        let receivers = tenant.subscriptions.receivers_of(&message, id, availability);
        if let Some(limits) = recent_limits {
            tenant.recent.record(&message, &session.client_id, limits);
            // A tenant's first message makes the shares of the others smaller.
            if tenant.recent.sequence() == 1 {
                self.tenants.values_mut().for_each(|tenant| tenant.recent.trim(limits));
            }
        }
        let tenant = session.tenant.clone();
        Ok(RoutedMessage { tenant, message, receivers, durable_subscribers, publisher, qos_2_id: None })
    }

    /// Counts a publication whose payload was discarded, and returns the reason for the client.
    pub(in crate::broker) fn refuse_oversized(&self, publisher: SessionId, message: &ApplicationMessage) -> Reason {
        let text = format!("the payload is larger than {} bytes (mqtt.payload_bytes)", self.config.payload_bytes);
        if let Some(session) = self.sessions.get(&publisher) {
            report_refusal(&session.tenant, &session.client_id, message, RefusalReason::TooLarge, &text);
        }
        Reason::new(ReasonCode::QuotaExceeded, text)
    }

    /// The will is queued even if it needs no commit, so that it follows the client's other publications.
    pub(super) fn publish_will(&mut self, publisher: SessionId, will: ApplicationMessage, now_ms: i64) {
        if let Ok(routed) = self.route_publication(publisher, ApplicationMessage { time_ms: now_ms, ..will }) {
            self.writes.push(QueuedWrite::Will(routed));
        }
    }

    /// Adds a message to the queues of its receivers. `stored` is its row, if it has one.
    pub(in crate::broker) fn deliver(&mut self, routed: RoutedMessage, stored: Option<&Arc<StoredMessage>>) {
        for receiver in routed.receivers {
            // During the commit, the session may have ended or gone offline.
            let Some(session) = self.sessions.get_mut(&receiver.session) else { continue };
            if session.connection.is_none() && receiver.options.qos == 0 {
                continue;
            }
            let (cached, stored) = (Some(routed.message.clone()), stored.filter(|_| receiver.is_durable).cloned());
            session
                .queue
                .push(QueuedMessage { cached, stored, options: receiver.options }, session.connection.is_some());
            let dropped = session.queue.drop_excess(self.config.queue_bytes);
            session.count_drops(&mut self.drops, DropReason::QueueFull, dropped);
            self.writes.mark_progress(receiver.session, session);
            if let Some(connection) = &session.connection {
                connection.signals.waker.wake();
            }
        }
    }

    pub(super) fn queue_cutoff_ms(&self, now_ms: i64) -> i64 {
        now_ms - i64::from(self.config.queue_seconds) * 1_000
    }

    /// Whether [`BrokerState::send`] would make progress.
    pub(in crate::broker) fn can_send(&self, id: SessionId, quota: usize) -> bool {
        let session = self.sessions.get(&id);
        session.is_some_and(|session| {
            session.needs_retained_scan() || session.queue.can_send(session.window(quota, &self.config))
        })
    }

    /// Appends a session's next packets to `events`. Returns how many messages now count towards the client's receive
    /// maximum.
    pub(in crate::broker) fn send(
        &mut self,
        id: SessionId,
        quota: usize,
        now_ms: i64,
        events: &mut Vec<SessionEvent>,
    ) -> usize {
        let (cutoff_ms, first_event) = (self.queue_cutoff_ms(now_ms), events.len());
        let Some(session) = self.sessions.get_mut(&id) else { return 0 };
        if session.needs_retained_scan()
            && let Some(tenant) = self.tenants.get(&session.tenant)
        {
            session.scan_retained(&tenant.retained, now_ms);
        }
        let window = session.window(quota, &self.config);
        let too_old = session.queue.drop_older_than(cutoff_ms);
        let (mut expired, mut forbidden, may_resend) = (0, 0, session.is_persistent());
        let admit = |message: &ApplicationMessage| {
            let (is_expired, is_allowed) = (message.is_expired(now_ms), session.access.may_receive(&message.topic));
            expired += usize::from(is_expired && is_allowed);
            forbidden += usize::from(!is_allowed);
            is_allowed && !is_expired
        };
        session.queue.send(window, may_resend, now_ms, admit, events);
        session.count_drops(&mut self.drops, DropReason::QueueAge, too_old);
        session.count_drops(&mut self.drops, DropReason::MessageExpired, expired);
        session.count_drops(&mut self.drops, DropReason::Forbidden, forbidden);
        self.writes.mark_progress(id, session);
        let deliveries = events[first_event..].iter().filter(|event| matches!(event, SessionEvent::Delivery(_)));
        self.counters.sent.increment(deliveries.count() as u64);
        session.queue.used_quota()
    }

    /// Applies a client's acknowledgements. Returns the packet ids of the PUBRECs that matched no message, and how many
    /// messages now count towards the client's receive maximum.
    pub(in crate::broker) fn acknowledge(
        &mut self,
        id: SessionId,
        acks: &[PacketAck],
    ) -> Result<(Vec<u16>, usize), Reason> {
        let Some(session) = self.sessions.get_mut(&id) else { return Ok((Vec::new(), 0)) };
        let mut unknown = Vec::new();
        let applied = acks.iter().try_for_each(|ack| {
            let is_known = session.queue.acknowledge(*ack)?;
            unknown.extend((!is_known && ack.kind == AckType::PubRec && !ack.is_error).then_some(ack.packet_id));
            Ok(())
        });
        self.writes.mark_progress(id, session);
        applied.map(|()| (unknown, session.queue.used_quota()))
    }

    pub(in crate::broker) fn count_drops(&mut self, id: SessionId, reason: DropReason, count: usize) {
        if let Some(session) = self.sessions.get_mut(&id) {
            session.count_drops(&mut self.drops, reason, count);
        }
    }
}

fn report_refusal(tenant: &Tenant, client: &str, message: &ApplicationMessage, reason: RefusalReason, text: &str) {
    let (topic, payload) = (&*message.topic, &*message.payload);
    RefusedPublication { reason, tenant: Some(tenant), client, topic, payload, explanation: text }.record(1);
    if let Some(suppressed) = REFUSAL_LOG_THROTTLE.try_pass(std::time::Instant::now()) {
        let topic = &topic[..topic.floor_char_boundary(256)];
        tracing::warn!(topic, reason = text, suppressed, "an MQTT publication was refused");
    }
}
