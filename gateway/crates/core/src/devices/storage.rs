//! Loads managed objects, and stores and publishes changes to them.

use std::sync::Arc;

use bytes::Bytes;
use tidegate_base::message::{Action, Message, Tenant};
use tidegate_base::time::timestamps;
use tidegate_engine::audit;
use tidegate_engine::pipeline::PipelineRequest;
use tidegate_engine::writer::{Change, WriteError};
use tidegate_server::http::caller::Caller;
use tidegate_store::{Statement, Value};

use super::managed_object;
use super::managed_object::{ManagedObject, RETIRED_SUFFIX, RETIRED_TYPE};
use crate::App;
use crate::api::Api;
use crate::error::ApiError;
use crate::processing_mode::ProcessingOptions;

/// Restores the fields of an updated object that clients cannot change: its availability, and a name from its settings.
pub fn prepare_update(app: &App, tenant: &Tenant, object: &mut ManagedObject) {
    // While a replacement is committed, the retired object still has the settings of the new hardware.
    let has_retired_name = object.kind.as_deref() == Some(RETIRED_TYPE)
        && object.name().is_some_and(|name| name.ends_with(RETIRED_SUFFIX));
    let settings = app.device_settings.of_device(tenant, object.id).filter(|_| !has_retired_name);
    if let Some(name) = settings.as_ref().and_then(|found| found.name.as_ref()) {
        object.set_name(name);
    }
    object.body = app.availability.prepare_for_store(object.id, &object.body, &app.clock);
}

/// Updates the in-memory index and the availability monitor after an object was stored.
pub fn update_index(app: &App, tenant: &Tenant, object: &ManagedObject) {
    app.inventory.insert(tenant, object.id, object.name().as_deref());
    app.inventory.set_group(object.id, object.is_group_by_type());
    app.availability.on_stored(tenant, object.id, &object.body, &app.clock);
}

/// Cumulocity's 404 response for a managed object.
pub fn not_found() -> ApiError {
    ApiError::not_found("inventory", "Finding device data from database failed")
}

/// Reads a managed object. Fails with [`not_found`] if `tenant` has no such object, or if `id` is `None`.
pub async fn load(app: &App, tenant: &Tenant, id: Option<u64>) -> Result<ManagedObject, ApiError> {
    let id = id.ok_or_else(not_found)?;
    managed_object::get(&app.store, tenant.as_str(), id).await?.ok_or_else(not_found)
}

/// Renders the object for notifications.
pub fn render(object: &ManagedObject, caller: &Caller) -> Bytes {
    let mut body = Vec::new();
    object.render(&caller.base_url, &mut body);
    body.into()
}

fn type_value(object: &ManagedObject) -> Value {
    object.kind.as_deref().map_or(Value::Null, |kind| Value::Text(kind.to_owned()))
}

/// Builds the notification message for an object.
pub fn build_message(tenant: &Tenant, object: &ManagedObject, action: Action, body: Bytes) -> Arc<Message> {
    Arc::new(Message {
        tenant: tenant.clone(),
        api: Api::ManagedObjects.into(),
        action,
        source: object.id.to_string().as_str().into(),
        kind: object.kind.clone(),
        time: timestamps::format_ms(object.updated_ms).into(),
        body,
        record: None,
    })
}

/// Adds the object's row, without links or external ids.
pub fn insert_statement(tenant: &Tenant, object: &ManagedObject) -> Statement {
    Statement {
        sql: "INSERT INTO managed_object(id, tenant, type, created, updated, body) VALUES (?, ?, ?, ?, ?, ?)",
        values: vec![
            Value::Int(object.id.cast_signed()),
            Value::Text(tenant.to_string()),
            type_value(object),
            Value::Int(object.created_ms),
            Value::Int(object.updated_ms),
            Value::Blob(object.body.clone()),
        ],
    }
}

/// Overwrites the type, the body and the update time in the object's row.
pub fn update_statement(object: &ManagedObject) -> Statement {
    Statement {
        sql: "UPDATE managed_object SET type = ?, updated = ?, body = ? WHERE id = ?",
        values: vec![
            type_value(object),
            Value::Int(object.updated_ms),
            Value::Blob(object.body.clone()),
            Value::Int(object.id.cast_signed()),
        ],
    }
}

/// The outcome of a request that was not rejected entirely.
pub struct SubmitOutcome {
    /// The change is stored, so the in-memory state must be updated whatever the response is.
    pub stored: bool,
    /// Whether the messages were published. As in Cumulocity, a full backlog rejects the messages but not the stored
    /// change.
    pub published: Result<(), ApiError>,
}

/// Stores and publishes changed objects according to `mode`.
pub async fn submit(
    app: &App,
    tenant: &Tenant,
    mode: ProcessingOptions,
    messages: Vec<Arc<Message>>,
    change: Change,
) -> Result<SubmitOutcome, ApiError> {
    let stored = mode.stores();
    let mut request = PipelineRequest { messages, ..mode.into_request() };
    if stored {
        request.change = change;
    } else {
        audit::skip();
    }
    match app.pipeline.submit(tenant, request).await {
        Ok(()) => Ok(SubmitOutcome { stored, published: Ok(()) }),
        Err(error @ WriteError::Rejected(_)) => Ok(SubmitOutcome { stored, published: Err(error.into()) }),
        Err(error) => Err(error.into()),
    }
}

/// Describes a new name or owner, or the start or end of maintenance, for the audit log.
pub fn audit_update(app: &App, before: &ManagedObject, after: &ManagedObject) {
    audit::change("device", &app.inventory.audit_name(after.id), || {
        (Some(before.audit_view()), Some(after.audit_view()))
    });
}
