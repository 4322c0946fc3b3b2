//! The unit of data that a file or the stored history yields.

use tidegate_plugin::DeviceValue;

/// One value at one time.
#[derive(Clone, Debug, PartialEq)]
pub struct Sample {
    /// Milliseconds since the epoch.
    pub time_ms: i64,
    /// An index into the list of series that comes with the samples.
    pub series: usize,
    /// `None` if the source has said that the value is unavailable.
    pub value: Option<DeviceValue>,
}
