//! The transport that the delivery loop calls: forms batches, and passes each message to the code for its API.

use std::collections::hash_map::Entry;
use std::collections::{BTreeSet, HashMap, HashSet};
use std::sync::Arc;

use futures_util::future::BoxFuture;
use tidegate_base::process::fault_points;
use tidegate_client::failure::ClientFailure;
use tidegate_core::api::Api;
use tidegate_engine::output::transport::{BatchTransport, OutgoingMessage};

use super::agent::Agent;
use super::alarms::AlarmMessage;
use super::cloud_client::{CloudClient, CloudId, UplinkError, UplinkResult};
use super::devices::DeviceDirectory;
use super::events;
use super::item::{Item, Marker};
use super::mappings::MappingStore;
use super::operations::OperationRelay;

/// The transport of one uplink.
pub(super) struct Forwarder {
    pub(super) cloud: CloudClient,
    pub(super) agent: Arc<Agent>,
    pub(super) devices: Arc<DeviceDirectory>,
    pub(super) mappings: Arc<MappingStore>,
    pub(super) operations: OperationRelay,
    /// Keeps the retry of a dead letter from changing a mapping at the same time as the delivery loop.
    pub(super) send_lock: tokio::sync::Mutex<()>,
}

impl BatchTransport for Forwarder {
    fn select_batch(&self, waiting: &[OutgoingMessage]) -> Vec<usize> {
        select_batch(waiting)
    }

    fn send(&self, batch: Vec<OutgoingMessage>) -> BoxFuture<'_, Result<(), ClientFailure>> {
        Box::pin(async move { self.send_batch(&batch).await.map_err(|error| error.failure) })
    }

    fn accepts(&self, message: &OutgoingMessage) -> bool {
        let (Some(api), Some(source)) = (api_of(message), source_of(message)) else { return message.is_test() };
        match api {
            _ if message.action() == "DELETE" => false,
            Api::Measurements | Api::Events | Api::Alarms => true,
            Api::ManagedObjects => self.devices.is_device(source, &message.body),
            Api::Operations | Api::States | Api::Audit => false,
        }
    }

    fn run(&self) -> BoxFuture<'_, ()> {
        Box::pin(async {
            tokio::join!(self.operations.run(), self.devices.links.run());
        })
    }

    fn background_error(&self) -> Option<String> {
        self.operations.error.lock().clone().or_else(|| self.devices.links.error())
    }
}

impl Forwarder {
    async fn send_batch(&self, batch: &[OutgoingMessage]) -> UplinkResult<()> {
        if batch.iter().all(OutgoingMessage::is_test) {
            self.cloud.login.reset();
            return self.agent.refresh().await.map(drop);
        }
        let _guard = self.send_lock.lock().await;
        // Each repetition follows the eviction of at least one device of the batch, or of the agent.
        let mut repetitions = batch.len() + 1;
        loop {
            let agent = self.agent.id().await?;
            let Err(error) = self.forward(&agent, batch).await else {
                fault_points::point("uplink-sent");
                return Ok(());
            };
            if repetitions == 0 || !error.may_be_missing_device() || !self.evict_missing(&agent, batch, &error).await? {
                return Err(error);
            }
            repetitions -= 1;
        }
    }

    /// Checks whether a refusal was caused by an object that was deleted in the cloud, and forgets its id if so.
    async fn evict_missing(
        &self,
        agent: &CloudId,
        batch: &[OutgoingMessage],
        error: &UplinkError,
    ) -> UplinkResult<bool> {
        let blamed = error.failed_index.and_then(|index| batch.get(index..=index)).unwrap_or(batch);
        let devices: BTreeSet<u64> = blamed.iter().filter_map(source_of).collect();
        let mut has_evicted = false;
        for device in devices {
            has_evicted |= self.devices.evict_if_missing(device).await?;
        }
        Ok(has_evicted || (!error.failure.is_message_specific && self.agent.refresh().await? != *agent))
    }

