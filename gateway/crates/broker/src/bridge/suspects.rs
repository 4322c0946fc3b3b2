//! Detects poison messages, which the other broker never accepts. This module does no I/O.
//!
//! Many brokers just close the connection for a forbidden topic or a large message, and also when their disk is full.
//! So the messages that a failure has interrupted are sent one at a time. One that keeps failing is held back until the
//! broker has accepted another, and only failures after that count towards dropping it. A broker that refuses
//! everything therefore causes no drops.

use std::collections::BTreeMap;

/// After this many failures on its own, a message lets later ones pass.
const FAILURES_TO_HOLD_BACK: u32 = 3;
/// After this many further failures that each followed the success of another message, it is dropped.
const PROOFS_TO_DROP: u32 = 2;

#[derive(Default)]
struct Suspect {
    failures: u32,
    proofs: u32,
    /// Whether the broker has accepted another message since the last failure.
    was_overtaken: bool,
}

/// By packet id, which the session keeps across connections.
#[derive(Default)]
pub(super) struct Suspects(BTreeMap<u16, Suspect>);

impl Suspects {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Takes the messages that a failure has interrupted. Returns the one to drop, if any.
    pub(super) fn record_failure(&mut self, packet_ids: &[u16]) -> Option<u16> {
        for packet_id in packet_ids {
            self.0.entry(*packet_id).or_default();
        }
        let &[packet_id] = packet_ids else { return None };
        let suspect = self.0.get_mut(&packet_id)?;
        if std::mem::take(&mut suspect.was_overtaken) && suspect.failures >= FAILURES_TO_HOLD_BACK {
            suspect.proofs += 1;
        }
        suspect.failures = suspect.failures.saturating_add(1);
        (suspect.proofs >= PROOFS_TO_DROP).then_some(packet_id)
    }

    pub(super) fn record_success(&mut self) {
        for suspect in self.0.values_mut() {
            suspect.was_overtaken = true;
        }
    }

    pub(super) fn is_held_back(&self, packet_id: u16) -> bool {
        self.0
            .get(&packet_id)
            .is_some_and(|suspect| suspect.failures >= FAILURES_TO_HOLD_BACK && !suspect.was_overtaken)
    }

    pub(super) fn retain(&mut self, keep: impl Fn(u16) -> bool) {
        self.0.retain(|packet_id, _| keep(*packet_id));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn message_is_dropped_only_if_others_succeed_between_its_failures() {
        let mut suspects = Suspects::default();
        for _ in 0..100 {
            assert_eq!(suspects.record_failure(&[1]), None);
            assert_eq!(suspects.record_failure(&[2, 3]), None);
        }
        assert!(suspects.is_held_back(1) && !suspects.is_held_back(2));
        for dropped in [None, Some(1)] {
            suspects.record_success();
            assert!(!suspects.is_held_back(1));
            assert_eq!(suspects.record_failure(&[1]), dropped);
        }
    }
}
