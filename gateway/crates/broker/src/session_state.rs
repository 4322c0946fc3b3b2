//! The state of one session, which can outlast its connection.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Bound;
use std::sync::atomic::AtomicUsize;
use std::sync::{Arc, OnceLock};

use futures_util::task::AtomicWaker;
use tidegate_base::message::Tenant;
use tidegate_engine::losses::LossReason;
use tidegate_engine::writer::WriteError;
use tidegate_server::access::{ClientConnection, SessionLogin};
use tidegate_server::mqtt::codec::{ProtocolVersion, Reason, SubscriptionOptions};
use tidegate_server::mqtt::message::{ApplicationMessage, DeliveryOptions};
use tidegate_server::mqtt::topics::{TopicFilter, filters_overlap};

use super::commit::ack_waits::AckPace;
use super::commit::resendable_rows::ResendableRows;
use super::limits::drops::{DropReason, DropReceiver, DropStatistics};
use super::permissions::TopicAccess;
use super::permissions::reserved_topics::SHARE_PREFIX;
use super::queue::{SendWindow, SessionQueue};
use super::topics::replays::ReplayDetector;
use super::topics::retained::{RetainedMessage, RetainedMessages};
use super::topics::subscriptions::{Availability, BRIDGE_USER_PREFIX, FilterKind, Qos0Queueing};

/// The memory of a session's entries in the broker's maps, and of the first node of each of its own maps.
const MAP_BYTES: usize = 640;
/// The memory of a packet id in a set.
const PACKET_ID_BYTES: usize = 8;

/// A message to publish if the connection is lost, and its delay in seconds.
pub(super) type Will = (u32, Box<ApplicationMessage>);

/// How the broker notifies a connection's task, and keeps the client's messages in order.
#[derive(Default)]
pub(super) struct ClientSignals {
    pub(super) waker: AtomicWaker,
    /// How many of the client's messages in the write queue have yet to reach their sessions, and their inputs. Both
    /// change only under the broker's lock.
    pub(super) held_deliveries: AtomicUsize,
    pub(super) held_handovers: AtomicUsize,
    /// The memory of its messages that inputs have yet to commit.
    pub(super) offered_bytes: AtomicUsize,
    /// Set when a write has failed. No later one is acknowledged.
    pub(super) write_error: OnceLock<WriteError>,
    /// Set when the connection must close.
    pub(super) end: OnceLock<Reason>,
}

/// The current connection of a session.
pub(super) struct SessionConnection {
    pub(super) signals: Arc<ClientSignals>,
    /// The gateway's own bridges have neither of these.
    pub(super) login: Option<SessionLogin>,
    pub(super) peer: Option<ClientConnection>,
    pub(super) version: ProtocolVersion,
    pub(super) replays: ReplayDetector,
    /// A copy of the will, which is stored in case the gateway crashes.
    pub(super) will: Option<Will>,
}

impl SessionConnection {
    pub(super) fn is_revoked(&self) -> bool {
        self.login.as_ref().is_some_and(|login| login.principal().is_none())
    }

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
    /// Selects only the messages that an offline bridge does not queue, and that were published after this change.
    pub(super) qos_0_after: Option<u64>,
    pub(super) after: Option<String>,
}

impl RetainedScan {
    pub(super) fn new(filter: Box<str>, options: SubscriptionOptions, until: u64) -> Self {
        Self { filter, options, until, qos_0_after: None, after: None }
    }

    /// A bridge does not send back what it has brought.
    fn is_for_bridge(&self, retained: &RetainedMessage, user: &str) -> bool {
        let has_qos_0 = self.options.qos == 0 || retained.message.qos == 0;
        retained.user() != user && self.qos_0_after.is_none_or(|change| has_qos_0 && retained.change > change)
    }
}

