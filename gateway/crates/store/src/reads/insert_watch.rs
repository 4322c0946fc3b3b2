//! Tells a reader from which id on it finds the measurements that are new since its last read.
//!
//! The highest id that it has seen is not enough, because measurements are committed out of id order.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use parking_lot::Mutex;

const NO_ID: u64 = u64::MAX;

/// The writer's side. Cheap to clone.
#[derive(Clone, Default)]
pub(crate) struct InsertWatches(Arc<Mutex<WatchList>>);

#[derive(Default)]
struct WatchList {
    /// The lowest id of the commit in progress.
    in_flight: Option<u64>,
    lowest_ids: Vec<Weak<AtomicU64>>,
}

impl InsertWatches {
    /// Call this with the lowest id of a commit before it starts, and with `None` after it.
    pub(crate) fn set_in_flight(&self, lowest_id: Option<u64>) {
        let mut list = self.0.lock();
        list.in_flight = lowest_id;
        let Some(id) = lowest_id else { return };
        for watched in list.lowest_ids.iter().filter_map(Weak::upgrade) {
            watched.fetch_min(id, Ordering::SeqCst);
        }
    }

    pub(crate) fn watch(&self) -> InsertWatch {
        let mut list = self.0.lock();
        let lowest_id = Arc::new(AtomicU64::new(list.in_flight.unwrap_or(NO_ID)));
        list.lowest_ids.retain(|watched| watched.strong_count() > 0);
        list.lowest_ids.push(Arc::downgrade(&lowest_id));
        InsertWatch { watches: self.clone(), lowest_id }
    }
}

/// One reader's record of new rows of `measurement`.
pub struct InsertWatch {
    watches: InsertWatches,
    lowest_id: Arc<AtomicU64>,
}

impl InsertWatch {
    /// The lowest id since the last call. Call it before the snapshot starts that reads the new rows. A commit in
    /// progress is reported again, because that snapshot may not see it.
    pub fn take(&self) -> Option<u64> {
        let list = self.watches.0.lock();
        let id = self.lowest_id.swap(list.in_flight.unwrap_or(NO_ID), Ordering::SeqCst);
        (id != NO_ID).then_some(id)
    }

    /// What [`InsertWatch::take`] would return. It covers all that an open snapshot sees.
    pub fn peek(&self) -> Option<u64> {
        Some(self.lowest_id.load(Ordering::SeqCst)).filter(|id| *id != NO_ID)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_commit_is_reported_until_it_has_been_taken_after_its_end() {
        let watches = InsertWatches::default();
        let watch = watches.watch();
        for id in [Some(7), None, Some(3), None, Some(9)] {
            watches.set_in_flight(id);
        }
        assert_eq!([watch.take(), watch.take(), watches.watch().peek()], [Some(3), Some(9), Some(9)]);
        watches.set_in_flight(None);
        assert_eq!([watch.take(), watch.take()], [Some(9), None]);
    }
}
