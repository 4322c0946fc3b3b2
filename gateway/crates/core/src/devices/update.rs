//! Updates a managed object, and notifies its subscriptions.

use futures_util::future::BoxFuture;
use tidegate_base::message::Action;
use tidegate_engine::writer::Change;
use tidegate_server::http::caller::Caller;
use tidegate_server::http::request::json_limits;

use super::managed_object::ManagedObject;
use super::storage::{build_message, load, render, submit, update_index, update_statement};
use crate::App;
use crate::error::ApiError;
use crate::processing_mode::ProcessingOptions;

/// The object after an update.
pub enum UpdateOutcome {
    /// The patch was applied and committed.
    Changed(ManagedObject),
    /// The patch set no fields, and only counts as a sign of life.
    Heartbeat(ManagedObject),
}

/// Merges a JSON patch into an object, according to `mode`. The caller must check access to the object.
pub fn update_object<'a>(
    app: &'a App,
    caller: &'a Caller,
    mode: ProcessingOptions,
    id: u64,
    patch: &'a [u8],
) -> BoxFuture<'a, Result<UpdateOutcome, ApiError>> {
    Box::pin(async move {
        let tenant = &caller.principal.tenant;
        let max_bytes = app.config.limits.body_bytes;
        let _lock = app.object_locks.lock(id).await;
        let before = load(app, tenant, Some(id)).await?;
        let Some(mut after) = before.merge(patch, app.clock.now_ms(), &json_limits(&app.config), max_bytes)? else {
            app.availability.record_activity([id], &app.clock);
            return Ok(UpdateOutcome::Heartbeat(before));
        };
        after.body = app.availability.prepare_for_store(id, &after.body, &app.clock);
        let messages = vec![build_message(tenant, &after, Action::Update, render(&after, caller))];
        let outcome = submit(app, tenant, mode, messages, Change::writing_rows(vec![update_statement(&after)])).await?;
        if outcome.stored {
            update_index(app, tenant, &after);
        }
        outcome.published?;
        Ok(UpdateOutcome::Changed(after))
    })
}
