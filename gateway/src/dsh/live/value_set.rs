//! An ordered set of latest values, and filter scans over it.
//!
//! The set has one entry per key instead of a node per level, which would take several times the memory of a small
//! value. Keys sort level by level, so keys with a common prefix are adjacent and a scan can skip them together.

use std::borrow::Borrow;
use std::cmp::Ordering;
use std::collections::BTreeSet;
use std::ops::Bound;
use std::sync::Arc;

use crate::dsh::log::{Qos, StreamPublication};

/// The reference counts in front of the contents of an `Arc`.
const ARC_BYTES: usize = 2 * size_of::<usize>();
/// A value's share of the B-tree's nodes when they are half full, as they are after inserts in key order.
const SLOT_BYTES: usize = 24;
/// Sorts after `/` and before every other character of a key.
const AFTER_SEPARATOR: char = '\u{1}';

/// The latest value of a key.
#[derive(Debug)]
pub struct LatestValue {
    /// The topic relative to the stream, or the key of a wildcard publication.
    pub key: Arc<str>,
    /// A copy, so that the value does not keep alive the buffer that it arrived in.
    pub payload: Box<[u8]>,
    /// The record's quality of service.
    pub qos: Qos,
    /// The origin of its record.
    pub origin: Arc<str>,
    /// The partition of its record.
    pub partition: u32,
    /// The offset of its record.
    pub offset: u64,
    /// Arrival time, in milliseconds since the epoch.
    pub time_ms: i64,
    /// The stream's change number when the value was stored.
    pub(super) change: u64,
}

impl LatestValue {
    pub(super) fn new(
        StreamPublication { key, payload, qos, location, time_ms, .. }: StreamPublication,
        change: u64,
    ) -> Self {
        let payload = payload.as_deref().unwrap_or_default().into();
        let (origin, partition, offset) = (location.origin, location.partition, location.offset);
        Self { key, payload, qos, origin, partition, offset, time_ms, change }
    }

    pub(super) fn memory_bytes(&self) -> usize {
        memory_bytes(&self.key, self.payload.len())
    }
}

/// Estimates the memory used by a value with this key and payload length.
pub(super) fn memory_bytes(key: &str, payload_bytes: usize) -> usize {
    let blocks = [ARC_BYTES + size_of::<LatestValue>(), ARC_BYTES + key.len(), payload_bytes];
    SLOT_BYTES + blocks.into_iter().map(resident_bytes).sum::<usize>()
}

/// The resident size of an allocation. mimalloc has four size classes for each power of two; of a large block, only the
/// pages that were written are resident.
fn resident_bytes(bytes: usize) -> usize {
    bytes.next_multiple_of((bytes.next_power_of_two() / 8).clamp(16, 4096))
}

/// The sort key of the set. Using a trait object allows lookups by `&str` under an ordering other than `str`'s.
trait Keyed {
    fn key(&self) -> &str;
}

impl Keyed for &str {
    fn key(&self) -> &str {
        self
    }
}

impl Ord for dyn Keyed + '_ {
    fn cmp(&self, other: &Self) -> Ordering {
        compare_keys(self.key(), other.key())
    }
}

impl PartialOrd for dyn Keyed + '_ {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for dyn Keyed + '_ {
    fn eq(&self, other: &Self) -> bool {
        self.key() == other.key()
    }
}

impl Eq for dyn Keyed + '_ {}

/// Compares level by level, which is the same as sorting `/` before all other characters.
pub(super) fn compare_keys(left: &str, right: &str) -> Ordering {
    let rank = |byte: u8| if byte == b'/' { 0 } else { byte };
    let (left, right) = (left.as_bytes(), right.as_bytes());
    let mut index = 0;
    while index < left.len() && index < right.len() {
        if left[index] != right[index] {
            return rank(left[index]).cmp(&rank(right[index]));
        }
        index += 1;
    }
    left.len().cmp(&right.len())
}

