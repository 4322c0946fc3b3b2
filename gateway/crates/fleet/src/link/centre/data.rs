//! Stores a batch from a site's queue in one commit.
//!
//! Rules learn how long each message has waited, at the site and on the link. So they treat a backlog like one from
//! another broker, even if a wrong clock makes its times look recent. They do not see replayed messages.
//!
//! Batches of measurements from sites that can wait share one commit a second. Rules see them at once, and an action
//! ends the wait. Alarms and states are never deferred: they are urgent, and hold the locks of their devices.

use serde_json::json;
use tidegate_base::reading::{MAX_AHEAD_MS, StoredReadings};
use tidegate_core::alarms::origin::AlarmDelivery;
use tidegate_core::api::Api;
use tidegate_core::error::ApiError;
use tidegate_core::mixed_batch::{BatchOrigin, ParsedObject, store_objects};
use tidegate_core::reported::Arrival;
use tidegate_engine::writer::{Change, DEFERRED_INTERVAL};
use tidegate_store::{Statement, Value};
use tokio::time::Instant;

use super::delivered::{DeliveredBatches, MessageKey};
use super::items::{DataBatch, ParsedItem};
use super::state::{Centre, Compared, DataProgress, StoredProgress};
use crate::link::wire::{Checkpoint, DataItem};
use crate::sites::{Site, SiteRequest};

/// See [`crate::link::wire::LinkRequest::Data`].
pub(super) struct DataRequest {
    pub(super) output: u64,
    pub(super) items: Vec<DataItem>,
    pub(super) can_wait: bool,
    pub(super) checkpoint: Option<Checkpoint>,
    /// The time by the site's clock.
    pub(super) site_ms: Option<i64>,
    /// How long the request may have been under way.
    pub(super) transit_ms: u64,
}

impl StoredProgress {
    /// Without a checkpoint of the site's own, as after an upgrade, the recent batches give one.
    pub(super) fn checkpoint_of(&self, output: u64) -> Option<Checkpoint> {
        let own = self.checkpoint.filter(|(known, _)| *known == output).map(|(_, checkpoint)| checkpoint);
        own.or_else(|| self.delivered.checkpoint(output))
    }

    /// Adds a request, and returns the statement that stores the result.
    fn advance(&mut self, site: &Site, request: &DataRequest, keys: &[MessageKey], now_ms: i64) -> Statement {
        let output = request.output;
        let before = self.checkpoint_of(output);
        let merge = |new: Checkpoint| match before {
            Some(old) => {
                Checkpoint { message: new.message.max(old.message), record: new.record.max(old.record), ..new }
            }
            None => new,
        };
        self.checkpoint = request.checkpoint.map(|new| (output, merge(new)));
        self.delivered.add(output, keys);
        let newest_ms = keys.iter().map(|key| key.time_ms.min(now_ms)).max().unwrap_or(0);
        let mut values = [json!(self.delivered), json!(self.checkpoint)].map(|it| Value::Text(it.to_string())).to_vec();
        values.extend([newest_ms, site.id.cast_signed()].map(Value::Int));
        Statement { sql: "UPDATE site SET delivered = ?, checkpoint = ?, newest = max(newest, ?) WHERE id = ?", values }
    }
}

fn alarm_delivery(item: &DataItem, compared: &Compared) -> AlarmDelivery {
    match item.key {
        Some(key) if item.id <= compared.alarms_id => {
            AlarmDelivery::Overtaken { is_open: compared.open_alarms.contains(&key) }
        }
        _ => AlarmDelivery::Live,
    }
}

