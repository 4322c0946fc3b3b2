//! Tracks which devices have a connection of their own.

use std::sync::Arc;

use parking_lot::Mutex;
use tidegate_base::fast_hash::FastHashMap;

/// The number of open connections of each connected device. Cheap to clone.
#[derive(Clone, Default)]
pub struct DeviceConnections(Arc<Mutex<FastHashMap<u64, usize>>>);

/// Counts as a connection of a device until it is dropped.
pub struct DeviceConnectionGuard {
    connections: DeviceConnections,
    device: u64,
}

impl DeviceConnections {
    /// Counts a connection of `device` until the guard is dropped.
    pub fn add(&self, device: u64) -> DeviceConnectionGuard {
        *self.0.lock().entry(device).or_default() += 1;
        DeviceConnectionGuard { connections: self.clone(), device }
    }

    pub(crate) fn is_connected(&self, device: u64) -> bool {
        self.0.lock().contains_key(&device)
    }
}

impl Drop for DeviceConnectionGuard {
    fn drop(&mut self) {
        let mut counts = self.connections.0.lock();
        let Some(count) = counts.get_mut(&self.device) else { return };
        *count -= 1;
        if *count == 0 {
            counts.remove(&self.device);
        }
    }
}
