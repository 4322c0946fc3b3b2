//! Sends the current values of devices, because a state may not change for months.
//!
//! They enter the output's queue as state messages, so the output's own plugins apply to them, and central rules get
//! them in order. A comparison also sends them ahead of the queue, unless the output has plugins.

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;

use serde_json::json;
use serde_json::value::{RawValue, to_raw_value};
use tidegate_base::message::{Action, Message};
use tidegate_base::reading::{DiscreteValue, Quality};
use tidegate_base::time::timestamps::format_ms;
use tidegate_client::failure::ClientFailure;
use tidegate_core::api::Api;
use tidegate_core::current_values;
use tidegate_core::current_values::{CurrentValue, ValueData};
use tidegate_core::devices::settings::DeviceSettings;
use tidegate_core::devices::status::DeviceStatus;
use tidegate_core::discrete::ONLINE;
use tidegate_core::error::ApiError;
use tidegate_core::processing_mode::ProcessingOptions;
use tidegate_engine::pipeline::PipelineRequest;
use tidegate_engine::state_message::STATES;
use tidegate_server::http::json_response::to_json;

use super::client::local_failure;
use super::state::SiteLink;
use crate::link::wire::{CurrentValueSource, DataItem, LinkRequest, MAX_ITEMS, SPLIT_BYTES, StatesBody};

/// Keeps a message about as small as other state messages.
const VALUES_PER_MESSAGE: usize = 16;

/// The availability of a device, unless it follows from the device's own value `online`.
pub(super) fn derived_online(device: &DeviceStatus) -> Option<bool> {
    device.online.filter(|_| device.is_online_derived)
}

/// Many clients create a device and give it its external id in a second request, which changes its address.
pub(super) fn is_ready(device: &DeviceStatus) -> bool {
    device.values.iter().flatten().next().is_some() || device.address != format!("id:{}", device.id)
}

impl SiteLink {
    /// `overridden` has the devices whose own value `online` the centre has replaced with a derived one.
    pub(super) async fn queue_current_values(
        &self,
        devices: &[&DeviceStatus],
        overridden: &mut HashSet<u64>,
    ) -> Result<(), ApiError> {
        let app = &self.app;
        let sends_numbers = self.sends_all_numbers();
        let mut replies = Vec::new();
        for device in devices {
            // A change of state holds this lock until it is in the queue, so the older state cannot follow it.
            let _lock = app.object_locks.lock(device.id).await;
            let mut values = current_values::get(app, &[device.id]).await?.swap_remove(0);
            values.retain(|value| sends_numbers || matches!(value.data, ValueData::Discrete(_)));
            if let Some(is_online) = derived_online(device) {
                values.retain(|value| !value.name().is_displayed_as(ONLINE));
                values.push(CurrentValue::from_discrete(ONLINE, DiscreteValue::OnOff(is_online), app.clock.now_ms()));
                overridden.insert(device.id);
            } else if overridden.contains(&device.id) {
                // With its own time, the centre would take the value for an older one than the derived value.
                for value in values.iter_mut().filter(|value| value.name().is_displayed_as(ONLINE)) {
                    value.time_ms = app.clock.now_ms();
                }
            }
            let settings = app.device_settings.of_device(&self.tenant, device.id).unwrap_or_default();
            let requests = to_bodies(&values, &settings).into_iter().map(|body| self.to_request(device.id, &body));
            replies.push(app.pipeline.queue_all(&self.tenant, requests).await);
        }
        for reply in replies {
            reply.outcomes().await.into_iter().collect::<Result<(), _>>()?;
        }
        for device in devices.iter().filter(|device| !device.is_online_derived) {
            overridden.remove(&device.id);
        }
        Ok(())
    }

    /// Sends the current values of all devices ahead of the queue.
    pub(super) async fn compare_values(&self) -> Result<(), ClientFailure> {
        if self.has_plugins() {
            return Ok(());
        }
        let sends_numbers = self.sends_all_numbers();
        let (mut entries, _) = self.list_devices().await?;
        let mut items = Vec::new();
        let mut bytes = 0;
        while !entries.is_empty() {
            for device in self.next_devices(&mut entries).await?.iter().filter(|device| is_ready(device)) {
                // Like the queue, this sends the numbers unconverted, or the centre would alternate between two units.
                let mut values =
                    current_values::get(&self.app, &[device.id]).await.map_err(local_failure)?.swap_remove(0);
                values.retain(|value| sends_numbers || matches!(value.data, ValueData::Discrete(_)));
                // A derived availability follows through the queue, and the device's own value must not replace it.
                values.retain(|value| !device.is_online_derived || !value.name().is_displayed_as(ONLINE));
                let settings = self.app.device_settings.of_device(&self.tenant, device.id).unwrap_or_default();
                for body in to_bodies(&values, &settings) {
                    let body = to_raw_value(&body).map_err(local_failure)?;
                    bytes += body.get().len();
                    items.push(self.new_item(device.id, device.address.clone(), Api::States, body));
                    if bytes >= SPLIT_BYTES || items.len() == MAX_ITEMS {
                        self.send_values(std::mem::take(&mut items)).await?;
                        bytes = 0;
                    }
                }
            }
        }
        if items.is_empty() { Ok(()) } else { self.send_values(items).await }
    }

