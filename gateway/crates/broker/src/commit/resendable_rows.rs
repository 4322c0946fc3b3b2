//! Summarizes the rows that a session would get again after a crash, because its stored progress has not passed them.
//!
//! If a stored "on" were repeated, but the "off" after it had never been written, the subscriber would keep the wrong
//! state. So a message that follows such a row on its topic needs a commit: of its own row, or of the session's
//! progress.

use std::hash::BuildHasher as _;

use foldhash::quality::FixedState;

#[derive(Default)]
pub(crate) struct ResendableRows {
    /// A Bloom filter with one bit per topic, or 0 if there is no row. A false match only costs a commit.
    topics: u128,
    first_id: i64,
    last_id: i64,
}

fn topic_bit(topic: &str) -> u128 {
    1 << (FixedState::default().hash_one(topic) % u64::from(u128::BITS))
}

impl ResendableRows {
    /// Adds a row. `topic` is `None` if it is unknown.
    pub(crate) fn insert(&mut self, id: i64, topic: Option<&str>) {
        self.first_id = if self.topics == 0 { id } else { self.first_id.min(id) };
        self.last_id = self.last_id.max(id);
        self.topics |= topic.map_or(u128::MAX, topic_bit);
    }

    /// Whether there may be a row before the message `id` on its topic.
    pub(crate) fn may_precede(&self, id: i64, topic: &str) -> bool {
        self.topics != 0 && self.first_id < id && self.topics & topic_bit(topic) != 0
    }

    /// Records that the stored progress needs no row before `id`.
    pub(crate) fn remove_before(&mut self, id: i64) {
        if id > self.last_id {
            *self = Self::default();
        }
    }
}
