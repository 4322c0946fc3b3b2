//! Tells an item that a person has disabled from one that a site file has, so that no file undoes a maintenance stop.

use tidegate_base::message::Tenant;
use tidegate_core::error::ApiError;
use tidegate_engine::audit;
use tidegate_feature::Gateway;
use tidegate_feature::site_file::ItemKind;
use tidegate_store::Statement;

/// Call this before a person changes an item. If the item is enabled or missing now, a file's earlier disabling has ended,
/// and must not let a later file undo the person's.
pub(crate) async fn prepare_manual_change(
    app: &Gateway,
    tenant: &Tenant,
    kind: ItemKind,
    name: &str,
) -> Result<(), ApiError> {
    // Outputs with one name share a record, so a paused one says nothing about the one that is being changed.
    let is_shared = kind == ItemKind::Output
        && app.outputs.list(tenant).iter().any(|output| *output.consumer == *name && !output.settings().paused);
    if is_disabled(app, tenant, kind, name) && !is_shared {
        return Ok(());
    }
    let key = [tenant.to_string(), kind.to_string(), name.to_owned()];
    let sql = "SELECT EXISTS (SELECT 1 FROM site_file_item WHERE tenant = ? AND kind = ? AND name = ? AND NOT enabled)";
    let query = sqlx::query_scalar(sql).bind(key[0].as_str()).bind(key[1].as_str()).bind(name);
    let is_outdated: bool = query.fetch_one(&app.store).await?;
    if is_outdated {
        let sql = "UPDATE site_file_item SET enabled = 1 WHERE tenant = ? AND kind = ? AND name = ?";
        let values = key.map(tidegate_store::Value::Text).into();
        audit::suspended(app.writer.commit_bookkeeping(vec![Statement { sql, values }])).await?;
    }
    Ok(())
}

/// Whether the item exists on the gateway, and is disabled or paused.
pub fn is_disabled(app: &Gateway, tenant: &Tenant, kind: ItemKind, name: &str) -> bool {
    match kind {
        ItemKind::Rule => app.rules.get(tenant, name).is_some_and(|rule| !rule.enabled),
        ItemKind::Input => app.inputs.get(tenant, name).is_some_and(|input| !input.active().spec.enabled),
        ItemKind::Output => {
            app.outputs.list(tenant).iter().any(|output| *output.consumer == *name && output.settings().paused)
        }
        ItemKind::Bridge => app.bridges.definition(tenant, name).is_some_and(|bridge| !bridge.is_enabled),
        _ => false,
    }
}
