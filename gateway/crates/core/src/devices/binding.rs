//! Binds external ids to existing managed objects, and unbinds them.

use std::collections::BTreeSet;

use futures_util::future::BoxFuture;
use tidegate_base::message::Tenant;
use tidegate_server::access::Principal;
use tidegate_server::http::caller::Caller;
use tidegate_store::Statement;

use super::external_id::ExternalId;
use super::external_id_index::SERIAL_TYPE;
use super::kept_addresses::ContestedAddresses;
use super::update::apply_name_setting;
use super::{address_rights, external_id, rule_use, vacated_addresses};
use crate::App;
use crate::error::ApiError;
use crate::operations::executor::executor;
use crate::reported::{TargetLossPolicy, ValueObserver};

/// Binds an external id to an object, which then has the settings under that id. Idempotent.
pub fn bind<'a>(
    app: &'a App,
    caller: &'a Caller,
    object_id: u64,
    id: &'a ExternalId,
) -> BoxFuture<'a, Result<(), ApiError>> {
    Box::pin(async move {
        store_binding(app, &caller.principal, object_id, id).await?;
        apply_name_setting(app, caller, object_id).await
    })
}

async fn store_binding(app: &App, user: &Principal, object_id: u64, id: &ExternalId) -> Result<(), ApiError> {
    let tenant = &user.tenant;
    let _object_lock = app.object_locks.lock(object_id).await;
    let _external_id_lock = app.external_id_locks.lock((tenant.clone(), id.clone())).await;
    if !app.inventory.exists(tenant, object_id) {
        let message = format!("Global id not found: there is no managed object '{object_id}'");
        return Err(ApiError::not_found("identity", message));
    }
    match external_id::find(&app.store, tenant.as_str(), id).await? {
        Some(bound) if bound == object_id => return Ok(()),
        Some(_) => return Err(id.conflict_error()),
        None => {}
    }
    let limit = app.config.limits.external_ids_per_object;
    if external_id::list_for_object(&app.store, object_id).await?.len() >= limit {
        return Err(external_id::limit_error(limit));
    }
    app.inventory.site_prefixes().check(tenant, &id.value).map_err(ApiError::unprocessable)?;
    rule_use::check_address_settings(app, user, object_id, &id.value).await?;
    address_rights::check_binding(app, user, object_id, id).await?;
    let mut contested = ContestedAddresses::default();
    contested.check(app, tenant, &id.value).await?;
    let mut statements = contested.statements(tenant);
    statements.push(id.bind_statement(tenant, object_id));
    app.writer.commit_rows(statements).await?;
    contested.keep(app, tenant);
    app.inventory.bind_external_id(tenant, &id.kind, &id.value, object_id);
    Ok(())
}

/// Waits until these objects are in the in-memory index, which other requests consult. A new object is stored slightly
/// before it is indexed. The request that creates it holds the locks of its external ids until then.
pub async fn wait_until_indexed(app: &App, tenant: &Tenant, found: impl IntoIterator<Item = (&ExternalId, u64)>) {
    let unindexed = found.into_iter().filter(|(_, object_id)| !app.inventory.exists(tenant, *object_id));
    let pending: BTreeSet<_> = unindexed.map(|(id, _)| (tenant.clone(), id.clone())).collect();
    for id in pending {
        drop(app.external_id_locks.lock(id).await);
    }
}

/// The 404 error for an external id that is not bound.
pub fn not_found() -> ApiError {
    ApiError::not_found("identity", "External ID not found")
}

/// Unbinds an external id but keeps the object. If commands may depend on the id, rules first switch the device off.
pub async fn unbind(app: &App, user: &Principal, id: &ExternalId) -> Result<(), ApiError> {
    let tenant = &user.tenant;
    let has_route = *id.kind == *SERIAL_TYPE || executor(app)?.id_types(tenant).named.contains(&*id.kind);
    let is_used = |rules: &dyn ValueObserver| has_route || rules.uses_address(tenant, &id.value);
    // Dropping this lets the rules set again what they still reach.
    let _secured = match app.observer().filter(|rules| rules.has_rules(tenant) && is_used(&**rules)) {
        Some(rules) => {
            let device = check_unbinding(app, user, id).await?;
            Some(rules.secure_devices(tenant, [device].into(), TargetLossPolicy::default()).await?)
        }
        None => None,
    };
    let _external_id_lock = app.external_id_locks.lock((tenant.clone(), id.clone())).await;
    let device = check_unbinding(app, user, id).await?;
    let named = address_rights::named_addresses(app, tenant);
    let mut statements = vacated_addresses::statements(tenant, &named, [(device, id.value.clone())]);
    statements.push(Statement {
        sql: "DELETE FROM external_id WHERE tenant = ? AND type = ? AND value = ?",
        values: id.key_values(tenant),
    });
    app.writer.delete_rows(statements).await?;
    app.inventory.unbind_external_id(tenant, &id.kind, &id.value);
    Ok(())
}

/// Returns the object that has the id, if the user may unbind it.
async fn check_unbinding(app: &App, user: &Principal, id: &ExternalId) -> Result<u64, ApiError> {
    let device = external_id::find(&app.store, user.tenant.as_str(), id).await?.ok_or_else(not_found)?;
    rule_use::check_address_settings(app, user, device, &id.value).await?;
    address_rights::check_unbinding(app, user, device, id).await?;
    Ok(device)
}
