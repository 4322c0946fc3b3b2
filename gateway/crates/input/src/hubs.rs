//! Takes the devices behind a hub offline with that hub, and back online when it returns.
//!
//! A decoder names the hub of each message, and reports the hub's last will. Membership and status are stored with the
//! decoder's states, so they are committed, discarded and restored with them. An ordinary message writes nothing.
//!
//! Discovered devices announce their availability topics instead; see `discovery/availability.rs`.

use std::borrow::Cow;
use std::collections::BTreeMap;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use tidegate_base::raw_message::RawMessage;
use tidegate_base::reading::DiscreteValue;
use tidegate_core::App;
use tidegate_core::devices::external_id_index::SERIAL_TYPE;
use tidegate_core::discrete::ONLINE;
use tidegate_engine::plugin_state::{SourceState, StateChanges, StateKey, StateTable};
use tidegate_engine::state_limits::StateLimits;
use tidegate_plugin::{ReportedValues, StatefulOutcome};

use crate::discovery::availability;
use crate::queue::InputQueue;

/// In the input's [`StateTable`]. The key is the type and the value of a device's external id, separated by NUL.
const DEVICE_SCOPE: usize = 2;
/// Only the hubs that are offline have an entry. The key is the hub's name.
const OFFLINE_HUB_SCOPE: usize = 3;
const OFFLINE: &[u8] = b"offline";

/// A device behind a hub. Its serialized form is stored, so the names must never change.
#[derive(PartialEq, Serialize, Deserialize)]
struct HubDevice<'a> {
    #[serde(borrow)]
    hub: Cow<'a, str>,
    /// Whether the hub's last report for this device was offline. It then stays offline when the hub returns.
    #[serde(rename = "offline")]
    is_offline: bool,
    /// Whether the device has had neither a new reading nor a report of its availability through this input.
    #[serde(default, rename = "unverified", skip_serializing_if = "std::ops::Not::not")]
    is_unverified: bool,
}

/// What a message implies about the value `online` of devices.
#[derive(Default)]
pub(crate) struct OnlineReports {
    pub(crate) changes: Vec<ReportedValues>,
    /// For the devices with their first new reading through this input. These reports apply only to a device that is
    /// offline, as after deleting an input during an outage of its hub.
    pub(crate) recoveries: Vec<ReportedValues>,
}

/// Follows the hubs of one input.
pub(crate) struct HubTracker<'a> {
    pub(crate) app: &'a App,
    pub(crate) queue: &'a InputQueue,
    pub(crate) states: &'a StateTable,
    /// Whether there is a device with this type and value of an external id.
    pub(crate) exists: &'a dyn Fn(&str, &str) -> bool,
}

impl HubTracker<'_> {
    /// Stages what a decoded message says about its hub, and returns what follows from it.
    pub(crate) fn track(
        &self,
        changes: &mut StateChanges,
        message: &RawMessage,
        outcome: &StatefulOutcome,
    ) -> OnlineReports {
        let mut reports = OnlineReports::default();
        let Some(hub) = &outcome.hub else { return reports };
        let mut devices = devices_of(outcome);
        for (key, is_online) in &devices {
            if self.record_device(changes, key, &hub.name, *is_online, message.is_replay) {
                reports.recoveries.push(online_report(key, true, message));
            }
        }
        let hub_key = (OFFLINE_HUB_SCOPE, hub.name.as_str().into());
        let was_online = self.states.get_staged(changes, &hub_key).is_empty();
        // A new reading shows that the hub is back, even if its own message was lost.
        let has_new_reading = !message.is_replay && !outcome.objects.is_empty();
        let is_online = hub.is_online.unwrap_or(was_online || has_new_reading);
        if is_online != was_online {
            self.stage(changes, hub_key, if is_online { Bytes::new() } else { Bytes::from_static(OFFLINE) });
            devices = self.devices_behind(changes, &hub.name).into_iter().map(|key| (key, None)).collect();
        } else if is_online {
            return reports;
        }
        reports.changes.extend(devices.iter().map(|(key, _)| online_report(key, is_online, message)));
        reports
    }

    /// Returns whether a new reading is the first evidence of the device's availability.
    fn record_device(
        &self,
        changes: &mut StateChanges,
        key: &StateKey,
        hub: &str,
        is_online: Option<bool>,
        is_replay: bool,
    ) -> bool {
        let stored = self.states.get_staged(changes, key);
        let known: Option<HubDevice<'_>> = serde_json::from_slice(&stored).ok();
        let was_offline = known.as_ref().is_some_and(|known| known.is_offline);
        let needs_reading = is_online.is_none() && known.as_ref().is_none_or(|known| known.is_unverified);
        let device = HubDevice {
            hub: hub.into(),
            is_offline: is_online.map_or(was_offline, |is_online| !is_online),
            is_unverified: needs_reading && is_replay,
        };
        if known.as_ref() != Some(&device) {
            let bytes = serde_json::to_vec(&device).expect("invariant: it has only text keys");
            self.stage(changes, key.clone(), bytes.into());
        }
        needs_reading && !is_replay
    }

    /// The devices whose availability is that of the hub. It also forgets those that have been deleted, which the hub's
    /// return must not create again.
    fn devices_behind(&self, changes: &mut StateChanges, hub: &str) -> Vec<StateKey> {
        let mut devices = Vec::new();
        let mut deleted = Vec::new();
        for (key, state) in self.states.iter_staged(changes) {
            let Some(device) = parse_device(key, &state.bytes).filter(|device| device.hub == hub) else { continue };
            let (kind, value) = split_key(key);
            if !(self.exists)(kind, value) {
                deleted.push(key.clone());
            } else if !device.is_offline {
                devices.push(key.clone());
            }
        }
        for key in deleted {
            self.stage(changes, key, Bytes::new());
        }
        devices.sort();
        devices
    }

    fn stage(&self, changes: &mut StateChanges, key: StateKey, bytes: Bytes) {
        // An offline hub with devices is exempt from the limits, so that a full table cannot hide an outage.
        let is_exempt = key.0 == OFFLINE_HUB_SCOPE && self.has_devices(changes, key.1.as_str());
        let limits = (!is_exempt).then(|| StateLimits::from(&self.app.config));
        if let Err(fault) = self.states.stage(changes, key, SourceState::from(bytes), limits) {
            let text = format!("some devices will not go offline with their hub, because {fault}");
            self.queue.notices.report("hubs:limit", &text, self.app.clock.now_ms());
        }
    }

    fn has_devices(&self, changes: &StateChanges, hub: &str) -> bool {
        let mut states = self.states.iter_staged(changes);
        states.any(|(key, state)| parse_device(key, &state.bytes).is_some_and(|device| device.hub == hub))
    }
}

