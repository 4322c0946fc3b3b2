//! Limits how much of a full store's reserve is used for replacing retained messages.
//!
//! Clients such as Zigbee2MQTT replace retained messages whenever they connect, and a refusal closes the connection.
//! Without the reserve, a full disk would also stop all their messages that need no disk.

/// The store keeps the rest of its reserve for deletions and acknowledgements.
const MAX_BYTES: usize = 1 << 20;

#[derive(Clone, Copy, Default)]
pub(crate) struct ReservedSpace {
    /// Whether the last write that adds data was refused for lack of space.
    is_store_full: bool,
    used_bytes: usize,
}

impl ReservedSpace {
    pub(crate) fn is_store_full(self) -> bool {
        self.is_store_full
    }

    pub(crate) fn set_store_full(&mut self, is_full: bool) {
        self.is_store_full = is_full;
        if !is_full {
            self.used_bytes = 0;
        }
    }

    /// Takes space if there is enough. Half of it is kept for status messages, which decide whether a client can
    /// connect.
    pub(crate) fn take(&mut self, bytes: usize, is_status: bool) -> bool {
        let limit = if is_status { MAX_BYTES } else { MAX_BYTES / 2 };
        let fits = bytes == 0 || self.used_bytes + bytes <= limit;
        if fits {
            self.used_bytes += bytes;
        }
        fits
    }
}
