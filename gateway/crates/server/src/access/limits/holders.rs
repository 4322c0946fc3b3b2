//! The connections that hold memory of a budget, and the choice of the one that must give it up.

use std::collections::HashMap;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::connection_handle::ConnectionHandle;
use super::offenders::ConnectionOwner;

/// A transfer is stalled after it has been silent for as long as it had been moving, within this range. So a slow link
/// may pause for longer than a client that sent one burst.
pub(super) const STALL_TIME: RangeInclusive<Duration> = Duration::from_secs(2)..=Duration::from_secs(10);
/// A search for a connection to evict visits all holders, so it runs at most this often.
pub(super) const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// A connection that holds memory.
pub(super) struct Holder {
    pub(super) connection: Arc<ConnectionHandle>,
    pub(super) bytes: usize,
    since: Instant,
    /// When the client last transferred data. `None` while the connection waits for the gateway, not for the client.
    pub(super) progress_at: Option<Instant>,
}

impl Holder {
    pub(super) fn new(connection: Arc<ConnectionHandle>, bytes: usize, now: Instant) -> Self {
        Self { connection, bytes, since: now, progress_at: Some(now) }
    }

    pub(super) fn is_stalled(&self, now: Instant) -> bool {
        self.progress_at.is_some_and(|progress_at| {
            let moving_for = progress_at.saturating_duration_since(self.since);
            now.saturating_duration_since(progress_at) >= moving_for.clamp(*STALL_TIME.start(), *STALL_TIME.end())
        })
    }
}

/// The bytes that each owner holds.
pub(super) struct OwnerTotals(HashMap<ConnectionOwner, usize>);

impl OwnerTotals {
    pub(super) fn new<'a>(holdings: impl Iterator<Item = (&'a Holder, usize)>) -> Self {
        let mut totals = HashMap::new();
        for (holder, bytes) in holdings {
            *totals.entry(holder.connection.owner()).or_default() += bytes;
        }
        Self(totals)
    }

    /// The total of the connection's owner.
    pub(super) fn of(&self, connection: &ConnectionHandle) -> usize {
        self.0.get(&connection.owner()).copied().unwrap_or_default()
    }

    pub(super) fn largest(&self) -> usize {
        self.0.values().copied().max().unwrap_or_default()
    }

    /// Returns the id of the candidate to evict: one of the largest owner, and a stalled one before a moving one. Among
    /// equals it is the newest, so that the older transfers finish.
    pub(super) fn choose_victim<'a>(
        &self,
        candidates: impl Iterator<Item = (u64, &'a Holder)>,
        now: Instant,
    ) -> Option<u64> {
        let rank =
            |(id, holder): &(u64, &Holder)| (self.of(&holder.connection), holder.is_stalled(now), holder.since, *id);
        candidates.max_by_key(rank).map(|(id, _)| id)
    }
}
