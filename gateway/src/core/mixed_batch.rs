//! Stores measurements, events, alarms, inventory updates and discrete values in one commit, as inputs need.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::App;
use super::alarms::alarm;
use super::alarms::alarm::NewAlarm;
use super::alarms::transaction::AlarmTransaction;
use super::api::Api;
use super::device_data::ingest::add_to_request;
use super::device_data::object::NewObject;
use super::devices::managed_object::ManagedObject;
use super::devices::{managed_object, storage};
use super::discrete::cache::{DiscreteReport, UnwrittenValues};
use super::error::ApiError;
use super::events::event;
use super::events::event::Event;
use super::measurements::measurement;
use super::measurements::measurement::Measurement;
use super::processing_mode::ProcessingOptions;
use crate::base::config::Config;
use crate::base::json::{InvalidInput, JsonFields, JsonLimits};
use crate::base::message::Action;
use crate::base::timestamps;
use crate::engine::writer::Change;
use crate::http::caller::Caller;
use crate::http::request::json_limits;
use crate::store::{FeedEntry, FeedValues, WriteEffect};

/// Satisfies the parsers until the device is known.
const PLACEHOLDER_SOURCE: &str = r#"{"id":"1"}"#;

/// The limits on the body of an object.
#[derive(Clone, Copy)]
pub(crate) struct ObjectLimits {
    json: JsonLimits,
    max_bytes: usize,
}

impl From<&Config> for ObjectLimits {
    fn from(config: &Config) -> Self {
        Self { json: json_limits(config), max_bytes: config.limits.body_bytes }
    }
}

/// A valid object whose device is not set yet.
pub(crate) enum ParsedObject {
    Measurement(NewObject),
    Event(NewObject),
    Alarm(NewAlarm),
    /// The body of a PUT to the device's managed object.
    Update(String),
}

impl ParsedObject {
    /// Validates a body as its REST API does, except that `source` is ignored and `time` defaults to `time_ms`.
    pub(crate) fn parse(api: &str, body: &str, time_ms: i64, limits: ObjectLimits) -> Result<Self, InvalidInput> {
        let ObjectLimits { json: limits, max_bytes } = limits;
        if body.len() > max_bytes {
            return Err(InvalidInput::new("", format!("it has more than {max_bytes} bytes (limits.body_bytes)")));
        }
        let default_time;
        let mut fields = JsonFields::parse(body.as_bytes(), &limits)?;
        let api = Api::ALL.into_iter().find(|known| known.as_str() == api);
        if api == Some(Api::ManagedObjects) {
            return managed_object::parse_fields(&fields, "", &limits).map(|_| Self::Update(body.to_owned()));
        }
        if fields.get("time").is_none() {
            default_time = ["\"", &timestamps::format_ms(time_ms), "\""].concat();
            fields = fields.with("time", &default_time, &["time"]);
        }
        let fields = fields.with("source", PLACEHOLDER_SOURCE, &["source"]);
        match api {
            Some(Api::Measurements) => measurement::parse(&fields).map(Self::Measurement),
            Some(Api::Events) => event::parse(&fields).map(Self::Event),
            Some(Api::Alarms) => alarm::parse(&fields).map(Self::Alarm),
            _ => Err(InvalidInput::new("api", "must be measurements, events, alarms or managedobjects")),
        }
    }

    fn changes_device(&self) -> bool {
        matches!(self, Self::Alarm(_) | Self::Update(_))
    }
}

