//! The timed values that a trial runs on.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use parking_lot::Mutex;
use tidegate_csv::Sample;
use tidegate_store::StoreError;

use crate::spec::ValueRef;

/// The simulated time, including both ends.
#[derive(Clone, Copy)]
pub(super) struct Period {
    pub(super) from_ms: i64,
    pub(super) to_ms: i64,
}

impl Period {
    /// Divides the period into `count` equal buckets, and returns the index of the one that contains a time.
    pub(super) fn bucket(self, time_ms: i64, count: i64) -> i64 {
        (time_ms - self.from_ms) * count / (self.to_ms - self.from_ms + 1)
    }
}

/// When silence makes a series stale.
#[derive(Clone, Copy)]
pub(super) enum Expiry {
    /// After its device's `maxAge`, in ms.
    After(i64),
    /// When a regular sensor has missed its readings.
    Learned,
    /// It is a setpoint.
    Never,
}

/// Stored history, or a CSV file.
pub(super) struct SampleSource {
    pub(super) period: Period,
    pub(super) series: Vec<ValueRef>,
    /// For each series. Empty for a file, which has no settings.
    pub(super) expiries: Vec<Expiry>,
    /// Oldest first. Those before the period only give the values at its start.
    pub(super) samples: Box<dyn Iterator<Item = Result<Sample, StoreError>>>,
    /// The times from which a series comes from other hardware, with its index. Oldest first.
    pub(super) hardware_changes: VecDeque<(i64, usize)>,
    /// The series with readings that cannot be converted to the rule's unit. It grows while the samples are read.
    pub(super) inconvertible_series: Arc<Mutex<BTreeSet<usize>>>,
    pub(super) warnings: Vec<String>,
}
