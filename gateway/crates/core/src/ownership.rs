//! Authorization by ownership. The owner of a managed object needs no role to read, update or delete it, to send and
//! read its data, to read and add its external ids, or to link and unlink it with other objects of the same owner.
//!
//! The check needs to know which objects a request refers to. So a user without the role who posts an invalid
//! measurement gets the validation error first.

use std::collections::BTreeSet;

use tidegate_server::access::{Principal, Role};
use tidegate_server::http::caller::Caller;

use super::App;
use super::device_data::table_mapping::id_list;
use super::error::ApiError;

/// Returns the caller's principal if it has `role`, or if `objects` is not empty and it owns them all. Owners are only
/// looked up for callers without the role.
pub async fn require<'a>(
    app: &App,
    caller: &'a Caller,
    role: Role,
    objects: impl IntoIterator<Item = u64>,
) -> Result<&'a Principal, ApiError> {
    let denied = match caller.require(role) {
        Ok(principal) => return Ok(principal),
        Err(denied) => denied,
    };
    let principal = &caller.principal;
    let objects = objects.into_iter().collect();
    if owns_all(app, principal, objects).await? { Ok(principal) } else { Err(denied.into()) }
}

/// False if `objects` is empty.
pub(crate) async fn owns_all(app: &App, principal: &Principal, objects: BTreeSet<u64>) -> sqlx::Result<bool> {
    let owned_count_query = sqlx::query_scalar(
        "SELECT count(*) FROM managed_object
         WHERE id IN (SELECT value FROM json_each(?)) AND tenant = ? AND '{' || body || '}' ->> '$.owner' = ?",
    )
    .bind(id_list(&objects))
    .bind(principal.tenant.as_str())
    .bind(&*principal.user)
    .fetch_one(&app.store);
    // Boxed to keep this large future out of every request's state.
    let owned_count: i64 = Box::pin(owned_count_query).await?;
    Ok(!objects.is_empty() && owned_count.cast_unsigned() == objects.len() as u64)
}
