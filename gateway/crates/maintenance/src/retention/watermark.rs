//! Decides how far `delete-oldest` empties the store, so that it never deletes history in vain.
//!
//! Normally it keeps the store below 90 % of its capacity. If deleting all history would not reach that, it deletes only
//! what the next commits need. If even that cannot be freed, it deletes nothing. That is the case for a small site whose
//! disk another program has filled: the capacity is then the size of the file, and little of it is history.

use tidegate_base::config::StoreConfig;
use tidegate_store::DatabaseSize;

/// `delete-oldest` keeps the store below this percentage of its capacity.
pub const HIGH_WATERMARK_PERCENT: u64 = 90;
/// On a full disk, the store accepts a commit only if it has 256 KiB of free pages beyond the size of the new rows.
const MIN_FREE_BYTES: u64 = 384 << 10;

/// A size that eviction keeps the store below.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Watermark {
    /// [`HIGH_WATERMARK_PERCENT`] of the capacity.
    High,
    /// Leaves just enough free space to accept new data.
    AlmostFull,
}

impl Watermark {
    /// The lowest watermark that a store can reach if it has `kept_bytes` that cannot be deleted.
    pub(crate) fn reachable(kept_bytes: u64, size: DatabaseSize, config: &StoreConfig) -> Option<Self> {
        [Self::High, Self::AlmostFull].into_iter().find(|watermark| kept_bytes <= watermark.bytes(size, config))
    }

    /// The used space at which this mark is reached.
    pub fn bytes(self, size: DatabaseSize, config: &StoreConfig) -> u64 {
        let capacity = size.capacity(config);
        match self {
            Self::High => (capacity / 100 * HIGH_WATERMARK_PERCENT).min(max_writable_bytes(size, config)),
            Self::AlmostFull => capacity.saturating_sub(MIN_FREE_BYTES),
        }
    }
}

/// The size up to which the disk has space for a commit.
pub(crate) fn max_writable_bytes(size: DatabaseSize, config: &StoreConfig) -> u64 {
    size.disk_capacity(config).saturating_sub(MIN_FREE_BYTES)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_reachable_watermark_is_chosen() {
        let config = StoreConfig { reserve_bytes: 0, ..StoreConfig::default() };
        for (file_kib, kept_kib, expected) in [
            (10_000, 9_000, Some(Watermark::High)),
            (10_000, 9_500, Some(Watermark::AlmostFull)),
            (10_000, 9_900, None),
            (1_000, 600, Some(Watermark::High)),
            // This is below 90 %, but would leave too little for a commit.
            (1_000, 800, None),
        ] {
            let full_disk = DatabaseSize { database: file_kib << 10, free: 0, wal: 0, available: Some(0) };
            assert_eq!(Watermark::reachable(kept_kib << 10, full_disk, &config), expected, "{kept_kib} of {file_kib}");
        }
    }
}