/// The key of the device with this type and value of an external id.
pub(crate) fn device_key(kind: &str, value: &str) -> StateKey {
    (DEVICE_SCOPE, [kind, value].join("\0").as_str().into())
}

/// The key of each device that a message is about, and its value `online` if the message has that.
fn devices_of(outcome: &StatefulOutcome) -> Vec<(StateKey, Option<bool>)> {
    let key = |kind: Option<&str>, value: &str| device_key(kind.unwrap_or(SERIAL_TYPE), value);
    let mut devices = Vec::new();
    for reported in &outcome.values {
        let is_online = reported.values.iter().find_map(|(name, value)| match value {
            DiscreteValue::OnOff(is_online) if name == ONLINE => Some(*is_online),
            _ => None,
        });
        devices.push((key(reported.external_id_type.as_deref(), &reported.external_id), is_online));
    }
    for object in &outcome.objects {
        let key = key(object.external_id_type.as_deref(), &object.external_id);
        if devices.last().is_none_or(|(last, _)| *last != key) {
            devices.push((key, None));
        }
    }
    devices
}

fn online_report(key: &StateKey, is_online: bool, message: &RawMessage) -> ReportedValues {
    let (kind, value) = split_key(key);
    ReportedValues {
        external_id: value.to_owned(),
        external_id_type: Some(kind.to_owned()),
        time_ms: message.time_ms,
        values: [(ONLINE.to_owned(), DiscreteValue::OnOff(is_online))].into(),
    }
}

fn split_key(key: &StateKey) -> (&str, &str) {
    key.1.as_str().split_once('\0').unwrap_or_default()
}

/// Returns `None` for a state of another kind. The device's next message replaces a damaged one.
fn parse_device<'a>(key: &StateKey, bytes: &'a [u8]) -> Option<HubDevice<'a>> {
    if key.0 == DEVICE_SCOPE { serde_json::from_slice(bytes).ok() } else { None }
}

/// Whether [`record_outages`] reads states of this scope.
pub(crate) fn affects_outages(scope: usize) -> bool {
    matches!(scope, availability::STATE_STEP | DEVICE_SCOPE | OFFLINE_HUB_SCOPE)
}

/// Finds the offline hubs in the committed states, for the status.
pub(crate) fn record_outages(queue: &InputQueue, states: &StateTable) {
    let mut outages = BTreeMap::<String, Vec<(String, String)>>::new();
    if let Some(discovery) = &queue.discovery {
        for (topic, serials) in discovery.shared_outages(states) {
            outages.insert(topic, serials.into_iter().map(|serial| (SERIAL_TYPE.to_owned(), serial)).collect());
        }
    }
    if states.iter().any(|(key, _)| key.0 == OFFLINE_HUB_SCOPE) {
        for (key, bytes) in states.iter() {
            if let Some(device) = parse_device(key, bytes)
                && !states.get(&(OFFLINE_HUB_SCOPE, (*device.hub).into())).is_empty()
            {
                let (kind, value) = split_key(key);
                outages.entry(device.hub.into_owned()).or_default().push((kind.to_owned(), value.to_owned()));
            }
        }
    }
    *queue.hub_outages.lock() = outages;
}

/// A hub that is offline.
pub struct OfflineHub {
    /// As the decoder calls it, or the availability topic that its devices share.
    pub name: String,
    /// The ids of its devices. Never empty.
    pub devices: Vec<u64>,
}

pub(crate) fn offline_hubs(app: &App, queue: &InputQueue) -> Vec<OfflineHub> {
    let to_hub = |(name, ids): (&String, &Vec<(String, String)>)| {
        let find = |(kind, value): &(String, String)| app.inventory.find_external_id(&queue.tenant, kind, value);
        OfflineHub { name: name.clone(), devices: ids.iter().filter_map(find).collect() }
    };
    let outages = queue.hub_outages.lock();
    outages.iter().map(to_hub).filter(|hub| queue.is_enabled() && !hub.devices.is_empty()).collect()
}
