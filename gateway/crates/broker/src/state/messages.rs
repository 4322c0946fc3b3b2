//! Moves messages from publishers to the queues of sessions, and from there to their connections.

use std::sync::{Arc, LazyLock};

use tidegate_base::message::Tenant;
use tidegate_base::telemetry::{LogThrottle, RefusalReason, RefusedPublication};
use tidegate_server::mqtt::codec::{AckType, PacketAck, Reason, ReasonCode};
use tidegate_server::mqtt::message::ApplicationMessage;
use tidegate_server::mqtt::session::SessionEvent;
use tidegate_server::mqtt::topics::check_name;
use tokio::time::Instant;

use super::{BrokerState, session_removed};
use crate::commit::pending_writes::{Confirmations, RoutedMessage};
use crate::commit::released_rows::StoredMessage;
use crate::durable_subscribers::{Publisher, Reception};
use crate::limits::drops::DropReason;
use crate::permissions::acl::Grant;
use crate::queue::{AckEffect, ENTRY_MEMORY_BYTES, RowOutcome, SessionQueue, message_memory_bytes};
use crate::session_state::SessionState;
use crate::topics::retained::{RetainedGrowth, RetainedMessage, RetainedOrigin};
use crate::topics::subscriptions::{Receiver, SessionId};
use crate::wakeups::Wakeups;

/// Replaces `mqtt.in_flight` while the memory for sessions is nearly overdrawn.
const MIN_IN_FLIGHT: usize = 4;

static REFUSAL_LOG_THROTTLE: LazyLock<LogThrottle> = LazyLock::new(|| LogThrottle::new(5));

impl BrokerState {
    /// Checks a publication, updates the retained message, and chooses the receivers. Refusals are counted and logged.
    pub(crate) fn route_publication(
        &mut self,
        id: SessionId,
        message: ApplicationMessage,
        reception: Reception,
    ) -> Result<RoutedMessage, Reason> {
        let session = self.sessions.get(&id).ok_or_else(session_removed)?;
        if let Err(error) = check_name(&message.topic) {
            let reason = Reason::new(ReasonCode::TopicNameInvalid, format!("the topic is invalid: {error}"));
            return Err(self.refuse(id, &message, RefusalReason::UnknownTopic, reason));
        }
        if !session.access.may_publish(&message.topic) {
            let advice = session.access.advice(&session.user, Grant::Write, &message.topic);
            let text = format!("the user may not publish to this topic; {advice}");
            return Err(self.refuse(
                id,
                &message,
                RefusalReason::Forbidden,
                Reason::new(ReasonCode::NotAuthorized, text),
            ));
        }
        let mut routed = RoutedMessage {
            tenant: session.tenant.clone(),
            receivers: Vec::new(),
            durable_subscribers: Vec::new(),
            publisher: publisher_of(session, reception),
            qos_2_id: None,
            match_count: 0,
            is_live: false,
            live_id: None,
            is_status: message.retain && session.connected_will().is_some_and(|(_, will)| will.topic == message.topic),
            message: Arc::new(message),
        };
        if routed.message.retain {
            self.retain(id, &mut routed)?;
        } else {
            self.find_durable_subscribers(id, &mut routed, false)?;
        }
        let recent_limits = self.recent_limits.map(|limits| limits.share(self.tenants.len()));
        let tenant = self.tenants.get_mut(&routed.tenant).ok_or_else(session_removed)?;
        self.counters.received.increment(1);
        let message = &routed.message;
        tenant.counters.received.record(&message.topic, &message.payload);
        let availability = |id| self.sessions.get(&id)?.availability(&message.topic);
        (routed.receivers, routed.match_count) = tenant.subscriptions.receivers_of(message, id, availability);
        if let Some(limits) = recent_limits {
            tenant.recent.record(message, &routed.publisher.client_id, limits);
            // A tenant's first message makes the shares of the others smaller.
            if tenant.recent.sequence() == 1 {
                self.tenants.values_mut().for_each(|tenant| tenant.recent.trim(limits));
            }
        }
        Ok(routed)
    }

