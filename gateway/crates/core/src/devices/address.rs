//! How users address a device: by an external id, or as `id:42`.
//!
//! A serial number takes precedence over external ids of other types, unless the address was already in use (see
//! `kept_addresses.rs`). `id:` with a number always means the object id, so that every device has an address that no
//! other device can take.

use std::sync::Arc;

use hyper::StatusCode;
use tidegate_base::message::Tenant;
use tidegate_plugin::SourceDirectory as _;

use crate::App;
use crate::error::ApiError;
use crate::fields::parse_id_address;

/// How many of the objects with an ambiguous address an error names.
const MAX_CANDIDATES: i64 = 10;

/// Returns the objects that an address can mean.
pub async fn candidates(app: &App, tenant: &Tenant, address: &str) -> sqlx::Result<Vec<u64>> {
    if let Some(id) = parse_id_address(address) {
        return Ok(Vec::from_iter(app.inventory.exists(tenant, id).then_some(id)));
    }
    if let Some(id) = app.inventory.preferred_object(tenant, address) {
        return Ok(vec![id]);
    }
    // The primary key starts with the type. Jumping from type to type avoids a scan of all external ids.
    let sql = "WITH RECURSIVE kind(name) AS (
                 SELECT min(type) FROM external_id WHERE tenant = ?1
                 UNION ALL
                 SELECT (SELECT min(type) FROM external_id WHERE tenant = ?1 AND type > kind.name)
                 FROM kind WHERE kind.name IS NOT NULL)
               SELECT DISTINCT object FROM kind CROSS JOIN external_id
               ON tenant = ?1 AND type = kind.name AND value = ?2 LIMIT ?3";
    let mut connection = app.long_reads.begin_step().await?;
    let query = sqlx::query_scalar(sql).bind(tenant.as_str()).bind(address).bind(MAX_CANDIDATES);
    let ids: Vec<i64> = query.fetch_all(&mut *connection).await?;
    Ok(ids.into_iter().map(i64::cast_unsigned).collect())
}

/// Returns every address by which a user can name the device: each of its external ids, and then its id.
pub fn all_addresses(app: &App, id: u64) -> Vec<Arc<str>> {
    let mut addresses = Vec::new();
    app.inventory.for_each_external_id(id, |address| addresses.push(address.into()));
    addresses.push(format!("id:{id}").into());
    addresses
}

/// Returns an address that means this device and no other.
pub async fn address_of(app: &App, tenant: &Tenant, id: u64) -> sqlx::Result<String> {
    // Clients remove the path segments `.` and `..` from a URL.
    if let Some(external_id) = app.inventory.external_id(tenant, &id.to_string())
        && !matches!(external_id.as_str(), "." | "..")
        && candidates(app, tenant, &external_id).await? == [id]
    {
        return Ok(external_id);
    }
    Ok(format!("id:{id}"))
}

/// The reverse of [`split_value_address`]. A percent sign is escaped only where it would be misread.
pub fn value_address(device: &str, name: &str) -> String {
    let name = name.replace("%25", "%2525").replace("%2F", "%252F").replace('/', "%2F");
    format!("{device}/{name}")
}

/// Splits `DEVICE/VALUE` at the last slash. In the value's name, `%2F` is a slash and `%25` a percent sign.
pub fn split_value_address(text: &str) -> Option<(&str, String)> {
    let (device, name) = text.rsplit_once('/')?;
    Some((device, name.replace("%2F", "/").replace("%25", "%")))
}

/// The 404 response for an unknown address, which explains how to find the right one.
pub fn no_such_device() -> ApiError {
    let message = "There is no such device. Use the id in the first column of `tidegate device list --values`, which \
                   renaming does not change, or the device's number as in id:42.";
    ApiError::not_found("device", message)
}

/// The 409 response for an external id that several devices have. It lists their unique addresses.
pub fn ambiguous_address(candidates: &[u64]) -> ApiError {
    let addresses: Vec<String> = candidates.iter().map(|id| format!("id:{id}")).collect();
    let message = format!("Several devices have this external id. Use one of: {}.", addresses.join(", "));
    ApiError::new(StatusCode::CONFLICT, "device/Ambiguous", message)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_address_of_a_value_splits_into_its_parts() {
        assert_eq!(value_address("hall/car", "km/h %"), "hall/car/km%2Fh %");
        for name in ["km/h", "%", "%/", "%2F", "%25", "%252F"] {
            assert_eq!(split_value_address(&value_address("a/b", name)), Some(("a/b", name.to_owned())));
        }
    }
}
