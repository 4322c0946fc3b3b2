//! The counters and the last errors of an input.

use std::sync::Arc;
use std::time::Duration;

use crate::base::raw_message::RawMessage;
use crate::input::discovery::catalog::DiscoveryCounts;
use crate::input::driver::link::DriverStatus;

/// A snapshot of an input. The counters start at 0 with the gateway.
#[derive(Clone, Default)]
pub(crate) struct InputStatistics {
    /// Messages that were stored, raw or as their results.
    pub(crate) received: u64,
    /// Those of them that were stored raw.
    pub(crate) queued: u64,
    /// Messages whose objects were stored.
    pub(crate) decoded: u64,
    pub(crate) objects: u64,
    /// Messages that failed. Retries do not count.
    pub(crate) faults: u64,
    /// Messages that `onFault` dropped.
    pub(crate) dropped_on_fault: u64,
    /// Messages that were evicted.
    pub(crate) dropped_for_quota: u64,
    /// Held messages that a user deleted.
    pub(crate) discarded: u64,
    /// Messages that the full input did not accept, and polled ones that could not be stored.
    pub(crate) refused: u64,
    /// When a message was last dropped or refused for lack of space, in ms since the epoch.
    pub(crate) last_full_ms: Option<i64>,
    /// The sender that had the most messages in the input at that time.
    pub(crate) offender: Option<String>,
    /// Whether that was for the limit on all inputs together, and not for the input's own quota.
    pub(crate) is_shared_limit: bool,
    /// When a message last failed for the first time and was kept, in ms since the epoch.
    pub(crate) last_held_ms: Option<i64>,
    pub(crate) last_fault: Option<InputFault>,
    /// Why the source, such as another broker or equipment, cannot be read.
    pub(crate) connection_error: Option<String>,
    /// Why decoded objects cannot be stored. The input keeps trying.
    pub(crate) store_error: Option<String>,
    pub(crate) waiting_messages: usize,
    /// How long the oldest waiting message has waited, if that is unusually long.
    pub(crate) behind_by: Option<Duration>,
    pub(crate) held_messages: usize,
    /// The held messages that have failed and block no others.
    pub(crate) set_aside_messages: usize,
    /// What waiting and held messages count towards the quota.
    pub(crate) bytes: u64,
    pub(crate) sources_with_state: usize,
    /// Since the input was created.
    pub(crate) created_devices: u64,
    pub(crate) discovery: Option<DiscoveryCounts>,
    pub(crate) driver: Option<DriverStatus>,
}

/// A message that could not be decoded.
#[derive(Clone)]
pub(crate) struct InputFault {
    pub(crate) time_ms: i64,
    pub(crate) reason: String,
    pub(crate) message: Arc<RawMessage>,
}
