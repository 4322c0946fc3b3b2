//! Which idle instance is dropped when memory is short.
//!
//! Messages call instances in a cycle, so dropping the least recently used one would drop each just before its next
//! use. The largest goes first instead, and of equal ones the most recently used. The others then stay for good.

use std::cmp::Reverse;
use std::time::Duration;

/// An instance up to this size starts so quickly that it needs no share, and may always start.
pub(crate) const SMALL_INSTANCE_BYTES: usize = 2 << 20;
/// An instance that has been idle for this long goes before those in use. Otherwise it could stay while two busy ones
/// displace each other.
const STALE_AFTER: Duration = Duration::from_secs(10);

/// Why an instance must be dropped. A *pinned* instance holds state that would be lost with it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Lack {
    /// Pinned instances have grown too far beyond their shares.
    PinnedExcess,
    /// Pinned instances alone exceed the memory for instances.
    Pinned,
    /// All instances together exceed it.
    Instances,
}

/// What decides about an idle instance.
#[derive(Clone, Copy, Debug)]
pub(crate) struct IdleInstance {
    pub(crate) bytes: usize,
    pub(crate) share: usize,
    pub(crate) is_pinned: bool,
    /// Whether it is a spare, or its use has been deleted.
    pub(crate) is_abandoned: bool,
    pub(crate) idle_time: Duration,
    /// The time since it was started.
    pub(crate) age: Duration,
}

/// Later variants are dropped first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum EvictionClass {
    Pinned,
    WithinShare,
    Busy,
    Stale,
    Abandoned,
}

/// The instance with the highest rank is dropped first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct EvictionRank {
    pub(crate) class: EvictionClass,
    pub(crate) bytes: usize,
    /// The idle time or, for a pinned instance, its age. So newcomers do not cost an older use its state.
    time: Reverse<Duration>,
}

impl EvictionRank {
    pub(crate) const LOWEST: Self = Self::lowest_of(EvictionClass::Pinned, 0);

    /// The lowest rank of an instance with this class and size.
    pub(crate) const fn lowest_of(class: EvictionClass, bytes: usize) -> Self {
        Self { class, bytes, time: Reverse(Duration::MAX) }
    }
}

impl IdleInstance {
    /// `None` if this lack is no reason to drop the instance.
    pub(crate) fn rank(&self, lack: Lack) -> Option<EvictionRank> {
        let excess = self.bytes.saturating_sub(self.share);
        let (class, bytes) = match (lack, self.is_pinned) {
            _ if self.is_abandoned => (EvictionClass::Abandoned, self.bytes),
            (Lack::PinnedExcess, true) if excess > 0 => (EvictionClass::Pinned, excess),
            (Lack::Pinned, true) if self.bytes > SMALL_INSTANCE_BYTES || excess > 0 => {
                (EvictionClass::Pinned, self.bytes)
            }
            (Lack::Instances, false) if excess == 0 => (EvictionClass::WithinShare, self.bytes),
            (Lack::Instances, false) if self.idle_time >= STALE_AFTER => (EvictionClass::Stale, excess),
            (Lack::Instances, false) => (EvictionClass::Busy, excess),
            _ => return None,
        };
        let time = if class == EvictionClass::Pinned { self.age } else { self.idle_time };
        Some(EvictionRank { class, bytes, time: Reverse(time) })
    }
}

/// The idle instances of one thread.
pub(crate) trait IdleInstances: Send + Sync {
    /// The highest rank of an instance.
    fn highest_rank(&self, lack: Lack) -> Option<EvictionRank>;

    /// Drops the instance with the highest rank, unless that has fallen below `min_rank` in the meantime.
    fn evict(&self, lack: Lack, min_rank: EvictionRank);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn of_equal_instances_with_state_the_youngest_is_dropped() {
        let rank = |idle_seconds, age_seconds| {
            let idle_time = Duration::from_secs(idle_seconds);
            let age = Duration::from_secs(age_seconds);
            let instance =
                IdleInstance { bytes: 500_000, share: 0, is_pinned: true, is_abandoned: false, idle_time, age };
            instance.rank(Lack::PinnedExcess)
        };
        assert!(rank(5, 10) > rank(0, 1_000));
    }
}
