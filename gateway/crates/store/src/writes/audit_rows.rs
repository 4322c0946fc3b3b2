//! The rows of the audit log. They are the only part of a transaction that a full store may leave out.

use std::collections::BTreeMap;

use parking_lot::Mutex;

use super::transaction::{Statement, Value};

/// The two keys of `meta` keep ids from being reused once the newest rows are gone.
pub(super) const INSERT: &str = "INSERT INTO audit(id, tenant, time, account, body) VALUES (
    1 + max((SELECT ifnull(max(id), 0) FROM audit),
            (SELECT ifnull(max(v), 0) FROM meta WHERE k IN ('audit_id', 'audit_sent'))), ?, ?, ?, ?)";

/// The number of entries that could not be stored, by tenant.
static LOST: Mutex<BTreeMap<String, u64>> = Mutex::new(BTreeMap::new());

/// Appends an entry.
pub fn insert_statement(tenant: &str, time_ms: i64, account: String, body: String) -> Statement {
    let values = vec![Value::Text(tenant.to_owned()), Value::Int(time_ms), Value::Text(account), Value::Text(body)];
    Statement { sql: INSERT, values }
}

/// Must precede each deletion of entries.
pub fn keep_ids_statement() -> Statement {
    let sql = "INSERT INTO meta(k, v) SELECT 'audit_id', ifnull(max(id), 0) FROM audit WHERE true
               ON CONFLICT(k) DO UPDATE SET v = max(v, excluded.v)";
    Statement { sql, values: Vec::new() }
}

/// Counts the entries among `statements` as lost, and writes them to the process's log instead.
pub fn report_lost(statements: &[Statement]) {
    for statement in statements.iter().filter(|statement| statement.sql == INSERT) {
        if let [Value::Text(tenant), _, _, Value::Text(entry)] = &statement.values[..] {
            tracing::warn!(tenant, entry, "cannot store an audit entry");
            count_lost(tenant, 1);
        }
    }
}

/// Adds to a tenant's count of lost entries.
pub fn count_lost(tenant: &str, count: u64) {
    *LOST.lock().entry(tenant.to_owned()).or_default() += count;
}

/// Returns and resets one tenant's count of lost entries.
pub fn take_lost() -> Option<(String, u64)> {
    LOST.lock().pop_first()
}
