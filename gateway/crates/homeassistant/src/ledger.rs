//! Decides what one connection has to publish and to withdraw. It does no I/O.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::time::Duration;

use tokio::time::Instant;

use crate::snapshot::{MAX_ENTITIES, Snapshot};
use crate::topics::{Publication, stable_hash};

/// Above this many withdrawn topics, withdrawals are sent once and not kept for repetition.
const MAX_WITHDRAWN_TOPICS: usize = 4 * MAX_ENTITIES;

/// What the broker has been sent. If a publication fails, the connection and its ledger are dropped.
pub(crate) struct Ledger {
    /// By topic: the hash of the last payload, and when that was sent.
    sent: HashMap<String, (u64, Instant)>,
    /// How long a withdrawal is repeated for a Home Assistant that was not connected.
    grace: Duration,
}

impl Ledger {
    pub(crate) fn new(grace: Duration) -> Self {
        Self { sent: HashMap::new(), grace }
    }

    /// Makes the next changes include everything.
    pub(crate) fn repeat_all(&mut self) {
        self.sent.clear();
    }

    /// Those of the `known` topics that this connection has not withdrawn.
    pub(crate) fn published<'a>(&self, known: &'a BTreeSet<String>) -> HashSet<&'a str> {
        let empty = stable_hash("");
        let is_withdrawn = |topic: &str| self.sent.get(topic).is_some_and(|(hash, _)| *hash == empty);
        known.iter().map(String::as_str).filter(|topic| !is_withdrawn(topic)).collect()
    }

    /// Returns the messages to publish, withdrawals first. `known` lists the topics that may have a retained message at
    /// the broker. New topics are added to it. A later call removes a withdrawn topic, once the grace period has passed.
    pub(crate) fn changes(
        &mut self,
        snapshot: &Snapshot,
        known: &mut BTreeSet<String>,
        now: Instant,
    ) -> Vec<Publication> {
        let mut withdrawals = Vec::new();
        let wanted: HashSet<&str> = snapshot.publications.iter().map(|wanted| wanted.topic.as_str()).collect();
        let obsolete: Vec<String> = known.iter().filter(|topic| !wanted.contains(topic.as_str())).cloned().collect();
        let grace = if obsolete.len() > MAX_WITHDRAWN_TOPICS { Duration::ZERO } else { self.grace };
        let empty = stable_hash("");
        for topic in obsolete {
            if self.sent.get(&topic).is_some_and(|(hash, sent_at)| *hash == empty && now >= *sent_at + grace) {
                self.sent.remove(&topic);
                known.remove(&topic);
            } else {
                withdrawals.push(Publication::new(topic, String::new()));
            }
        }
        let mut changes = Vec::new();
        for publication in withdrawals.iter().chain(&snapshot.publications) {
            let hash = stable_hash(&publication.payload);
            if self.sent.get(&publication.topic).is_none_or(|(sent, _)| *sent != hash) {
                self.sent.insert(publication.topic.clone(), (hash, now));
                known.insert(publication.topic.clone());
                changes.push(publication.clone());
            }
        }
        changes
    }

    /// Returns those of the `wanted` messages that replace another one. New topics wait for the next snapshot.
    pub(crate) fn updates(&mut self, mut wanted: Vec<Publication>, now: Instant) -> Vec<Publication> {
        let empty = stable_hash("");
        wanted.retain(|publication| {
            let Some(sent) = self.sent.get_mut(&publication.topic).filter(|(hash, _)| *hash != empty) else {
                return false;
            };
            let hash = stable_hash(&publication.payload);
            let has_changed = sent.0 != hash;
            if has_changed {
                *sent = (hash, now);
            }
            has_changed
        });
        wanted
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GRACE: Duration = Duration::from_secs(600);

    fn snapshot(pairs: &[(&str, &str)]) -> Snapshot {
        let mut snapshot = Snapshot::default();
        snapshot
            .publications
            .extend(pairs.iter().map(|&(topic, payload)| Publication::new(topic.into(), payload.into())));
        snapshot
    }

    #[test]
    fn only_changes_are_sent_and_a_withdrawal_is_repeated_within_the_grace() {
        let mut ledger = Ledger::new(GRACE);
        let mut known = BTreeSet::from(["old".to_owned()]);
        let start = Instant::now();
        let first = snapshot(&[("a", "0"), ("b", "2")]);
        assert_eq!(
            ledger.changes(&first, &mut known, start),
            snapshot(&[("old", ""), ("a", "0"), ("b", "2")]).publications
        );
        let wanted = snapshot(&[("old", "1"), ("new", "1"), ("a", "1"), ("b", "2")]).publications;
        assert_eq!(ledger.updates(wanted, start), snapshot(&[("a", "1")]).publications);
        let current = snapshot(&[("a", "1"), ("b", "2")]);
        assert_eq!(ledger.changes(&current, &mut known, start + GRACE / 2), []);
        ledger.repeat_all();
        assert_eq!(ledger.changes(&current, &mut known, start + GRACE).len(), 3);
        assert_eq!(ledger.changes(&current, &mut known, start + 2 * GRACE), []);
        assert_eq!(Vec::from_iter(known), ["a", "b"]);
    }

    #[test]
    fn too_many_withdrawals_get_no_grace() {
        let mut ledger = Ledger::new(GRACE);
        let mut known: BTreeSet<_> = (0..=MAX_WITHDRAWN_TOPICS).map(|number| number.to_string()).collect();
        assert_eq!(ledger.changes(&snapshot(&[]), &mut known, Instant::now()).len(), MAX_WITHDRAWN_TOPICS + 1);
        assert_eq!(ledger.changes(&snapshot(&[]), &mut known, Instant::now()), []);
        assert!(known.is_empty());
    }
}
