//! Stores and publishes new and changed operations, and announces new ones to connected devices.

use std::sync::Arc;

use bytes::Bytes;
use hyper::StatusCode;
use serde_json::json;
use tidegate_base::json::{InvalidInput, JsonFields};
use tidegate_base::message::{Action, Message, Tenant};
use tidegate_base::time::timestamps;
use tidegate_engine::audit;
use tidegate_server::access::Role;
use tidegate_server::http::caller::Caller;
use tidegate_server::http::request::json_limits;
use tidegate_store::{Statement, Value};
use tokio::sync::broadcast::Sender;

use super::executor::{COMMAND_FRAGMENT, Requester, SET_VALUE_FRAGMENT, executor};
use super::operation;
use super::operation::Operation;
use crate::device_data::object::with_braces;
use crate::device_data::object_kind::DeviceObject;
use crate::devices::relation::{LinkKind, LinkSide, Relation};
use crate::error::ApiError;
use crate::processing_mode::ProcessingOptions;
use crate::{App, ownership};

/// How many announcements a busy session may lag behind. Beyond that, it reads the database.
const ANNOUNCEMENT_CAPACITY: usize = 256;

/// Creates the channel that announces the device of each new operation to sessions.
pub fn announcement_channel() -> Sender<u64> {
    Sender::new(ANNOUNCEMENT_CAPACITY)
}

/// Stores and forwards a new operation, for any protocol. Returns its id and body.
pub async fn create_operation(
    app: &App,
    caller: &Caller,
    mode: ProcessingOptions,
    body: &[u8],
) -> Result<(u64, Bytes), ApiError> {
    // A command does not need the store, and so can do without this id.
    let allocated = app.ids.allocate(1, &app.writer).await;
    let id = allocated.clone().unwrap_or_default();
    let operation = operation::parse(body, id, app.clock.now_ms(), &json_limits(&app.config))?;
    ownership::require(app, caller, Operation::KIND.admin_role, [operation.device]).await?;
    let principal = &caller.principal;
    let sets_value = operation.fragment(SET_VALUE_FRAGMENT).is_some();
    if sets_value {
        caller.require(Role::TidegateValueSet)?;
    }
    if !sets_value || is_left_to_parent(app, &principal.tenant, operation.device).await? {
        return Ok((allocated?, store_new(app, caller, mode, &operation, Vec::new()).await?));
    }
    if !mode.stores() {
        return Err(InvalidInput::new(SET_VALUE_FRAGMENT, "needs a processing mode that stores the operation").into());
    }
    let requester = Requester::User(principal.user.to_string());
    let commands = executor(app)?;
    let created = match allocated {
        Ok(_) => commands.create(&principal.tenant, &operation, requester, Vec::new()).await?,
        Err(cause) => commands.create_unstored(&principal.tenant, &operation, requester, cause).await?,
    };
    Ok((created.id, created.to_json(app, caller)))
}

/// Whether only a parent device can set the values of this one. That may be another gateway with an uplink.
async fn is_left_to_parent(app: &App, tenant: &Tenant, device: u64) -> Result<bool, ApiError> {
    let parents = Relation { side: LinkSide::Parents, kind: LinkKind::Devices };
    let has_parent = !app.inventory.related(device, parents, 0, 1).objects.is_empty();
    Ok(has_parent && !executor(app)?.has_settable_values(tenant, device).await?)
}

/// Stores and forwards a new operation, with `statements` in the same commit. Returns its body. Roles are not checked.
pub async fn store_new(
    app: &App,
    caller: &Caller,
    mode: ProcessingOptions,
    operation: &Operation,
    mut statements: Vec<Statement>,
) -> Result<Bytes, ApiError> {
    let tenant = &caller.principal.tenant;
    check_device(app, tenant, operation.device)?;
    reject_command_fragment(operation)?;
    statements.push(insert_statement(tenant, operation));
    audit_command(app, operation);
    submit(app, caller, mode, operation, Action::Create, statements).await
}

