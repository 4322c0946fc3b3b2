//! Turns new measurements and events into requests for the engine, for all protocols.

use std::{mem, slice};

use bytes::Bytes;
use tidegate_base::message::{RecordRef, Tenant};
use tidegate_base::reading::MAX_AHEAD_MS;
use tidegate_engine::pipeline::PipelineRequest;
use tidegate_server::http::caller::Caller;
use tidegate_store::ObjectRow;

use super::ingestible::Ingestible;
use super::object::{Arrival, NewObject, Timing};
use crate::api::Api;
use crate::current_values::schedule::schedule_statement;
use crate::current_values::source_clocks::GatewayClock;
use crate::error::ApiError;
use crate::measurements::measurement::Measurement;
use crate::processing_mode::ProcessingOptions;
use crate::reported::{ReportedValues, ValueReport};
use crate::{App, ownership};

/// A request for the engine, with those of its values that rules must see first.
pub struct IngestRequest {
    pub(super) engine_request: PipelineRequest,
    pub(super) observed: Vec<ValueReport>,
}

/// Returns a request for each valid object, and the result of each object's checks.
pub(super) async fn prepare_each<T: Ingestible>(
    app: &App,
    caller: &Caller,
    mode: ProcessingOptions,
    new: Vec<NewObject>,
) -> (Vec<IngestRequest>, Vec<Result<(), ApiError>>) {
    // Check all at once first. They usually all pass, and for a device without a role each check queries the database.
    let all_valid = authorize::<T>(app, caller, &new).await.is_ok();
    let first_id = app.ids.allocate(new.len() as u64, &app.writer).await;
    let (now_ms, clock) = (app.clock.now_ms(), GatewayClock::of(app));
    let (mut requests, mut outcomes) = (Vec::with_capacity(new.len()), Vec::with_capacity(new.len()));
    let mut unstored = Vec::new();
    for (index, mut object) in new.into_iter().enumerate() {
        let authorized = if all_valid { Ok(()) } else { authorize::<T>(app, caller, slice::from_ref(&object)).await };
        outcomes.push(authorized.and_then(|()| {
            let mut engine_request =
                PipelineRequest { messages: Vec::with_capacity(1), ..mode.for_object(index).into_request() };
            let observed = observe(app, caller, slice::from_mut(&mut object), now_ms, clock);
            let first_id = first_id.clone().inspect_err(|_| unstored.extend_from_slice(&observed))?;
            add_to_request::<T>(app, caller, &mode, (first_id + index as u64, now_ms), object, &mut engine_request);
            requests.push(IngestRequest { engine_request, observed });
            Ok(())
        }));
    }
    if !unstored.is_empty() {
        react_unstored(app, &caller.principal.tenant, unstored).await;
    }
    (requests, outcomes)
}

/// Builds the engine request for new objects, and returns it with their ids and bodies. Leaves default values in `new`.
pub async fn prepare<T: Ingestible>(
    app: &App,
    caller: &Caller,
    mode: ProcessingOptions,
    new: &mut [NewObject],
) -> Result<(IngestRequest, Vec<(u64, Bytes)>), ApiError> {
    authorize::<T>(app, caller, new).await?;
    let first_id = app.ids.allocate(new.len() as u64, &app.writer).await;
    let now_ms = app.clock.now_ms();
    let mut engine_request = PipelineRequest { messages: Vec::with_capacity(new.len()), ..mode.clone().into_request() };
    let observed = observe(app, caller, new, now_ms, GatewayClock::of(app));
    let first_id = match first_id {
        Ok(first_id) => first_id,
        // A failing store cannot reserve further ids.
        Err(error) => {
            react_unstored(app, &caller.principal.tenant, observed).await;
            return Err(error.into());
        }
    };
    let created_objects = (first_id..).zip(new).map(|(id, object)| {
        (id, add_to_request::<T>(app, caller, &mode, (id, now_ms), mem::take(object), &mut engine_request))
    });
    let created_objects = created_objects.collect();
    Ok((IngestRequest { engine_request, observed }, created_objects))
}

