//! Two devices that exchange their hardware. See `replacement.rs`.

use std::collections::HashMap;
use std::hash::BuildHasher;

/// The ids of the two managed objects in a replacement.
#[derive(Clone, Copy, Debug)]
pub struct DevicePair {
    /// The original device, which gets the new hardware, and keeps its addresses, history, settings and rules.
    pub kept: u64,
    /// The device that was created for the new hardware, which gets the old hardware.
    pub retired: u64,
}

impl DevicePair {
    /// The kept device, and then the retired one.
    pub fn both(self) -> [u64; 2] {
        [self.kept, self.retired]
    }

    /// Given one of the two devices, returns the other.
    pub fn swap(self, device: u64) -> u64 {
        if device == self.kept { self.retired } else { self.kept }
    }

    /// Gives each of the two devices the entry of the other.
    pub fn swap_entries<V>(self, map: &mut HashMap<u64, V, impl BuildHasher>) {
        let moved = self.both().map(|device| map.remove(&device).map(|entry| (self.swap(device), entry)));
        map.extend(moved.into_iter().flatten());
    }
}

/// The statements that exchange the rows of a [`DevicePair`] in a table with the column `device`. The rows pass through
/// negative ids, because that column is part of the key.
#[macro_export]
macro_rules! exchange_statements {
    ($table:literal, $devices:expr) => {
        [
            concat!("UPDATE ", $table, " SET device = -device WHERE device IN (?1, ?2)"),
            concat!("UPDATE ", $table, " SET device = ?1 + ?2 + device WHERE device IN (-?1, -?2)"),
        ]
        .map(|sql| tidegate_store::Statement {
            sql,
            values: $devices.both().map(|device| tidegate_store::Value::Int(device.cast_signed())).into(),
        })
    };
}