/// Rejects an operation whose device does not exist in the tenant.
pub fn check_device(app: &App, tenant: &Tenant, device: u64) -> Result<(), ApiError> {
    if app.inventory.exists(tenant, device) {
        Ok(())
    } else {
        Err(Operation::KIND.unknown_source_error("deviceId", device))
    }
}

/// Like [`store_new`], for a changed operation. The caller holds the operation's lock.
pub async fn store_update(
    app: &App,
    caller: &Caller,
    mode: ProcessingOptions,
    after: &Operation,
    mut statements: Vec<Statement>,
) -> Result<Bytes, ApiError> {
    reject_command_fragment(after)?;
    statements.push(update_statement(after));
    submit(app, caller, mode, after, Action::Update, statements).await
}

/// Keeps clients from forging the record of a command.
fn reject_command_fragment(operation: &Operation) -> Result<(), InvalidInput> {
    if operation.fragment(COMMAND_FRAGMENT).is_none() {
        return Ok(());
    }
    let reason = format!("is written by the gateway; to set a value, create an operation with {SET_VALUE_FRAGMENT}");
    Err(InvalidInput::new(COMMAND_FRAGMENT, reason))
}

/// Cancels a command that is known to belong to the caller's tenant.
pub async fn cancel_command(app: &App, caller: &Caller, id: u64) -> Result<(), ApiError> {
    let principal = caller.require(Role::TidegateValueSet)?;
    if executor(app)?.cancel(&[id], &principal.user).await? {
        audit::action("cancel", "command", &id.to_string(), || json!({}));
        return Ok(());
    }
    Err(command_conflict("The command has already finished."))
}

/// The 409 response for a change that a command does not allow.
pub fn command_conflict(message: &'static str) -> ApiError {
    ApiError::new(StatusCode::CONFLICT, "command/Conflict", message)
}

async fn submit(
    app: &App,
    caller: &Caller,
    mode: ProcessingOptions,
    operation: &Operation,
    action: Action,
    statements: Vec<Statement>,
) -> Result<Bytes, ApiError> {
    let mut request = mode.clone().into_request();
    if mode.stores() {
        request.change.statements = statements;
    }
    let message = build_message(app, caller, operation, action);
    let body = message.body.clone();
    request.messages.push(message);
    app.pipeline.submit(&caller.principal.tenant, request).await?;
    if action == Action::Create {
        // Sending fails if no device is connected, which is fine.
        let _ = app.new_operations.send(operation.device);
    }
    Ok(body)
}

/// Builds the notification about a new or changed operation.
pub fn build_message(app: &App, caller: &Caller, operation: &Operation, action: Action) -> Arc<Message> {
    let time = timestamps::format_ms(operation.created_ms).into();
    let body = operation.to_json(app, caller);
    let tenant = &caller.principal.tenant;
    Operation::KIND.build_message(tenant, action, operation.device, operation.kind.clone(), time, body)
}

/// Adds the operation's row.
pub fn insert_statement(tenant: &Tenant, operation: &Operation) -> Statement {
    Statement {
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
    }
}

/// Overwrites the type, the status and the body in the operation's row.
pub fn update_statement(after: &Operation) -> Statement {
    Statement {
        sql: "UPDATE operation SET type = ?, status = ?, body = ? WHERE id = ?",
        values: vec![
            type_value(after),
            Value::Text(after.status.to_string()),
            Value::Blob(after.body.clone()),
            Value::Int(after.id.cast_signed()),
        ],
    }
}

fn type_value(operation: &Operation) -> Value {
    operation.kind.as_deref().map_or(Value::Null, |kind| Value::Text(kind.to_owned()))
}

/// Describes an operation for the audit log. It can carry a configuration file or a shell command, so the entry has
/// only the names of its fields.
pub fn audit_command(app: &App, operation: &Operation) {
    let body = with_braces(&operation.body);
    let fields = JsonFields::parse(&body, &json_limits(&app.config));
    let names: Vec<_> = fields.iter().flatten().map(|field| &*field.name).filter(|name| *name != "status").collect();
    audit::action(
        "command",
        "device",
        &app.inventory.audit_name(operation.device),
        || json!({"operation": operation.id, "fields": names}),
    );
}
