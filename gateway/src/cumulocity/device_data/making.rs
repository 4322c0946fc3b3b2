//! How measurements and events are made, whichever way they come.

use std::{mem, slice};

use axum::extract::{Request, State};
use axum::response::Response;
use bytes::Bytes;

use super::handlers::ApiObject;
use super::object::NewObject;
use super::object_api::Received;
use crate::base::json::{Invalid, Members};
use crate::base::message::{Action, Message};
use crate::cumulocity::error::ApiError;
use crate::cumulocity::processing_mode::Processing;
use crate::cumulocity::{App, AppState, ownership};
use crate::http::caller::Caller;
use crate::line::pipeline::Request as LineRequest;
use crate::line::writer::Change;
use crate::store::ObjectRow;

/// What is stored as it comes, and changes nothing else.
pub(crate) trait Made: ApiObject {
    /// Reads one.
    fn read(object: &Members<'_>) -> Result<NewObject, Invalid>;

    /// What it becomes.
    fn made(id: u64, new: NewObject, now_ms: i64) -> Self;

    /// Where its row goes.
    fn rows(change: &mut Change) -> &mut Vec<ObjectRow>;
}

/// POST: one object, or many at once.
pub(crate) async fn create<T: Made>(
    State(app): AppState,
    caller: Caller,
    request: Request,
) -> Result<Response, ApiError> {
    let (Received { headers, mode, body: mut new }, _room) = T::API.receive(&app, request, T::read).await?;
    let prepared = prepare::<T>(&app, &caller, mode, new.as_mut_slice()).await;
    let (line, made) = prepared.map_err(|error| new.blamed(error))?;
    // Now, while all of it is in the cache: after the commit, the request may go on on another processor.
    let created = T::API.created(&caller, &headers, &new, &made);
    drop((headers, new, made));
    app.pipeline.submit(&caller.principal.tenant, line).await?;
    Ok(created)
}

/// Stores and forwards new objects as the mode says, all or none; returns their ids and bodies.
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

/// As [`make`], but each by itself: what is wrong with one, or the topics that it is for, leaves the others alone. They have their places
/// in the order when this returns; what it returns ends once they are stored.
pub(crate) async fn queue_each<T: Made>(
    app: &App,
    caller: &Caller,
    mode: Processing,
    new: Vec<NewObject>,
) -> impl Future<Output = Vec<Result<(), ApiError>>> + Send + use<T> {
    // Mostly all pass, and for a device without a role each check asks the database.
    let all_pass = check::<T>(app, caller, &new).await.is_ok();
    let first = app.ids.take(new.len() as u64, &app.writer).await;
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

/// The request to the line for new objects, their ids and their bodies. It leaves empty ones in their places.
async fn prepare<T: Made>(
    app: &App,
    caller: &Caller,
    mode: Processing,
    new: &mut [NewObject],
) -> Result<(LineRequest, Vec<(u64, Bytes)>), ApiError> {
    check::<T>(app, caller, new).await?;
    let first = app.ids.take(new.len() as u64, &app.writer).await?;
    let now_ms = app.clock.now_ms();
    let mut line = LineRequest { messages: Vec::with_capacity(new.len()), ..mode.clone().into_request() };
    let made = (first..).zip(new).map(|(id, one)| {
        let message = add::<T>(app, caller, &mode, (id, now_ms), mem::take(one), &mut line);
        (id, message.body.clone())
    });
    let made = made.collect();
    Ok((line, made))
}

/// Whether the caller may make these, and their devices exist. If so, the devices were heard of, even if their messages find no room.
async fn check<T: Made>(app: &App, caller: &Caller, new: &[NewObject]) -> Result<(), ApiError> {
    let sources = || new.iter().map(|one| one.source);
    let principal = ownership::require(app, caller, T::API.admin, sources()).await?;
    T::API.check_sources(app, principal, sources())?;
    app.availability.heard(sources(), &app.clock);
    Ok(())
}

/// Adds the message of a new object to a request, and its row if the mode stores it.
fn add<'a, T: Made>(
    app: &App,
    caller: &Caller,
    mode: &Processing,
    (id, now_ms): (u64, i64),
    mut new: NewObject,
    line: &'a mut LineRequest,
) -> &'a Message {
    // The object has type and time in its body.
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
