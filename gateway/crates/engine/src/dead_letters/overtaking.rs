//! Which dead letters are *overtaken*: the receiver has accepted a later message of the same device and API. A retry
//! of such a letter must not replace the state that the later message has set.
//!
//! This is kept only in memory. A letter from before the last start counts as overtaken, which can leave an old state
//! in place until the next message, but never replaces a newer one.

use std::collections::{BTreeSet, HashMap};

use bytes::Bytes;

/// The dead letters that are not overtaken.
#[derive(Default)]
pub(super) struct NewestLetters {
    /// By the first line of their frames.
    ids: HashMap<Bytes, BTreeSet<u64>>,
    /// The key of each letter in `ids`.
    origins: HashMap<u64, Bytes>,
}

/// `/TENANT/API/SOURCE`.
fn origin(frame: &[u8]) -> &[u8] {
    frame.split(|byte| *byte == b'\n').next().unwrap_or_default()
}

impl NewestLetters {
    pub(super) fn add(&mut self, message_id: u64, frame: &[u8]) {
        self.remove(message_id);
        let origin = Bytes::copy_from_slice(origin(frame));
        self.ids.entry(origin.clone()).or_default().insert(message_id);
        self.origins.insert(message_id, origin);
    }

    pub(super) fn remove(&mut self, message_id: u64) {
        if let Some(origin) = self.origins.remove(&message_id)
            && let Some(ids) = self.ids.get_mut(&origin)
        {
            ids.remove(&message_id);
            if ids.is_empty() {
                self.ids.remove(&origin);
            }
        }
    }

    pub(super) fn record_acceptance(&mut self, message_id: u64, frame: &[u8]) {
        while !self.ids.is_empty()
            && let Some(&oldest) = self.ids.get(origin(frame)).and_then(BTreeSet::first)
            && oldest <= message_id
        {
            self.remove(oldest);
        }
    }

    pub(super) fn contains(&self, message_id: u64) -> bool {
        self.origins.contains_key(&message_id)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_later_message_of_the_same_device_and_api_overtakes() {
        let frame = b"/edge/measurements/1\nCREATE\n\n{}";
        let mut letters = NewestLetters::default();
        letters.add(2, frame);
        letters.add(5, frame);
        letters.record_acceptance(1, frame);
        letters.record_acceptance(6, b"/edge/measurements/10\nCREATE\n\n{}");
        letters.record_acceptance(7, b"/edge/alarms/1\nCREATE\n\n{}");
        assert!(letters.contains(2) && letters.contains(5));
        letters.record_acceptance(3, b"/edge/measurements/1\nCREATE\nlate:true\n\n{}");
        assert!(!letters.contains(2) && letters.contains(5));
        letters.remove(5);
        assert!(letters.ids.is_empty() && letters.origins.is_empty());
    }
}
