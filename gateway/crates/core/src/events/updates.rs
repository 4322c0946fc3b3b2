//! Stores and publishes changes to events.

use bytes::Bytes;
use tidegate_base::message::Action;
use tidegate_engine::writer::Change;
use tidegate_server::http::caller::Caller;
use tidegate_store::{Statement, Value};

use super::event::Event;
use crate::App;
use crate::device_data::object_kind::DeviceObject;
use crate::error::ApiError;
use crate::processing_mode::ProcessingOptions;

/// Stores and publishes an updated event according to `mode`, with `extra` in the same commit. Returns the event's
/// JSON.
pub async fn submit_update(
    app: &App,
    caller: &Caller,
    mode: ProcessingOptions,
    after: &Event,
    extra: Change,
) -> Result<Bytes, ApiError> {
    let tenant = &caller.principal.tenant;
    let body = after.to_json(app, caller);
    let mut request = mode.clone().into_request();
    let kind = Some(after.kind.clone());
    request.messages.push(Event::KIND.build_message(
        tenant,
        Action::Update,
        after.source,
        kind,
        after.time(),
        body.clone(),
    ));
    if mode.stores() {
        request.change = extra;
        request.change.statements.push(Statement {
            sql: "UPDATE event SET updated = ?, body = ? WHERE id = ?",
            values: vec![
                Value::Int(after.updated_ms),
                Value::Blob(after.body.clone()),
                Value::Int(after.id.cast_signed()),
            ],
        });
    }
    app.pipeline.submit(tenant, request).await?;
    Ok(body)
}
