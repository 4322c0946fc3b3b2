//! Ingests measurements and events, for all protocols.

use std::{mem, slice};

use bytes::Bytes;

use super::object::NewObject;
use super::object_kind::DeviceObject;
use crate::base::json::{InvalidInput, JsonFields};
use crate::base::message::{Action, Message};
use crate::core::error::ApiError;
use crate::core::processing_mode::ProcessingOptions;
use crate::core::{App, ownership};
use crate::engine::pipeline::PipelineRequest;
use crate::engine::writer::Change;
use crate::http::caller::Caller;
use crate::store::ObjectRow;

/// An object type that is stored as it arrives and changes no other object.
pub(crate) trait Ingestible: DeviceObject {
    /// Parses one object.
    fn parse(object: &JsonFields<'_>) -> Result<NewObject, InvalidInput>;

    /// Creates the stored form of a new object.
    fn from_new(id: u64, new: NewObject, now_ms: i64) -> Self;

    /// Returns the list in `change` that takes rows of this type.
    fn rows(change: &mut Change) -> &mut Vec<ObjectRow>;
}

/// Atomically stores and forwards new objects, according to the processing mode. Returns their ids and bodies.
pub(crate) async fn ingest<T: Ingestible>(
    app: &App,
    caller: &Caller,
    mode: ProcessingOptions,
    new: &[NewObject],
) -> Result<Vec<(u64, Bytes)>, ApiError> {
    let (engine_request, created_objects) = prepare::<T>(app, caller, mode, &mut new.to_vec()).await?;
    app.pipeline.submit(&caller.principal.tenant, engine_request).await?;
    Ok(created_objects)
}

/// Like [`ingest`], but objects succeed or fail independently: an invalid object or a problem with its topics does not
/// affect the others. Their order is fixed when this function returns. The returned future resolves once they are
/// stored.
pub(crate) async fn queue_each<T: Ingestible>(
    app: &App,
    caller: &Caller,
    mode: ProcessingOptions,
    new: Vec<NewObject>,
) -> impl Future<Output = Vec<Result<(), ApiError>>> + Send + use<T> {
    // Check all at once first. They usually all pass, and for a device without a role each check queries the database.
    let all_valid = authorize::<T>(app, caller, &new).await.is_ok();
    let first_id = app.ids.allocate(new.len() as u64, &app.writer).await;
    let now_ms = app.clock.now_ms();
    let (mut requests, mut outcomes) = (Vec::with_capacity(new.len()), Vec::with_capacity(new.len()));
    for (index, object) in new.into_iter().enumerate() {
        let authorized = if all_valid { Ok(()) } else { authorize::<T>(app, caller, slice::from_ref(&object)).await };
        outcomes.push(authorized.and_then(|()| {
            let mut engine_request =
                PipelineRequest { messages: Vec::with_capacity(1), ..mode.for_object(index).into_request() };
            add_to_request::<T>(
                app,
                caller,
                &mode,
                (first_id.clone()? + index as u64, now_ms),
                object,
                &mut engine_request,
            );
            requests.push(engine_request);
            Ok(())
        }));
    }
    let receipts = app.pipeline.queue_all(&caller.principal.tenant, requests).await;
    async move {
        let stored = receipts.outcomes().await;
        for (outcome, stored) in outcomes.iter_mut().filter(|outcome| outcome.is_ok()).zip(stored) {
            *outcome = stored.map_err(ApiError::from);
        }
        outcomes
    }
}

/// Builds the engine request for new objects, and returns it with their ids and bodies. Leaves default values in `new`.
pub(crate) async fn prepare<T: Ingestible>(
    app: &App,
    caller: &Caller,
    mode: ProcessingOptions,
    new: &mut [NewObject],
) -> Result<(PipelineRequest, Vec<(u64, Bytes)>), ApiError> {
    authorize::<T>(app, caller, new).await?;
    let first_id = app.ids.allocate(new.len() as u64, &app.writer).await?;
    let now_ms = app.clock.now_ms();
    let mut engine_request = PipelineRequest { messages: Vec::with_capacity(new.len()), ..mode.clone().into_request() };
    let created_objects = (first_id..).zip(new).map(|(id, object)| {
        let message = add_to_request::<T>(app, caller, &mode, (id, now_ms), mem::take(object), &mut engine_request);
        (id, message.body.clone())
    });
    let created_objects = created_objects.collect();
    Ok((engine_request, created_objects))
}

/// Checks that the caller may create these objects and that their devices exist. If so, records activity for the
/// devices, even if the messages are later rejected for lack of space.
async fn authorize<T: Ingestible>(app: &App, caller: &Caller, new: &[NewObject]) -> Result<(), ApiError> {
    let sources = || new.iter().map(|object| object.source);
    let principal = ownership::require(app, caller, T::KIND.admin_role, sources()).await?;
    T::KIND.check_sources(app, principal, sources())?;
    app.availability.record_activity(sources(), &app.clock);
    Ok(())
}

/// Adds a new object's message to a request, and its row if the processing mode stores it.
pub(crate) fn add_to_request<'a, T: Ingestible>(
    app: &App,
    caller: &Caller,
    mode: &ProcessingOptions,
    (id, now_ms): (u64, i64),
    mut new: NewObject,
    engine_request: &'a mut PipelineRequest,
) -> &'a Message {
    // These can be moved out, because the body also contains the type and the time.
    let (kind, time) = (mem::take(&mut new.kind), mem::take(&mut new.time));
    let (tenant, source) = (&caller.principal.tenant, new.source);
    if mode.stores() {
        T::rows(&mut engine_request.change).push(ObjectRow {
            id,
            tenant: tenant.clone(),
            source,
            kind: kind.clone(),
            time_ms: new.time_ms,
            created_ms: now_ms,
            body: new.body.clone(),
            series: new.series_hash,
        });
    }
    let body = T::from_new(id, new, now_ms).to_json(app, caller);
    engine_request.messages.push_mut(T::KIND.build_message(tenant, Action::Create, source, Some(kind), time, body))
}
