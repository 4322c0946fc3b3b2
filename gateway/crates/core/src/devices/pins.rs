//! The pinned values of a tenant: an ordered list that all its users share. A pin is deleted with its device.

use sqlx::SqlitePool;
use tidegate_base::message::Tenant;
use tidegate_store::{Statement, Value};

/// For each tenant.
pub const MAX_PINS: usize = 100;

/// The id of a device, and the name of a value, which the device need not have reported yet.
pub type PinnedValue = (u64, String);

/// Reads the list in its stored order.
pub async fn load(store: &SqlitePool, tenant: &Tenant) -> sqlx::Result<Vec<PinnedValue>> {
    let sql = "SELECT device, name FROM pinned_value WHERE tenant = ? ORDER BY position";
    sqlx::query_as(sql).bind(tenant.as_str()).fetch_all(store).await
}

/// Replaces the list. A repeated pin keeps its first position.
pub fn replace_statements(tenant: &Tenant, pins: Vec<PinnedValue>) -> Vec<Statement> {
    let values = vec![Value::Text(tenant.as_str().to_owned())];
    let mut statements = vec![Statement { sql: "DELETE FROM pinned_value WHERE tenant = ?", values }];
    for (position, (device, name)) in (0..).zip(pins) {
        let sql = "INSERT OR IGNORE INTO pinned_value(device, name, tenant, position)
                   SELECT id, ?, tenant, ? FROM managed_object WHERE id = ?";
        let values = vec![Value::Text(name), Value::Int(position), Value::Int(device.cast_signed())];
        statements.push(Statement { sql, values });
    }
    statements
}
