//! Remembers what the caches of current values do not know: which commands a device has had, and since when its cached
//! values can be trusted.
//!
//! At its limit, a map is emptied and replaced by the most cautious assumption for all devices.

use tidegate_base::fast_hash::FastHashMap;
use tidegate_core::devices::pair::DevicePair;
use tidegate_core::discrete::ONLINE;
use tidegate_plugin::DeviceValue;
use tokio::time::Instant;

use super::lifecycle::ValueHistory;

const MAX_VALUES: usize = 8192;
const MAX_DEVICES: usize = 16_384;

#[derive(Default)]
pub(super) struct DeviceMemory {
    histories: FastHashMap<(u64, String), ValueHistory>,
    /// The time of each device's last unreliable report.
    unreliable_ms: FastHashMap<u64, i64>,
    /// Whether each device was online, and when, by its last report that could not be stored.
    unstored_availability: FastHashMap<u64, (bool, i64)>,
    /// No device's report up to this time counts as live.
    forgotten_ms: i64,
    /// Until when the timer of a forgotten value may be running.
    forgotten_timer_end: Option<Instant>,
}

impl DeviceMemory {
    /// Reports from before `start_ms` belong to an earlier run of the gateway.
    pub(super) fn new(start_ms: i64) -> Self {
        Self { forgotten_ms: start_ms - 1, ..Self::default() }
    }

    pub(super) fn history(&self, device: u64, name: &str) -> ValueHistory {
        let known = self.histories.get(&(device, name.to_owned()));
        known.cloned().unwrap_or_else(|| self.assumed_history())
    }

    /// The history of a value that has had no command, or was forgotten.
    fn assumed_history(&self) -> ValueHistory {
        let mut history = ValueHistory::default();
        history.timer_end = self.forgotten_timer_end;
        history
    }

    pub(super) fn update_history(&mut self, device: u64, name: &str, change: impl FnOnce(&mut ValueHistory)) {
        let assumed = self.assumed_history();
        change(self.histories.entry((device, name.to_owned())).or_insert(assumed));
        if self.histories.len() > MAX_VALUES {
            for (_, forgotten) in self.histories.drain() {
                self.forgotten_ms = self.forgotten_ms.max(forgotten.last_sent_ms().unwrap_or(i64::MIN));
                self.forgotten_timer_end = self.forgotten_timer_end.max(forgotten.timer_end);
            }
        }
    }

    /// Takes a refusal that names no command. `pending_timers` are the values for which a timer is being started.
    pub(super) fn note_refusal(&mut self, device: u64, pending_timers: &[String], now_ms: i64) {
        for name in pending_timers {
            self.update_history(device, name, |history| history.note_refusal(true, now_ms));
        }
        for (_, history) in self.histories.iter_mut().filter(|((other, _), _)| *other == device) {
            history.note_refusal(false, now_ms);
        }
    }

    pub(super) fn refused_timers(&self) -> Vec<(u64, String)> {
        self.histories.iter().filter(|(_, history)| history.has_refused_timer()).map(|(key, _)| key.clone()).collect()
    }

    /// Gives each of two devices the history of the other. Their reports so far confirm nothing.
    pub(super) fn exchange(&mut self, devices: DevicePair, now_ms: i64) {
        let moved: Vec<_> = self.histories.extract_if(|(device, _), _| devices.both().contains(device)).collect();
        self.histories
            .extend(moved.into_iter().map(|((device, name), history)| ((devices.swap(device), name), history)));
        for device in devices.both() {
            self.note_unreliable_report(device, now_ms);
        }
    }

    pub(super) fn note_unreliable_report(&mut self, device: u64, received_ms: i64) {
        let noted_ms = self.unreliable_ms.entry(device).or_insert(received_ms);
        *noted_ms = received_ms.max(*noted_ms);
        if self.unreliable_ms.len() > MAX_DEVICES {
            self.forgotten_ms = self.unreliable_ms.drain().map(|(_, ms)| ms).fold(self.forgotten_ms, i64::max);
        }
    }

    pub(super) fn note_unstored_report(&mut self, device: u64, name: &str, value: &DeviceValue, received_ms: i64) {
        if let Some(history) = self.histories.get_mut(&(device, name.to_owned())) {
            history.note_unstored_report(value, received_ms);
        }
        let Some(is_online) = value.as_on_off().filter(|_| name == ONLINE) else { return };
        if self.unstored_availability.len() >= MAX_DEVICES {
            self.unstored_availability.clear();
        }
        self.unstored_availability.insert(device, (is_online, received_ms));
    }

    /// Whether the device is online, if it has said so after `stored_ms` while the store was failing.
    pub(super) fn availability_after(&self, device: u64, stored_ms: i64) -> Option<bool> {
        let (is_online, received_ms) = *self.unstored_availability.get(&device)?;
        (received_ms > stored_ms).then_some(is_online)
    }

    /// The time up to which the device's reports do not count as live.
    pub(super) fn unreliable_ms(&self, device: u64) -> i64 {
        self.unreliable_ms.get(&device).map_or(self.forgotten_ms, |noted_ms| self.forgotten_ms.max(*noted_ms))
    }
}
