//! Tracks which devices have a connection of their own, and which devices of sites are unreachable.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use tidegate_base::fast_hash::FastHashMap;

/// What the gateway's connections say about devices. Cheap to clone.
#[derive(Clone, Default)]
pub struct DeviceConnections {
    /// The number of open connections of each connected device.
    counts: Arc<Mutex<FastHashMap<u64, usize>>>,
    unreachable: Arc<Mutex<BTreeMap<u64, UnreachableCause>>>,
}

/// Why a site's device counts as offline, regardless of its last report.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UnreachableCause {
    /// The site delivers no current values, so nothing is known about the device.
    SiteUnavailable,
    /// The site has deleted the device, or no longer sends it.
    Withdrawn,
    /// The site knows nothing of the device, as after its restore or replacement.
    Lost,
}

/// Counts as a connection of a device until it is dropped.
pub struct DeviceConnectionGuard {
    connections: DeviceConnections,
    device: u64,
}

impl DeviceConnections {
    /// Counts a connection of `device` until the guard is dropped.
    pub fn add(&self, device: u64) -> DeviceConnectionGuard {
        *self.counts.lock().entry(device).or_default() += 1;
        DeviceConnectionGuard { connections: self.clone(), device }
    }

    pub(crate) fn is_connected(&self, device: u64) -> bool {
        self.counts.lock().contains_key(&device)
    }

    /// `None` makes the device reachable again.
    pub fn set_unreachable_cause(&self, device: u64, cause: Option<UnreachableCause>) {
        let mut unreachable = self.unreachable.lock();
        match cause {
            Some(cause) => unreachable.insert(device, cause),
            None => unreachable.remove(&device),
        };
    }

    /// Returns `None` if the device is reachable, or belongs to no site.
    pub fn unreachable_cause(&self, device: u64) -> Option<UnreachableCause> {
        self.unreachable.lock().get(&device).copied()
    }
}

impl Drop for DeviceConnectionGuard {
    fn drop(&mut self) {
        let mut counts = self.connections.counts.lock();
        let Some(count) = counts.get_mut(&self.device) else { return };
        *count -= 1;
        if *count == 0 {
            counts.remove(&self.device);
        }
    }
}
