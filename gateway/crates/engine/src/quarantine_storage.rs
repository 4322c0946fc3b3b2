//! Stores which uses of plugins are in quarantine, so that a restart does not release them.

use sqlx::{Row as _, SqlitePool};
use tidegate_base::message::Tenant;
use tidegate_plugin::{PluginId, Plugins, QuarantineChange, QuarantineEntry, UseItem, UseKey};
use tidegate_store::{Statement, Value};
use tokio_util::sync::CancellationToken;

use super::writer::Writer;

/// One release can end the quarantines of thousands of uses.
const MAX_CHANGES_PER_COMMIT: usize = 1000;

/// Restores the stored quarantines.
///
/// # Errors
/// Fails if the database cannot be read.
pub async fn load(readers: &SqlitePool, plugins: &Plugins) -> Result<(), sqlx::Error> {
    let rows = sqlx::query(
        "SELECT tenant, item_kind, item, owner, plugin, version, fingerprint, since, reason FROM plugin_quarantine",
    );
    for row in rows.fetch_all(readers).await? {
        let Some(item) = parse_item(row.try_get(1)?, row.try_get(2)?) else { continue };
        let owner = Some(row.try_get::<&str, _>(3)?).filter(|owner| !owner.is_empty()).map(Tenant::from);
        let plugin = PluginId { tenant: owner, name: row.try_get::<&str, _>(4)?.into(), version: row.try_get(5)? };
        let key = UseKey { tenant: row.try_get::<&str, _>(0)?.into(), item, plugin, fingerprint: row.try_get(6)? };
        let entry = QuarantineEntry { since_ms: row.try_get(7)?, reason: row.try_get::<&str, _>(8)?.into() };
        plugins.quarantine().restore(key, entry);
    }
    Ok(())
}

/// Stores each change of a quarantine, until the gateway stops.
pub async fn persist_changes(plugins: Plugins, writer: Writer, stopping: CancellationToken) {
    let Some(mut changes) = plugins.quarantine().take_changes() else { return };
    let mut batch = Vec::new();
    while let Some(1..) = stopping.run_until_cancelled(changes.recv_many(&mut batch, MAX_CHANGES_PER_COMMIT)).await {
        if let Err(error) = writer.commit_bookkeeping(batch.drain(..).map(change_statement).collect()).await {
            tracing::warn!(%error, "cannot store a change of a plugin's quarantine; it will be lost on restart");
        }
    }
}

/// The columns `item_kind` and `item`.
fn item_columns(item: &UseItem) -> (&'static str, String) {
    match item {
        UseItem::Subscription(id) => ("subscription", id.to_string()),
        UseItem::AuditOutput(id) => ("audit", id.to_string()),
        UseItem::NgsiSubscription(id) => ("ngsi", id.to_string()),
        UseItem::Input(id) => ("input", id.to_string()),
        UseItem::Rule(name) => ("rule", name.to_string()),
        UseItem::Trial => ("trial", String::new()),
    }
}

fn parse_item(kind: &str, item: &str) -> Option<UseItem> {
    match kind {
        "subscription" => item.parse().ok().map(UseItem::Subscription),
        "audit" => item.parse().ok().map(UseItem::AuditOutput),
        "ngsi" => item.parse().ok().map(UseItem::NgsiSubscription),
        "input" => item.parse().ok().map(UseItem::Input),
        "rule" => Some(UseItem::Rule(item.into())),
        _ => None,
    }
}

fn change_statement((UseKey { tenant, item, plugin, fingerprint }, entry): QuarantineChange) -> Statement {
    let (item_kind, item) = item_columns(&item);
    let owner = plugin.tenant.as_ref().map(ToString::to_string).unwrap_or_default();
    let key = [
        Value::Text(tenant.to_string()),
        Value::Text(item_kind.to_owned()),
        Value::Text(item),
        Value::Text(owner),
        Value::Text(plugin.name.to_string()),
        Value::Int(plugin.version.into()),
        Value::Int(fingerprint.into()),
    ];
    match entry {
        Some(QuarantineEntry { since_ms, reason }) => Statement {
            sql: "REPLACE INTO plugin_quarantine(tenant, item_kind, item, owner, plugin, version, fingerprint, since, \
                  reason) VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?)",
            values: key.into_iter().chain([Value::Int(since_ms), Value::Text(reason.into())]).collect(),
        },
        None => Statement {
            sql: "DELETE FROM plugin_quarantine WHERE tenant = ? AND item_kind = ? AND item = ? AND owner = ? \
                  AND plugin = ? AND version = ? AND fingerprint = ?",
            values: key.into(),
        },
    }
}
