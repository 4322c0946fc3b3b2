//! Remembers which on/off and text values the outputs of a tenant have got.
//!
//! Outputs get changes, so a new one would never learn a value that stays the same. The first report of each value is
//! therefore sent too. This is only kept in memory, so a restart repeats each value once.

use std::collections::HashSet;
use std::hash::BuildHasher as _;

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
    /// Records a report, and returns whether it is the first of its value.
    pub(crate) fn insert(&self, device: u64, name: &str) -> bool {
        let hash = self.hasher.hash_one((device, name));
        let mut hashes = self.hashes.lock();
        hashes.len() < MAX_VALUES && hashes.insert(hash)
    }

    pub(super) fn clear(&self) {
        self.hashes.lock().clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_beyond_the_limit_count_as_sent() {
        let sent = SentValues::default();
        assert!((0..MAX_VALUES as u64).all(|device| sent.insert(device, "a")));
        assert!(!sent.insert(0, "b"));
        sent.clear();
        assert_eq!([sent.insert(0, "b"), sent.insert(0, "b")], [true, false]);
    }
}