impl Centre {
    pub(super) async fn store_data(
        &self,
        sender: &SiteRequest,
        progress: &mut DataProgress,
        request: &DataRequest,
    ) -> Result<(), ApiError> {
        let app = &self.sites.app;
        let site = &sender.site;
        // After an error, only the store knows whether the commit has happened.
        let mut stored = match progress.stored.take() {
            Some(stored) => stored,
            None => self.load_progress(site).await?,
        };
        let now_ms = app.clock.now_ms();
        let mut keys = Vec::new();
        let mut new = Vec::new();
        for item in &request.items {
            let mut parsed = ParsedItem::parse(item, now_ms, (&app.config).into())?;
            parsed.set_alarm_origin(site.id, alarm_delivery(item, &progress.compared));
            keys.push(MessageKey::new(item, parsed.time_ms));
            new.push(parsed);
        }
        let mut repeats = stored.delivered.find_repeats(request.output, &keys).into_iter();
        new.retain(|_| repeats.next() == Some(false));
        if new.is_empty() {
            progress.stored = Some(stored);
            return Ok(());
        }

        let checkpoint = stored.checkpoint_of(request.output).filter(|_| request.checkpoint.is_some());
        let may_repeat = |item: &DataItem| item.is_replayed || checkpoint.is_some_and(|it| item.id <= it.message);
        // As dead letters, series would hold up the readings of equipment.
        let can_drop = |item: &DataItem| item.is_series;
        self.remove_deleted(site, &mut new, may_repeat).await?;
        let mut new = self.resolve_devices(sender, new, can_drop).await?;
        self.remove_stored(&mut new, may_repeat, progress.compared.values_id).await?;
        // A site does not mix replayed messages with others.
        let is_replayed = request.items.iter().all(|item| item.is_replayed);
        let mut batch = DataBatch::default();
        for parsed in new {
            if can_drop(parsed.item) && !self.admit_alone(sender, &parsed).await? {
                continue;
            }
            let delay_ms = u64::from(parsed.item.waited_seconds) * 1000 + request.transit_ms;
            let max_delay_ms = delay_ms.try_into().unwrap_or(u32::MAX);
            let is_due = request.site_ms.is_some_and(|site_ms| parsed.time_ms - MAX_AHEAD_MS <= site_ms);
            let arrival = Arrival { received_ms: now_ms, max_delay_ms, is_late: is_replayed, ..Arrival::default() };
            batch.push(parsed, Arrival { is_current: is_due && !is_replayed, ..arrival });
        }
        self.sites.admit(sender, &batch.objects, &batch.reports).await?;

        let mut change = Change::writing_rows(vec![stored.advance(site, request, &keys, now_ms)]);
        if request.can_wait && request.items.iter().all(|item| item.api == Api::Measurements.as_str()) {
            change.defer_until = Some(app.writer.deferred_commit_at().min(Instant::now() + DEFERRED_INTERVAL));
        }
        let origin = if is_replayed { BatchOrigin::Replayed } else { BatchOrigin::Posted };
        let stored_ms = app.clock.now_ms();
        store_objects(app, &self.sites.caller, batch.objects, &mut batch.reports, change, origin, stored_ms).await?;
        progress.stored = Some(stored);
        Ok(())
    }

    /// Whether the values of one item fit into the site's limit.
    pub(super) async fn admit_alone(&self, sender: &SiteRequest, parsed: &ParsedItem<'_>) -> Result<bool, ApiError> {
        let states = parsed.states.iter().flat_map(|states| states.values.clone());
        let states: Vec<_> = states.collect();
        let mut readings = vec![(parsed.device, StoredReadings::Discrete(&states))];
        if let Some(ParsedObject::Measurement(new)) = &parsed.object {
            readings.push((parsed.device, StoredReadings::Measurement(&new.body)));
        }
        match self.sites.admit_readings(sender, &readings, parsed.priority()).await {
            Err(error) if error.is_temporary() => Err(error),
            admitted => Ok(admitted.is_ok()),
        }
    }

    pub(super) async fn load_progress(&self, site: &Site) -> sqlx::Result<StoredProgress> {
        let query = sqlx::query_as("SELECT delivered, checkpoint FROM site WHERE id = ?").bind(site.id.cast_signed());
        let (delivered, checkpoint): (String, String) =
            query.fetch_optional(&self.sites.app.store).await?.unwrap_or_default();
        let delivered: DeliveredBatches = serde_json::from_str(&delivered).unwrap_or_default();
        Ok(StoredProgress { delivered, checkpoint: serde_json::from_str(&checkpoint).unwrap_or_default() })
    }
}
