//! Divides a client's receive maximum between the two kinds of outgoing messages: those that the connection tracks,
//! such as notifications and operations, and the broker's deliveries.

use crate::mqtt::session::SendQuota;

/// If a client subscribes to both kinds, each leaves this fraction of the receive maximum to the other.
const RESERVED_FRACTION: usize = 4;

pub(super) struct QuotaSharing {
    receive_maximum: usize,
    /// Whether the client subscribes to both kinds.
    pub(super) is_shared: bool,
    /// A receive maximum of 1 cannot be divided, so the two kinds alternate.
    pub(super) deliveries_go_next: bool,
}

impl QuotaSharing {
    pub(super) fn new(receive_maximum: u16) -> Self {
        Self { receive_maximum: receive_maximum.into(), is_shared: false, deliveries_go_next: false }
    }

    /// What may be sent while these numbers of each kind are unacknowledged.
    pub(super) fn quota(&self, messages: usize, deliveries: usize) -> SendQuota {
        let free = self.receive_maximum.saturating_sub(messages + deliveries);
        if !self.is_shared {
            return SendQuota { messages: free, deliveries: free };
        }
        let reserved = (self.receive_maximum / RESERVED_FRACTION).max(1);
        let max_per_kind = (self.receive_maximum - reserved).max(1);
        SendQuota {
            messages: if self.deliveries_go_next { 0 } else { free.min(max_per_kind.saturating_sub(messages)) },
            deliveries: free.min(max_per_kind.saturating_sub(deliveries)),
        }
    }

    /// Call this after sending a message that the connection tracks.
    pub(super) fn record_message(&mut self) {
        self.deliveries_go_next = self.is_shared && self.receive_maximum == 1;
    }
}