struct Slot(Arc<LatestValue>);

impl Keyed for Slot {
    fn key(&self) -> &str {
        &self.0.key
    }
}

impl<'a> Borrow<dyn Keyed + 'a> for Slot {
    fn borrow(&self) -> &(dyn Keyed + 'a) {
        self
    }
}

impl Ord for Slot {
    fn cmp(&self, other: &Self) -> Ordering {
        compare_keys(self.key(), other.key())
    }
}

impl PartialOrd for Slot {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Slot {
    fn eq(&self, other: &Self) -> bool {
        self.key() == other.key()
    }
}

impl Eq for Slot {}

/// Values by key.
#[derive(Default)]
pub(super) struct ValueSet(BTreeSet<Slot>);

impl ValueSet {
    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    pub(super) fn get(&self, key: &str) -> Option<&Arc<LatestValue>> {
        self.0.get(&key as &dyn Keyed).map(|slot| &slot.0)
    }

    /// Returns the replaced value, if any.
    pub(super) fn insert(&mut self, value: LatestValue) -> Option<Arc<LatestValue>> {
        self.0.replace(Slot(Arc::new(value))).map(|slot| slot.0)
    }

    pub(super) fn remove(&mut self, key: &str) -> Option<Arc<LatestValue>> {
        self.0.take(&key as &dyn Keyed).map(|slot| slot.0)
    }

    /// Visits the values after the key `after` that match a filter with these levels, followed by `#` if
    /// `ends_with_hash`.
    ///
    /// Each examined key decrements `steps`, which must not be 0. When it reaches 0, returns the key after which to
    /// resume.
    pub(super) fn scan<'a>(
        &'a self,
        (levels, ends_with_hash): (&[&str], bool),
        after: Option<&str>,
        steps: &mut usize,
        mut visit: impl FnMut(&'a Arc<LatestValue>),
    ) -> Option<Arc<str>> {
        let range_from = |start: Bound<&dyn Keyed>| self.0.range::<dyn Keyed, _>((start, Bound::Unbounded));
        let mut slots =
            range_from(after.as_ref().map_or(Bound::Unbounded, |after| Bound::Excluded(after as &dyn Keyed)));
        loop {
            let Slot(value) = slots.next()?;
            match scan_action(levels, ends_with_hash, &value.key) {
                KeyScanAction::Visit => visit(value),
                KeyScanAction::Next => {}
                KeyScanAction::Seek(key) => slots = range_from(Bound::Included(&key.as_str())),
                KeyScanAction::End => return None,
            }
            *steps -= 1;
            if *steps == 0 {
                return Some(value.key.clone());
            }
        }
    }
}

/// The action that a scan takes at a key.
enum KeyScanAction {
    Visit,
    Next,
    /// Skip ahead to this key, since nothing before it can match.
    Seek(String),
    /// No later key matches.
    End,
}

fn scan_action(filter: &[&str], ends_with_hash: bool, key: &str) -> KeyScanAction {
    // `start` is where the next level begins, so the levels that have matched end one byte before it.
    let skip_matched = |start: usize| match start.checked_sub(1) {
        Some(end) => KeyScanAction::Seek(format!("{}{AFTER_SEPARATOR}", &key[..end])),
        None => KeyScanAction::End,
    };
    let (mut levels, mut start) = (key.split('/'), 0);
    for &filter_level in filter {
        let Some(level) = levels.next() else { return KeyScanAction::Next };
        match if filter_level == "+" { Ordering::Equal } else { level.cmp(filter_level) } {
            Ordering::Less => return KeyScanAction::Seek(format!("{}{filter_level}", &key[..start])),
            Ordering::Greater => return skip_matched(start),
            Ordering::Equal => start += level.len() + 1,
        }
    }
    if ends_with_hash || levels.next().is_none() { KeyScanAction::Visit } else { skip_matched(start) }
}
