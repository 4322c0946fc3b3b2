//! The one owner of the current values of devices. Everything else reads them with [`get`], and follows them with
//! [`CurrentValues::watch`].
//!
//! | What | Table | Written | Newer data in memory |
//! |---|---|---|---|
//! | Numbers | `current_number` | In batches | `tidegate_store::UnsavedMeasurements` |
//! | On/off and text values, outages | `discrete_value`, `unavailable_value` | With each change | `crate::discrete` |
//! | Retained states | `retained_value` | With each change | |
//!
//! So an ordinary reading costs no further write, memory does not grow with the number of devices, and a value outlasts
//! its history. The history is searched only for *doubtful* numbers: those that a user may have deleted, and those from
//! before the table existed (`numbers.rs`).
//!
//! `source_clocks.rs` has the one rule for what a reading's time means, and `reading_order.rs` keeps corrected readings
//! in order with the others. `quality.rs` decides whether a value still holds.

mod adoption;
pub mod cadence;
pub mod checks;
pub mod forecasts;
mod impossible_times;
mod numbers;
pub mod presence;
pub mod quality;
mod reading;
mod reading_order;
pub(crate) mod retained;
pub(crate) mod schedule;
mod search;
pub mod silence;
pub mod source_clocks;
mod table;
mod value;
pub mod value_names;

pub use tidegate_store::{ChangedDevices, DeviceWatcher};

pub use self::adoption::adopt;
pub use self::impossible_times::replace_impossible_times;
pub use self::numbers::resolve_doubts;
pub use self::reading::{get, get_for_command};
pub use self::table::CurrentValues;
pub(crate) use self::table::DeletedNumbers;
pub use self::value::{CurrentValue, ValueData};