    /// Adds the inputs that match, unless one of them refuses the message.
    fn find_durable_subscribers(
        &self,
        id: SessionId,
        routed: &mut RoutedMessage,
        is_repetition: bool,
    ) -> Result<(), Reason> {
        let RoutedMessage { tenant, message, durable_subscribers, publisher, .. } = routed;
        let subscribers = &self.tenants.get(tenant).ok_or_else(session_removed)?.durable_subscribers;
        subscribers.for_each_match(&message.topic, &mut |found| durable_subscribers.extend_from_slice(found));
        if durable_subscribers.is_empty() {
            return Ok(());
        }
        publisher.arrival_ms = self.wall_clock.now_ms();
        publisher.is_allowed_by_name =
            self.sessions.get(&id).is_some_and(|session| session.access.may_publish_by_name(&message.topic));
        durable_subscribers.retain(|subscriber| {
            if is_repetition {
                subscriber.wants_repetition(&message.topic)
            } else {
                subscriber.wants(message, publisher)
            }
        });
        let refusal = durable_subscribers.iter().find_map(|subscriber| subscriber.refusal(message, publisher));
        let Some(text) = refusal else { return Ok(()) };
        for subscriber in durable_subscribers.iter() {
            subscriber.show_refused(message, publisher);
        }
        Err(self.refuse(id, message, RefusalReason::TopicFull, Reason::new(ReasonCode::QuotaExceeded, text)))
    }

    /// Shows a message to its inputs without routing it, because a bridge leaves it at the other broker.
    pub(crate) fn show_refused(&self, id: SessionId, message: &ApplicationMessage, reception: Reception) {
        let Some(session) = self.sessions.get(&id) else { return };
        let Some((tenant, connection)) = self.tenants.get(&session.tenant).zip(session.connection.as_ref()) else {
            return;
        };
        let publisher = Publisher {
            arrival_ms: self.wall_clock.now_ms(),
            is_replaying: message.retain && connection.replays.may_be_old(message),
            is_allowed_by_name: session.access.may_publish_by_name(&message.topic),
            ..publisher_of(session, reception)
        };
        tenant.durable_subscribers.for_each_match(&message.topic, &mut |subscribers| {
            for subscriber in subscribers.iter().filter(|subscriber| subscriber.wants(message, &publisher)) {
                subscriber.show_refused(message, &publisher);
            }
        });
    }

    /// Replaces the topic's retained message, and adds the inputs unless they already have it.
    fn retain(&mut self, id: SessionId, routed: &mut RoutedMessage) -> Result<(), Reason> {
        let message = routed.message.clone();
        let user = routed.publisher.user.clone();
        let previous = self.tenants.get(&routed.tenant).and_then(|tenant| tenant.retained.entry(&message.topic));
        let connection = self.sessions.get_mut(&id).and_then(|session| session.connection.as_mut());
        let class = connection.map(|connection| connection.replays.classify(&message, &user, previous));
        let class = class.unwrap_or_default();
        let mut awaits_inputs = previous.is_some_and(RetainedMessage::awaits_inputs);
        let stored_bytes = previous.map_or(0, RetainedMessage::stored_bytes);
        if let Some(growth) = RetainedGrowth::of(previous, &message)
            && let Some(text) = self.retained_refusal(id, growth)
        {
            let reason = Reason::new(ReasonCode::QuotaExceeded, text);
            return Err(self.refuse(id, &message, RefusalReason::LatestFull, reason));
        }
        routed.publisher.is_replaying = class.may_be_old;
        self.find_durable_subscribers(id, routed, class.is_replay)?;
        if !class.is_replay {
            awaits_inputs = !routed.durable_subscribers.is_empty();
        }
        let tenant = self.tenants.get_mut(&routed.tenant).ok_or_else(session_removed)?;
        let client_id = routed.publisher.retained_client_id().cloned();
        let origin = RetainedOrigin { user, client_id, stays_connected: class.stays_connected, awaits_inputs };
        let replaced = tenant.retained.put(&message, origin, stored_bytes);
        self.writes.mark_retained(&routed.tenant, message.topic.clone());
        // If queues still hold the replaced message, it now counts towards their limit.
        if let Some(replaced) = replaced.filter(|replaced| Arc::strong_count(&replaced.message) > 1) {
            self.memory.message_bytes += message_memory_bytes(&replaced.message);
        }
        Ok(())
    }

    /// Counts and logs a refused publication, and returns the reason for the client.
    fn refuse(
        &self,
        publisher: SessionId,
        message: &ApplicationMessage,
        kind: RefusalReason,
        reason: Reason,
    ) -> Reason {
        if let Some(session) = self.sessions.get(&publisher) {
            report_refusal(&session.tenant, &session.client_id, message, kind, &reason.text);
        }
        reason
    }

    /// Counts a publication whose payload was discarded, and returns the reason for the client.
    pub(crate) fn refuse_oversized(&self, publisher: SessionId, message: &ApplicationMessage) -> Reason {
        let reason = Reason::new(ReasonCode::QuotaExceeded, self.oversized_text());
        self.refuse(publisher, message, RefusalReason::TooLarge, reason)
    }

    pub(super) fn oversized_text(&self) -> String {
        format!("the payload is larger than {} bytes (mqtt.payload_bytes)", self.config.payload_bytes)
    }

