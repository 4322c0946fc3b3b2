//! Decides which values have lost their source. It does no I/O.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use tidegate_base::message::Tenant;
use tidegate_core::devices::pair::DevicePair;
use tidegate_core::discrete::ONLINE;

/// The limits on memory. An input's is enough for about 35,000 values.
pub(super) const MAX_INPUT_BYTES: usize = 4 << 20;
const MAX_TOTAL_BYTES: usize = 3 * MAX_INPUT_BYTES;
/// The memory of a value without its name, and of a device.
const VALUE_BYTES: usize = 100;
const DEVICE_BYTES: usize = 700;
/// An outage must not be older than the last reading, but one in the far future would also hide the next readings.
const MAX_LEAD_MS: i64 = 10_000;

/// The serialized forms in this file are stored, so their names must never change. The times say when the input has
/// stopped reading the value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
enum OriginState {
    Confirmed,
    /// Lost at its input's deadline, unless any input reports it before.
    Unconfirmed(i64),
    /// Waits to be reported as unavailable.
    Lost(i64),
}

#[derive(Clone, Copy, Serialize, Deserialize)]
struct ValueOrigin {
    input: u64,
    state: OriginState,
}

/// The row of one device.
#[derive(Serialize, Deserialize)]
struct DeviceOrigins {
    /// By the name of the value.
    origins: BTreeMap<Box<str>, ValueOrigin>,
    tenant: String,
    #[serde(skip)]
    latest_reading_ms: i64,
}

impl DeviceOrigins {
    fn outage_time(&self, now_ms: i64) -> i64 {
        self.latest_reading_ms.clamp(now_ms, now_ms + MAX_LEAD_MS)
    }
}

/// When an input's unconfirmed values are lost, on the monotonic clock.
struct Deadline {
    grace_ms: i64,
    /// `None` if the grace period starts again at the next check.
    due_ms: Option<i64>,
}

/// The values of one device that have lost their source.
pub(super) struct LostValues {
    pub(super) device: u64,
    pub(super) tenant: Tenant,
    pub(super) names: Vec<String>,
    pub(super) since_ms: i64,
    /// Whether an input still reads other values of the device.
    pub(super) is_device_read: bool,
}

#[derive(Default)]
pub(super) struct OriginTable {
    devices: BTreeMap<u64, DeviceOrigins>,
    /// By the id of the input, as is `bytes`.
    deadlines: BTreeMap<u64, Deadline>,
    bytes: BTreeMap<u64, usize>,
    /// The devices whose rows are outdated.
    pub(super) unsaved: BTreeSet<u64>,
}

/// `online` is charged for its device, because nearly every device has it.
fn bytes_of(name: &str) -> usize {
    if name == ONLINE { DEVICE_BYTES } else { VALUE_BYTES + name.len() }
}

impl OriginTable {
    /// Skips an unreadable row, which the device's next readings replace.
    pub(super) fn load_row(&mut self, device: u64, body: &str) {
        if let Ok(origins) = serde_json::from_str(body) {
            self.devices.insert(device, origins);
        }
    }

    pub(super) fn to_row(&self, device: u64) -> Option<String> {
        Some(serde_json::to_string(self.devices.get(&device)?).expect("invariant: the keys are strings"))
    }

    /// Frees the entries of deleted devices, and counts each input's memory again.
    pub(super) fn prune(&mut self, exists: &dyn Fn(&Tenant, u64) -> bool) {
        self.devices.retain(|id, device| exists(&device.tenant.as_str().into(), *id));
        self.bytes.clear();
        for (name, origin) in self.devices.values().flat_map(|device| &device.origins) {
            *self.bytes.entry(origin.input).or_default() += bytes_of(name);
        }
    }

    pub(super) fn exchange(&mut self, pair: DevicePair) {
        let moved = pair.both().map(|id| self.devices.remove(&id).map(|origins| (pair.swap(id), origins)));
        self.devices.extend(moved.into_iter().flatten());
    }

    pub(super) fn inputs(&self) -> Vec<u64> {
        self.bytes.keys().copied().collect()
    }

    /// Records that an input has reported a value. Returns `false` if that would exceed a limit.
    pub(super) fn confirm(&mut self, input: u64, tenant: &Tenant, id: u64, name: &str, time_ms: i64) -> bool {
        let confirmed = ValueOrigin { input, state: OriginState::Confirmed };
        if let Some(device) = self.devices.get_mut(&id) {
            device.latest_reading_ms = device.latest_reading_ms.max(time_ms);
            if let Some(origin) = device.origins.get_mut(name) {
                if origin.state != OriginState::Confirmed {
                    // A slow bus may take longer than the grace period for all its values.
                    if let Some(deadline) = self.deadlines.get_mut(&origin.input) {
                        deadline.due_ms = None;
                    }
                    *origin = confirmed;
                    self.unsaved.insert(id);
                }
                return true;
            }
        }
        let total: usize = self.bytes.values().sum();
        let own = self.bytes.entry(input).or_default();
        if *own >= MAX_INPUT_BYTES || total >= MAX_TOTAL_BYTES {
            return false;
        }
        *own += bytes_of(name);
        let new = || DeviceOrigins { origins: BTreeMap::new(), tenant: tenant.to_string(), latest_reading_ms: time_ms };
        self.devices.entry(id).or_insert_with(new).origins.insert(name.into(), confirmed);
        self.unsaved.insert(id);
        true
    }

