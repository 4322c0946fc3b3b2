//! Two devices that exchange their hardware. See `replacement.rs`.

/// The ids of the two managed objects in a replacement.
#[derive(Clone, Copy, Debug)]
pub struct DevicePair {
    /// It gets the new hardware, and keeps its addresses, history, settings and rules.
    pub continued: u64,
    /// It had the new hardware, and gets the old one.
    pub retired: u64,
}

impl DevicePair {
    /// The continued device, and then the retired one.
    pub fn both(self) -> [u64; 2] {
        [self.continued, self.retired]
    }

    /// Given one of the two devices, returns the other.
    pub fn swap(self, device: u64) -> u64 {
        if device == self.continued { self.retired } else { self.continued }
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
