//! Tracks which devices have a connection of their own, and which are behind a link that is down.

use std::collections::BTreeSet;
use std::sync::Arc;

use parking_lot::Mutex;
use tidegate_base::fast_hash::FastHashMap;

/// What the gateway's connections say about devices. Cheap to clone.
#[derive(Clone, Default)]
pub struct DeviceConnections {
    /// The number of open connections of each connected device.
    counts: Arc<Mutex<FastHashMap<u64, usize>>>,
    unreachable: Arc<Mutex<BTreeSet<u64>>>,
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

    /// An unreachable device is offline, whatever it has last reported.
    pub fn set_reachable(&self, device: u64, is_reachable: bool) {
        let mut unreachable = self.unreachable.lock();
        if is_reachable {
            unreachable.remove(&device);
        } else {
            unreachable.insert(device);
        }
    }

    /// Whether the device belongs to a site whose link is down, or that no longer has the device.
    pub fn is_unreachable(&self, device: u64) -> bool {
        self.unreachable.lock().contains(&device)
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