    /// Expects each of the input's values again within the grace period.
    pub(super) fn expect_again(&mut self, input: u64, grace_ms: i64, now_ms: i64) {
        for (id, device) in &mut self.devices {
            let since_ms = device.outage_time(now_ms);
            for origin in device.origins.values_mut() {
                if origin.input == input && origin.state == OriginState::Confirmed {
                    origin.state = OriginState::Unconfirmed(since_ms);
                    self.unsaved.insert(*id);
                }
            }
        }
        self.start_grace(input, grace_ms);
    }

    pub(super) fn start_grace(&mut self, input: u64, grace_ms: i64) {
        self.deadlines.insert(input, Deadline { grace_ms, due_ms: None });
    }

    /// Call this before confirming a complete list of the device's values.
    pub(super) fn redefine(&mut self, id: u64, now_ms: i64) {
        let Some(device) = self.devices.get_mut(&id) else { return };
        let since_ms = device.outage_time(now_ms);
        for origin in device.origins.values_mut() {
            origin.state = OriginState::Lost(since_ms);
        }
    }

    /// The values of a device that this input reads, without `online`.
    pub(super) fn names(&self, input: u64, id: u64) -> impl Iterator<Item = &str> {
        let origins = self.devices.get(&id).into_iter().flat_map(|device| &device.origins);
        origins.filter(move |(name, origin)| origin.input == input && &***name != ONLINE).map(|(name, _)| &**name)
    }

    pub(super) fn has_deadlines(&self) -> bool {
        !self.deadlines.is_empty()
    }

    /// Ends the grace periods that are over, and returns whether there were any.
    pub(super) fn expire(&mut self, monotonic_ms: i64) -> bool {
        let mut expired = Vec::new();
        for (input, deadline) in &mut self.deadlines {
            let due_ms = *deadline.due_ms.get_or_insert(monotonic_ms + deadline.grace_ms);
            if due_ms <= monotonic_ms {
                expired.push(*input);
            }
        }
        if expired.is_empty() {
            return false;
        }
        self.deadlines.retain(|input, _| !expired.contains(input));
        for origin in self.devices.values_mut().flat_map(|device| device.origins.values_mut()) {
            if let OriginState::Unconfirmed(since_ms) = origin.state
                && expired.contains(&origin.input)
            {
                origin.state = OriginState::Lost(since_ms);
            }
        }
        true
    }

    pub(super) fn lost(&self) -> Vec<LostValues> {
        let mut lost = Vec::new();
        for (id, device) in &self.devices {
            let mut names = Vec::new();
            let mut since_ms = i64::MIN;
            for (name, origin) in &device.origins {
                if let OriginState::Lost(time_ms) = origin.state {
                    names.push(name.to_string());
                    since_ms = since_ms.max(time_ms);
                }
            }
            if !names.is_empty() {
                let is_device_read = names.len() < device.origins.len();
                lost.push(LostValues {
                    device: *id,
                    tenant: device.tenant.as_str().into(),
                    names,
                    since_ms,
                    is_device_read,
                });
            }
        }
        lost
    }

    /// Call this once the loss is stored. A value that has come back in the meantime stays.
    pub(super) fn forget(&mut self, lost: &LostValues) {
        let Some(device) = self.devices.get_mut(&lost.device) else { return };
        device
            .origins
            .retain(|_, origin| !matches!(origin.state, OriginState::Lost(time_ms) if time_ms <= lost.since_ms));
        if device.origins.is_empty() {
            self.devices.remove(&lost.device);
        }
        self.unsaved.insert(lost.device);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DEVICE: u64 = 7;

    fn confirm(table: &mut OriginTable, input: u64, names: &[&str]) -> bool {
        names.iter().all(|name| table.confirm(input, &"edge".into(), DEVICE, name, 100))
    }

    fn lost_at(table: &mut OriginTable, monotonic_ms: i64) -> String {
        table.expire(monotonic_ms);
        table.lost().iter().map(|lost| lost.names.join(" ")).collect()
    }

    #[test]
    fn grace_period_lasts_while_values_keep_returning_through_any_input() {
        let mut table = OriginTable::default();
        confirm(&mut table, 1, &["kept", "moved", "removed"]);
        confirm(&mut table, 2, &["other"]);
        table.expect_again(1, 30, 90);
        for (time, input, name) in [(0, 1, "kept"), (29, 2, "moved"), (58, 1, "kept")] {
            confirm(&mut table, input, &[name]);
            assert_eq!(lost_at(&mut table, time), "");
        }
        assert_eq!(lost_at(&mut table, 59), "removed");
        assert_eq!(table.lost()[0].since_ms, 100, "the outage is older than a reading");
        assert!(table.names(2, DEVICE).eq(["moved", "other"]));
    }

    #[test]
    fn value_that_returns_during_the_report_is_not_forgotten() {
        let mut table = OriginTable::default();
        confirm(&mut table, 1, &["a", "b"]);
        table.redefine(DEVICE, 200);
        let lost = table.lost().remove(0);
        confirm(&mut table, 1, &["a"]);
        table.forget(&lost);
        assert!(table.names(1, DEVICE).eq(["a"]));
    }

    #[test]
    fn memory_is_limited_per_input_and_in_sum() {
        let mut table = OriginTable::default();
        for input in 1..=3 {
            assert!(confirm(&mut table, input, &[&input.to_string().repeat(MAX_INPUT_BYTES)]));
            assert!(!confirm(&mut table, input, &["more"]));
        }
        assert!(!confirm(&mut table, 4, &["more"]));
        table.prune(&|_, _| false);
        assert!(confirm(&mut table, 4, &["more"]));
    }
}
