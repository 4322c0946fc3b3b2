//! Stores which plugins are in quarantine, so that a restart does not release them.

use sqlx::{Row as _, SqlitePool};
use tidegate_base::message::Tenant;
use tidegate_plugin::{PluginId, Plugins, QuarantineChange, QuarantineEntry};
use tidegate_store::{Statement, Value};
use tokio_util::sync::CancellationToken;

use super::writer::Writer;

/// Restores the stored quarantines.
///
/// # Errors
/// Fails if the database cannot be read.
pub async fn load(readers: &SqlitePool, plugins: &Plugins) -> Result<(), sqlx::Error> {
    let rows = sqlx::query("SELECT tenant, owner, plugin, version, since, reason FROM plugin_quarantine");
    for row in rows.fetch_all(readers).await? {
        let owner = Some(row.try_get::<&str, _>(1)?).filter(|owner| !owner.is_empty()).map(Tenant::from);
        let plugin = PluginId { tenant: owner, name: row.try_get::<&str, _>(2)?.into(), version: row.try_get(3)? };
        let entry = QuarantineEntry { since_ms: row.try_get(4)?, reason: row.try_get::<&str, _>(5)?.into() };
        plugins.quarantine().restore(row.try_get::<&str, _>(0)?.into(), plugin, entry);
    }
    Ok(())
}

/// Stores each change of a quarantine, until the gateway stops.
pub async fn persist_changes(plugins: Plugins, writer: Writer, stopping: CancellationToken) {
    let Some(mut changes) = plugins.quarantine().take_changes() else { return };
    while let Some(Some(change)) = stopping.run_until_cancelled(changes.recv()).await {
        if let Err(error) = writer.commit_bookkeeping(vec![change_statement(change)]).await {
            tracing::warn!(%error, "cannot store a change of a plugin's quarantine; it will be lost on restart");
        }
    }
}

fn change_statement((tenant, plugin, entry): QuarantineChange) -> Statement {
    let owner = plugin.tenant.as_ref().map(ToString::to_string).unwrap_or_default();
    let key = [
        Value::Text(tenant.to_string()),
        Value::Text(owner),
        Value::Text(plugin.name.to_string()),
        Value::Int(plugin.version.into()),
    ];
    match entry {
        Some(QuarantineEntry { since_ms, reason }) => Statement {
            sql: "REPLACE INTO plugin_quarantine(tenant, owner, plugin, version, since, reason) \
                  VALUES (?, ?, ?, ?, ?, ?)",
            values: key.into_iter().chain([Value::Int(since_ms), Value::Text(reason.into())]).collect(),
        },
        None => Statement {
            sql: "DELETE FROM plugin_quarantine WHERE tenant = ? AND owner = ? AND plugin = ? AND version = ?",
            values: key.into(),
        },
    }
}