/// Stores and publishes pairs of device and object, in order and in one commit with `reports` and `change`. Roles are
/// not checked. A full topic misses the messages.
///
/// An alarm with the status CLEARED clears the open alarm of its type, because the sender cannot know that alarm's id.
pub(crate) async fn store_objects<'a>(
    app: &'a Arc<App>,
    caller: &Caller,
    objects: Vec<(u64, ParsedObject)>,
    reports: &'a [(u64, DiscreteReport)],
    mut change: Change,
    now_ms: i64,
) -> Result<UnwrittenValues<'a>, ApiError> {
    let (tenant, mode) = (&caller.principal.tenant, ProcessingOptions::skipping_full_topics());
    app.current_values.discrete.note_measurements(objects.iter().filter_map(|(device, object)| match object {
        ParsedObject::Measurement(new) => Some((*device, new)),
        _ => None,
    }));
    let mut discrete = app.current_values.discrete.begin(reports, now_ms);
    let mut changed: BTreeSet<u64> =
        objects.iter().filter(|(_, object)| object.changes_device()).map(|(id, _)| *id).collect();
    changed.extend(&discrete.devices);
    let only_appends = change.only_appends && changed.is_empty();
    let _locks = app.object_locks.lock_all(changed).await;
    let statements = discrete.stage(app, tenant).await?;
    if !statements.is_empty() {
        change.effect = WriteEffect::Grows;
        change.statements.extend(statements);
    }
    let first_id = app.ids.allocate(objects.len() as u64, &app.writer).await?;
    let reporting = reports.iter().filter(|(_, report)| !report.is_offline_report()).map(|(device, _)| *device);
    app.availability.record_activity(objects.iter().map(|(device, _)| *device).chain(reporting), &app.clock);
    let mut transaction = AlarmTransaction::new(app, caller, tenant, mode.clone());
    transaction.request.change = Change { only_appends, ..change };
    transaction.request.messages.reserve(objects.len());
    let mut updated = BTreeMap::new();
    for (id, (source, object)) in (first_id..).zip(objects) {
        let request = &mut transaction.request;
        match object {
            ParsedObject::Measurement(new) => {
                add_to_request::<Measurement>(app, caller, &mode, (id, now_ms), NewObject { source, ..new }, request);
            }
            ParsedObject::Event(new) => {
                add_to_request::<Event>(app, caller, &mode, (id, now_ms), NewObject { source, ..new }, request);
            }
            ParsedObject::Alarm(new) if new.is_cleared() => transaction.clear(source, &new.object.kind).await?,
            ParsedObject::Alarm(_) if app.availability.is_in_maintenance(source) => {}
            ParsedObject::Alarm(mut new) => {
                new.object.source = source;
                transaction.raise(id, &new).await?;
            }
            ParsedObject::Update(patch) => {
                let device = match updated.entry(source) {
                    Entry::Occupied(entry) => entry.into_mut(),
                    Entry::Vacant(entry) => entry.insert(storage::load(app, tenant, Some(source)).await?),
                };
                update_device(app, caller, device, &patch, now_ms, &mut transaction)?;
            }
        }
    }
    transaction.request.change.statements.extend(updated.values().map(storage::update_statement));
    transaction.submit_after_updates(&updated).await?;
    updated.values().for_each(|device| storage::update_index(app, tenant, device));
    let unwritten = discrete.finish();
    app.current_values.feed().offer(&reports.iter().map(|(source, report)| {
        let values = FeedValues::Discrete(report.values.clone());
        (tenant, FeedEntry { source: *source, time_ms: report.time_ms, values })
    }));
    Ok(unwritten)
}

fn update_device(
    app: &App,
    caller: &Caller,
    device: &mut ManagedObject,
    patch: &str,
    now_ms: i64,
    transaction: &mut AlarmTransaction<'_>,
) -> Result<(), ApiError> {
    let (limits, max_bytes) = (json_limits(&app.config), app.config.limits.body_bytes);
    // Another update may have held the device's lock since `now_ms`.
    let updated_ms = if device.updated_ms > now_ms { app.clock.now_ms() } else { now_ms };
    let Some(after) = device.merge(patch.as_bytes(), updated_ms, &limits, max_bytes)? else { return Ok(()) };
    *device = ManagedObject { body: app.availability.prepare_for_store(after.id, &after.body, &app.clock), ..after };
    let body = storage::render(device, caller);
    transaction.charge_bytes(body.len())?;
    transaction.request.messages.push(storage::build_message(&caller.principal.tenant, device, Action::Update, body));
    Ok(())
}
