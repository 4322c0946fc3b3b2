//! Records the addresses that devices have lost while an item named them.
//!
//! The first device to register itself gets a free address, because a rule is often written before its sensor reports.
//! Without this record, deleting that sensor would offer its place in the rule to every user who may create devices.

use std::collections::BTreeSet;

use serde_json::json;
use tidegate_base::message::Tenant;
use tidegate_server::access::Principal;
use tidegate_store::{Statement, Value};

use crate::App;

/// Records those of the `lost` addresses that are `named`, and forgets the addresses that no item names any more. The
/// statements read each device's owner, so they must precede its deletion.
pub(super) fn statements(
    tenant: &Tenant,
    named: &BTreeSet<String>,
    lost: impl IntoIterator<Item = (u64, Box<str>)>,
) -> Vec<Statement> {
    let record = |(device, address): (u64, Box<str>)| Statement {
        sql: "INSERT OR REPLACE INTO vacated_address(tenant, address, owner)
              SELECT tenant, ?, '{' || body || '}' ->> '$.owner' FROM managed_object WHERE id = ?",
        values: vec![Value::Text(address.into()), Value::Int(device.cast_signed())],
    };
    let trim = Statement {
        sql: "DELETE FROM vacated_address WHERE tenant = ? AND address NOT IN (SELECT value FROM json_each(?))",
        values: vec![Value::Text(tenant.to_string()), Value::Text(json!(named).to_string())],
    };
    lost.into_iter().filter(|(_, address)| named.contains(&**address)).map(record).chain([trim]).collect()
}

/// Whether the address was lost by a device that the user did not own.
pub(super) async fn had_other_owner(app: &App, user: &Principal, address: &str) -> sqlx::Result<bool> {
    let sql = "SELECT EXISTS(SELECT 1 FROM vacated_address WHERE tenant = ? AND address = ? AND owner IS NOT ?)";
    sqlx::query_scalar(sql).bind(user.tenant.as_str()).bind(address).bind(&*user.user).fetch_one(&app.store).await
}
