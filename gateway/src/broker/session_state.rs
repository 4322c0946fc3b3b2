//! The state of one session, which can outlast its connection.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::atomic::AtomicUsize;
use std::sync::{Arc, OnceLock};

use futures_util::task::AtomicWaker;

use super::drops::{DropReason, DropStatistics};
use super::permissions::TopicAccess;
use super::queue::{SendWindow, SessionQueue};
use super::retained::RetainedMessages;
use super::subscriptions::{Availability, FilterKind};
use crate::access::{ClientConnection, SessionLogin};
use crate::base::config::MqttConfig;
use crate::base::message::Tenant;
use crate::engine::writer::WriteError;
use crate::mqtt::codec::{ProtocolVersion, Reason, SubscriptionOptions};
use crate::mqtt::message::{ApplicationMessage, DeliveryOptions};
use crate::mqtt::topics::TopicFilter;

/// How the broker notifies a connection's task.
#[derive(Default)]
pub(super) struct ClientSignals {
    pub(super) waker: AtomicWaker,
    /// The number of the client's queued writes that have succeeded.
    pub(super) completed_writes: AtomicUsize,
    /// Set when a write has failed. No later one succeeds.
    pub(super) write_error: OnceLock<WriteError>,
    /// Set when the connection must close.
    pub(super) end: OnceLock<Reason>,
}

/// The current connection of a session.
pub(super) struct SessionConnection {
    pub(super) signals: Arc<ClientSignals>,
    pub(super) login: SessionLogin,
    pub(super) peer: ClientConnection,
    pub(super) version: ProtocolVersion,
}

impl SessionConnection {
    pub(super) fn close(&self, reason: Reason) {
        let _ = self.signals.end.set(reason);
        self.signals.waker.wake();
    }
}

/// The retained messages that a new subscription has yet to get. They are looked up when the client is ready for them,
/// so any number of them fits its queue.
pub(super) struct RetainedScan {
    pub(super) filter: Box<str>,
    pub(super) options: SubscriptionOptions,
    /// The change number at the time of the subscription. Later changes are delivered live.
    pub(super) until: u64,
    pub(super) after: Option<String>,
}

pub(super) struct SessionState {
    pub(super) tenant: Tenant,
    pub(super) user: Arc<str>,
    pub(super) client_id: Arc<str>,
    pub(super) access: TopicAccess,
    /// 0 if the session ends with its connection.
    pub(super) expiry_seconds: u32,
    pub(super) connection: Option<SessionConnection>,
    /// When the client last connected or disconnected.
    pub(super) since_ms: i64,
    /// A delayed will and when it is due.
    pub(super) will: Option<(i64, Box<ApplicationMessage>)>,
    /// By the filter as the client wrote it, including reserved ones.
    pub(super) subscriptions: BTreeMap<Box<str>, SubscriptionOptions>,
    /// The estimated memory of `subscriptions`.
    pub(super) filter_bytes: usize,
    pub(super) retained_scans: VecDeque<RetainedScan>,
    /// The filters whose retained messages the client has not all acknowledged. Those messages are not stored for the
    /// session, so they are looked up again after a restart.
    pub(super) awaiting_retained: BTreeSet<Box<str>>,
    pub(super) queue: SessionQueue,
    /// The committed packet ids of the client's QoS 2 publications that await their PUBREL.
    pub(super) awaiting_pubrel: BTreeSet<u16>,
    /// Whether the session's row has been committed.
    pub(super) has_row: bool,
    /// The number of messages dropped since startup.
    pub(super) dropped: u64,
}

impl SessionState {
    /// Creates an offline session that may do nothing.
    pub(super) fn new(tenant: Tenant, user: Arc<str>, client_id: Arc<str>) -> Self {
        Self {
            tenant,
            user,
            client_id,
            access: TopicAccess::default(),
            expiry_seconds: 0,
            connection: None,
            since_ms: 0,
            will: None,
            subscriptions: BTreeMap::new(),
            filter_bytes: 0,
            retained_scans: VecDeque::new(),
            awaiting_retained: BTreeSet::new(),
            queue: SessionQueue::default(),
            awaiting_pubrel: BTreeSet::new(),
            has_row: false,
            dropped: 0,
        }
    }

