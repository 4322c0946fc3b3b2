//! Tracks the rows of `mqtt_message` that sessions have finished with, without an entry for each stored row.
//!
//! While all receivers of a row hold its [`StoredMessage`], the row is reference counted, and deleted when the last
//! reference is dropped. A span holds no such reference. So once a row has been part of a span, the broker only records
//! its id as a candidate for deletion. A sweep later reads the candidates' receivers from the disk (`task.rs`).

use std::ops::RangeInclusive;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

use parking_lot::Mutex;

use crate::topics::subscriptions::SessionId;

/// Above this number, neighbouring ranges are joined. A sweep then also reads the rows between them.
const MAX_RANGES: usize = 4_096;
/// Values of [`StoredMessage::other_holder`] that are not session ids.
const NO_HOLDER: i64 = 0;
const UNKNOWN_HOLDER: i64 = -1;

/// The id of a row, and the disk space that it counts as.
pub(crate) type RowSize = (i64, u32);

#[derive(Default)]
pub(crate) struct ReleasedRows {
    /// Rows that no session needs. A row can be listed twice.
    pub(crate) unneeded: Vec<RowSize>,
    /// Rows whose last reference was dropped, each with one session that had moved it into a span.
    pub(crate) handed_over: Vec<(i64, SessionId)>,
    /// Rows that may be unneeded.
    pub(crate) to_sweep: IdRanges,
}

pub(crate) type SharedReleasedRows = Arc<Mutex<ReleasedRows>>;

/// A bounded list of ranges that covers at least the inserted ids.
#[derive(Default)]
pub(crate) struct IdRanges(Vec<RangeInclusive<i64>>);

impl IdRanges {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn insert(&mut self, ids: RangeInclusive<i64>) {
        self.0.push(ids);
        if self.0.len() >= 2 * MAX_RANGES {
            self.0 = self.take();
        }
    }

    /// Removes all ranges, and returns them sorted and without overlaps.
    pub(crate) fn take(&mut self) -> Vec<RangeInclusive<i64>> {
        let mut ranges = std::mem::take(&mut self.0);
        ranges.sort_unstable_by_key(|range| *range.start());
        ranges.dedup_by(|next, kept| {
            let touches = *next.start() <= kept.end() + 1;
            if touches {
                *kept = *kept.start()..=*kept.end().max(next.end());
            }
            touches
        });
        if ranges.len() <= MAX_RANGES {
            return ranges;
        }
        ranges.chunks(2).map(|pair| *pair[0].start()..=*pair[pair.len() - 1].end()).collect()
    }
}

/// What is known about a row without reading its message.
#[derive(Clone, Copy)]
pub(crate) struct RowSummary {
    pub(crate) id: i64,
    pub(crate) time_ms: i64,
    /// The size of the message's topic, payload and properties.
    pub(crate) message_bytes: u32,
    pub(crate) disk_bytes: u32,
    /// The number of sessions that the row names.
    pub(crate) receiver_count: u32,
}

impl RowSummary {
    /// The part of the disk space that each receiver is responsible for.
    pub(crate) fn disk_share(&self) -> u32 {
        self.disk_bytes.div_ceil(self.receiver_count.max(1))
    }
}

/// A row that queues refer to from memory. Dropping it releases the row.
pub(crate) struct StoredMessage {
    pub(crate) row: RowSummary,
    /// A session that may need the row without having this object.
    other_holder: AtomicI64,
    released: SharedReleasedRows,
}

impl StoredMessage {
    /// For a new row. All its receivers must get this object.
    pub(crate) fn new(row: RowSummary, released: SharedReleasedRows) -> Arc<Self> {
        Arc::new(Self { row, other_holder: AtomicI64::new(NO_HOLDER), released })
    }

    /// For a row that was read from the disk, and that other receivers may still need.
    pub(crate) fn loaded(row: RowSummary, released: SharedReleasedRows) -> Arc<Self> {
        let holder = if row.receiver_count == 1 { NO_HOLDER } else { UNKNOWN_HOLDER };
        Arc::new(Self { row, other_holder: AtomicI64::new(holder), released })
    }

    /// Records that a session keeps the row in a span instead of this object.
    pub(crate) fn hand_over(&self, session: SessionId) {
        self.other_holder.store(session.0, Ordering::Relaxed);
    }
}

impl Drop for StoredMessage {
    fn drop(&mut self) {
        let id = self.row.id;
        let mut released = self.released.lock();
        match *self.other_holder.get_mut() {
            NO_HOLDER => released.unneeded.push((id, self.row.disk_bytes)),
            UNKNOWN_HOLDER => released.to_sweep.insert(id..=id),
            session => released.handed_over.push((id, SessionId(session))),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_stay_few_and_cover_every_id() {
        let mut ranges = IdRanges::default();
        for range in [5..=9, 1..=2, 6..=7, 10..=10] {
            ranges.insert(range);
        }
        assert_eq!(ranges.take(), [1..=2, 5..=10]);
        let ids = (0..100_000).map(|step| step * 7_919 % 1_000_003);
        for id in ids.clone() {
            ranges.insert(id..=id);
            assert!(ranges.0.len() < 2 * MAX_RANGES);
        }
        let ranges = ranges.take();
        for id in ids {
            assert!(ranges[ranges.partition_point(|range| *range.end() < id)].contains(&id));
        }
    }
}
