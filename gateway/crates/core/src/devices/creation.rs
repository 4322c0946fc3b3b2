//! Creates managed objects, within the limits of their tenant and user.

use std::collections::HashSet;

use futures_util::future::BoxFuture;
use tidegate_base::message::{Action, Tenant};
use tidegate_base::process::fault_points;
use tidegate_engine::writer::Change;
use tidegate_server::access::Role;
use tidegate_server::http::caller::Caller;
use tidegate_store::Statement;
use tokio::sync::OwnedMutexGuard;

use super::address_rights::{Claimant, check_claim};
use super::external_id;
use super::kept_addresses::ContestedAddresses;
use super::managed_object::{ManagedObject, NewManagedObject};
use super::object_shares::{ObjectShares, is_within_share};
use super::storage::{SubmitOutcome, build_message, insert_statement, render, submit, update_index};
use crate::App;
use crate::device_data::object::stored_text;
use crate::error::ApiError;
use crate::processing_mode::ProcessingOptions;

/// Stores and publishes a new object according to `mode`. `extra_statements` adds statements to the commit.
pub async fn create_object(
    app: &App,
    caller: &Caller,
    mode: ProcessingOptions,
    new: NewManagedObject,
    extra_statements: impl FnOnce(u64) -> Vec<Statement> + Send,
) -> Result<(ManagedObject, SubmitOutcome), ApiError> {
    let (mut objects, outcome) =
        create_objects(app, caller, mode, vec![new], extra_statements).await.map_err(ApiError::without_index)?;
    Ok((objects.swap_remove(0), outcome))
}

/// Like [`create_within_share`], if the caller may claim the addresses of the objects.
pub async fn create_objects(
    app: &App,
    caller: &Caller,
    mode: ProcessingOptions,
    new: Vec<NewManagedObject>,
    extra_statements: impl FnOnce(u64) -> Vec<Statement> + Send,
) -> Result<(Vec<ManagedObject>, SubmitOutcome), ApiError> {
    check_claims(app, caller, &new).await?;
    create_within_share(app, caller, mode, new, extra_statements).await
}

fn check_claims<'a>(
    app: &'a App,
    caller: &'a Caller,
    new: &'a [NewManagedObject],
) -> BoxFuture<'a, Result<(), ApiError>> {
    Box::pin(async move {
        for (index, object) in new.iter().enumerate() {
            for id in &object.external_ids {
                let claimant = if is_owned_by(object, caller) { Claimant::NewDevice } else { Claimant::Other };
                check_claim(app, &caller.principal, id, claimant).await.map_err(|error| error.at_index(index))?;
            }
        }
        Ok(())
    })
}

fn is_owned_by(new: &NewManagedObject, caller: &Caller) -> bool {
    stored_text(&new.body, "owner").as_deref() == Some(&*caller.principal.user)
}

/// Like [`store_new_objects`], within the caller's share of the tenant's objects.
pub async fn create_within_share(
    app: &App,
    caller: &Caller,
    mode: ProcessingOptions,
    new: Vec<NewManagedObject>,
    extra_statements: impl FnOnce(u64) -> Vec<Statement> + Send,
) -> Result<(Vec<ManagedObject>, SubmitOutcome), ApiError> {
    let tenant = &caller.principal.tenant;
    let user = &*caller.principal.user;
    let count = new.len();
    check_object_limit(app, tenant, count, 0)?;
    for (index, new) in new.iter().enumerate() {
        let checked = new.external_ids.iter().try_for_each(|id| app.inventory.site_prefixes().check(tenant, &id.value));
        checked.map_err(|reason| ApiError::unprocessable(reason).at_index(index))?;
    }
    // The tenant's administrators have no share, because they could add any number of users.
    let has_share = !caller.principal.allows(Role::UserManagementAdmin);
    if has_share {
        check_object_share(app, tenant, user, count)?;
    }
    let statements = |first_id| {
        let mut statements = extra_statements(first_id);
        if has_share {
            statements.push(ObjectShares::add_statement(tenant, user, count));
        }
        statements
    };
    let (objects, outcome) = store_new_objects(app, caller, mode, new, statements).await?;
    if has_share && outcome.stored {
        app.inventory.shares().add(tenant, user, count);
    }
    Ok((objects, outcome))
}

/// Atomically stores and publishes new objects and binds their external ids, according to `mode`. `extra_statements`
/// gets the first id and adds statements to the commit.
pub fn store_new_objects<'a>(
    app: &'a App,
    caller: &'a Caller,
    mode: ProcessingOptions,
    new: Vec<NewManagedObject>,
    extra_statements: impl FnOnce(u64) -> Vec<Statement> + Send + 'a,
) -> BoxFuture<'a, Result<(Vec<ManagedObject>, SubmitOutcome), ApiError>> {
    insert_objects(app, caller, mode, new, Box::new(extra_statements))
}

