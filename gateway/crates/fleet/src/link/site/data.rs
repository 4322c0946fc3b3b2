//! Sends the messages of the output's queue.

use std::collections::HashMap;
use std::collections::hash_map::Entry;

use serde_json::value::RawValue;
use tidegate_base::json::{self, JsonFields, JsonLimits};
use tidegate_client::failure::{ClientFailure, ClientFailureKind, Suspicion};
use tidegate_core::api::Api;
use tidegate_core::device_data::object::with_braces;
use tidegate_engine::output::Output;
use tidegate_engine::output::transport::OutgoingMessage;

use super::alarm_keys::key_of_message;
use super::client::{MAX_ATTEMPTS, local_failure, unstable_epoch};
use super::state::SiteLink;
use crate::link::wire::{DataItem, LinkRequest, SPLIT_BYTES};

/// Bodies were limited when they entered the gateway, or left a plugin.
const BODY_LIMITS: JsonLimits = JsonLimits { depth: 128, fields: usize::MAX, elements: usize::MAX };
/// The fields that each gateway sets for itself. Attachments stay at the site.
const LOCAL_FIELDS: [&str; 6] = ["id", "self", "source", "creationTime", "lastUpdated", "c8y_IsBinary"];

fn api_of(message: &OutgoingMessage) -> Option<Api> {
    let name = message.notification_path().api;
    [Api::Measurements, Api::States, Api::Events, Api::Alarms].into_iter().find(|api| api.as_str() == name)
}

/// The centre stores a late message as it stores a replayed one, without running its rules.
fn is_history(message: &OutgoingMessage) -> bool {
    message.is_replayed() || message.is_late()
}

pub(super) fn select_batch(waiting: &[OutgoingMessage]) -> Vec<usize> {
    let mut selected = Vec::new();
    let mut bytes = 0;
    for (index, message) in waiting.iter().enumerate() {
        bytes += message.body.len();
        if index > 0 && (bytes > SPLIT_BYTES || is_history(message) != is_history(&waiting[0])) {
            break;
        }
        selected.push(index);
    }
    selected
}

impl SiteLink {
    /// Edits of events, and deletions, concern only the gateway where they happen.
    pub(super) fn sends(&self, message: &OutgoingMessage) -> bool {
        let is_series = || message.notification_path().source.parse().is_ok_and(|id| self.app.inventory.is_series(id));
        let is_data =
            matches!((api_of(message), message.action()), (Some(_), "CREATE") | (Some(Api::Alarms), "UPDATE"));
        (is_data && (self.options.sends_series || !is_series())) || message.is_test()
    }

    pub(super) async fn send_data(&self, batch: Vec<OutgoingMessage>) -> Result<(), ClientFailure> {
        if batch.iter().all(OutgoingMessage::is_test) {
            // A test only logs in.
            return self.client.ping().await;
        }
        let output = self.app.outputs.get(&self.tenant, self.output).ok_or_else(|| local_failure("no output"))?;
        let is_relaxed = output.can_wait_after(batch.len());
        let output = wire_id(&output);
        for _ in 0..MAX_ATTEMPTS {
            let _compared = self.compare_if_needed().await?;
            let items = self.to_items(&batch).await?;
            let last_id = items.last().map_or(0, |item| item.id);
            let can_wait = is_relaxed && !self.has_work_behind(last_id);
            let checkpoint = self.checkpoint(&batch, last_id).await;
            let now_ms = Some(self.app.clock.now_ms());
            let sent = self.client.try_send(&LinkRequest::Data { output, items, can_wait, checkpoint, now_ms }).await;
            if sent.as_ref().is_err_and(|failure| {
                matches!(failure.kind, ClientFailureKind::Timeout | ClientFailureKind::Unreachable)
            }) {
                self.note_outage();
            }
            match sent {
                Ok(None) => {}
                Ok(Some(_)) => {
                    self.delivered.send_modify(|id| *id = last_id.max(*id));
                    self.set_epoch(self.client.epoch());
                    return Ok(());
                }
                // Network errors may shrink a batch, but must not create dead letters.
                Err(failure) if batch.len() == 1 => return Err(failure.with_suspicion(Suspicion::None)),
                Err(failure) => return Err(failure),
            }
        }
        Err(unstable_epoch())
    }

    /// Whether further messages, a replay or the result of a command wait for the delivery of this message.
    fn has_work_behind(&self, id: u64) -> bool {
        self.delivered.receiver_count() > 0
            || self.queue().is_none_or(|queue| queue.newest_id() != id)
            || self.receiver().is_some_and(|receiver| receiver.pending_count() > 0)
    }

    async fn to_items(&self, batch: &[OutgoingMessage]) -> Result<Vec<DataItem>, ClientFailure> {
        let invalid = || ClientFailure::message_refused("the message is not a JSON object of a device");
        let mut addresses = HashMap::new();
        let mut items = Vec::with_capacity(batch.len());
        for message in batch {
            let id = message.message_id().parse().map_err(|_| invalid())?;
            let device = message.notification_path().source.parse().map_err(|_| invalid())?;
            let api = api_of(message).ok_or_else(invalid)?;
            let address = match addresses.entry(device) {
                Entry::Occupied(entry) => entry.into_mut(),
                Entry::Vacant(entry) => entry.insert(self.address_of(device).await.map_err(local_failure)?),
            };
            let body = portable_body(api, &message.body).ok_or_else(invalid)?;
            let body = RawValue::from_string(body).map_err(|_| invalid())?;
            let waited_ms = self.app.topics.message_age_ms(id);
            items.push(DataItem {
                id,
                is_replayed: is_history(message),
                key: if api == Api::Alarms { key_of_message(&message.body) } else { None },
                waited_seconds: (waited_ms / 1000).try_into().unwrap_or(u32::MAX),
                ..self.new_item(device, address.clone(), api, body)
            });
        }
        Ok(items)
    }

    /// An item that has not been in the queue.
    pub(super) fn new_item(&self, device: u64, address: String, api: Api, body: Box<RawValue>) -> DataItem {
        let is_series = self.app.inventory.is_series(device);
        let api = api.as_str().to_owned();
        DataItem { id: 0, device: address, api, waited_seconds: 0, body, is_replayed: false, is_series, key: None }
    }
}

/// See [`LinkRequest::Data`].
pub(super) fn wire_id(output: &Output) -> u64 {
    output.created_ms.cast_unsigned().rotate_left(u32::BITS) ^ output.id
}

pub(super) fn portable_body(api: Api, body: &[u8]) -> Option<String> {
    let mut fields = JsonFields::parse(body, &BODY_LIMITS).ok()?.without(&LOCAL_FIELDS);
    if api == Api::States {
        fields = fields.without(&["type", "text"]);
    }
    let mut portable = Vec::with_capacity(body.len());
    for field in &fields {
        json::write_field(&field.name, field.raw, &mut portable);
    }
    String::from_utf8(with_braces(&portable)).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_batch_ends_at_its_size_but_is_never_empty() {
        let message = |bytes| OutgoingMessage { body: vec![0; bytes].into(), ..OutgoingMessage::default() };
        let waiting = [1, SPLIT_BYTES - 1, SPLIT_BYTES + 1, 0].map(message);
        assert_eq!(select_batch(&waiting), [0, 1]);
        assert_eq!(select_batch(&waiting[2..]), [0]);
    }
}
