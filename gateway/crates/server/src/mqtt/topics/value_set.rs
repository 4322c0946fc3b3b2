//! An ordered set of retained values, and filter scans over it.
//!
//! The set has one entry per key instead of a node per level, which would take several times the memory of a small
//! value. Keys sort level by level, so keys with a common prefix are adjacent and a scan can skip them together.

use std::borrow::Borrow;
use std::cmp::Ordering;
use std::collections::BTreeSet;
use std::ops::Bound;
use std::sync::Arc;

/// The reference counts in front of the contents of an `Arc`.
pub const ARC_BYTES: usize = 2 * size_of::<usize>();
/// A value's share of the B-tree's nodes when they are half full, as they are after inserts in key order.
const SLOT_BYTES: usize = 24;
/// Sorts after `/` and before every other character of a key.
const AFTER_SEPARATOR: char = '\u{1}';

/// Estimates the memory of a `T` in a set, if it owns heap blocks of these sizes.
pub fn value_bytes<T>(blocks: impl IntoIterator<Item = usize>) -> usize {
    SLOT_BYTES + resident_bytes(ARC_BYTES + size_of::<T>()) + blocks.into_iter().map(resident_bytes).sum::<usize>()
}

/// Whether a value of `new_bytes` fits when `used_bytes` are taken. Replacements may use twice the limit, so that
/// existing topics keep working in a full set.
#[must_use]
pub fn fits_limit(used_bytes: usize, old_bytes: Option<usize>, new_bytes: usize, limit: usize) -> bool {
    match old_bytes {
        Some(old_bytes) => new_bytes <= old_bytes || used_bytes + new_bytes - old_bytes <= limit.saturating_mul(2),
        None => used_bytes + new_bytes <= limit,
    }
}

/// The resident size of an allocation. mimalloc has four size classes for each power of two; of a large block, only the
/// pages that were written are resident.
fn resident_bytes(bytes: usize) -> usize {
    bytes.next_multiple_of((bytes.next_power_of_two() / 8).clamp(16, 4096))
}

/// The sort key of the set. Using a trait object allows lookups by `&str` under an ordering other than `str`'s.
pub trait Keyed {
    /// The value's topic.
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
#[must_use]
pub fn compare_keys(left: &str, right: &str) -> Ordering {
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

struct Slot<T>(Arc<T>);

impl<T: Keyed> Keyed for Slot<T> {
    fn key(&self) -> &str {
        self.0.key()
    }
}

impl<'a, T: Keyed + 'a> Borrow<dyn Keyed + 'a> for Slot<T> {
    fn borrow(&self) -> &(dyn Keyed + 'a) {
        self
    }
}

impl<T: Keyed> Ord for Slot<T> {
    fn cmp(&self, other: &Self) -> Ordering {
        compare_keys(self.key(), other.key())
    }
}

impl<T: Keyed> PartialOrd for Slot<T> {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl<T: Keyed> PartialEq for Slot<T> {
    fn eq(&self, other: &Self) -> bool {
        self.key() == other.key()
    }
}

impl<T: Keyed> Eq for Slot<T> {}

/// Values by key.
pub struct ValueSet<T>(BTreeSet<Slot<T>>);

impl<T> Default for ValueSet<T> {
    fn default() -> Self {
        Self(BTreeSet::new())
    }
}

impl<T: Keyed> ValueSet<T> {
    /// The number of values.
    #[must_use]
    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// Whether there are no values.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// All values, in key order.
    pub fn iter(&self) -> impl Iterator<Item = &Arc<T>> {
        self.0.iter().map(|slot| &slot.0)
    }

    /// The values from the key `start` on, in key order. With `skip_subtree`, omits that key and all keys below it.
    pub fn iter_from<'a>(&'a self, start: &str, skip_subtree: bool) -> impl Iterator<Item = &'a Arc<T>> + use<'a, T> {
        let start = if skip_subtree { format!("{start}{AFTER_SEPARATOR}") } else { start.to_owned() };
        let start = Bound::Included(&start.as_str() as &dyn Keyed);
        self.0.range::<dyn Keyed, _>((start, Bound::Unbounded)).map(|slot| &slot.0)
    }

    /// The value with exactly this key.
    #[must_use]
    pub fn get(&self, key: &str) -> Option<&Arc<T>> {
        self.0.get(&key as &dyn Keyed).map(|slot| &slot.0)
    }

    /// Returns the replaced value, if any.
    pub fn insert(&mut self, value: T) -> Option<Arc<T>> {
        self.0.replace(Slot(Arc::new(value))).map(|slot| slot.0)
    }

    /// Returns the removed value, if any.
    pub fn remove(&mut self, key: &str) -> Option<Arc<T>> {
        self.0.take(&key as &dyn Keyed).map(|slot| slot.0)
    }

    /// Visits the values after the key `after` that match a filter with these levels, followed by `#` if
    /// `ends_with_hash`.
    ///
    /// Each examined key decrements `steps`, which must not be 0. When it reaches 0, returns the value after whose key
    /// to resume.
    pub fn scan<'a>(
        &'a self,
        (levels, ends_with_hash): (&[&str], bool),
        after: Option<&str>,
        steps: &mut usize,
        mut visit: impl FnMut(&'a Arc<T>),
    ) -> Option<&'a Arc<T>> {
        let range_from = |start: Bound<&dyn Keyed>| self.0.range::<dyn Keyed, _>((start, Bound::Unbounded));
        let mut slots =
            range_from(after.as_ref().map_or(Bound::Unbounded, |after| Bound::Excluded(after as &dyn Keyed)));
        loop {
            let Slot(value) = slots.next()?;
            match scan_action(levels, ends_with_hash, value.key()) {
                KeyScanAction::Visit => visit(value),
                KeyScanAction::Next => {}
                KeyScanAction::Seek(key) => slots = range_from(Bound::Included(&key.as_str())),
                KeyScanAction::End => return None,
            }
            *steps -= 1;
            if *steps == 0 {
                return Some(value);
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