pub(super) struct SessionState {
    pub(super) tenant: Tenant,
    pub(super) user: Arc<str>,
    pub(super) client_id: Arc<str>,
    /// Whether it is the queue of one of the gateway's own bridges. It then lasts as long as the bridge.
    pub(super) is_bridge: bool,
    pub(super) qos_0_queueing: Qos0Queueing,
    pub(super) access: TopicAccess,
    access_bytes: usize,
    /// 0 if the session ends with its connection.
    pub(super) expiry_seconds: u32,
    pub(super) connection: Option<SessionConnection>,
    /// The maximum packet size of the client's latest connection since the gateway started.
    pub(super) max_packet_bytes: u32,
    /// When the client last connected or disconnected.
    pub(super) since_ms: i64,
    /// A delayed will and when it is due.
    pub(super) will: Option<(i64, Box<ApplicationMessage>)>,
    /// By the filter as the client wrote it, including reserved ones.
    pub(super) subscriptions: BTreeMap<Box<str>, SubscriptionOptions>,
    /// The estimated memory of `subscriptions`.
    pub(super) filter_bytes: usize,
    /// Whether its stored subscriptions did not fit the memory at startup.
    pub(super) has_unloaded_filters: bool,
    pub(super) retained_scans: VecDeque<RetainedScan>,
    /// The filters whose retained messages the client has not all acknowledged. Those messages are not stored for the
    /// session, so they are looked up again after a restart.
    pub(super) awaiting_retained: BTreeSet<Box<str>>,
    pub(super) queue: SessionQueue,
    pub(super) ack_pace: AckPace,
    pub(super) resendable_rows: ResendableRows,
    /// The committed packet ids of the client's QoS 2 publications that await their PUBREL.
    pub(super) awaiting_pubrel: BTreeSet<u16>,
    /// The id of the newest row of `mqtt_message` that may name the session, or 0.
    pub(super) last_row_id: i64,
    /// Whether the row of a persistent session has been committed.
    pub(super) has_row: bool,
    /// Whether the will of the current connection may be on disk. For that, a clean session also has a row.
    pub(super) has_stored_will: bool,
    /// The value of [`SessionState::memory_bytes`] that the budget has counted.
    pub(super) charged_bytes: usize,
    /// Whether it was ended to make space for others, and only waits for its connection to close.
    pub(super) is_evicted: bool,
    /// Whether it has ended, and only waits for its messages to go to other members; see `state/reassignment.rs`.
    pub(super) has_ended: bool,
    /// The number of messages dropped since startup.
    pub(super) dropped: u64,
}

impl SessionState {
    /// Creates an offline session that may do nothing.
    pub(super) fn new(tenant: Tenant, user: Arc<str>, client_id: Arc<str>, queue: SessionQueue) -> Self {
        Self {
            is_bridge: user.starts_with(BRIDGE_USER_PREFIX),
            qos_0_queueing: Qos0Queueing::Never,
            tenant,
            user,
            client_id,
            access: TopicAccess::default(),
            access_bytes: 0,
            expiry_seconds: 0,
            connection: None,
            max_packet_bytes: u32::MAX,
            since_ms: 0,
            will: None,
            subscriptions: BTreeMap::new(),
            filter_bytes: 0,
            has_unloaded_filters: false,
            retained_scans: VecDeque::new(),
            awaiting_retained: BTreeSet::new(),
            queue,
            ack_pace: AckPace::default(),
            resendable_rows: ResendableRows::default(),
            awaiting_pubrel: BTreeSet::new(),
            last_row_id: 0,
            has_row: false,
            has_stored_will: false,
            charged_bytes: 0,
            is_evicted: false,
            has_ended: false,
            dropped: 0,
        }
    }

    /// The memory of a new session.
    pub(super) fn base_bytes(user: &str, client_id: &str) -> usize {
        size_of::<Self>() + MAP_BYTES + user.len() + client_id.len()
    }

    /// The memory of everything but the messages in its queue. This runs for each batch of packets, so it only adds up
    /// counters.
    pub(super) fn memory_bytes(&self) -> usize {
        if self.is_evicted {
            return 0;
        }
        let will = self.connected_will().map(|(_, will)| will).or(self.will.as_ref().map(|(_, will)| will));
        Self::base_bytes(&self.user, &self.client_id)
            + self.access_bytes
            + self.filter_bytes
            + will.map_or(0, |will| size_of::<ApplicationMessage>() + will.bytes())
            + self.awaiting_pubrel.len() * PACKET_ID_BYTES
            + self.queue.buffer_memory(self.connection.is_some())
    }

    pub(super) fn set_access(&mut self, access: TopicAccess) {
        self.access_bytes = access.memory_bytes();
        self.access = access;
    }

    pub(super) fn connected_will(&self) -> Option<&Will> {
        self.connection.as_ref()?.will.as_ref()
    }

    /// Notes that the row `id` may name the session, and returns the gap to its previous row. If that one is never
    /// written, a reader searches on from its id.
    pub(super) fn link_row(&mut self, id: i64) -> u32 {
        let previous_id = self.last_row_id;
        self.last_row_id = previous_id.max(id);
        if (1..id).contains(&previous_id) { u32::try_from(id - previous_id - 1).unwrap_or(u32::MAX) } else { 0 }
    }

    /// Lets the connection, if there is one, look at the queue again.
    pub(super) fn wake(&self) {
        if let Some(connection) = &self.connection {
            connection.signals.waker.wake();
        }
    }

    pub(super) fn is_persistent(&self) -> bool {
        self.expiry_seconds > 0 || self.is_bridge
    }

    /// Whether changes must be written. A stored session can be resumed with the expiry interval 0, and startup must
    /// then find that interval.
    pub(super) fn must_be_stored(&self) -> bool {
        self.is_persistent() || self.has_row
    }

    /// When the session expires, if it is offline.
    pub(super) fn expires_ms(&self) -> Option<i64> {
        let can_expire = self.connection.is_none() && !self.is_bridge && !self.has_ended;
        can_expire.then(|| self.since_ms + i64::from(self.expiry_seconds) * 1_000)
    }

