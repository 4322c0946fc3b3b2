//! What users say about a device and its values: names, classes, units, ranges and how long a reading is current.
//!
//! Settings are stored under the device's address, not its object id, so that they can be written before the device
//! appears. For the same reason they outlast the device, and apply again if it comes back. Only settings under an
//! address such as `id:42` are deleted with their device, because no other device can get that address.
//!
//! The name is also written into the managed object, where lists, outputs and the protocol families read it. Every
//! write of a managed object puts it back, so neither an announcement nor a client replaces it. All other settings are
//! laid over the announced descriptions when those are read.

pub mod changes;
pub mod found_units;
mod index;
mod spec;
pub mod unit_changes;
mod units;

pub use self::index::{SettingsIndex, SettingsUsage};
pub use self::spec::{DeviceSettings, ValueSettings};
