//! Sends alarms ahead of the queue, and takes the acknowledgements of central users.
//!
//! While the queue keeps up, it delivers each change of an alarm. Otherwise the link compares the open alarms, so that
//! they never wait behind readings. Copies of the output's plugins decide which ones the centre may see.

use std::collections::{HashMap, HashSet};
use std::time::Duration;

use serde_json::value::RawValue;
use tidegate_base::notification_frame::ParsedNotification;
use tidegate_client::failure::ClientFailure;
use tidegate_core::alarms::alarm::Alarm;
use tidegate_core::alarms::mirroring::{acknowledge, cleared_alarms, open_alarms, to_message};
use tidegate_core::alarms::transaction::AlarmChange;
use tidegate_core::api::Api;
use tidegate_core::replay::ReplaySubject;
use tidegate_server::http::caller::Caller;
use tokio::sync::broadcast::Receiver;
use tokio::time::{sleep, timeout};

use super::alarm_keys::key_of;
use super::client::{local_failure, parse_response};
use super::data::portable_body;
use super::state::{SentAlarms, SiteLink};
use crate::link::wire::{AlarmComparison, DataItem, LinkRequest, MAX_OPEN_ALARMS, SPLIT_BYTES};

/// How long the queue gets to deliver a change. It is more than the default delay of a batch.
const MAX_QUEUE_DELAY: Duration = Duration::from_secs(2);
/// Limits the work for an alarm that repeats all the time.
const MIN_INTERVAL: Duration = Duration::from_millis(500);
const ALARMS_PER_READ: u32 = 100;

impl SiteLink {
    /// Compares whenever the queue cannot be relied on, until the future is dropped.
    pub(super) async fn follow_alarms(&self) {
        let mut changes = self.app.alarm_changes.subscribe();
        let mut epochs = self.epoch.subscribe();
        let mut updates = self.updates.subscribe();
        let mut backoff = self.retry_backoff();
        loop {
            tokio::select! {
                _ = epochs.changed() => {}
                _ = updates.changed() => {}
                () = self.next_change(&mut changes) => {
                    if self.is_delivered_by_queue().await {
                        continue;
                    }
                }
            }
            while epochs.borrow_and_update().is_some() {
                // The changes so far are part of this comparison.
                changes = changes.resubscribe();
                if self.compare_alarms_and_state().await.is_ok() {
                    backoff.reset();
                    break;
                }
                // The poll shows why the link fails.
                sleep(backoff.delay()).await;
                backoff.grow();
            }
            sleep(MIN_INTERVAL).await;
        }
    }

    async fn compare_alarms_and_state(&self) -> Result<(), ClientFailure> {
        // An alarm waits for a request with readings only if that is part of the first comparison of an epoch.
        if self.alarms.lock().await.epoch != self.client.epoch() {
            drop(self.compare_if_needed().await?);
        }
        self.compare_alarms().await
    }

    async fn next_change(&self, changes: &mut Receiver<AlarmChange>) {
        // An error means that changes were missed.
        while let Ok(change) = changes.recv().await {
            if change.tenant == self.tenant {
                self.devices_with_alarms.lock().insert(change.device);
                return;
            }
        }
    }

    /// Compares if a device that has had an alarm was deleted.
    pub(super) async fn end_alarms_of_deleted_devices(&self) -> Result<(), ClientFailure> {
        let is_deleted = |device: &u64| !self.app.inventory.exists(&self.tenant, *device);
        let deleted: HashSet<u64> = self.devices_with_alarms.lock().iter().copied().filter(is_deleted).collect();
        if !deleted.is_empty() {
            self.compare_alarms().await?;
            self.devices_with_alarms.lock().retain(|device| !deleted.contains(device));
        }
        Ok(())
    }

    /// Whether the queue has brought the centre up to date within its time. The deletion of an alarm is no message.
    async fn is_delivered_by_queue(&self) -> bool {
        let newest_id = self.newest_queued_id();
        let mut delivered = self.delivered.subscribe();
        let has_message = *delivered.borrow() < newest_id;
        has_message && timeout(MAX_QUEUE_DELAY, delivered.wait_for(|id| *id >= newest_id)).await.is_ok()
    }

