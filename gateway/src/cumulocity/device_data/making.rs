//! Ingests measurements and events, for all protocols.

use std::{mem, slice};

use axum::extract::{Request, State};
use axum::response::Response;
use bytes::Bytes;

use super::handlers::ApiObject;
use super::object::NewObject;
use super::object_api::Received;
use crate::base::json::{InvalidInput, JsonFields};
use crate::base::message::{Action, Message};
use crate::cumulocity::error::ApiError;
use crate::cumulocity::processing_mode::Processing;
use crate::cumulocity::{App, AppState, ownership};
use crate::engine::pipeline::PipelineRequest as LineRequest;
use crate::engine::writer::Change;
use crate::http::caller::Caller;
use crate::store::ObjectRow;

/// An object type that is stored as it arrives and changes no other object.
pub(crate) trait Made: ApiObject {
    /// Parses one object.
    fn read(object: &JsonFields<'_>) -> Result<NewObject, InvalidInput>;

    /// Creates the stored form of a new object.
    fn made(id: u64, new: NewObject, now_ms: i64) -> Self;

    /// Returns the list in `change` that takes rows of this type.
    fn rows(change: &mut Change) -> &mut Vec<ObjectRow>;
}

/// POST: creates one object or many.
pub(crate) async fn create<T: Made>(
    State(app): AppState,
    caller: Caller,
    request: Request,
) -> Result<Response, ApiError> {
    let (Received { headers, mode, body: mut new }, _room) = T::API.receive(&app, request, T::read).await?;
    let prepared = prepare::<T>(&app, &caller, mode, new.as_mut_slice()).await;
    let (line, made) = prepared.map_err(|error| new.blamed(error))?;
    // Build the response now, while the data is in the CPU cache. After the commit, the task may resume on another CPU.
    let created = T::API.created(&caller, &headers, &new, &made);
    drop((headers, new, made));
    app.pipeline.submit(&caller.principal.tenant, line).await?;
    Ok(created)
}

/// Atomically stores and forwards new objects, according to the processing mode. Returns their ids and bodies.
pub(crate) async fn make<T: Made>(
    app: &App,
    caller: &Caller,
    mode: Processing,
    new: &[NewObject],
) -> Result<Vec<(u64, Bytes)>, ApiError> {
    let (line, made) = prepare::<T>(app, caller, mode, &mut new.to_vec()).await?;
    app.pipeline.submit(&caller.principal.tenant, line).await?;
    Ok(made)
}

/// Like [`ingest`], but objects succeed or fail independently: an invalid object or a problem with its topics does not
/// affect the others. Their order is fixed when this function returns. The returned future resolves once they are
/// stored.
pub(crate) async fn queue_each<T: Made>(
    app: &App,
    caller: &Caller,
    mode: Processing,
    new: Vec<NewObject>,
) -> impl Future<Output = Vec<Result<(), ApiError>>> + Send + use<T> {
    // Check all at once first. They usually all pass, and for a device without a role each check queries the database.
    let all_pass = check::<T>(app, caller, &new).await.is_ok();
    let first = app.ids.allocate(new.len() as u64, &app.writer).await;
    let now_ms = app.clock.now_ms();
    let (mut lines, mut outcomes) = (Vec::with_capacity(new.len()), Vec::with_capacity(new.len()));
    for (at, one) in new.into_iter().enumerate() {
        let checked = if all_pass { Ok(()) } else { check::<T>(app, caller, slice::from_ref(&one)).await };
        outcomes.push(checked.and_then(|()| {
            let mut line = LineRequest { messages: Vec::with_capacity(1), ..mode.for_object(at).into_request() };
            add::<T>(app, caller, &mode, (first.clone()? + at as u64, now_ms), one, &mut line);
            lines.push(line);
            Ok(())
        }));
    }
    let receipts = app.pipeline.queue_all(&caller.principal.tenant, lines).await;
    async move {
        let stored = receipts.outcomes().await;
        for (outcome, stored) in outcomes.iter_mut().filter(|outcome| outcome.is_ok()).zip(stored) {
            *outcome = stored.map_err(ApiError::from);
        }
        outcomes
    }
}

/// Builds the engine request for new objects, and returns it with their ids and bodies. Leaves default values in `new`.
async fn prepare<T: Made>(
    app: &App,
    caller: &Caller,
    mode: Processing,
    new: &mut [NewObject],
) -> Result<(LineRequest, Vec<(u64, Bytes)>), ApiError> {
    check::<T>(app, caller, new).await?;
    let first = app.ids.allocate(new.len() as u64, &app.writer).await?;
    let now_ms = app.clock.now_ms();
    let mut line = LineRequest { messages: Vec::with_capacity(new.len()), ..mode.clone().into_request() };
    let made = (first..).zip(new).map(|(id, one)| {
        let message = add::<T>(app, caller, &mode, (id, now_ms), mem::take(one), &mut line);
        (id, message.body.clone())
    });
    let made = made.collect();
    Ok((line, made))
}

/// Checks that the caller may create these objects and that their devices exist. If so, records activity for the
/// devices, even if the messages are later rejected for lack of space.
async fn check<T: Made>(app: &App, caller: &Caller, new: &[NewObject]) -> Result<(), ApiError> {
    let sources = || new.iter().map(|one| one.source);
    let principal = ownership::require(app, caller, T::API.admin, sources()).await?;
    T::API.check_sources(app, principal, sources())?;
    app.availability.heard(sources(), &app.clock);
    Ok(())
}

/// Adds a new object's message to a request, and its row if the processing mode stores it.
fn add<'a, T: Made>(
    app: &App,
    caller: &Caller,
    mode: &Processing,
    (id, now_ms): (u64, i64),
    mut new: NewObject,
    line: &'a mut LineRequest,
) -> &'a Message {
    // These can be moved out, because the body also contains the type and the time.
    let (kind, time) = (mem::take(&mut new.kind), mem::take(&mut new.time));
    let (tenant, source) = (&caller.principal.tenant, new.source);
    if mode.stores() {
        T::rows(&mut line.change).push(ObjectRow {
            id,
            tenant: tenant.clone(),
            source,
            kind: kind.clone(),
            time_ms: new.time_ms,
            created_ms: now_ms,
            body: new.rest.clone(),
            series: new.series,
        });
    }
    let body = T::made(id, new, now_ms).text(app, caller);
    line.messages.push_mut(T::API.message(tenant, Action::Create, source, Some(kind), time, body))
}
