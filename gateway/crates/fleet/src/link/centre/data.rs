//! Stores a batch from a site's queue in one commit.
//!
//! Rules learn how long each message has waited, at the site and on the link. So they treat a backlog like one from
//! another broker, even if a wrong clock makes its times look recent.
//!
//! Batches of measurements from sites that can wait share one commit a second. Rules see them at once, and an action
//! ends the wait. Alarms and states are never deferred: they are urgent, and hold the locks of their devices.

use tidegate_base::json::InvalidInput;
use tidegate_base::time::timestamps;
use tidegate_core::api::Api;
use tidegate_core::device_data::object::raw_field;
use tidegate_core::discrete::cache::DiscreteReport;
use tidegate_core::error::ApiError;
use tidegate_core::mixed_batch::{BatchOrigin, ObjectLimits, ParsedObject, store_objects};
use tidegate_core::reported::Arrival;
use tidegate_engine::writer::{Change, DEFERRED_INTERVAL};
use tidegate_store::{Statement, Value};
use tokio::time::Instant;

use super::delivered::{DeliveredBatches, MessageKey};
use super::state::Centre;
use crate::link::wire::{DataItem, Replay, StatesBody};
use crate::sites::{Site, SiteRequest};

/// The contents of one message.
struct ParsedItem {
    time_ms: i64,
    object: Option<ParsedObject>,
    states: Option<StatesBody>,
}

impl ParsedItem {
    fn parse(item: &DataItem, now_ms: i64, limits: ObjectLimits) -> Result<Self, InvalidInput> {
        if item.api == Api::States.as_str() {
            return Self::parse_states(item.body.get(), limits);
        }
        let mut object = ParsedObject::parse(&item.api, item.body.get(), now_ms, limits)?;
        let time_ms = match &mut object {
            ParsedObject::Measurement(new) | ParsedObject::Event(new) => new.time_ms,
            ParsedObject::Alarm(new) => {
                new.updates_open_alarm = true;
                new.object.time_ms
            }
            ParsedObject::Update(_) => {
                return Err(InvalidInput::new("api", "must be measurements, events, alarms or states"));
            }
        };
        Ok(Self { time_ms, object: Some(object), states: None })
    }

    fn parse_states(body: &str, limits: ObjectLimits) -> Result<Self, InvalidInput> {
        let invalid = || InvalidInput::new("states", "need a `time`, and named `values` that are on/off, text or null");
        let states: StatesBody = serde_json::from_str(body).map_err(|_| invalid())?;
        if states.values.contains_key("") {
            return Err(invalid());
        }
        let time_ms = timestamps::parse(&states.time).map_err(|_| invalid())?;
        let parse = |numbers: &str| ParsedObject::parse(Api::Measurements.as_str(), numbers, time_ms, limits);
        let object = states.numbers.as_ref().map(|numbers| parse(numbers.get())).transpose()?;
        Ok(Self { time_ms, object, states: Some(states) })
    }
}

#[derive(Default)]
struct DataBatch {
    objects: Vec<(u64, ParsedObject)>,
    reports: Vec<(u64, DiscreteReport)>,
    sequence: u64,
    /// The device and time of the previous item, if that was an object.
    previous: Option<(u64, i64)>,
}

impl DataBatch {
    fn push(&mut self, device: u64, ParsedItem { time_ms, object, states }: ParsedItem, mut arrival: Arrival) {
        let replay = states.as_ref().and_then(|states| states.replay);
        // The site queues a device's message as its objects and then its states. Rules must see them change together.
        let continues_message = replay.is_none() && self.previous == Some((device, time_ms));
        if !continues_message {
            self.sequence += 1;
        }
        self.previous = states.is_none().then_some((device, time_ms));
        arrival.sequence = self.sequence;
        arrival.is_retained = replay.is_some();
        arrival.is_current = states.is_some();
        if let Some(object) = object {
            self.objects.push((device, object.with_arrival(Arrival { skips_history: states.is_some(), ..arrival })));
        }
        if let Some(states) = states.filter(|states| !states.values.is_empty()) {
            if replay.is_some() {
                // Rules use current numbers only as a start, but a current state corrects the one that they have.
                self.sequence += 1;
                arrival.sequence = self.sequence;
            }
            arrival.skips_history = replay == Some(Replay::Retained);
            let values = states.values.into_iter().collect();
            self.reports.push((device, DiscreteReport { time_ms, values, has_objects: continues_message, arrival }));
        }
    }
}