    pub(super) async fn compare_alarms(&self) -> Result<(), ClientFailure> {
        let mut sent = self.alarms.lock().await;
        let epoch = self.client.epoch();
        // In this order, the alarms are at least as new as that message.
        let queued = self.newest_queued_id();
        let mut alarms =
            open_alarms(&self.app.store, &self.tenant, MAX_OPEN_ALARMS as u32).await.map_err(local_failure)?;
        let is_complete = alarms.len() < MAX_OPEN_ALARMS;
        alarms.retain(|alarm| self.app.inventory.exists(&self.tenant, alarm.source));
        self.devices_with_alarms.lock().extend(alarms.iter().map(|alarm| alarm.source));
        let is_sent = |alarm: &&Alarm| sent.epoch == epoch && sent.open.get(&key_of(alarm)) == Some(*alarm);
        let changed: Vec<_> = alarms.iter().rev().filter(|alarm| !is_sent(alarm)).collect();
        let mut requests = Vec::new();
        for page in changed.chunks(ALARMS_PER_READ as usize) {
            requests.extend(split_by_size(self.to_alarm_items(page, false).await?));
        }
        let last = requests.pop().unwrap_or_default();
        for items in requests {
            self.send_alarms(queued, None, items).await?;
        }
        let open: HashMap<_, _> = alarms.into_iter().map(|alarm| (key_of(&alarm), alarm)).collect();
        // With more alarms than that, the centre must not conclude that one has ended.
        let keys = is_complete.then(|| open.keys().copied().collect());
        for (key, clears) in self.send_alarms(queued, keys, last).await? {
            if let Some(alarm) = open.get(&key).filter(|_| self.options.sets_values) {
                self.acknowledge(alarm.clone(), clears).await?;
            }
        }
        *sent = SentAlarms { epoch, open };
        Ok(())
    }

    /// Sends the alarms that have ended from `from_ms` on, for the centre's history.
    pub(super) async fn send_ended_alarms(&self, from_ms: i64) -> Result<(), ClientFailure> {
        // What was raised before the output existed stays at the site.
        let mut after_id = self.output;
        loop {
            let reading = cleared_alarms(&self.app.store, &self.tenant, from_ms, after_id, ALARMS_PER_READ);
            let alarms = reading.await.map_err(local_failure)?;
            let Some(last) = alarms.last() else { return Ok(()) };
            after_id = last.id;
            for items in split_by_size(self.to_alarm_items(&Vec::from_iter(&alarms), true).await?) {
                self.send_alarms(0, None, items).await?;
            }
        }
    }

    async fn send_alarms(
        &self,
        queued: u64,
        open: Option<Vec<u32>>,
        items: Vec<DataItem>,
    ) -> Result<Vec<(u32, bool)>, ClientFailure> {
        let comparison = AlarmComparison { queued, open, items, accepts_commands: self.options.sets_values };
        match self.client.send(&LinkRequest::Alarms(comparison)).await {
            Ok(body) => parse_response(&body),
            // The queue has these alarms too, and shows the refusal.
            Err(failure) if failure.is_message_specific => Ok(Vec::new()),
            Err(failure) => Err(failure),
        }
    }

    async fn to_alarm_items(&self, alarms: &[&Alarm], is_replayed: bool) -> Result<Vec<DataItem>, ClientFailure> {
        let receiver = self.receiver().ok_or_else(|| local_failure("no output"))?;
        let subject = ReplaySubject::of_topic(&self.app, receiver.topic());
        if subject.is_loading() {
            return Err(local_failure("the output's plugins are still being loaded"));
        }
        let caller = Caller::internal(&self.tenant, &self.inputs.context.base_url);
        let messages = alarms.iter().map(|alarm| to_message(&self.app, &caller, alarm)).collect();
        let mut items = Vec::new();
        for (alarm, frames) in alarms.iter().zip(subject.select(&self.app, messages).await) {
            let body =
                frames.first().and_then(|frame| portable_body(Api::Alarms, &ParsedNotification::parse(frame).body));
            let Some(body) = body.and_then(|body| RawValue::from_string(body).ok()) else { continue };
            let address = self.address_of(alarm.source).await.map_err(local_failure)?;
            let item = self.new_item(alarm.source, address, Api::Alarms, body);
            if self.options.sends_series || !item.is_series {
                items.push(DataItem { key: Some(key_of(alarm)), is_replayed, ..item });
            }
        }
        Ok(items)
    }

    async fn acknowledge(&self, alarm: Alarm, clears: bool) -> Result<(), ClientFailure> {
        let app = self.app.clone();
        let caller = Caller::internal(&self.tenant, &self.inputs.context.base_url);
        // In its own task, because a commit must run to completion.
        let task = self.app.tasks.spawn(async move { acknowledge(&app, &caller, &alarm, clears).await });
        if let Err(error) = task.await.map_err(local_failure)? {
            // The next comparison tries again. A store that fails must not keep further alarms from the centre.
            tracing::debug!(%error, "cannot take over the acknowledgement of an alarm");
        }
        Ok(())
    }
}

fn split_by_size(items: Vec<DataItem>) -> Vec<Vec<DataItem>> {
    let mut requests: Vec<Vec<DataItem>> = Vec::new();
    let mut bytes = 0;
    for item in items {
        let item_bytes = item.body.get().len();
        match requests.last_mut().filter(|_| bytes + item_bytes <= SPLIT_BYTES) {
            Some(request) => request.push(item),
            None => {
                requests.push(vec![item]);
                bytes = 0;
            }
        }
        bytes += item_bytes;
    }
    requests
}
