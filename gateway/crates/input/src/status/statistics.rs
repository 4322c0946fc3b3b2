//! The counters and the last errors of an input.

use std::sync::Arc;
use std::time::Duration;

use tidegate_base::raw_message::RawMessage;

use crate::discovery::catalog::DiscoveryCounts;
use crate::driver::link::DriverStatus;

/// A snapshot of an input. The counters start at 0 with the gateway.
#[derive(Clone, Default)]
pub struct InputStatistics {
    /// Messages that were stored, raw or as their results.
    pub received: u64,
    /// Those of them that were stored raw.
    pub queued: u64,
    /// Messages whose objects were stored.
    pub decoded: u64,
    /// The results of decoding that were stored, such as measurements.
    pub objects: u64,
    /// Messages that failed. Retries do not count.
    pub faults: u64,
    /// Messages that `onFault` dropped.
    pub dropped_on_fault: u64,
    /// Messages that were evicted.
    pub dropped_for_quota: u64,
    /// Messages at the gateway's own broker that the disabled input did not read.
    pub dropped_while_disabled: u64,
    /// Decoded messages of which the decoder has left out some or all data.
    pub dropped_by_decoder: u64,
    /// Held messages that a user deleted.
    pub discarded: u64,
    /// Messages that the full input did not accept, and polled ones that could not be stored.
    pub refused: u64,
    /// When a message was last dropped or refused for lack of space, in ms since the epoch.
    pub last_full_ms: Option<i64>,
    /// The sender that had the most messages in the input at that time.
    pub offender: Option<String>,
    /// Whether that was for the limit on all inputs together, and not for the input's own quota.
    pub is_shared_limit: bool,
    /// When a message last failed for the first time and was kept, in ms since the epoch.
    pub last_held_ms: Option<i64>,
    /// The most recent message that failed.
    pub last_fault: Option<InputFault>,
    /// Why the source, such as another broker or equipment, cannot be read.
    pub connection_error: Option<String>,
    /// Why decoded objects cannot be stored. The input keeps trying.
    pub store_error: Option<String>,
    /// Messages in the queue that are not decoded yet.
    pub waiting_messages: usize,
    /// How long the oldest waiting message has waited, if that is unusually long.
    pub behind_by: Option<Duration>,
    /// Messages that have failed, or that wait behind a failed one or for the decoder.
    pub held_messages: usize,
    /// The held messages that have failed and block no others.
    pub set_aside_messages: usize,
    /// What waiting and held messages count towards the quota.
    pub bytes: u64,
    /// How many sources the decoder keeps state for.
    pub sources_with_state: usize,
    /// Since the input was created.
    pub created_devices: u64,
    /// `None` unless the input has the field `discovery`.
    pub discovery: Option<DiscoveryCounts>,
    /// `None` unless the input has a driver.
    pub driver: Option<DriverStatus>,
}

impl InputStatistics {
    /// The numbers of dropped messages, each with its reason.
    pub fn dropped(&self) -> [(&'static str, u64); 5] {
        [
            ("fault", self.dropped_on_fault),
            ("quota", self.dropped_for_quota),
            ("discarded", self.discarded),
            ("disabled", self.dropped_while_disabled),
            ("decoder", self.dropped_by_decoder),
        ]
    }
}

/// A message that could not be decoded.
#[derive(Clone)]
pub struct InputFault {
    /// When it failed, in ms since the epoch.
    pub time_ms: i64,
    /// The error, for a user to read.
    pub reason: String,
    /// The topic and payload as they were received.
    pub message: Arc<RawMessage>,
}