    async fn forward(&self, agent: &CloudId, batch: &[OutgoingMessage]) -> UplinkResult<()> {
        if batch.iter().all(is_measurement) {
            return self.forward_measurements(agent, batch).await;
        }
        let (cloud, mappings) = (&self.cloud, &*self.mappings);
        for message in batch {
            let (source, item, marker) = self.parse(message)?;
            let device = &self.devices.resolve(agent, source, &item, marker).await?;
            let is_update = message.action() == "UPDATE";
            match item.api() {
                Api::Events => events::forward(cloud, mappings, device, &item, marker, is_update).await?,
                Api::Alarms => {
                    AlarmMessage { cloud, mappings, device, item: &item, marker, is_update }.forward().await?;
                }
                Api::ManagedObjects => self.devices.update(source, &item, marker).await?,
                Api::Measurements => self.forward_measurements(agent, std::slice::from_ref(message)).await?,
                Api::Operations | Api::States | Api::Audit => return Err(not_device_data()),
            }
        }
        Ok(())
    }

    async fn forward_measurements(&self, agent: &CloudId, batch: &[OutgoingMessage]) -> UplinkResult<()> {
        let mut devices = HashMap::new();
        let mut collection = b"{\"measurements\":[".to_vec();
        for (index, message) in batch.iter().enumerate() {
            let (source, item, marker) = self.parse(message)?;
            let device = match devices.entry(source) {
                Entry::Occupied(entry) => entry.into_mut(),
                Entry::Vacant(entry) => entry.insert(self.devices.resolve(agent, source, &item, marker).await?),
            };
            if index > 0 {
                collection.push(b',');
            }
            collection.extend_from_slice(&item.to_body(&[]).with_source(device).with_marker(marker).finish());
        }
        collection.extend_from_slice(b"]}");
        self.cloud.create_measurements(collection, batch.len()).await
    }

    /// Returns a message's local device, its body and its marker.
    fn parse<'a>(&'a self, message: &'a OutgoingMessage) -> UplinkResult<(u64, Item<'a>, Marker<'a>)> {
        let (api, source) = api_of(message).zip(source_of(message)).ok_or_else(not_device_data)?;
        let message_id = message.message_id().parse().unwrap_or_default();
        Ok((source, Item::parse(api, &message.body)?, Marker { gateway_id: &self.agent.gateway_id, message_id }))
    }
}

/// The measurements that no other message of their device precedes, or else the first message alone.
fn select_batch(waiting: &[OutgoingMessage]) -> Vec<usize> {
    if !waiting.first().is_some_and(is_measurement) {
        return vec![0];
    }
    let (mut selected, mut blocked) = (Vec::new(), HashSet::new());
    for (index, message) in waiting.iter().enumerate() {
        let source = message.notification_path().source;
        if !is_measurement(message) {
            blocked.insert(source);
        } else if !blocked.contains(source) {
            selected.push(index);
        }
    }
    selected
}

fn api_of(message: &OutgoingMessage) -> Option<Api> {
    let name = message.notification_path().api;
    Api::ALL.into_iter().find(|api| api.as_str() == name || api.name_with_children() == Some(name))
}

fn source_of(message: &OutgoingMessage) -> Option<u64> {
    message.notification_path().source.parse().ok()
}

fn is_measurement(message: &OutgoingMessage) -> bool {
    api_of(message) == Some(Api::Measurements)
}

fn not_device_data() -> UplinkError {
    UplinkError::invalid_message("the message is not a measurement, event, alarm or managed object")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn messages(paths: &[&str]) -> Vec<OutgoingMessage> {
        let header = |path: &str| ("Tidegate-Notification".into(), format!("/edge/{path}"));
        paths.iter().map(|path| OutgoingMessage { headers: vec![header(path)], ..OutgoingMessage::default() }).collect()
    }

    #[test]
    fn measurements_overtake_only_the_messages_of_other_devices() {
        let waiting = messages(&[
            "measurements/1",
            "eventsWithChildren/1",
            "measurements/2",
            "measurements/1",
            "alarms/3",
            "measurements/2",
            "measurements/3",
        ]);
        assert_eq!(select_batch(&waiting), [0, 2, 5]);
        assert_eq!(select_batch(&waiting[1..]), [0]);
    }
}
