//! The earlier versions of tables that some subscriptions still read.
//!
//! A subscription that a site file drops can go on for a while, as during a trial, or for good, as a leftover. Its
//! plugins were written for the tables of its own file, so it *keeps* each table that is replaced or deleted meanwhile.
//! Holding its messages instead would stop a leftover for ever.
//!
//! A kept table ends when a site file describes its last reader again, or that reader is deleted. Triggers then
//! delete its row.

use tidegate_base::message::Tenant;
use tidegate_store::{Statement, Value};

/// Copies a table for these subscriptions. The statements must come before those that replace or delete it.
pub(super) fn keep_statements(tenant: &Tenant, name: &str, readers: &[u64]) -> [Statement; 2] {
    let copy = Statement {
        sql: "INSERT INTO kept_table(
                tenant, name, key_column, encoding, decimal_mark, legacy, digest, author, uploaded, file)
              SELECT tenant, name, key_column, encoding, decimal_mark, legacy, digest, author, uploaded, file
              FROM lookup_table WHERE tenant = ? AND name = ?",
        values: vec![Value::Text(tenant.to_string()), Value::Text(name.to_owned())],
    };
    // The tenant may have been removed in the meantime, with its tables and its subscriptions.
    let add_readers = Statement {
        sql: "INSERT INTO kept_table_reader(subscription, kept_table)
              SELECT id, (SELECT max(id) FROM kept_table) FROM subscription
              WHERE id IN (SELECT value FROM json_each(?))",
        values: vec![Value::Text(serde_json::json!(readers).to_string())],
    };
    [copy, add_readers]
}

/// Lets a subscription read the current tables again.
pub(super) fn release_statement(reader: u64) -> Statement {
    let sql = "DELETE FROM kept_table_reader WHERE subscription = ?";
    Statement { sql, values: vec![Value::Int(reader.cast_signed())] }
}
