//! Remembers which on/off and text values the outputs of a tenant have got.
//!
//! Outputs get changes, so a new one would never learn a value that stays the same. The first report of each value is
//! therefore sent too. This is only kept in memory, so a restart repeats each value once.

use std::collections::HashSet;
use std::hash::BuildHasher as _;
use std::sync::Arc;

use foldhash::quality::RandomState;
use parking_lot::Mutex;

/// About a megabyte. Of further values, outputs get only the changes.
const MAX_VALUES: usize = 100_000;

/// The hashes of device and name.
#[derive(Default)]
pub(crate) struct SentValues {
    hasher: RandomState,
    hashes: Mutex<HashSet<u64>>,
}

impl SentValues {
    pub(super) fn clear(&self) {
        self.hashes.lock().clear();
    }
}

/// The values that one commit sends for the first time. Unless it is confirmed, they count as unsent again.
pub(crate) struct FirstReports {
    sent: Arc<SentValues>,
    added: Vec<u64>,
}

impl FirstReports {
    pub(crate) fn new(sent: Arc<SentValues>) -> Self {
        Self { sent, added: Vec::new() }
    }

    /// Records a report, and returns whether it is the first of its value.
    pub(crate) fn insert(&mut self, device: u64, name: &str) -> bool {
        let hash = self.sent.hasher.hash_one((device, name));
        let mut hashes = self.sent.hashes.lock();
        let is_first = hashes.len() < MAX_VALUES && hashes.insert(hash);
        if is_first {
            self.added.push(hash);
        }
        is_first
    }

    /// Call this after the commit.
    pub(crate) fn confirm(mut self) {
        self.added.clear();
    }
}

impl Drop for FirstReports {
    fn drop(&mut self) {
        for hash in &self.added {
            self.sent.hashes.lock().remove(hash);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_beyond_the_limit_count_as_sent() {
        let mut first = FirstReports::new(Arc::default());
        assert!((0..MAX_VALUES as u64).all(|device| first.insert(device, "a")));
        assert!(!first.insert(0, "b"));
        first.sent.clear();
        assert_eq!([first.insert(0, "b"), first.insert(0, "b")], [true, false]);
    }
}