    pub(crate) fn publish_will(&mut self, publisher: SessionId, will: ApplicationMessage, now_ms: i64) {
        // Subscribers must learn that the client is gone, even if there is no space to retain that.
        let retain = will.retain && self.fits_retained_limits(publisher, &will);
        let message = ApplicationMessage { time_ms: now_ms, retain, ..will };
        if let Ok(routed) = self.route_publication(publisher, message, Reception::default()) {
            self.dispatch_will(RoutedMessage { is_status: true, ..routed });
        }
    }

    fn fits_retained_limits(&mut self, publisher: SessionId, message: &ApplicationMessage) -> bool {
        let tenant = self.sessions.get(&publisher).and_then(|session| self.tenants.get(&session.tenant));
        let previous = tenant.and_then(|tenant| tenant.retained.entry(&message.topic));
        let growth = RetainedGrowth::of(previous, message);
        growth.is_none_or(|growth| self.retained_refusal(publisher, growth).is_none())
    }

    /// Adds a message to the queues of its receivers ahead of any commit. It is pending for the persistent ones.
    pub(super) fn deliver_live(&mut self, routed: &mut RoutedMessage, wakeups: &mut Wakeups) {
        routed.is_live = true;
        let id = self.last_message_id + 1;
        let mut entry_bytes = 0;
        for receiver in &mut routed.receivers {
            if !receiver.is_durable {
                entry_bytes += self.enqueue(&routed.message, receiver, None);
                continue;
            }
            routed.live_id = Some(id);
            self.last_message_id = id;
            let Some(session) = self.sessions.get_mut(&receiver.session) else { continue };
            receiver.gap = session.link_row(id);
            session.queue.push_pending(id, &routed.message, receiver.options.clone());
            // Behind another message, it changes nothing for the connection.
            if session.queue.waiting_count() == 1 {
                wakeups.add(session);
            }
        }
        self.charge_entries(&routed.message, entry_bytes);
    }

    /// Applies the end of a message's commit to its receivers' queues. A held message enters them only now.
    pub(crate) fn deliver_committed(&mut self, routed: &RoutedMessage, outcome: RowOutcome<'_>) {
        let mut entry_bytes = 0;
        for receiver in &routed.receivers {
            entry_bytes += match (routed.live_id, outcome) {
                (Some(id), _) => {
                    self.change_queue(receiver, |queue, is_connected| queue.resolve(id, outcome, is_connected))
                }
                _ if routed.is_live => 0,
                (None, RowOutcome::Withdrawn) => 0,
                (None, RowOutcome::Stored(stored)) if receiver.is_durable => {
                    self.enqueue(&routed.message, receiver, Some(stored))
                }
                (None, _) => self.enqueue(&routed.message, receiver, None),
            };
        }
        self.charge_entries(&routed.message, entry_bytes);
    }

    pub(super) fn enqueue(
        &mut self,
        message: &Arc<ApplicationMessage>,
        receiver: &Receiver,
        stored: Option<&Arc<StoredMessage>>,
    ) -> usize {
        if receiver.options.qos == 0
            && let Some(session) = self.sessions.get_mut(&receiver.session)
            && session.is_bridge
            && session.connection.is_none()
        {
            session.count_drops(&mut self.drops, DropReason::Disconnected, 1);
            return 0;
        }
        self.change_queue(receiver, |queue, is_connected| {
            // During a commit, the session may have gone offline.
            if is_connected || receiver.options.qos > 0 {
                queue.push(message, stored, receiver.options.clone(), is_connected);
            }
        })
    }

    /// Lets `change` add a receiver's entry to the waiting messages, and enforces their limit. Returns its memory.
    fn change_queue(&mut self, receiver: &Receiver, change: impl FnOnce(&mut SessionQueue, bool)) -> usize {
        let Some(session) = self.sessions.get_mut(&receiver.session) else { return 0 };
        let is_connected = session.connection.is_some();
        change(&mut session.queue, is_connected);
        let dropped = session.queue.drop_excess();
        session.count_drops(&mut self.drops, DropReason::QueueFull, dropped);
        self.writes.mark_progress(receiver.session, session);
        if !is_connected {
            self.memory.charge(session);
        } else if session.queue.waiting_count() > 0 {
            session.wake();
        }
        ENTRY_MEMORY_BYTES + size_of_val(&*receiver.options.subscription_ids)
    }

    pub(super) fn charge_entries(&mut self, message: &Arc<ApplicationMessage>, entry_bytes: usize) {
        if entry_bytes > 0 && Arc::strong_count(message) > 1 {
            self.add_message_memory(entry_bytes + message_memory_bytes(message));
        }
    }

    fn max_in_flight(&self) -> usize {
        let configured = self.config.in_flight.into();
        if self.memory.is_nearly_overdrawn() { MIN_IN_FLIGHT.min(configured) } else { configured }
    }

