//! Which dead letters are *overtaken*: the receiver has accepted a later message of the same device and API. A retry
//! of such a letter must not replace the state that the later message has set.
//!
//! This is kept only in memory. A letter from before the last start counts as overtaken, which can leave an old state
//! in place until the next message, but never replaces a newer one.

use std::collections::{BTreeSet, HashMap};

use bytes::Bytes;

/// The ids of the dead letters that are not overtaken, by the first line of their frames.
#[derive(Default)]
pub(super) struct NewestLetters(HashMap<Bytes, BTreeSet<u64>>);

/// `/TENANT/API/SOURCE`.
fn origin(frame: &[u8]) -> &[u8] {
    frame.split(|byte| *byte == b'\n').next().unwrap_or_default()
}

impl NewestLetters {
    pub(super) fn add(&mut self, message_id: u64, frame: &[u8]) {
        self.0.entry(Bytes::copy_from_slice(origin(frame))).or_default().insert(message_id);
    }

    /// Forgets the letters that are no longer in the list.
    pub(super) fn retain(&mut self, is_listed: impl Fn(u64) -> bool) {
        self.0.retain(|_, ids| {
            ids.retain(|id| is_listed(*id));
            !ids.is_empty()
        });
    }

    pub(super) fn record_acceptance(&mut self, message_id: u64, frame: &[u8]) {
        if !self.0.is_empty()
            && let Some(ids) = self.0.get_mut(origin(frame))
        {
            ids.retain(|id| *id > message_id);
        }
    }

    pub(super) fn contains(&self, message_id: u64, frame: &[u8]) -> bool {
        self.0.get(origin(frame)).is_some_and(|ids| ids.contains(&message_id))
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
        assert!(letters.contains(2, frame) && letters.contains(5, frame));
        letters.record_acceptance(3, b"/edge/measurements/1\nCREATE\nlate:true\n\n{}");
        assert!(!letters.contains(2, frame) && letters.contains(5, frame));
        letters.retain(|id| id != 5);
        assert!(letters.0.is_empty());
    }
}
