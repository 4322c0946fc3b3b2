//! Parses the items of a site's requests, and collects them into batches.

use tidegate_base::json::InvalidInput;
use tidegate_base::time::timestamps;
use tidegate_core::alarms::origin::{AlarmDelivery, AlarmOrigin};
use tidegate_core::api::Api;
use tidegate_core::device_data::object::raw_field;
use tidegate_core::discrete::cache::DiscreteReport;
use tidegate_core::error::ApiError;
use tidegate_core::mixed_batch::{ObjectLimits, ParsedObject};
use tidegate_core::reported::Arrival;

use super::state::Centre;
use crate::link::wire::{CurrentValueSource, DataItem, StatesBody};
use crate::sites::{DeviceRequest, Priority, SiteRequest};

/// The contents of one message.
pub(super) struct ParsedItem<'a> {
    pub(super) item: &'a DataItem,
    /// The central id of its device, or 0 until that is known.
    pub(super) device: u64,
    pub(super) time_ms: i64,
    pub(super) object: Option<ParsedObject>,
    pub(super) states: Option<StatesBody>,
    /// See [`Arrival::is_overtaken`].
    pub(super) is_overtaken: bool,
}

impl<'a> ParsedItem<'a> {
    pub(super) fn parse(item: &'a DataItem, now_ms: i64, limits: ObjectLimits) -> Result<Self, InvalidInput> {
        if item.api == Api::States.as_str() {
            return Self::parse_states(item, limits);
        }
        let object = ParsedObject::parse(&item.api, item.body.get(), now_ms, limits)?;
        let time_ms = match &object {
            ParsedObject::Measurement(new) | ParsedObject::Event(new) => new.time_ms,
            ParsedObject::Alarm(new) => new.object.time_ms,
            ParsedObject::Update(_) => {
                return Err(InvalidInput::new("api", "must be measurements, events, alarms or states"));
            }
        };
        Ok(Self { item, device: 0, time_ms, object: Some(object), states: None, is_overtaken: false })
    }

    fn parse_states(item: &'a DataItem, limits: ObjectLimits) -> Result<Self, InvalidInput> {
        let invalid = || InvalidInput::new("states", "need a `time`, and named `values` that are on/off, text or null");
        let states: StatesBody = serde_json::from_str(item.body.get()).map_err(|_| invalid())?;
        if states.values.contains_key("") {
            return Err(invalid());
        }
        let time_ms = timestamps::parse(&states.time).map_err(|_| invalid())?;
        let parse = |numbers: &str| ParsedObject::parse(Api::Measurements.as_str(), numbers, time_ms, limits);
        let object = states.numbers.as_ref().map(|numbers| parse(numbers.get())).transpose()?;
        Ok(Self { item, device: 0, time_ms, object, states: Some(states), is_overtaken: false })
    }

    /// Marks an alarm as the copy of a site's. Does nothing for other items.
    pub(super) fn set_alarm_origin(&mut self, site: u64, delivery: AlarmDelivery) {
        let Some(ParsedObject::Alarm(new)) = &mut self.object else { return };
        let body = self.item.body.get();
        let first =
            raw_field(body, "firstOccurrenceTime").and_then(|raw| timestamps::parse(raw.trim_matches('"')).ok());
        new.origin = Some(AlarmOrigin {
            site,
            key: self.item.key.filter(|key| *key != 0),
            count: raw_field(body, "count").and_then(|raw| raw.parse().ok()),
            first_ms: first.unwrap_or(self.time_ms),
            delivery,
        });
    }

    pub(super) fn priority(&self) -> Priority {
        match self.object {
            Some(ParsedObject::Alarm(_)) => Priority::Alarm,
            _ if self.item.is_series => Priority::Series,
            _ => Priority::Equipment,
        }
    }
}

impl Centre {
    /// Finds or creates the devices of the items. An item whose device is refused is removed if `can_drop` says so, and
    /// fails the request otherwise.
    pub(super) async fn resolve_devices<'a>(
        &self,
        sender: &SiteRequest,
        items: Vec<ParsedItem<'a>>,
        can_drop: impl Fn(&DataItem) -> bool,
    ) -> Result<Vec<ParsedItem<'a>>, ApiError> {
        let to_request = |parsed: &ParsedItem<'a>| DeviceRequest {
            local_id: &parsed.item.device,
            name: None,
            priority: parsed.priority(),
        };
        let wanted: Vec<_> = items.iter().map(to_request).collect();
        let devices = self.sites.devices(sender, &wanted).await?;
        let mut resolved = Vec::with_capacity(items.len());
        for (parsed, device) in items.into_iter().zip(devices) {
            match device {
                Ok(device) => resolved.push(ParsedItem { device, ..parsed }),
                Err(_) if can_drop(parsed.item) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(resolved)
    }
}

#[derive(Default)]
pub(super) struct DataBatch {
    pub(super) objects: Vec<(u64, ParsedObject)>,
    pub(super) reports: Vec<(u64, DiscreteReport)>,
    sequence: u64,
    /// The device and time of the previous item, if that was an object.
    previous: Option<(u64, i64)>,
}

impl DataBatch {
    pub(super) fn push(&mut self, parsed: ParsedItem<'_>, mut arrival: Arrival) {
        let ParsedItem { device, time_ms, object, states, is_overtaken, .. } = parsed;
        let replay = states.as_ref().and_then(|states| states.replay);
        // The site queues a device's message as its objects and then its states. Rules must see them change together.
        let continues_message = replay.is_none() && self.previous == Some((device, time_ms));
        if !continues_message {
            self.sequence += 1;
        }
        self.previous = states.is_none().then_some((device, time_ms));
        arrival.sequence = self.sequence;
        arrival.is_retained = replay.is_some();
        arrival.is_current |= states.is_some();
        arrival.is_overtaken = is_overtaken;
        if let Some(object) = object {
            self.objects.push((device, object.with_arrival(Arrival { skips_history: states.is_some(), ..arrival })));
        }
        if let Some(states) = states.filter(|states| !states.values.is_empty()) {
            if replay.is_some() {
                // Rules use current numbers only as a start, but a current state corrects the one that they have.
                self.sequence += 1;
                arrival.sequence = self.sequence;
            }
            arrival.skips_history = replay == Some(CurrentValueSource::Retained);
            let values = states.values.into_iter().collect();
            self.reports.push((device, DiscreteReport { time_ms, values, has_objects: continues_message, arrival }));
        }
    }

    /// Like [`DataBatch::push`], for a current value of a comparison. Its numbers are retained only if the site's are.
    pub(super) fn push_current(&mut self, mut parsed: ParsedItem<'_>, received_ms: i64) {
        let skips_history =
            parsed.states.as_ref().is_some_and(|states| states.replay == Some(CurrentValueSource::Retained));
        let arrival = Arrival { received_ms, is_retained: true, is_current: true, skips_history, ..Arrival::default() };
        self.objects.extend(parsed.object.take().map(|numbers| (parsed.device, numbers.with_arrival(arrival))));
        self.push(parsed, arrival);
    }
}
