//! The newest messages that a failing store may not take, until `worker/unstored.rs` has shown them to the rules.
//!
//! They are copies. The originals are stored, refused or lost as always.

use std::collections::{HashMap, VecDeque};
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::sync::Arc;

use prost::Message as _;
use tidegate_base::raw_message::RawMessage;
use tidegate_broker::Reception;

use super::rows::quota_size;

/// Beyond this size the oldest messages are dropped, because control needs the newest.
const MAX_BYTES: u64 = 512 << 10;
/// Between this many unacknowledged messages and twice as many are remembered.
const MAX_REMEMBERED: usize = 4_096;

#[derive(Default)]
pub(crate) struct UnstoredMessages {
    /// Oldest first.
    messages: VecDeque<Arc<RawMessage>>,
    bytes: u64,
    /// When unacknowledged messages first arrived, by their fingerprints. A full `recent` replaces `older`.
    recent: HashMap<u64, i64>,
    older: HashMap<u64, i64>,
}

impl UnstoredMessages {
    /// Ignores a redelivery. It would undo newer readings, and make a dead sensor seem alive.
    pub(crate) fn push(&mut self, message: Arc<RawMessage>, reception: Reception) {
        if reception.packet_id != 0 {
            let first_arrival_ms = self.first_arrival_ms(&message, reception);
            self.remember(fingerprint(&message, reception), first_arrival_ms.unwrap_or(message.time_ms));
            if first_arrival_ms.is_some() {
                return;
            }
        } else if reception.is_duplicate {
            return;
        }
        self.bytes += size_in_queue(&message);
        self.messages.push_back(message);
        while self.bytes > MAX_BYTES && self.messages.len() > 1 {
            self.pop();
        }
    }

    /// `None` unless the message is a redelivery of one that was pushed.
    pub(crate) fn first_arrival_ms(&self, message: &RawMessage, reception: Reception) -> Option<i64> {
        let key = reception.is_duplicate.then(|| fingerprint(message, reception))?;
        self.recent.get(&key).or_else(|| self.older.get(&key)).copied()
    }

    fn remember(&mut self, key: u64, first_arrival_ms: i64) {
        if self.recent.len() >= MAX_REMEMBERED {
            self.older = std::mem::take(&mut self.recent);
        }
        self.recent.insert(key, first_arrival_ms);
    }

    pub(crate) fn pop(&mut self) -> Option<Arc<RawMessage>> {
        let oldest = self.messages.pop_front()?;
        self.bytes -= size_in_queue(&oldest);
        Some(oldest)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.messages.is_empty()
    }
}

fn size_in_queue(message: &RawMessage) -> u64 {
    quota_size(message.encoded_len()).into()
}

fn fingerprint(message: &RawMessage, reception: Reception) -> u64 {
    let mut hasher = DefaultHasher::new();
    (&message.user, &message.client_id, reception.packet_id, &message.topic, &message.payload).hash(&mut hasher);
    hasher.finish()
}
