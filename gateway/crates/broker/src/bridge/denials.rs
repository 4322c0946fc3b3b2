//! Keeps the messages that the other broker has answered with "not authorized". This module does no I/O.
//!
//! Either its permissions are wrong for a while, or it forbids these topics for good. So the messages wait, and are
//! retried in rounds, while other topics pass. A topic counts as forbidden if it is denied again after another message
//! was accepted. Its messages are still sent, but no longer wait.
//!
//! Waiting messages occupy the session's window. Once it is full, no other topic can be tried, so only a time limit can
//! end the wait.

use std::collections::{HashSet, VecDeque};
use std::hash::{BuildHasher as _, RandomState};
use std::time::Duration;

use tidegate_server::mqtt::message::MessageDelivery;
use tokio::time::Instant;

const MIN_RETRY_DELAY: Duration = Duration::from_secs(1);
/// After this time without an accepted message, denied messages may no longer block the queue.
const MAX_BLOCKING_TIME: Duration = Duration::from_secs(600);
const MAX_FORBIDDEN_TOPICS: usize = 4_096;

/// Outlasts connections. It has hashes, because topics can be long.
#[derive(Default)]
pub(super) struct ForbiddenTopics {
    hasher: RandomState,
    hashes: HashSet<u64>,
}

impl ForbiddenTopics {
    pub(super) fn insert(&mut self, topic: &str) {
        if self.hashes.len() >= MAX_FORBIDDEN_TOPICS {
            self.hashes.clear();
        }
        self.hashes.insert(self.hasher.hash_one(topic));
    }

    pub(super) fn remove(&mut self, topic: &str) {
        self.hashes.remove(&self.hasher.hash_one(topic));
    }

    pub(super) fn contains(&self, topic: &str) -> bool {
        self.hashes.contains(&self.hasher.hash_one(topic))
    }
}

#[derive(Default)]
pub(super) struct Denials {
    /// The messages for the next round, in order for each topic.
    pub(super) waiting: VecDeque<MessageDelivery>,
    /// What the current round has yet to send.
    pub(super) round: VecDeque<MessageDelivery>,
    /// Whether a denial in the current round makes the topic forbidden.
    pub(super) is_last_round: bool,
    pub(super) next_round: Option<Instant>,
    /// The first denial since the broker last accepted a message.
    since: Option<Instant>,
    was_overtaken: bool,
}

impl Denials {
    /// Schedules a round. The delay doubles up to `max_delay`.
    pub(super) fn record_denial(&mut self, now: Instant, max_delay: Duration) {
        let since = *self.since.get_or_insert(now);
        let delay = now.duration_since(since).max(MIN_RETRY_DELAY).min(max_delay);
        self.next_round.get_or_insert(now + delay);
    }

    pub(super) fn record_success(&mut self, now: Instant) {
        self.since = None;
        if self.next_round.is_some() {
            self.was_overtaken = true;
            self.next_round = Some(now);
        }
    }

    pub(super) fn start_round_if_due(&mut self, now: Instant, blocks_queue: impl FnOnce() -> bool) {
        if !self.round.is_empty() || self.next_round.take_if(|due| *due <= now).is_none() {
            return;
        }
        let is_overdue = self.since.is_some_and(|since| since + MAX_BLOCKING_TIME <= now);
        self.is_last_round = std::mem::take(&mut self.was_overtaken) || (is_overdue && blocks_queue());
        self.round = std::mem::take(&mut self.waiting);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wait_ends_only_after_a_success_or_a_long_blockage() {
        for (has_success, delay, blocks_queue, is_last) in [
            (false, MIN_RETRY_DELAY, true, false),
            (false, MAX_BLOCKING_TIME, false, false),
            (false, MAX_BLOCKING_TIME, true, true),
            (true, Duration::ZERO, false, true),
        ] {
            let now = Instant::now();
            let mut denials = Denials::default();
            denials.record_denial(now, MIN_RETRY_DELAY);
            if has_success {
                denials.record_success(now);
            }
            denials.start_round_if_due(now + delay, || blocks_queue);
            assert_eq!((denials.next_round, denials.is_last_round), (None, is_last));
        }
    }

    #[test]
    fn forbidden_topics_are_forgotten_at_their_limit() {
        let mut topics = ForbiddenTopics::default();
        for number in 0..=MAX_FORBIDDEN_TOPICS {
            topics.insert(&number.to_string());
        }
        assert!(!topics.contains("0") && topics.contains(&MAX_FORBIDDEN_TOPICS.to_string()));
    }
}