    pub(super) fn is_persistent(&self) -> bool {
        self.expiry_seconds > 0
    }

    /// Whether changes must be written. A stored session can be resumed with the expiry interval 0, and startup must
    /// then find that interval.
    pub(super) fn must_be_stored(&self) -> bool {
        self.is_persistent() || self.has_row
    }

    /// When the session expires, if it is offline.
    pub(super) fn expires_ms(&self) -> Option<i64> {
        self.connection.is_none().then(|| self.since_ms + i64::from(self.expiry_seconds) * 1_000)
    }

    /// When the session expires or its will is due.
    pub(super) fn next_deadline_ms(&self) -> Option<i64> {
        self.expires_ms().map(|expires_ms| self.will.as_ref().map_or(expires_ms, |(due_ms, _)| expires_ms.min(*due_ms)))
    }

    pub(super) fn has_ordinary_subscriptions(&self) -> bool {
        self.subscriptions.keys().any(|filter| !matches!(FilterKind::parse(filter), Ok(FilterKind::Reserved)))
    }

    /// Whether deleting the session would lose no message on an ordinary topic.
    pub(super) fn is_dispensable(&self) -> bool {
        !self.has_ordinary_subscriptions()
            && self.queue.waiting_count() + self.queue.in_flight_count() + self.awaiting_pubrel.len() == 0
    }

    /// Returns `None` if the session cannot or may not receive a message on this topic.
    pub(super) fn availability(&self, topic: &str) -> Option<Availability> {
        let (is_connected, is_persistent) = (self.connection.is_some(), self.is_persistent());
        ((is_connected || is_persistent) && self.access.may_receive(topic))
            .then_some(Availability { is_connected, is_persistent })
    }

    pub(super) fn window(&self, quota: usize, config: &MqttConfig) -> SendWindow {
        SendWindow { quota, max_in_flight: config.in_flight.into(), awaits_retained: !self.retained_scans.is_empty() }
    }

    /// Whether the stored part of the queue may have changed since the last call.
    pub(super) fn take_has_progressed(&mut self) -> bool {
        let has_all_retained = !self.awaiting_retained.is_empty()
            && self.retained_scans.is_empty()
            && !self.queue.has_unstored_to_confirm();
        if has_all_retained {
            self.awaiting_retained.clear();
        }
        self.queue.take_has_progressed() || has_all_retained
    }

    /// Whether [`SessionState::scan_retained`] has work.
    pub(super) fn needs_retained_scan(&self) -> bool {
        !self.retained_scans.is_empty() && !self.queue.has_retained()
    }

    /// Queues the next few retained messages for the oldest new subscription.
    pub(super) fn scan_retained(&mut self, retained: &RetainedMessages, now_ms: i64) {
        let Some(scan) = self.retained_scans.front_mut() else { return };
        let visit = |message: &Arc<ApplicationMessage>| {
            // A filter that starts with a wildcard does not match a topic that starts with `$`.
            let is_match = !message.topic.starts_with('$') || scan.filter.starts_with('$');
            if is_match && !message.is_expired(now_ms) && self.access.may_receive(&message.topic) {
                let options = DeliveryOptions {
                    qos: scan.options.qos.min(message.qos as u8),
                    retain: true,
                    subscription_ids: scan.options.identifier.as_slice().into(),
                };
                self.queue.push_retained(message.clone(), options);
            }
        };
        let filter = TopicFilter::parse(&scan.filter).ok();
        scan.after = filter.and_then(|filter| retained.scan_step(&filter, scan.after.as_deref(), scan.until, visit));
        self.retained_scans.pop_front_if(|scan| scan.after.is_none());
    }

    pub(super) fn count_drops(&mut self, statistics: &mut DropStatistics, reason: DropReason, count: usize) {
        if count == 0 {
            return;
        }
        if self.dropped == 0 && reason != DropReason::MessageExpired {
            let (client, user, reason) = (&*self.client_id, &*self.user, reason.description());
            tracing::warn!(client, user, reason, "an MQTT session has started to lose messages");
        }
        self.dropped += count as u64;
        statistics.record(&self.tenant, &self.client_id, reason, count as u64);
    }
}