fn insert_objects<'a>(
    app: &'a App,
    caller: &'a Caller,
    mode: ProcessingOptions,
    new: Vec<NewManagedObject>,
    extra_statements: Box<dyn FnOnce(u64) -> Vec<Statement> + Send + 'a>,
) -> BoxFuture<'a, Result<(Vec<ManagedObject>, SubmitOutcome), ApiError>> {
    Box::pin(async move {
        let tenant = &caller.principal.tenant;
        // A site creates its devices in requests of their own.
        let first_external_id = new.first().and_then(|new| new.external_ids.first());
        let own_quota =
            first_external_id.map_or(0, |id| app.inventory.site_prefixes().unused_quota_for(tenant, &id.value));
        check_object_limit(app, tenant, new.len(), own_quota)?;
        // Users need no role to bind external ids to objects that they own.
        if !new.iter().all(|new| new.external_ids.is_empty() || is_owned_by(new, caller)) {
            caller.require(Role::IdentityAdmin)?;
        }
        let _external_id_locks = reserve_external_ids(app, tenant, &new).await?;
        let mut contested = ContestedAddresses::default();
        for id in new.iter().flat_map(|new| &new.external_ids) {
            contested.check(app, tenant, &id.value).await?;
        }
        let first_id = app.ids.allocate(new.len() as u64, &app.writer).await?;
        let now_ms = app.clock.now_ms();
        let mut objects = Vec::new();
        let mut messages = Vec::new();
        let mut statements = contested.statements(tenant);
        let mut bound_ids = Vec::new();
        for (id, mut new) in (first_id..).zip(new) {
            let external_ids = std::mem::take(&mut new.external_ids);
            let mut object = new.into_stored(id, now_ms);
            let own_addresses = external_ids.iter().filter(|id| !contested.contains(&id.value));
            if let Some(name) = app.device_settings.name_of_new_device(tenant, own_addresses) {
                object.set_name(&name);
            }
            object.body = app.availability.prepare_for_store(id, &object.body, &app.clock);
            statements.push(insert_statement(tenant, &object));
            statements.extend(external_ids.iter().map(|external_id| external_id.bind_statement(tenant, id)));
            bound_ids.extend(external_ids.into_iter().map(|external_id| (external_id, id)));
            messages.push(build_message(tenant, &object, Action::Create, render(&object, caller)));
            objects.push(object);
        }
        statements.extend(extra_statements(first_id));
        fault_points::point("creating-objects");
        let outcome = submit(app, tenant, mode, messages, Change::writing_rows(statements)).await?;
        fault_points::point("created-objects");
        if outcome.stored {
            contested.keep(app, tenant);
            objects.iter().for_each(|object| update_index(app, tenant, object));
            for (external_id, id) in bound_ids {
                app.inventory.bind_external_id(tenant, &external_id.kind, &external_id.value, id);
            }
        }
        Ok((objects, outcome))
    })
}

/// Runs the checks of [`create_object`] that do not depend on the caller's roles. Creates nothing.
pub async fn check_new_object(app: &App, tenant: &Tenant, new: NewManagedObject) -> Result<(), ApiError> {
    check_object_limit(app, tenant, 1, 0)?;
    reserve_external_ids(app, tenant, &[new]).await.map(drop)
}

/// `own_quota` is the number of objects that are reserved for the creator.
fn check_object_limit(app: &App, tenant: &Tenant, additional: usize, own_quota: usize) -> Result<(), ApiError> {
    let limit = app.config.limits.objects_per_tenant;
    let objects = app.inventory.counts(tenant).objects + additional;
    if objects > limit {
        return Err(ApiError::unprocessable(format!("A tenant may have at most {limit} managed objects.")));
    }
    let reserved = app.inventory.site_prefixes().unused_quota(tenant).saturating_sub(own_quota);
    if additional > own_quota && objects + reserved > limit {
        return Err(ApiError::unprocessable(format!(
            "A tenant may have at most {limit} managed objects, of which {reserved} are reserved for further devices of \
             its sites. Raise limits.objects_per_tenant, or lower a site's maxDevices."
        )));
    }
    Ok(())
}

fn check_object_share(app: &App, tenant: &Tenant, user: &str, additional: usize) -> Result<(), ApiError> {
    let limit = app.config.limits.objects_per_tenant;
    let before_last = additional.saturating_sub(1);
    let created = app.inventory.shares().created_by(tenant, user) + before_last;
    if is_within_share(created, app.inventory.used_or_reserved(tenant) + before_last, limit) {
        return Ok(());
    }
    Err(ApiError::unprocessable(format!(
        "A tenant may have at most {limit} managed objects, and the rest are reserved for users that have created \
         fewer. Delete objects, or raise limits.objects_per_tenant."
    )))
}

/// Locks the external ids of new objects. Fails if one is already bound or occurs twice.
async fn reserve_external_ids(
    app: &App,
    tenant: &Tenant,
    new: &[NewManagedObject],
) -> Result<Vec<OwnedMutexGuard<()>>, ApiError> {
    let indexed_ids =
        new.iter().enumerate().flat_map(|(index, new)| new.external_ids.iter().map(move |id| (index, id)));
    let (object_indexes, ids): (Vec<_>, Vec<_>) = indexed_ids.map(|(index, id)| (index, id.clone())).unzip();
    if ids.is_empty() {
        return Ok(Vec::new());
    }
    let limit = app.config.limits.external_ids_per_object;
    if let Some(index) = new.iter().position(|new| new.external_ids.len() > limit) {
        return Err(external_id::limit_error(limit).at_index(index));
    }
    let mut seen = HashSet::new();
    let locks = app.external_id_locks.lock_all(ids.iter().map(|id| (tenant.clone(), id.clone())).collect()).await;
    let found = external_id::find_all(&app.store, tenant.as_str(), &ids).await?;
    let conflict = found.first().map(|(index, _)| *index).or_else(|| ids.iter().position(|id| !seen.insert(id)));
    match conflict {
        Some(index) => Err(ids[index].conflict_error().at_index(object_indexes[index])),
        None => Ok(locks),
    }
}
