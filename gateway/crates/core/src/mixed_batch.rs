//! Stores measurements, events, alarms, inventory updates and discrete values in one commit, as inputs and rules need.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures_util::future::BoxFuture;
use tidegate_base::message::{Action, Tenant};
use tidegate_base::reading::is_historical;
use tidegate_engine::pipeline::PipelineRequest;
use tidegate_engine::writer::{Change, WriteError};
use tidegate_server::http::caller::Caller;
use tidegate_server::http::request::json_limits;
use tidegate_store::{FeedEntry, FeedValues, WriteEffect};

use super::App;
use super::alarms::alarm::NewAlarm;
use super::alarms::transaction::AlarmTransaction;
use super::current_values::retained;
use super::current_values::source_clocks::GatewayClock;
use super::device_data::ingest::{add_to_request, react_unstored};
use super::device_data::object::{NewObject, Timing};
use super::devices::managed_object::ManagedObject;
use super::devices::storage;
use super::discrete::cache::DiscreteReport;
use super::discrete::messages::StateMessages;
use super::error::ApiError;
use super::events::event::Event;
use super::measurements::measurement::Measurement;
pub use super::parsed_object::{ObjectLimits, ParsedObject};
use super::processing_mode::ProcessingOptions;
use super::range_counts::CheckedReading;
use super::ranges;
use super::reported::{ObserverNeed, Reaction, ReportedValues, ValueReport};
use super::subscriptions::sent_values::FirstReports;
use super::value_preview::ValuePreview;

/// Where the values of a batch come from.
pub enum BatchOrigin {
    /// An input. A number outside its range is left out, and a report that its value is unavailable is added.
    Decoded,
    /// Like `Decoded`, for a batch that may have been passed to [`preview_values`].
    Previewed(ValuePreview),
    /// A client of an API. Its values are stored as written, so no range applies.
    Posted,
    /// The history of a site. Rules and commands do not see it, and it is no sign of life.
    Replayed,
}

/// What [`store_objects`] has committed and left out.
pub struct StoredBatch<'a> {
    /// Without the measurements that have lost all their numbers to ranges.
    pub object_count: usize,
    /// The numbers that have a range, for the caller to count.
    pub checked: Vec<CheckedReading>,
    /// A new discrete value that was left out, because its device has too many.
    pub refused_value: Option<&'a str>,
}

/// Stores and publishes pairs of device and object, in order and in one commit with `reports`, `change` and the
/// reaction of rules. Roles are not checked. A full topic misses the messages.
///
/// An alarm with the status CLEARED clears the open alarm of its type, because the sender cannot know that alarm's id.
pub fn store_objects<'a: 'f, 'f>(
    app: &'f Arc<App>,
    caller: &'f Caller,
    mut objects: Vec<(u64, ParsedObject)>,
    reports: &'a mut Vec<(u64, DiscreteReport)>,
    mut change: Change,
    origin: BatchOrigin,
    now_ms: i64,
) -> BoxFuture<'f, Result<StoredBatch<'a>, ApiError>> {
    Box::pin(async move {
        let tenant = &caller.principal.tenant;
        classify_times(app, &mut objects, reports);
        let checked = match origin {
            BatchOrigin::Decoded | BatchOrigin::Previewed(_) => ranges::enforce(app, tenant, &mut objects, reports),
            BatchOrigin::Posted | BatchOrigin::Replayed => Vec::new(),
        };
        let is_replayed = matches!(origin, BatchOrigin::Replayed);
        // The preview lives until the commit ends, because it keeps the uncommitted values for the rules.
        let mut preview = if let BatchOrigin::Previewed(preview) = origin { preview } else { ValuePreview::default() };
        let object_count = objects.len();
        if object_count > 0 {
            change.effect = WriteEffect::Grows;
        }
        // Inputs start before rules, which must not miss the messages that were stored raw.
        let observer = app.value_observer.wait().await.upgrade().ok_or(WriteError::Stopping)?;
        let mut observed = Vec::new();
        if !is_replayed {
            observed = observer.observe(tenant, &mut reported(&objects, reports));
            observed.retain(|report| !preview.has_seen(report.arrival.sequence));
        }
        let has_retained = stage_retained(&mut objects, reports, &mut change);
        if !is_replayed {
            record_activity(app, &objects, reports);
        }
        let (mut request, decided) = preview.take_request(change);
        let reaction = match decided {
            Some(reaction) => reaction,
            None => react(app, tenant, observed, &mut request).await?,
        };
        let refused_value = commit(app, caller, request, objects, reports, reaction, now_ms).await?;
        if has_retained {
            app.current_values.note_change(tenant, None);
        }
        Ok(StoredBatch { object_count, checked, refused_value })
    })
}

