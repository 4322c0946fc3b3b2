//! Collects the devices whose current values have changed, for a reader that needs only their latest state.

use std::collections::BTreeSet;
use std::sync::Arc;

use parking_lot::Mutex;
use tidegate_base::message::Tenant;
use tokio::sync::Notify;

/// Beyond this many devices, a watcher reads all of them, which bounds its memory.
const MAX_LISTED_DEVICES: usize = 4096;

/// The devices that a watcher has to read again.
#[derive(Debug, PartialEq, Eq)]
pub enum ChangedDevices {
    /// All devices of the tenant.
    All,
    /// At least one device.
    Listed(BTreeSet<u64>),
}

/// Follows the devices of one tenant until it is dropped.
pub struct DeviceWatcher(pub(super) Arc<PendingDevices>);

pub(super) struct PendingDevices {
    pub(super) tenant: Tenant,
    changed: Mutex<Option<ChangedDevices>>,
    wakeup: Notify,
}

impl DeviceWatcher {
    pub(super) fn new(tenant: Tenant) -> Self {
        Self(Arc::new(PendingDevices { tenant, changed: Mutex::new(Some(ChangedDevices::All)), wakeup: Notify::new() }))
    }

    /// Returns all devices at first, and then waits for those that change. Cancel safe.
    pub async fn next(&mut self) -> ChangedDevices {
        loop {
            if let Some(changed) = self.0.changed.lock().take() {
                return changed;
            }
            self.0.wakeup.notified().await;
        }
    }
}

impl PendingDevices {
    /// `None` stands for all devices.
    pub(super) fn add(&self, devices: impl Iterator<Item = Option<u64>>) {
        let mut changed = self.changed.lock();
        for device in devices {
            match (changed.get_or_insert_with(|| ChangedDevices::Listed(BTreeSet::new())), device) {
                (ChangedDevices::Listed(listed), Some(device)) if listed.len() < MAX_LISTED_DEVICES => {
                    listed.insert(device);
                }
                (changed, _) => *changed = ChangedDevices::All,
            }
        }
        if changed.is_some() {
            self.wakeup.notify_one();
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    #[test]
    fn a_slow_watcher_gets_each_device_once_and_beyond_the_limit_all() {
        let mut watcher = DeviceWatcher::new("edge".into());
        assert_eq!(watcher.next().now_or_never(), Some(ChangedDevices::All));
        assert_eq!(watcher.next().now_or_never(), None);
        watcher.0.add([7, 3, 7].map(Some).into_iter());
        assert_eq!(watcher.next().now_or_never(), Some(ChangedDevices::Listed([3, 7].into())));
        watcher.0.add((0..=MAX_LISTED_DEVICES as u64).map(Some));
        assert_eq!(watcher.next().now_or_never(), Some(ChangedDevices::All));
    }
}
