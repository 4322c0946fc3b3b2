//! Submits new measurements and events, together with what rules make of them.

use std::sync::Arc;

use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, join_all};
use tidegate_base::process::supervisor::supervised;
use tidegate_engine::backlog::MissedTopics;
use tidegate_engine::writer::WriteError;
use tidegate_server::http::caller::Caller;
use tokio::sync::oneshot;

use super::ingest::{IngestRequest, prepare, prepare_each};
use super::ingestible::Ingestible;
use super::object::NewObject;
use crate::App;
use crate::error::ApiError;
use crate::mixed_batch::{react, store_reaction};
use crate::processing_mode::ProcessingOptions;

/// Atomically stores and forwards new objects, according to the processing mode.
pub async fn ingest<T: Ingestible>(
    app: &Arc<App>,
    caller: &Caller,
    mode: ProcessingOptions,
    new: &[NewObject],
) -> Result<(), ApiError> {
    let (request, _) = prepare::<T>(app, caller, mode, &mut new.to_vec()).await?;
    submit(app, caller, request).await
}

/// Commits a prepared request.
pub async fn submit(app: &Arc<App>, caller: &Caller, request: IngestRequest) -> Result<(), ApiError> {
    if request.observed.is_empty() {
        return Ok(app.pipeline.submit(&caller.principal.tenant, request.engine_request).await?);
    }
    let (_, outcome) = spawn_observed(app, caller, request);
    outcome.await
}

/// Like [`ingest`], but objects succeed or fail independently: an invalid object or a problem with its topics does not
/// affect the others. Their order is fixed when this function returns. The returned future resolves once they are
/// stored.
pub async fn queue_each<T: Ingestible>(
    app: &Arc<App>,
    caller: &Caller,
    mode: ProcessingOptions,
    new: Vec<NewObject>,
) -> impl Future<Output = Vec<Result<(), ApiError>>> + Send + use<T> {
    let (requests, mut outcomes) = prepare_each::<T>(app, caller, mode, new).await;
    let stored = queue_all(app, caller, requests).await;
    async move {
        let stored = stored.await;
        for (outcome, stored) in outcomes.iter_mut().filter(|outcome| outcome.is_ok()).zip(stored) {
            *outcome = stored;
        }
        outcomes
    }
}

async fn queue_all(
    app: &Arc<App>,
    caller: &Caller,
    requests: Vec<IngestRequest>,
) -> BoxFuture<'static, Vec<Result<(), ApiError>>> {
    if requests.iter().all(|request| request.observed.is_empty()) {
        let requests = requests.into_iter().map(|request| request.engine_request);
        let replies = app.pipeline.queue_all(&caller.principal.tenant, requests).await;
        return async { replies.outcomes().await.into_iter().map(|outcome| Ok(outcome?)).collect() }.boxed();
    }
    let mut outcomes = Vec::with_capacity(requests.len());
    for request in requests {
        let (queued, outcome) = spawn_observed(app, caller, request);
        let _ = queued.await;
        outcomes.push(outcome);
    }
    join_all(outcomes).boxed()
}

/// Commits a request in a task of its own, which holds the locks even if the client disconnects. The channel closes
/// once the request is queued.
fn spawn_observed(
    app: &Arc<App>,
    caller: &Caller,
    request: IngestRequest,
) -> (oneshot::Receiver<()>, BoxFuture<'static, Result<(), ApiError>>) {
    let (queued_sender, queued) = oneshot::channel();
    let committing = commit_observed(app.clone(), caller.clone(), request, queued_sender);
    let task = tokio::spawn(supervised("observed measurements", committing));
    (queued, task.map(|joined| joined.unwrap_or_else(|_| Err(WriteError::Stopping.into()))).boxed())
}

async fn commit_observed(
    app: Arc<App>,
    caller: Caller,
    IngestRequest { mut engine_request, observed }: IngestRequest,
    queued: oneshot::Sender<()>,
) -> Result<(), ApiError> {
    let own_messages = engine_request.messages.len();
    let mut reaction = react(&app, &caller.principal.tenant, observed, &mut engine_request).await?;
    reaction.order_guard = Some(Box::new((reaction.order_guard.take(), queued)));
    // A full topic rejects all messages of an HTTP request. The client can repeat its own, but not those of a rule.
    let missed = MissedTopics::default();
    if engine_request.messages.len() > own_messages || !reaction.objects.is_empty() {
        engine_request.missed.get_or_insert_with(|| missed.clone());
    }
    store_reaction(&app, &caller, engine_request, reaction).await?;
    match missed.take().pop() {
        Some((_, rejection)) => Err(WriteError::Rejected(rejection).into()),
        None => Ok(()),
    }
}
