//! Updates a managed object, and notifies its subscriptions.

use futures_util::future::BoxFuture;
use serde_json::json;
use tidegate_base::message::Action;
use tidegate_engine::writer::Change;
use tidegate_server::http::caller::Caller;
use tidegate_server::http::request::json_limits;

use super::address_rights::check_owner_change;
use super::managed_object::ManagedObject;
use super::storage::{
    audit_update, build_message, load, prepare_update, render, submit, update_index, update_statement,
};
use crate::App;
use crate::device_data::object::stored_text;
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
        if stored_text(&before.body, "owner") != stored_text(&after.body, "owner") {
            check_owner_change(app, &caller.principal, id).await?;
        }
        prepare_update(app, tenant, &mut after);
        audit_update(app, &before, &after);
        let messages = vec![build_message(tenant, &after, Action::Update, render(&after, caller))];
        let outcome = submit(app, tenant, mode, messages, Change::writing_rows(vec![update_statement(&after)])).await?;
        if outcome.stored {
            update_index(app, tenant, &after);
        }
        outcome.published?;
        Ok(UpdateOutcome::Changed(after))
    })
}

/// Gives an object the name from its settings, if it has another one.
pub(super) async fn apply_name_setting(app: &App, caller: &Caller, id: u64) -> Result<(), ApiError> {
    let settings = app.device_settings.of_device(&caller.principal.tenant, id);
    let Some(name) = settings.as_ref().and_then(|settings| settings.name.as_deref()) else { return Ok(()) };
    // An update that began before the settings applied can still change the name.
    drop(app.object_locks.lock(id).await);
    if app.inventory.name(id).as_deref() != Some(name) {
        let patch = json!({"name": name}).to_string();
        update_object(app, caller, ProcessingOptions::skipping_full_topics(), id, patch.as_bytes()).await?;
    }
    Ok(())
}
