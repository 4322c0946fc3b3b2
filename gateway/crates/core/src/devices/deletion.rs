//! Deletes managed objects, and the descendants that go with them.
//!
//! The data of a deleted object is hidden at once: a trigger records its id in the table `gone`, which all reads
//! respect. `tidegate_maintenance::retention` deletes the data later.

use std::collections::BTreeSet;

use tidegate_base::message::{Action, Tenant};
use tidegate_engine::audit;
use tidegate_engine::writer::Change;
use tidegate_server::access::Role;
use tidegate_server::http::caller::Caller;
use tidegate_server::http::problem::Problem;

use super::former_addresses::FormerAddress;
use super::hierarchy::TraversalLimitExceeded;
use super::relation::{LinkKind, LinkSide, Relation};
use super::storage::{build_message, load, submit};
use super::{address_rights, managed_object, rule_use, vacated_addresses};
use crate::error::ApiError;
use crate::fields::deletion_body;
use crate::processing_mode::ProcessingOptions;
use crate::reported::{FinishSecuring, TargetLossPolicy};
use crate::subscriptions::subscription_changes::deactivate_for_sources;
use crate::{App, gate, ownership};

/// Maximum number of attempts of a delete while the hierarchy changes concurrently.
const MAX_DELETE_ATTEMPTS: usize = 8;

/// How much of the hierarchy a DELETE covers.
#[derive(Clone, Copy)]
pub struct CascadeOptions {
    /// `cascade`: all descendants, if the object is a device or a group.
    pub cascade: bool,
    /// `forceCascade`: all descendants.
    pub force: bool,
}

/// Deletes an object and the descendants that `options` selects, with their subscriptions, links, external ids and
/// plugin state, in one commit. Fails unless the caller may delete them all. Rules first switch off what they have
/// switched on there.
pub async fn delete_with_descendants(
    app: &App,
    caller: &Caller,
    mode: ProcessingOptions,
    id: u64,
    options: CascadeOptions,
    policy: TargetLossPolicy,
) -> Result<(), ApiError> {
    let tenant = &caller.principal.tenant;
    app.deferred_data.commit(tenant).await;
    let mut locked = BTreeSet::from([id]);
    let mut rules = app.observer().filter(|rules| mode.stores() && rules.has_rules(tenant));
    let mut finish_securing: Option<FinishSecuring> = None;
    for _ in 0..MAX_DELETE_ATTEMPTS {
        let lock = app.object_locks.lock_all(locked.clone()).await;
        let to_delete = collect_deletions(app, tenant, id, options).await?;
        // Links only change under the locks of both ends, so the hierarchy is stable once all its objects are locked.
        if to_delete.is_subset(&locked) {
            ownership::require(app, caller, Role::InventoryAdmin, to_delete.iter().copied()).await?;
            rule_use::check_deletion(app, &caller.principal, &to_delete).await?;
            let powers = address_rights::powers_of_outputs_naming(app, tenant, to_delete.iter().copied());
            gate::check_use(app, &caller.principal, &powers)?;
            if let Some(rules) = rules.take() {
                // The devices confirm their commands with reports, which need the locks.
                drop(lock);
                finish_securing = Some(rules.secure_devices(tenant, to_delete, policy).await?);
                app.deferred_data.commit(tenant).await;
                continue;
            }
            delete_objects(app, tenant, mode, id, &to_delete).await?;
            if let Some(finish) = finish_securing {
                finish();
            }
            return Ok(());
        }
        locked = to_delete;
    }
    Err(Problem::unavailable("The hierarchy is being changed. Try again in a second.").into())
}

/// Returns the objects to delete, as Cumulocity selects them: the object itself, plus all descendants if the delete
/// cascades. Otherwise a group takes its subgroups with it, but not its other children.
async fn collect_deletions(
    app: &App,
    tenant: &Tenant,
    id: u64,
    options: CascadeOptions,
) -> Result<BTreeSet<u64>, ApiError> {
    let object = load(app, tenant, Some(id)).await?;
    let limit = app.config.limits.bulk_count;
    let too_many = || {
        ApiError::unprocessable(format!(
            "More than {limit} objects would be deleted; delete some of the descendants first."
        ))
    };
    let mut to_delete = BTreeSet::from([id]);
    if options.force || (options.cascade && (object.is_device() || object.is_group())) {
        to_delete.extend(
            app.inventory.descendant_ids(id, &LinkKind::ALL, limit).map_err(|TraversalLimitExceeded| too_many())?,
        );
    } else if object.is_group() {
        let mut groups = vec![id];
        while let Some(group) = groups.pop() {
            let assets = Relation { side: LinkSide::Children, kind: LinkKind::Assets };
            for (child, _) in app.inventory.related(group, assets, 0, usize::MAX).objects {
                // Skip a child that was deleted in the meantime.
                let child_object = managed_object::get(&app.store, tenant.as_str(), child).await?;
                if child_object.is_some_and(|object| object.is_group()) && to_delete.insert(child) {
                    groups.push(child);
                }
            }
            if to_delete.len() > limit {
                return Err(too_many());
            }
        }
    }
    Ok(to_delete)
}

/// Deletes the objects and publishes a notification for each, `root` last.
async fn delete_objects(
    app: &App,
    tenant: &Tenant,
    mode: ProcessingOptions,
    root: u64,
    to_delete: &BTreeSet<u64>,
) -> Result<(), ApiError> {
    let mut messages = Vec::with_capacity(to_delete.len());
    for id in to_delete.iter().copied().filter(|id| *id != root).chain([root]) {
        let object = load(app, tenant, Some(id)).await?;
        audit::change("device", &app.inventory.audit_name(id), || (Some(object.audit_view()), None));
        messages.push(build_message(tenant, &object, Action::Delete, deletion_body(id)));
    }
    let _subscription_guard = app.subscription_lock.lock().await;
    let former: Vec<_> = to_delete.iter().filter_map(|id| FormerAddress::of_deleted(app, tenant, *id)).collect();
    let addresses_of = |id: &u64| {
        let device = *id;
        app.inventory.external_ids(device).into_iter().map(move |lost| (device, lost.value))
    };
    let named = address_rights::named_addresses(app, tenant);
    let mut statements = vacated_addresses::statements(tenant, &named, to_delete.iter().flat_map(addresses_of));
    statements.extend(managed_object::delete_statements(to_delete));
    statements.extend(FormerAddress::statements(&former));
    let deleted_sources = app.routes.source_deletion(tenant, messages.iter().map(|message| message.source.clone()));
    let change = Change { deleted_sources, ..Change::deleting_rows(statements) };
    let outcome = submit(app, tenant, mode, messages, change).await?;
    if outcome.stored {
        let external_ids: Vec<_> = to_delete.iter().flat_map(|id| app.inventory.external_ids(*id)).collect();
        app.deferred_data.forget_devices(tenant, &external_ids);
        app.inventory.former_addresses.extend(former);
        for id in to_delete {
            app.inventory.remove(*id);
            app.availability.forget(*id);
            app.device_settings.remove_device(tenant, *id);
        }
        deactivate_for_sources(app, tenant, to_delete).await;
    }
    outcome.published
}
