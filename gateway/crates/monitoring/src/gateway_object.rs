//! The managed object that represents the gateway in a tenant. It is the source of the alarms that concern no device.

use serde_json::json;
use tidegate_base::message::{Action, Tenant};
use tidegate_core::App;
use tidegate_core::devices::external_id::{self, ExternalId};
use tidegate_core::devices::managed_object::parse;
use tidegate_core::devices::storage;
use tidegate_core::error::ApiError;
use tidegate_engine::pipeline::PipelineRequest;
use tidegate_engine::writer::Change;
use tidegate_server::http::caller::Caller;
use tidegate_server::http::request::json_limits;

pub(super) fn external_id() -> ExternalId {
    ExternalId { kind: "tidegate_Gateway".into(), value: "tidegate".into() }
}

/// Returns the id of the object, if it exists.
pub(super) async fn find(app: &App, tenant: &Tenant) -> sqlx::Result<Option<u64>> {
    external_id::find(&app.store, tenant.as_str(), &external_id()).await
}

/// Returns the id of the object in the caller's tenant, creating it if necessary.
pub(super) async fn find_or_create(app: &App, caller: &Caller) -> Result<u64, ApiError> {
    let tenant = &caller.principal.tenant;
    let id = external_id();
    let _guard = app.external_id_locks.lock((tenant.clone(), id.clone())).await;
    if let Some(object) = find(app, tenant).await? {
        return Ok(object);
    }
    let body = json!({"name": "Tidegate", "type": "tidegate_Gateway"}).to_string();
    let new_object = parse(body.as_bytes(), &caller.principal.user, &json_limits(&app.config))?;
    let object = new_object.into_stored(app.ids.allocate(1, &app.writer).await?, app.clock.now_ms());
    let statements = vec![storage::insert_statement(tenant, &object), id.bind_statement(tenant, object.id)];
    let created = storage::build_message(tenant, &object, Action::Create, storage::render(&object, caller));
    let change = Change { statements, skip_full: true, ..Change::default() };
    let request = PipelineRequest { messages: vec![created], change, ..PipelineRequest::default() };
    app.pipeline.submit(tenant, request).await?;
    app.inventory.insert(tenant, object.id, object.name().as_deref());
    app.inventory.bind_external_id(tenant, &id.kind, &id.value, object.id);
    Ok(object.id)
}
