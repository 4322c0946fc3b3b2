//! How measurements and events are made, whichever way they come.

use axum::extract::{Request, State};
use axum::response::Response;
use bytes::Bytes;

use super::handlers::ApiObject;
use super::object::NewObject;
use super::object_api::Received;
use crate::base::json::{Invalid, Members};
use crate::base::message::Action;
use crate::cumulocity::error::ApiError;
use crate::cumulocity::processing_mode::ProcessingMode;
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
    let (Received { headers, mode, body: new }, _room) = T::API.receive(&app, request, T::read).await?;
    let (line, made) = prepare::<T>(&app, &caller, mode, new.as_slice()).await.map_err(|error| new.blamed(error))?;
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
    mode: ProcessingMode,
    new: &[NewObject],
) -> Result<Vec<(u64, Bytes)>, ApiError> {
    let (line, made) = prepare::<T>(app, caller, mode, new).await?;
    app.pipeline.submit(&caller.principal.tenant, line).await?;
    Ok(made)
}

/// As [`make`], but each by itself: what is wrong with one, or the topics that it is for, leaves the others alone. They have their places
/// in the order when this returns; what it returns ends once they are stored.
pub(crate) async fn queue_each<T: Made>(
    app: &App,
    caller: &Caller,
    mode: ProcessingMode,
    new: &[NewObject],
) -> impl Future<Output = Vec<Result<(), ApiError>>> + Send + use<T> {
    let (mut lines, mut outcomes) = (Vec::with_capacity(new.len()), Vec::with_capacity(new.len()));
    for one in new.chunks(1) {
        let prepared = prepare::<T>(app, caller, mode, one).await;
        outcomes.push(prepared.map(|(line, _)| lines.push(line)));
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

/// The request to the line for new objects, their ids and their bodies.
async fn prepare<T: Made>(
    app: &App,
    caller: &Caller,
    mode: ProcessingMode,
    new: &[NewObject],
) -> Result<(LineRequest, Vec<(u64, Bytes)>), ApiError> {
    let sources = || new.iter().map(|one| one.source);
    let principal = ownership::require(app, caller, T::API.admin, sources()).await?;
    T::API.check_sources(app, principal, sources())?;
    let first = app.ids.take(new.len() as u64, &app.writer).await?;
    let now_ms = app.clock.now_ms();
    let mut line = LineRequest { messages: Vec::with_capacity(new.len()), ..LineRequest::default() };
    let mut made = Vec::with_capacity(new.len());
    for (id, one) in (first..).zip(new) {
        let body = T::made(id, one.clone(), now_ms).text(app, caller);
        let (kind, time) = (Some(one.kind.clone()), one.time.clone());
        line.messages.push(T::API.message(&principal.tenant, Action::Create, one.source, kind, time, body.clone()));
        if mode.stores() {
            T::rows(&mut line.change).push(ObjectRow {
                id,
                tenant: principal.tenant.clone(),
                source: one.source,
                kind: one.kind.clone(),
                time_ms: one.time_ms,
                created_ms: now_ms,
                body: one.rest.clone(),
                series: one.series,
            });
        }
        made.push((id, body));
    }
    // A device whose messages find no room is not silent.
    app.availability.heard(sources(), &app.clock);
    Ok((line, made))
}
