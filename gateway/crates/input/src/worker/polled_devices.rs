//! Decides whether the devices of a polled input are online. A decoder cannot, because a failed poll gives no message.
//!
//! The input keeps no list of its devices and values. At an outage it decodes its samples again, which also works after
//! a restart.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use tidegate_base::raw_message::RawMessage;
use tidegate_base::reading::DiscreteValue;
use tidegate_core::discrete::ONLINE;
use tidegate_core::error::ApiError;
use tidegate_core::mixed_batch::{BatchOrigin, ObjectLimits, show_unstored, store_objects};
use tidegate_engine::stateful_calls::call_and_parse;
use tidegate_engine::writer::Change;
use tidegate_plugin::{ReportedValues, StatefulInput, StatefulOutcome};

use super::commit::BatchCommitter;
use super::decoding::arrival_of;
use super::devices::{CreatedDevices, DevicePlan, PlannedDevice, parse_objects};
use super::online_reports::{ValuesByDevice, values_by_device};
use crate::spec::ActiveInput;

/// Makes the input's devices offline, and their values unavailable. Call this while no batch is uncommitted.
pub(super) async fn report_outage(
    input: &BatchCommitter,
    active: &ActiveInput,
    created: &mut CreatedDevices,
) -> Result<(), ApiError> {
    let BatchCommitter { context, queue, caller, .. } = input;
    let app = &context.app;
    let devices = match last_values(input, active).await? {
        Some(devices) => devices,
        None => configured_device(&queue.name, active),
    };
    let now_ms = app.clock.now_ms();
    let message = RawMessage { client_id: queue.name.to_string(), time_ms: now_ms, ..RawMessage::default() };
    let mut plan = DevicePlan::new(app, &queue.tenant, &active.spec, created);
    let mut planned = Vec::new();
    for ((external_id, external_id_type), names) in devices {
        let unavailable =
            names.into_iter().filter(|name| name != ONLINE).map(|name| (name, DiscreteValue::Unavailable));
        let values = unavailable.chain([(ONLINE.to_owned(), DiscreteValue::OnOff(false))]).collect();
        let reported = ReportedValues { external_id, external_id_type, time_ms: now_ms, values };
        // A device that the input may not create has nothing to show.
        planned.extend(plan.add_values(&reported, false, arrival_of(&message, 0), &message).ok().flatten());
    }

    let can_store = !queue.is_store_failing();
    let mut first_device = None;
    if can_store && plan.new_count() > 0 {
        let (first, creators) = plan.create(caller, queue.rows()).await?;
        first_device = Some(first);
        created.add(&creators);
        queue.update_statistics(|statistics| statistics.created_devices = created.total());
    }
    let id_of = |device| match device {
        PlannedDevice::Existing(id) => Some(id),
        PlannedDevice::New(index) => first_device.map(|first| first + index as u64),
    };
    let mut reports: Vec<_> =
        planned.into_iter().filter_map(|(device, report)| Some((id_of(device)?, report))).collect();
    if !can_store {
        // Control does not depend on the disk. The next failed poll tries to store the reports.
        show_unstored(app, &queue.tenant, Vec::new(), reports).await;
        return Ok(());
    }
    if !reports.is_empty() {
        store_objects(app, caller, Vec::new(), &mut reports, Change::default(), BatchOrigin::Decoded, now_ms).await?;
    }
    queue.failed_polls.mark_reported();
    Ok(())
}

/// The values of the newest sample that has any.
async fn last_values(input: &BatchCommitter, active: &ActiveInput) -> Result<Option<ValuesByDevice>, ApiError> {
    let BatchCommitter { context, queue, .. } = input;
    let limits = ObjectLimits::from(&context.app.config);
    let parse = move |outcome: &StatefulOutcome, time_ms| parse_objects(outcome, time_ms, limits);
    for message in queue.samples().await?.into_iter().rev() {
        let source = queue.source_of(&message);
        let now_ms = message.time_ms;
        let event = queue.event_for(Arc::new(message), active);
        let inputs = vec![StatefulInput { source, state: Bytes::new(), now_ms, event }];
        let mut results = call_and_parse(&context.app.plugins, &active.decoder, None, inputs, parse).await;
        if let Some(Ok((outcome, Ok(_)))) = results.pop() {
            let devices = values_by_device(&outcome);
            if !devices.is_empty() {
                return Ok(Some(devices));
            }
        }
    }
    Ok(None)
}

/// The device of an input that has never had data, if its name does not depend on the payload.
fn configured_device(input_name: &str, active: &ActiveInput) -> ValuesByDevice {
    let is_json = active.spec.decoder.plugin == "json";
    let Some(settings) = active.built_in_settings().filter(|settings| is_json && !settings.has_family) else {
        return BTreeMap::new();
    };
    let name = settings.device.unwrap_or_else(|| input_name.to_owned());
    if name.contains('{') {
        return BTreeMap::new();
    }
    BTreeMap::from([((name, settings.id_type), BTreeSet::new())])
}
