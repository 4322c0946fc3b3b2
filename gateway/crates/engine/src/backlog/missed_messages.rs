//! Messages that were deleted before a consumer acknowledged them, and the reason.

use std::str::FromStr;

use crate::losses::LossReason;
use crate::metrics;

/// Why a consumer missed messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum MissReason {
    /// The messages outlived their time to live.
    Expired,
    /// The topic was full and dropped its oldest messages.
    Evicted,
    /// The topic was full and parked the consumer because it lagged.
    Parked,
    /// The topic was full when the messages arrived, and skipped them.
    Full,
}

impl MissReason {
    /// The name used in metrics, gap messages and the database.
    pub(super) fn as_str(self) -> &'static str {
        match self {
            Self::Expired => "expired",
            Self::Evicted => "evicted",
            Self::Parked => "parked",
            Self::Full => "full",
        }
    }
}

impl From<MissReason> for LossReason {
    fn from(reason: MissReason) -> Self {
        match reason {
            MissReason::Expired => Self::Expired,
            MissReason::Evicted => Self::Evicted,
            MissReason::Parked => Self::Parked,
            MissReason::Full => Self::Full,
        }
    }
}

impl FromStr for MissReason {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        [Self::Expired, Self::Evicted, Self::Parked, Self::Full]
            .into_iter()
            .find(|reason| reason.as_str() == text)
            .ok_or("must be expired, evicted, parked or full")
    }
}

/// Messages that were dropped before a consumer acknowledged them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct MissedMessages {
    pub(super) reason: MissReason,
    pub(super) messages: u64,
    pub(super) bytes: u64,
    /// Ids of the oldest and the newest message.
    pub(super) first_id: u64,
    pub(super) last_id: u64,
}

impl MissedMessages {
    /// Combines two sets of messages that were dropped for the same reason.
    pub(super) fn merge(a: Option<Self>, b: Option<Self>) -> Option<Self> {
        let (Some(a), Some(b)) = (a, b) else { return a.or(b) };
        Some(Self {
            messages: a.messages + b.messages,
            bytes: a.bytes + b.bytes,
            first_id: a.first_id.min(b.first_id),
            last_id: a.last_id.max(b.last_id),
            ..a
        })
    }
}

/// The messages that a topic's consumers have missed since the process started.
#[derive(Clone, Copy, Debug, Default)]
pub struct DropStatistics {
    /// Those that outlived their time to live.
    pub expired: u64,
    /// Those for which the topic had no space.
    pub overflowed: u64,
}

impl DropStatistics {
    /// Also adds the messages to the metric.
    pub(super) fn record(&mut self, reason: MissReason, messages: u64) {
        if messages == 0 {
            return;
        }
        metrics::MESSAGES_DROPPED.of(reason.as_str()).increment(messages);
        match reason {
            MissReason::Expired => self.expired += messages,
            MissReason::Evicted | MissReason::Parked | MissReason::Full => self.overflowed += messages,
        }
    }
}
