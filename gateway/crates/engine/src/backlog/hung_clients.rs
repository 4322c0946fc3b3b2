//! Detects a client of a shared consumer that stays connected, but no longer answers its messages.
//!
//! Its connection is then closed, which gives its devices to the other clients. A slow handler looks the same, and
//! closing its connection repeats its work. So:
//!
//! - A client is hung only while another one could take over: one that is idle, or has answered recently.
//! - The timeout doubles each time that the same message makes a client look hung, until a client has the time to finish.
//! - It is at least twice as long as the consumer's recent answers have taken.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep_until};
use tokio_util::sync::CancellationToken;

use super::consumer_connection::ConsumerConnection;
use super::consumer_state::{ConnectedGroup, ConsumerState, DeliveryStats};
use super::gap_messages::message_id;
use super::topic::Topic;
use crate::consumer::{ConsumerKind, MemberId};

/// A client is checked this often within its timeout.
const CHECKS_PER_TIMEOUT: u32 = 4;
const MAX_DOUBLINGS: u32 = 8;
/// Each answer shortens the remembered slowest one by this fraction, so that one long pause is soon forgotten.
const DECAY_DIVISOR: u32 = 16;

impl ConnectedGroup {
    /// Records that `member` has acknowledged or refused a message.
    pub(super) fn record_answer(&mut self, member: MemberId, stats: &mut DeliveryStats) {
        let now = Instant::now();
        let silence = self.silent_since.insert(member, now).map(|since| now - since).unwrap_or_default();
        stats.slowest_answer = silence.max(stats.slowest_answer - stats.slowest_answer / DECAY_DIVISOR);
    }

    fn is_silent_for(&self, member: MemberId, timeout: Duration) -> bool {
        let since = self.silent_since.get(&member).filter(|_| self.group.in_flight_count(member) > 0);
        since.is_some_and(|since| since.elapsed() >= timeout)
    }

    fn is_hung(&self, member: MemberId, timeout: Duration) -> bool {
        self.is_silent_for(member, timeout) && self.group.members().any(|other| !self.is_silent_for(other, timeout))
    }

    /// How long `member` may take for the message that it is working on, if the usual limit is `timeout`.
    fn extended_timeout(&self, member: MemberId, stats: &DeliveryStats, timeout: Duration) -> Duration {
        let Some(&id) = self.group.in_flight_at(member).first() else { return timeout };
        let doublings = stats.redeliveries.attempts(id).hangs.min(MAX_DOUBLINGS);
        timeout.saturating_mul(1 << doublings).max(2 * stats.slowest_answer)
    }

    fn record_hang(&self, member: MemberId, stats: &mut DeliveryStats) {
        if let Some(&id) = self.group.in_flight_at(member).first() {
            stats.redeliveries.record_hang(id);
        }
    }
}

/// Watches one connection, without borrowing it.
pub struct HangWatch {
    topic: Arc<Topic>,
    consumer: Box<str>,
    member: MemberId,
    unsubscribed: CancellationToken,
    timeout: Duration,
    /// `None` for an exclusive consumer.
    next_check: Option<Instant>,
}

impl HangWatch {
    /// Resolves when the connection must be closed, because its client is hung. Cancel safe.
    pub async fn hung(&mut self) {
        while let Some(next_check) = self.next_check {
            sleep_until(next_check).await;
            self.next_check = Some(Instant::now() + self.timeout / CHECKS_PER_TIMEOUT);
            if self.check() {
                return;
            }
        }
        std::future::pending::<()>().await;
    }

    fn check(&self) -> bool {
        let mut log = self.topic.log();
        let state = log.consumers.get_mut(&self.consumer).filter(|_| !self.unsubscribed.is_cancelled());
        let Some(ConsumerState { connected: Some(connected), stats, .. }) = state else { return false };
        // The first test is cheaper, and usually fails.
        let is_hung = connected.is_silent_for(self.member, self.timeout)
            && connected.is_hung(self.member, connected.extended_timeout(self.member, stats, self.timeout));
        if is_hung {
            connected.record_hang(self.member, stats);
        }
        is_hung
    }
}

impl ConsumerConnection {
    /// Watches for a client that has messages in flight, and answers none for at least `timeout`.
    #[must_use]
    pub fn watch_for_hang(&self, timeout: Duration) -> HangWatch {
        let is_shared = self.with_group(|connected, _| connected.group.kind() == ConsumerKind::Shared);
        HangWatch {
            topic: self.topic.clone(),
            consumer: self.consumer.clone(),
            member: self.member,
            unsubscribed: self.unsubscribed.clone(),
            timeout,
            next_check: is_shared.unwrap_or_default().then(Instant::now),
        }
    }

    /// Call this when the client refuses a message, or asks for a retry. That shows that it is working.
    pub fn record_refusal(&self) {
        self.with_group(|connected, stats| connected.record_answer(self.member, stats));
    }

    /// How long the client may be busy with its current message, if the usual limit is `timeout`.
    #[must_use]
    pub fn extended_timeout(&self, timeout: Duration) -> Duration {
        self.with_group(|connected, stats| connected.extended_timeout(self.member, stats, timeout)).unwrap_or(timeout)
    }

    /// Call this before closing a connection because [`ConsumerConnection::extended_timeout`] has passed.
    pub fn record_hang(&self) {
        self.with_group(|connected, stats| connected.record_hang(self.member, stats));
    }

    /// Decides who is at fault after message `id` has exceeded `timeout`, which the client has chosen. Returns true if
    /// the client is hung, and its connection must be closed. Once the message has made as many clients hang as the
    /// consumer has had, it is the message's fault.
    #[must_use]
    pub fn blame_client(&self, id: u64, timeout: Duration) -> bool {
        let id = message_id(id);
        let decide = |connected: &mut ConnectedGroup, stats: &mut DeliveryStats| {
            let has_untried_client = (stats.redeliveries.attempts(id).hangs as usize) < connected.group.peak_members();
            let is_hung = has_untried_client && connected.is_hung(self.member, timeout);
            if is_hung {
                stats.redeliveries.record_hang(id);
            }
            is_hung
        };
        self.with_group(decide).unwrap_or_default()
    }
}
