//! Devices that have reported once a minute for some days, with jitter in their times and arrival order.

use jiff::Timestamp;

use super::data_sets::{DataSet, uniform};

pub(super) const MINUTE_MS: i64 = 60_000;
pub(super) const MINUTES_PER_DAY: usize = 1_440;
const DAY_MS: i64 = MINUTES_PER_DAY as i64 * MINUTE_MS;
/// How much later than planned a device may take a reading.
const MAX_JITTER_MS: f64 = 500.0;
/// How long a message may take to arrive.
const MAX_DELAY_MS: f64 = 2_000.0;
/// How far apart in the data set two values start. A prime, so that no two start in the same row.
const ROW_STRIDE: usize = 97;

pub(super) struct Fleet {
    pub(super) data: DataSet,
    pub(super) devices: usize,
    pub(super) values_per_message: usize,
    pub(super) first_day_ms: i64,
}

pub(super) struct DeviceMessage {
    pub(super) device: usize,
    pub(super) time_ms: i64,
    arrival_ms: i64,
    /// The number of messages that the device has sent before.
    sequence: usize,
}

/// The start of the latest `days` whole days in UTC that are old enough to be sealed.
pub(super) fn first_of_sealable_days(days: usize) -> i64 {
    let today = Timestamp::now().as_millisecond() / DAY_MS;
    (today - 1 - days as i64) * DAY_MS
}

impl Fleet {
    pub(super) fn start_of_day_ms(&self, day: usize) -> i64 {
        self.first_day_ms + day as i64 * DAY_MS
    }

    pub(super) fn messages_per_day(&self) -> usize {
        self.devices * MINUTES_PER_DAY
    }

    pub(super) fn values_per_day(&self) -> usize {
        self.messages_per_day() * self.values_per_message
    }

    /// The messages of a day, in the order of their arrival.
    pub(super) fn messages(&self, day: usize) -> Vec<DeviceMessage> {
        let mut messages = Vec::new();
        for device in 0..self.devices {
            let phase = uniform(("phase", device)) * (MINUTE_MS as f64 - MAX_JITTER_MS);
            for sequence in day * MINUTES_PER_DAY..(day + 1) * MINUTES_PER_DAY {
                let jitter = uniform(("jitter", device, sequence)) * MAX_JITTER_MS;
                let delay = uniform(("delay", device, sequence)) * MAX_DELAY_MS;
                let time_ms = self.first_day_ms + sequence as i64 * MINUTE_MS + (phase + jitter) as i64;
                messages.push(DeviceMessage { device, time_ms, arrival_ms: time_ms + delay as i64, sequence });
            }
        }
        messages.sort_by_key(|message| message.arrival_ms);
        messages
    }

    /// Each value of each device cycles through a column of the data set, from its own first row.
    pub(super) fn value(&self, message: &DeviceMessage, index: usize) -> &str {
        let series = message.device * self.values_per_message + index;
        let column = &self.data.columns[series % self.data.columns.len()];
        &column[(series * ROW_STRIDE + message.sequence) % column.len()]
    }
}
