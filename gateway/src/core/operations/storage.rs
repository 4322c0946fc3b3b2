//! Stores and publishes new and changed operations, and announces new ones to connected devices.

use bytes::Bytes;
use tokio::sync::broadcast::Sender;

use super::operation;
use super::operation::Operation;
use crate::base::message::{Action, Tenant};
use crate::base::timestamps;
use crate::core::device_data::object_kind::DeviceObject;
use crate::core::error::ApiError;
use crate::core::processing_mode::ProcessingOptions;
use crate::core::{App, ownership};
use crate::http::caller::Caller;
use crate::http::request::json_limits;
use crate::store::{Statement, Value};

/// How many announcements a busy session may lag behind. Beyond that, it reads the database.
const ANNOUNCEMENT_CAPACITY: usize = 256;

/// Creates the channel that announces the device of each new operation to sessions.
pub(crate) fn announcement_channel() -> Sender<u64> {
    Sender::new(ANNOUNCEMENT_CAPACITY)
}

/// Stores and forwards a new operation, for any protocol. Returns its id and body.
pub(crate) async fn create_operation(
    app: &App,
    caller: &Caller,
    mode: ProcessingOptions,
    body: &[u8],
) -> Result<(u64, Bytes), ApiError> {
    let id = app.ids.allocate(1, &app.writer).await?;
    let operation = operation::parse(body, id, app.clock.now_ms(), &json_limits(&app.config))?;
    ownership::require(app, caller, Operation::KIND.admin_role, [operation.device]).await?;
    Ok((id, store_new(app, caller, mode, &operation, Vec::new()).await?))
}

/// Stores and forwards a new operation, with `statements` in the same commit. Returns its body. Roles are not checked.
pub(crate) async fn store_new(
    app: &App,
    caller: &Caller,
    mode: ProcessingOptions,
    operation: &Operation,
    mut statements: Vec<Statement>,
) -> Result<Bytes, ApiError> {
    let tenant = &caller.principal.tenant;
    check_device(app, tenant, operation.device)?;
    statements.push(Statement {
        sql: "INSERT INTO operation(id, tenant, source, type, time, status, body) VALUES (?, ?, ?, ?, ?, ?, ?)",
        values: vec![
            Value::Int(operation.id.cast_signed()),
            Value::Text(tenant.to_string()),
            Value::Int(operation.device.cast_signed()),
            type_value(operation),
            Value::Int(operation.created_ms),
            Value::Text(operation.status.to_string()),
            Value::Blob(operation.body.clone()),
        ],
    });
    let body = operation.to_json(app, caller);
    submit(app, tenant, mode, operation, Action::Create, body.clone(), statements).await?;
    Ok(body)
}

/// Rejects an operation whose device does not exist in the tenant.
pub(crate) fn check_device(app: &App, tenant: &Tenant, device: u64) -> Result<(), ApiError> {
    if app.inventory.exists(tenant, device) {
        Ok(())
    } else {
        Err(Operation::KIND.unknown_source_error("deviceId", device))
    }
}

/// Like [`store_new`], for a changed operation. The caller holds the operation's lock.
pub(crate) async fn store_update(
    app: &App,
    caller: &Caller,
    mode: ProcessingOptions,
    after: &Operation,
    mut statements: Vec<Statement>,
) -> Result<Bytes, ApiError> {
    statements.push(Statement {
        sql: "UPDATE operation SET type = ?, status = ?, body = ? WHERE id = ?",
        values: vec![
            type_value(after),
            Value::Text(after.status.to_string()),
            Value::Blob(after.body.clone()),
            Value::Int(after.id.cast_signed()),
        ],
    });
    let body = after.to_json(app, caller);
    submit(app, &caller.principal.tenant, mode, after, Action::Update, body.clone(), statements).await?;
    Ok(body)
}

async fn submit(
    app: &App,
    tenant: &Tenant,
    mode: ProcessingOptions,
    operation: &Operation,
    action: Action,
    body: Bytes,
    statements: Vec<Statement>,
) -> Result<(), ApiError> {
    let mut request = mode.clone().into_request();
    if mode.stores() {
        request.change.statements = statements;
    }
    let time = timestamps::format_ms(operation.created_ms).into();
    request.messages.push(Operation::KIND.build_message(
        tenant,
        action,
        operation.device,
        operation.kind.clone(),
        time,
        body,
    ));
    app.pipeline.submit(tenant, request).await?;
    if action == Action::Create {
        // Sending fails if no device is connected, which is fine.
        let _ = app.new_operations.send(operation.device);
    }
    Ok(())
}

fn type_value(operation: &Operation) -> Value {
    operation.kind.as_deref().map_or(Value::Null, |kind| Value::Text(kind.to_owned()))
}