    async fn send_values(&self, items: Vec<DataItem>) -> Result<(), ClientFailure> {
        // Readings that are not in the queue yet can be current already.
        self.app.deferred_data.commit(&self.tenant).await;
        let request = LinkRequest::Values { queued: self.newest_queued_id(), items };
        match self.client.send(&request).await {
            // The same values follow through the queue, which shows the refusal.
            Err(failure) if !failure.is_message_specific => Err(failure),
            _ => Ok(()),
        }
    }

    fn has_plugins(&self) -> bool {
        let route = self.app.routes.get(&self.tenant, self.output);
        route.is_none_or(|route| !route.extension.filters.is_empty() || !route.extension.transforms.is_empty())
    }

    /// Current numbers would bypass the filters and transforms of measurements.
    fn sends_all_numbers(&self) -> bool {
        let subscription = self.app.subscription_index.get(&self.tenant, self.output);
        !self.has_plugins()
            && subscription.is_some_and(|subscription| {
                subscription.apis.iter().flatten().any(|api| api == Api::Measurements.as_str())
                    && subscription.type_filter.is_none()
            })
    }

    /// Each message needs its own request, or the pipeline would join them.
    fn to_request(&self, device: u64, body: &StatesBody) -> PipelineRequest {
        let source = device.to_string();
        let mut fields = json!(body);
        fields["source"] = json!({"id": source});
        fields["type"] = STATES.into();
        fields["text"] = "current values".into();
        let message = Message {
            tenant: self.tenant.clone(),
            api: Api::States.into(),
            action: Action::Create,
            source: source.as_str().into(),
            kind: Some(STATES.into()),
            time: body.time.clone().into(),
            body: to_json(&fields).into(),
            record: None,
        };
        let notifications = vec![(self.output, Arc::new(message))];
        PipelineRequest { notifications, ..ProcessingOptions::skipping_full_topics().into_request() }
    }
}

/// An unavailable value is sent as its last good reading, and then as `null` with the same time. Any newer reading
/// ends that outage.
fn to_bodies(values: &[CurrentValue], settings: &DeviceSettings) -> Vec<StatesBody> {
    let mut groups = BTreeMap::<_, Vec<_>>::new();
    for value in values {
        let replay = if value.is_retained { CurrentValueSource::Retained } else { CurrentValueSource::Reported };
        groups.entry((value.time_ms, replay)).or_default().push(value);
    }
    let mut bodies = Vec::new();
    for ((time_ms, replay), group) in groups {
        let body =
            |replay, values, numbers| StatesBody { time: format_ms(time_ms), values, replay: Some(replay), numbers };
        for chunk in group.chunks(VALUES_PER_MESSAGE) {
            let mut states = BTreeMap::new();
            let mut outages = BTreeMap::new();
            for value in chunk {
                if let ValueData::Discrete(state) = &value.data {
                    states.insert(value.name().to_string(), state.clone());
                }
                if value.quality == Quality::Unavailable {
                    outages.insert(value.name().to_string(), DiscreteValue::Unavailable);
                }
            }
            bodies.push(body(replay, states, to_measurement(chunk, settings)));
            if !outages.is_empty() {
                bodies.push(body(CurrentValueSource::Reported, outages, None));
            }
        }
    }
    bodies
}

/// Returns `None` without numbers.
fn to_measurement(values: &[&CurrentValue], settings: &DeviceSettings) -> Option<Box<RawValue>> {
    let mut measurement = json!(null);
    for value in values {
        let ValueData::Number(number) = &value.data else { continue };
        // A retained number has its whole name in both parts.
        let split = value.series.split_once('.').filter(|_| value.is_retained);
        let (fragment, series) = split.unwrap_or((&value.fragment, &value.series));
        measurement[fragment][series]["value"] = json!(number);
        let unit = settings.value(&value.name().displayed()).unit_of(&value.unit);
        if !unit.is_empty() {
            measurement[fragment][series]["unit"] = json!(unit);
        }
    }
    measurement.as_object_mut()?.insert("type".to_owned(), "current".into());
    to_raw_value(&measurement).ok()
}