/// Shows the next values of a deferred batch to the rules, up to the message `last_sequence`.
pub fn preview_values<'a>(
    app: &'a App,
    tenant: &'a Tenant,
    mut objects: Vec<(u64, ParsedObject)>,
    mut reports: Vec<(u64, DiscreteReport)>,
    last_sequence: u64,
    preview: &'a mut ValuePreview,
) -> BoxFuture<'a, Result<(), ApiError>> {
    Box::pin(async move {
        let observer = app.observer().ok_or(WriteError::Stopping)?;
        classify_times(app, &mut objects, &mut reports);
        ranges::enforce(app, tenant, &mut objects, &mut reports);
        let observed = observer.observe(tenant, &mut reported(&objects, &reports));
        let mut request = ProcessingOptions::skipping_full_topics().into_request();
        request.change.effect = WriteEffect::Bookkeeping;
        request.change.defer_until = Some(app.writer.deferred_commit_at());
        let mut reaction = react(app, tenant, observed, &mut request).await?;
        preview.next_sequence = last_sequence + 1;
        preview.uncommitted.extend(reaction.uncommitted.take());
        if request.change.link.is_some() || request.change.defer_until.is_none() {
            preview.step = Some(Box::new((request, reaction)));
        }
        Ok(())
    })
}

/// Lets commands and rules act on values that the store cannot take.
pub async fn show_unstored(
    app: &App,
    tenant: &Tenant,
    mut objects: Vec<(u64, ParsedObject)>,
    mut reports: Vec<(u64, DiscreteReport)>,
) {
    let Some(observer) = app.value_observer.wait().await.upgrade() else { return };
    classify_times(app, &mut objects, &mut reports);
    ranges::enforce(app, tenant, &mut objects, &mut reports);
    record_activity(app, &objects, &reports);
    let observed = observer.observe(tenant, &mut reported(&objects, &reports));
    react_unstored(app, tenant, observed).await;
}

/// Decides what the times of the readings mean.
pub(crate) fn classify_times(app: &App, objects: &mut [(u64, ParsedObject)], reports: &mut [(u64, DiscreteReport)]) {
    let numbers = objects.iter_mut().filter_map(|(device, object)| match object {
        ParsedObject::Measurement(new) if new.has_live_numbers() => Some(new.as_dated_reading(*device)),
        _ => None,
    });
    let states = reports.iter_mut().map(|(device, report)| report.as_dated_reading(*device));
    // Of two readings with one time, the clocks learn from the later one. Numbers are in nearly every message.
    app.current_values.clocks.classify(states.chain(numbers), GatewayClock::of(app));
}

fn record_activity(app: &App, objects: &[(u64, ParsedObject)], reports: &[(u64, DiscreteReport)]) {
    let reporting = with_history(reports).filter(|(_, report)| !report.is_offline_report()).map(|(device, _)| *device);
    app.availability.record_activity(objects.iter().map(|(device, _)| *device).chain(reporting), &app.clock);
}

/// Adds the values that skip the history to `change`, and removes their measurements from `objects`. Returns whether
/// there are any.
pub(crate) fn stage_retained(
    objects: &mut Vec<(u64, ParsedObject)>,
    reports: &[(u64, DiscreteReport)],
    change: &mut Change,
) -> bool {
    let skipping = reported(objects, reports).filter(|(_, values)| values.skips_history());
    let statements = retained::statements(skipping);
    let has_retained = !statements.is_empty();
    if has_retained {
        change.statements.extend(statements);
        change.effect = WriteEffect::Grows;
        change.only_appends = false;
    }
    objects.retain(|(_, object)| !matches!(object, ParsedObject::Measurement(new) if new.arrival.skips_history));
    has_retained
}

