//! Adds and removes the links between managed objects.
//!
//! Links produce no notifications. They may form cycles, but every traversal still terminates.

use std::collections::BTreeSet;

use hyper::StatusCode;
use tidegate_base::message::Tenant;
use tidegate_store::{Statement, Value};

use super::relation::LinkKind;
use super::storage::not_found;
use crate::App;
use crate::device_data::table_mapping::id_list;
use crate::error::ApiError;

/// Links existing objects to a parent.
pub async fn add_links(
    app: &App,
    tenant: &Tenant,
    kind: LinkKind,
    parent: u64,
    children: BTreeSet<u64>,
) -> Result<(), ApiError> {
    let mut linked_ids = children.clone();
    if !linked_ids.insert(parent) {
        return Err(ApiError::unprocessable(format!("The managed object '{parent}' cannot be its own child.")));
    }
    let _lock = app.object_locks.lock_all(linked_ids).await;
    if !app.inventory.exists(tenant, parent) {
        return Err(not_found());
    }
    if let Some(unknown) = children.iter().find(|child| !app.inventory.exists(tenant, **child)) {
        let message = format!("Finding device data from database failed : there is no managed object '{unknown}'");
        return Err(ApiError::not_found("inventory", message));
    }
    let new_children: BTreeSet<u64> =
        children.into_iter().filter(|child| !app.inventory.is_child(kind, parent, *child)).collect();
    check_link_limits(app, tenant, parent, new_children.len())?;
    if !new_children.is_empty() {
        let statements = vec![
            insert_statement(kind, parent, &new_children),
            touch_statement(new_children.iter().chain([&parent]), app.clock.now_ms()),
        ];
        app.writer.commit_rows(statements).await?;
    }
    for child in new_children {
        app.inventory.link(kind, parent, child);
    }
    Ok(())
}

/// Checks that the parent can take `additional` children. The caller holds the parent's lock.
pub fn check_link_limits(app: &App, tenant: &Tenant, parent: u64, additional: usize) -> Result<(), ApiError> {
    let limits = &app.config.limits;
    if app.inventory.child_count(parent) + additional > limits.children_per_object {
        let limit = limits.children_per_object;
        return Err(ApiError::unprocessable(format!("A managed object may have at most {limit} children.")));
    }
    if app.inventory.counts(tenant).links + additional > limits.links_per_tenant {
        let limit = limits.links_per_tenant;
        return Err(ApiError::unprocessable(format!(
            "A tenant may have at most {limit} links between managed objects."
        )));
    }
    // The child's ancestors will be the parent's ancestors plus the parent itself.
    if app.inventory.ancestor_ids(parent, limits.ancestors - 1).is_err() {
        let limit = limits.ancestors;
        return Err(ApiError::unprocessable(format!("A managed object may have at most {limit} ancestors.")));
    }
    Ok(())
}

/// Links `parent` to each of `children`, without checking for existing links.
pub fn insert_statement(kind: LinkKind, parent: u64, children: &BTreeSet<u64>) -> Statement {
    Statement {
        sql: "INSERT INTO link(parent, kind, child) SELECT ?, ?, value FROM json_each(?)",
        values: link_values(kind, parent, children),
    }
}

/// Adding or removing a link updates `lastUpdated` at both ends.
pub fn touch_statement<'a>(objects: impl IntoIterator<Item = &'a u64>, now_ms: i64) -> Statement {
    Statement {
        sql: "UPDATE managed_object SET updated = ? WHERE id IN (SELECT value FROM json_each(?))",
        values: vec![Value::Int(now_ms), Value::Text(id_list(objects))],
    }
}

fn link_values(kind: LinkKind, parent: u64, children: &BTreeSet<u64>) -> Vec<Value> {
    vec![Value::Int(parent.cast_signed()), Value::Int(kind as i64), Value::Text(id_list(children))]
}

/// Removes links, which must all exist.
pub async fn remove_links(
    app: &App,
    tenant: &Tenant,
    kind: LinkKind,
    parent: u64,
    children: BTreeSet<u64>,
) -> Result<(), ApiError> {
    let _lock = app.object_locks.lock_all(children.iter().copied().chain([parent]).collect()).await;
    if !app.inventory.exists(tenant, parent) {
        return Err(not_found());
    }
    for child in &children {
        if !app.inventory.exists(tenant, *child) {
            return Err(not_found());
        }
        require_child(app, kind, parent, *child)?;
    }
    let statement = Statement {
        sql: "DELETE FROM link WHERE parent = ? AND kind = ? AND child IN (SELECT value FROM json_each(?))",
        values: link_values(kind, parent, &children),
    };
    let statements = vec![statement, touch_statement(children.iter().chain([&parent]), app.clock.now_ms())];
    app.writer.delete_rows(statements).await?;
    for child in children {
        app.inventory.unlink(kind, parent, child);
    }
    Ok(())
}

/// Fails with 422, in Cumulocity's wording, if the link does not exist.
pub fn require_child(app: &App, kind: LinkKind, parent: u64, child: u64) -> Result<(), ApiError> {
    if app.inventory.is_child(kind, parent, child) {
        return Ok(());
    }
    let message = format!("managedObject {child} is not a child of {parent}");
    Err(ApiError::new(StatusCode::UNPROCESSABLE_ENTITY, "inventory/Invalid Data", message))
}