impl Centre {
    /// `transit_ms` is how long the request may have been under way.
    pub(super) async fn store_data(
        &self,
        sender: &SiteRequest,
        cached: &mut Option<DeliveredBatches>,
        output: u64,
        items: &[DataItem],
        transit_ms: u64,
        can_wait: bool,
    ) -> Result<(), ApiError> {
        let app = &self.sites.app;
        // After an error, only the store knows whether the commit has happened.
        let mut delivered = match cached.take() {
            Some(delivered) => delivered,
            None => self.load_delivered(&sender.site).await?,
        };
        let now_ms = app.clock.now_ms();
        let mut keys = Vec::new();
        let mut new = Vec::new();
        for item in items {
            let parsed = ParsedItem::parse(item, now_ms, (&app.config).into())?;
            keys.push(MessageKey { id: item.id, time_ms: parsed.time_ms });
            new.push((item, parsed));
        }
        let mut repeats = delivered.find_repeats(output, &keys).into_iter();
        new.retain(|_| repeats.next() == Some(false));
        if !new.is_empty() {
            let addresses: Vec<_> = new.iter().map(|(item, _)| (item.device.as_str(), None)).collect();
            let devices = self.sites.devices(sender, &addresses).await?;
            let mut batch = DataBatch::default();
            for ((item, parsed), device) in new.into_iter().zip(devices) {
                let device = device?;
                if self.is_only_acknowledgement(&batch, device, item).await? {
                    continue;
                }
                let max_delay_ms = (u64::from(item.waited_seconds) * 1000 + transit_ms).try_into().unwrap_or(u32::MAX);
                batch.push(device, parsed, Arrival { received_ms: now_ms, max_delay_ms, ..Arrival::default() });
            }
            self.sites.admit(sender, &batch.objects, &batch.reports).await?;
            delivered.add(output, &keys);
            let body = serde_json::to_string(&delivered).expect("invariant: all keys are text");
            let values = vec![Value::Text(body), Value::Int(sender.site.id.cast_signed())];
            let save = Statement { sql: "UPDATE site SET delivered = ? WHERE id = ?", values };
            let mut change = Change::writing_rows(vec![save]);
            if can_wait && items.iter().all(|item| item.api == Api::Measurements.as_str()) {
                change.defer_until = Some(app.writer.deferred_commit_at().min(Instant::now() + DEFERRED_INTERVAL));
            }
            let caller = &self.sites.caller;
            let stored_ms = app.clock.now_ms();
            store_objects(app, caller, batch.objects, &mut batch.reports, change, BatchOrigin::Posted, stored_ms)
                .await?;
        }
        *cached = Some(delivered);
        Ok(())
    }

    /// An alarm that is acknowledged at the site matters only if it changes the text or severity of an open one.
    async fn is_only_acknowledgement(&self, batch: &DataBatch, device: u64, item: &DataItem) -> sqlx::Result<bool> {
        let body = item.body.get();
        if item.api != Api::Alarms.as_str() || raw_field(body, "status") != Some("\"ACKNOWLEDGED\"") {
            return Ok(false);
        }
        let is_alarm_of_device =
            |(id, object): &(u64, ParsedObject)| *id == device && matches!(object, ParsedObject::Alarm(_));
        // The store does not show what this batch raises.
        if batch.objects.iter().any(is_alarm_of_device) {
            return Ok(false);
        }
        let sql = "SELECT NOT EXISTS (SELECT 1 FROM alarm WHERE source = ?1 AND type = ?2 ->> 'type' AND status <> 'CLEARED'
                   AND (severity, ('{' || CAST(body AS TEXT) || '}') ->> 'text') != (?2 ->> 'severity', ?2 ->> 'text'))";
        sqlx::query_scalar(sql).bind(device.cast_signed()).bind(body).fetch_one(&self.sites.app.store).await
    }

    async fn load_delivered(&self, site: &Site) -> sqlx::Result<DeliveredBatches> {
        let query = sqlx::query_scalar("SELECT delivered FROM site WHERE id = ?").bind(site.id.cast_signed());
        let stored: Option<String> = query.fetch_optional(&self.sites.app.store).await?;
        Ok(stored.and_then(|text| serde_json::from_str(&text).ok()).unwrap_or_default())
    }
}