fn with_history(reports: &[(u64, DiscreteReport)]) -> impl Iterator<Item = &(u64, DiscreteReport)> {
    reports.iter().filter(|(_, report)| !report.arrival.skips_history)
}

/// What rules and pending commands need of these values.
pub fn observer_need(
    app: &App,
    tenant: &Tenant,
    objects: &[(u64, ParsedObject)],
    reports: &[(u64, DiscreteReport)],
) -> ObserverNeed {
    app.observer().map(|observer| observer.need(tenant, &mut reported(objects, reports))).unwrap_or_default()
}

pub(super) async fn react(
    app: &App,
    tenant: &Tenant,
    observed: Vec<ValueReport>,
    request: &mut PipelineRequest,
) -> Result<Reaction, ApiError> {
    match app.observer() {
        Some(observer) if !observed.is_empty() => observer.react(tenant, observed, request).await,
        _ => Ok(Reaction::default()),
    }
}

/// Commits a request together with a reaction. The future must run to completion.
pub fn store_reaction<'a>(
    app: &'a Arc<App>,
    caller: &'a Caller,
    request: PipelineRequest,
    reaction: Reaction,
) -> BoxFuture<'a, Result<(), ApiError>> {
    Box::pin(async move { commit(app, caller, request, Vec::new(), &[], reaction, app.clock.now_ms()).await.map(drop) })
}

fn live_measurements(objects: &[(u64, ParsedObject)]) -> impl Iterator<Item = (u64, &NewObject)> {
    objects.iter().filter_map(|(device, object)| match object {
        ParsedObject::Measurement(new) if !is_historical(&new.kind) && new.arrival.timing != Timing::Forecast => {
            Some((*device, new))
        }
        _ => None,
    })
}

/// The values that become current, each with the id of its device.
pub fn reported<'a>(
    objects: &'a [(u64, ParsedObject)],
    reports: &'a [(u64, DiscreteReport)],
) -> impl Iterator<Item = (u64, ReportedValues<'a>)> {
    let numbers = live_measurements(objects).map(|(device, new)| (device, ReportedValues::Measurement(new)));
    let states = reports.iter().map(|(device, report)| (*device, ReportedValues::Discrete(report)));
    numbers.chain(states.filter(|(_, values)| !values.is_forecast()))
}

pub(crate) async fn commit<'a>(
    app: &Arc<App>,
    caller: &Caller,
    mut request: PipelineRequest,
    mut objects: Vec<(u64, ParsedObject)>,
    reports: &'a [(u64, DiscreteReport)],
    reaction: Reaction,
    now_ms: i64,
) -> Result<Option<&'a str>, ApiError> {
    let tenant = &caller.principal.tenant;
    let reaction_start = objects.len();
    objects.extend(reaction.objects);
    let all_reports: Vec<_> = with_history(reports).chain(&reaction.reports).collect();
    app.current_values.discrete.note_measurements(live_measurements(&objects));
    let mut discrete = app.current_values.discrete.begin(all_reports.iter().copied(), now_ms);
    let mut changed: BTreeSet<u64> =
        objects.iter().filter(|(_, object)| object.changes_device()).map(|(id, _)| *id).collect();
    changed.extend(&discrete.devices);
    request.change.only_appends &= changed.is_empty();
    let _locks = app.object_locks.lock_all(changed).await;

    // From here on, an error drops the request before the guard, so the next reaction sees the failure.
    let mut transaction = AlarmTransaction::new(app, caller, tenant, ProcessingOptions::persistent());
    transaction.request = request;
    transaction.order_guard = reaction.order_guard;
    let ids = discrete.stage(app, &objects).await?;
    let first_id = app.ids.allocate(ids.count, &app.writer).await?;
    let statements = discrete.write(tenant, first_id, &ids);
    let mut first_reports = app.subscription_index.sent_values(tenant).map(FirstReports::new);
    let states = match &mut first_reports {
        Some(first_reports) => StateMessages::select(first_reports, &all_reports, &discrete.changes),
        None => StateMessages::default(),
    };
    if !statements.is_empty() || !states.is_empty() {
        transaction.request.change.effect = WriteEffect::Grows;
        transaction.request.change.statements.extend(statements);
    }
    let objects = ids.objects.into_iter().map(|offset| first_id + offset).zip(objects);
    let updated = stage_objects(app, caller, objects, reaction_start, states, now_ms, &mut transaction).await?;
    transaction.submit_after_updates(&updated).await?;

    if let Some(first_reports) = first_reports {
        first_reports.confirm();
    }
    updated.values().for_each(|device| storage::update_index(app, tenant, device));
    let mut names = reports.iter().flat_map(|(_, report)| report.values.iter()).map(|(name, _)| name.as_str());
    // It may also be a value of the reaction.
    let refused_value = discrete.finish().and_then(|refused| names.find(|name| *name == refused));
    app.current_values.feed().offer(&all_reports.iter().filter_map(|(source, report)| {
        let time_ms = report.arrival.current_ms(report.time_ms)?;
        Some((tenant, FeedEntry { source: *source, time_ms, values: FeedValues::Discrete(report.values.clone()) }))
    }));
    Ok(refused_value)
}