/// Stores measurements from the past. They trigger no rule, and are no sign that their devices are alive. Unless
/// `is_forwarded` is set, no subscription gets them either.
pub async fn import(app: &App, caller: &Caller, new: Vec<NewObject>, is_forwarded: bool) -> Result<(), ApiError> {
    check_access::<Measurement>(app, caller, &new).await?;
    let first_id = app.ids.allocate(new.len() as u64, &app.writer).await?;
    let now_ms = app.clock.now_ms();
    let mode = ProcessingOptions::persistent();
    let mut request = mode.clone().into_request();
    for (id, mut object) in (first_id..).zip(new) {
        if object.has_live_numbers() && object.time_ms > now_ms + MAX_AHEAD_MS {
            object.arrival = Arrival { timing: Timing::Forecast, is_late: true, ..Arrival::default() };
        }
        add_to_request::<Measurement>(app, caller, &mode, (id, now_ms), object, &mut request);
    }
    if !is_forwarded {
        request.messages.clear();
        request.change.is_unforwarded = true;
    }
    Ok(app.pipeline.submit(&caller.principal.tenant, request).await?)
}

/// Decides what the times of the measurements mean, and shows those of the present to the value observer.
fn observe(app: &App, caller: &Caller, new: &mut [NewObject], now_ms: i64, clock: GatewayClock) -> Vec<ValueReport> {
    let readings = new.iter_mut().filter(|object| object.has_live_numbers()).zip(0..).map(|(object, sequence)| {
        object.arrival = Arrival { received_ms: now_ms, sequence, ..Arrival::default() };
        object.as_dated_reading(object.source)
    });
    app.current_values.clocks.classify(readings, clock);
    let Some(observer) = app.observer() else { return Vec::new() };
    let measurements = new.iter().filter(|object| object.has_live_numbers());
    let reported = measurements.map(|object| (object.source, ReportedValues::Measurement(object)));
    observer.observe(&caller.principal.tenant, &mut reported.filter(|(_, values)| !values.is_forecast()))
}

pub(crate) async fn react_unstored(app: &App, tenant: &Tenant, observed: Vec<ValueReport>) {
    if let Some(observer) = app.observer().filter(|_| !observed.is_empty()) {
        observer.react_unstored(tenant, observed).await;
    }
}

/// Runs [`check_access`], and then records activity for the devices, even if the messages are later rejected for lack
/// of space.
async fn authorize<T: Ingestible>(app: &App, caller: &Caller, new: &[NewObject]) -> Result<(), ApiError> {
    check_access::<T>(app, caller, new).await?;
    app.availability.record_activity(new.iter().map(|object| object.source), &app.clock);
    Ok(())
}

/// Checks that the caller may create these objects and that their devices exist.
async fn check_access<T: Ingestible>(app: &App, caller: &Caller, new: &[NewObject]) -> Result<(), ApiError> {
    let sources = || new.iter().map(|object| object.source);
    let principal = ownership::require(app, caller, T::KIND.admin_role, sources()).await?;
    T::KIND.check_sources(app, principal, sources())?;
    Ok(())
}

/// Adds a new object's message to a request, and its row if the processing mode stores it. Returns its JSON.
pub(crate) fn add_to_request<T: Ingestible>(
    app: &App,
    caller: &Caller,
    mode: &ProcessingOptions,
    (id, now_ms): (u64, i64),
    mut new: NewObject,
    engine_request: &mut PipelineRequest,
) -> Bytes {
    // These can be moved out, because the body also contains the type and the time.
    let (kind, time) = (mem::take(&mut new.kind), mem::take(&mut new.time));
    let (tenant, source) = (&caller.principal.tenant, new.source);
    if mode.stores() {
        if new.arrival.timing == Timing::Forecast {
            engine_request.change.statements.push(schedule_statement(source, new.time_ms, id, new.arrival));
        }
        T::rows(&mut engine_request.change).push(ObjectRow {
            id,
            tenant: tenant.clone(),
            source,
            kind: kind.clone(),
            time_ms: new.time_ms,
            current_ms: new.arrival.current_ms(new.time_ms),
            created_ms: now_ms,
            body: new.body.clone(),
            series: new.series_hash,
            typed: new.typed.take(),
        });
    }
    let record = mode.stores().then_some(RecordRef { id, time_ms: new.time_ms });
    let body = T::from_new(id, new, now_ms).to_json(app, caller);
    let is_measurement = T::KIND.api == Api::Measurements;
    let sent =
        if is_measurement { app.device_settings.label_numbers(tenant, source, body.clone()) } else { body.clone() };
    engine_request.messages.push(T::KIND.creation_message(tenant, source, kind, time, sent, record));
    body
}
