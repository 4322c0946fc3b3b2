//! Derives the value `online` from availability topics, hubs and successful polls. `polled_devices.rs` handles failed polls.

use std::collections::{BTreeMap, BTreeSet};

use tidegate_base::raw_message::RawMessage;
use tidegate_base::reading::DiscreteValue;
use tidegate_core::discrete::ONLINE;
use tidegate_engine::plugin_state::StateChanges;
use tidegate_plugin::{ReportedValues, StatefulOutcome};

use crate::discovery::availability::AvailabilityTracker;
use crate::hubs::{HubTracker, OnlineReports};
use crate::spec::ActiveInput;
use crate::status::shared_values::for_each_written_value;

/// The names of values, by the external id of their device and its type.
pub(super) type ValuesByDevice = BTreeMap<(String, Option<String>), BTreeSet<String>>;

/// The outcome's objects must be valid.
pub(super) fn values_by_device(outcome: &StatefulOutcome) -> ValuesByDevice {
    let mut devices = ValuesByDevice::new();
    for_each_written_value(outcome, |device, id_type, name| {
        devices.entry((device.to_owned(), id_type.map(str::to_owned))).or_default().insert(name.to_owned());
    });
    devices
}

/// Stages what a decoded message says about availability. A message that `is_overtaken` does not replace what a newer
/// one has said.
pub(super) fn online_reports(
    hubs: &HubTracker<'_>,
    active: &ActiveInput,
    changes: &mut StateChanges,
    message: &RawMessage,
    outcome: &StatefulOutcome,
    is_overtaken: bool,
) -> OnlineReports {
    let HubTracker { app, queue, states, .. } = *hubs;
    let mut reports = if is_overtaken { OnlineReports::default() } else { hubs.track(changes, message, outcome) };
    reports.changes.extend(AvailabilityTracker { app, queue, states }.track(changes, message, outcome, is_overtaken));
    reports.changes.extend(polled_reports(active, message, outcome));
    reports
}

/// Returns nothing for an input that is not polled, or for a device whose decoder says whether it is online.
fn polled_reports(active: &ActiveInput, message: &RawMessage, outcome: &StatefulOutcome) -> Vec<ReportedValues> {
    if !active.spec.source.is_polled() {
        return Vec::new();
    }
    let devices = values_by_device(outcome).into_iter().filter(|(_, names)| !names.contains(ONLINE));
    let to_report = |((external_id, external_id_type), _)| ReportedValues {
        external_id,
        external_id_type,
        time_ms: message.time_ms,
        values: [(ONLINE.to_owned(), DiscreteValue::OnOff(true))].into(),
    };
    devices.map(to_report).collect()
}