    /// When the session expires or its will is due.
    pub(super) fn next_deadline_ms(&self) -> Option<i64> {
        self.expires_ms().map(|expires_ms| self.will.as_ref().map_or(expires_ms, |(due_ms, _)| expires_ms.min(*due_ms)))
    }

    pub(super) fn has_ordinary_subscriptions(&self) -> bool {
        self.subscriptions.keys().any(|filter| !matches!(FilterKind::parse(filter), Ok(FilterKind::Reserved)))
    }

    /// The group and filter of each shared subscription.
    pub(super) fn shared_filters(&self) -> impl Iterator<Item = (&str, &str)> {
        let from_prefix = self.subscriptions.range::<str, _>((Bound::Included(SHARE_PREFIX), Bound::Unbounded));
        let shared = from_prefix.map(|(name, _)| name).take_while(|name| name.starts_with(SHARE_PREFIX));
        shared.filter_map(|name| match FilterKind::parse(name) {
            Ok(FilterKind::Ordinary { group: Some(group), filter }) => Some((group, filter)),
            _ => None,
        })
    }

    pub(super) fn is_group_member(&self) -> bool {
        self.shared_filters().next().is_some()
    }

    /// Whether deleting the session would lose no message on an ordinary topic.
    pub(super) fn is_dispensable(&self) -> bool {
        !self.is_bridge
            && !self.has_ordinary_subscriptions()
            && !self.has_unloaded_filters
            && self.queue.message_count() + self.awaiting_pubrel.len() == 0
    }

    /// Returns `None` if the session cannot or may not receive a message on this topic.
    pub(super) fn availability(&self, topic: &str) -> Option<Availability> {
        let (is_connected, is_persistent) = (self.connection.is_some(), self.is_persistent());
        ((is_connected || is_persistent) && self.access.may_receive(topic)).then_some(Availability {
            is_connected,
            is_persistent,
            qos_0_queueing: self.qos_0_queueing,
            counts_missed_qos_0: self.is_bridge,
            max_packet_bytes: self.max_packet_bytes as usize,
        })
    }

    /// Whether the client subscribes to a topic as a device does. Bridges and loggers take whatever is published.
    pub(super) fn is_direct_receiver(&self, topic: &str) -> bool {
        if self.is_bridge || self.connection.as_ref().is_some_and(|connection| connection.replays.is_bridge) {
            return false;
        }
        let is_direct = |name: &str| match FilterKind::parse(name) {
            Ok(FilterKind::Ordinary { filter, .. }) => {
                !filter.starts_with(['#', '+']) && filters_overlap(filter, topic)
            }
            _ => false,
        };
        self.subscriptions.contains_key(topic) || self.subscriptions.keys().any(|name| is_direct(name))
    }

    pub(super) fn window(&self, quota: usize, max_in_flight: usize) -> SendWindow {
        SendWindow { quota, max_in_flight, awaits_retained: !self.retained_scans.is_empty() }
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
            let is_wanted = !self.is_bridge
                || retained.entry(&message.topic).is_some_and(|entry| scan.is_for_bridge(entry, &self.user));
            if is_match && is_wanted && !message.is_expired(now_ms) && self.access.may_receive(&message.topic) {
                let options = DeliveryOptions {
                    qos: scan.options.qos.min(message.qos as u8),
                    retain: true,
                    subscription_ids: scan.options.identifier.as_slice().into(),
                    ..DeliveryOptions::default()
                };
                self.queue.push_retained(message.clone(), options);
            }
        };
        let filter = TopicFilter::parse(&scan.filter).ok();
        scan.after = filter.and_then(|filter| retained.scan_step(&filter, scan.after.as_deref(), scan.until, visit));
        self.retained_scans.pop_front_if(|scan| scan.after.is_none());
        if self.retained_scans.is_empty() {
            self.retained_scans.shrink_to_fit();
        }
    }

    pub(super) fn as_drop_receiver(&self) -> DropReceiver<'_> {
        // A bridge that has never connected has no such time.
        let offline_since_ms = (self.connection.is_none() && self.since_ms > 0).then_some(self.since_ms);
        DropReceiver { tenant: &self.tenant, user: &self.user, client_id: &self.client_id, offline_since_ms }
    }

    pub(super) fn count_drops(&mut self, statistics: &mut DropStatistics, reason: DropReason, count: usize) {
        if count == 0 {
            return;
        }
        if self.dropped == 0 && reason != DropReason::MessageExpired {
            let client = &*self.client_id;
            let user = &*self.user;
            let reason = reason.loss_reason(self.is_bridge).map_or(reason.as_str(), LossReason::cause);
            tracing::warn!(client, user, reason, "an MQTT session has started to lose messages");
        }
        self.dropped += count as u64;
        statistics.record(self.as_drop_receiver(), reason, count as u64);
    }
}