/// Adds objects and states to the transaction, and returns the devices that they update. Each object has its id and
/// its device. Those from `reaction_start` on belong to a [`Reaction`].
async fn stage_objects(
    app: &Arc<App>,
    caller: &Caller,
    objects: impl ExactSizeIterator<Item = (u64, (u64, ParsedObject))>,
    reaction_start: usize,
    mut states: StateMessages<'_>,
    now_ms: i64,
    transaction: &mut AlarmTransaction<'_>,
) -> Result<BTreeMap<u64, ManagedObject>, ApiError> {
    let tenant = &caller.principal.tenant;
    let mode = ProcessingOptions::persistent();
    transaction.request.messages.reserve(objects.len());
    let mut updated = BTreeMap::new();
    for (index, (id, (source, object))) in objects.enumerate() {
        let is_reaction = index >= reaction_start;
        let request = &mut transaction.request;
        match object {
            // The deletion of a rule's target must not fail the reading.
            _ if is_reaction && !app.inventory.exists(tenant, source) => {}
            ParsedObject::Measurement(new) => {
                let sequence = new.arrival.sequence;
                states.move_before(tenant, source, sequence, &mut request.messages);
                add_to_request::<Measurement>(app, caller, &mode, (id, now_ms), NewObject { source, ..new }, request);
                states.move_before(tenant, source, sequence.saturating_add(1), &mut request.messages);
            }
            ParsedObject::Event(new) => {
                add_to_request::<Event>(app, caller, &mode, (id, now_ms), NewObject { source, ..new }, request);
            }
            ParsedObject::Alarm(new) if !new.is_cleared() && app.availability.is_in_maintenance(source) => {}
            ParsedObject::Alarm(mut new @ NewAlarm { origin: Some(origin), .. }) => {
                new.object.source = source;
                transaction.mirror(id, new, origin).await?;
            }
            ParsedObject::Alarm(new) if new.is_cleared() => transaction.clear(source, &new.object.kind).await?,
            ParsedObject::Alarm(mut new) => {
                new.object.source = source;
                new.updates_open_alarm |= is_reaction;
                transaction.raise(id, &new).await?;
            }
            ParsedObject::Update(patch) => {
                let device = match updated.entry(source) {
                    Entry::Occupied(entry) => entry.into_mut(),
                    Entry::Vacant(entry) => entry.insert(storage::load(app, tenant, Some(source)).await?),
                };
                update_device(app, caller, device, &patch, now_ms, transaction)?;
            }
        }
    }
    states.finish(tenant, &mut transaction.request.messages);
    transaction.request.change.statements.extend(updated.values().map(storage::update_statement));
    Ok(updated)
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
    *device = after;
    storage::prepare_update(app, &caller.principal.tenant, device);
    let body = storage::render(device, caller);
    transaction.charge_bytes(body.len())?;
    transaction.request.messages.push(storage::build_message(&caller.principal.tenant, device, Action::Update, body));
    Ok(())
}