    pub(super) fn queue_cutoff_ms(&self, now_ms: i64) -> i64 {
        now_ms - i64::from(self.config.queue_seconds) * 1_000
    }

    /// Whether [`BrokerState::send`] would make progress.
    pub(crate) fn can_send(&self, id: SessionId, quota: usize) -> bool {
        let session = self.sessions.get(&id);
        session.is_some_and(|session| {
            session.needs_retained_scan() || session.queue.can_send(session.window(quota, self.max_in_flight()))
        })
    }

    /// Appends a session's next packets to `events`. Returns how many messages now count towards the client's receive
    /// maximum.
    pub(crate) fn send(&mut self, id: SessionId, quota: usize, now_ms: i64, events: &mut Vec<SessionEvent>) -> usize {
        let (cutoff_ms, first_event) = (self.queue_cutoff_ms(now_ms), events.len());
        let max_in_flight = self.max_in_flight();
        let Some(session) = self.sessions.get_mut(&id) else { return 0 };
        if session.needs_retained_scan()
            && let Some(tenant) = self.tenants.get(&session.tenant)
        {
            session.scan_retained(&tenant.retained, now_ms);
        }
        let window = session.window(quota, max_in_flight);
        let too_old = session.queue.drop_older_than(cutoff_ms);
        let mut expired = 0;
        let mut forbidden = 0;
        // If the session ends, the other members of its groups get what it has not acknowledged.
        let may_resend = session.is_persistent() || session.is_group_member();
        let admit = |message: &ApplicationMessage| {
            let (is_expired, is_allowed) = (message.is_expired(now_ms), session.access.may_receive(&message.topic));
            expired += usize::from(is_expired && is_allowed);
            forbidden += usize::from(!is_allowed);
            is_allowed && !is_expired
        };
        let overdue = session.queue.send(window, may_resend, now_ms, admit, events);
        session.count_drops(&mut self.drops, DropReason::QueueAge, too_old);
        session.count_drops(&mut self.drops, DropReason::MessageExpired, expired + overdue);
        session.count_drops(&mut self.drops, DropReason::Forbidden, forbidden);
        self.writes.mark_progress(id, session);
        self.memory.charge(session);
        if let Some(tenant) = self.tenants.get_mut(&session.tenant) {
            let sent = &mut tenant.counters.sent;
            let sent_before = sent.messages;
            for event in &events[first_event..] {
                if let SessionEvent::Delivery(delivery) = event {
                    sent.record(&delivery.message.topic, &delivery.message.payload);
                }
            }
            self.counters.sent.increment(sent.messages - sent_before);
        }
        session.queue.used_quota()
    }

    /// Applies a client's acknowledgements. Returns the packet ids of the PUBRECs that matched no message, and how many
    /// messages now count towards the client's receive maximum. Complete `confirmations` even after an error.
    pub(crate) fn acknowledge(
        &mut self,
        id: SessionId,
        acks: &[PacketAck],
        now: Instant,
        confirmations: &mut Confirmations,
    ) -> Result<(Vec<u16>, usize), Reason> {
        let Some(session) = self.sessions.get_mut(&id) else { return Ok((Vec::new(), 0)) };
        let mut unknown = Vec::new();
        let applied = acks.iter().try_for_each(|ack| {
            match session.queue.acknowledge(*ack)? {
                AckEffect::Unknown if ack.kind == AckType::PubRec && !ack.is_error => unknown.push(ack.packet_id),
                AckEffect::Unknown => {}
                AckEffect::Applied => session.ack_pace.record_ack(false),
                AckEffect::ConfirmedPending(message_id, message) => {
                    let needs_commit = session.resendable_rows.may_precede(message_id, &message.topic);
                    let is_in_time = self.writes.acknowledge_pending(message_id, needs_commit, now, confirmations);
                    session.ack_pace.record_ack(is_in_time);
                }
            }
            Ok(())
        });
        self.writes.mark_progress(id, session);
        self.memory.charge(session);
        applied.map(|()| (unknown, session.queue.used_quota()))
    }

    pub(crate) fn count_drops(&mut self, id: SessionId, reason: DropReason, count: usize) {
        if let Some(session) = self.sessions.get_mut(&id) {
            session.count_drops(&mut self.drops, reason, count);
        }
    }
}

pub(super) fn publisher_of(session: &SessionState, reception: Reception) -> Publisher {
    Publisher {
        user: session.user.clone(),
        client_id: session.client_id.clone(),
        arrival_ms: 0,
        is_replaying: false,
        is_bridge: session.connection.as_ref().is_some_and(|connection| connection.replays.is_bridge),
        is_allowed_by_name: false,
        reception,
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
