//! The counters that the overview turns into rates and a history.

use std::hash::{BuildHasher as _, Hash};

use foldhash::quality::FixedState;
use tidegate_base::message::Tenant;

/// A sum of counters that has a history. `responses::BySeries` defines each.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Series {
    Published,
    Received,
    Decoded,
    Stored,
    Appended,
    Acknowledged,
    Dropped,
    Refused,
    /// The only one that is a level, and not a count since startup.
    Backlog,
}

impl Series {
    pub(super) const ALL: [Self; 9] = [
        Self::Published,
        Self::Received,
        Self::Decoded,
        Self::Stored,
        Self::Appended,
        Self::Acknowledged,
        Self::Dropped,
        Self::Refused,
        Self::Backlog,
    ];
}

/// Identifies the counter of one input, topic or consumer. It holds a hash of the name, to keep the history small.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct CounterId {
    pub(super) series: Series,
    owner: u64,
}

impl CounterId {
    pub(super) fn new(series: Series, owner: impl Hash) -> Self {
        Self { series, owner: FixedState::default().hash_one(owner) }
    }
}

/// The current value of a counter.
pub(super) struct CounterReading {
    /// `None` if the counter covers the whole gateway.
    pub(super) tenant: Option<Tenant>,
    pub(super) id: CounterId,
    pub(super) value: u64,
}
