//! Finds devices, which are the managed objects with the fragment `c8y_IsDevice`.

use std::collections::BTreeSet;

use sqlx::sqlite::SqliteRow;
use sqlx::{FromRow, Row as _};
use tidegate_base::message::Tenant;
use tidegate_server::access::Role;
use tidegate_server::http::caller::Caller;

use super::address::{ambiguous_address, candidates, no_such_device};
use super::settings::DeviceSettings;
use crate::device_data::list::ListResult;
use crate::device_data::table_mapping::id_list;
use crate::error::ApiError;
use crate::paging::PageRequest;
use crate::{App, ownership};

/// Builds a query over the devices of tenant `?1` that contain `?2` in their name or in an external id, or whose id is
/// in the JSON array `?4`. `?3` is null, or a JSON array with the ids to select from.
macro_rules! device_query {
    ($columns:literal, $rest:literal) => {
        concat!(
            "SELECT ",
            $columns,
            r#" FROM managed_object_key AS key WHERE tenant = ?1
               AND (?3 IS NULL OR key.id IN (SELECT value FROM json_each(?3)))
               AND (SELECT instr(names, '"c8y_IsDevice"') FROM managed_object_shape WHERE id = key.shape)
               AND (?2 = '' OR instr(lower(name), lower(?2)) OR 'id:' || key.id = ?2
                 OR key.id IN (SELECT value FROM json_each(?4))
                 OR EXISTS (SELECT 1 FROM external_id WHERE object = key.id AND instr(lower(value), lower(?2)))) "#,
            $rest
        )
    };
}

/// What the registry knows about a device.
pub struct DeviceEntry {
    /// The id of its managed object.
    pub id: u64,
    /// What users call it. Not unique.
    pub name: Option<String>,
    /// The name of the user that it belongs to.
    pub owner: Option<String>,
}

impl FromRow<'_, SqliteRow> for DeviceEntry {
    fn from_row(row: &SqliteRow) -> sqlx::Result<Self> {
        let id: i64 = row.try_get("id")?;
        Ok(Self { id: id.cast_unsigned(), name: row.try_get("name")?, owner: row.try_get("owner")? })
    }
}

/// Returns a page of devices, sorted by name. An empty `search` matches all. They are only counted on request.
pub async fn list(
    app: &App,
    tenant: &Tenant,
    search: &str,
    ids: Option<&BTreeSet<u64>>,
    page: PageRequest,
) -> sqlx::Result<ListResult<DeviceEntry>> {
    let ids = ids.map(id_list);
    let in_area = id_list(&ids_in_area(app, tenant, search).await?);
    let mut connection = app.long_reads.begin().await?;
    // One extra row shows whether there is a next page.
    let mut objects: Vec<DeviceEntry> =
        sqlx::query_as(device_query!("id, name, owner", "ORDER BY name, id LIMIT ?5 OFFSET ?6"))
            .bind(tenant.as_str())
            .bind(search)
            .bind(ids.as_deref())
            .bind(in_area.as_str())
            .bind(i64::from(page.size) + 1)
            .bind(page.offset().cast_signed())
            .fetch_all(&mut *connection)
            .await?;
    let has_more = objects.len() > page.size as usize;
    objects.truncate(page.size as usize);
    let mut total = None;
    if page.wants_total() {
        let query = sqlx::query_scalar(device_query!("count(*)", "")).bind(tenant.as_str()).bind(search).bind(ids);
        let count: i64 = query.bind(in_area).fetch_one(&mut *connection).await?;
        total = Some(count.cast_unsigned());
    }
    Ok(ListResult { objects, has_more, total })
}

/// The objects whose area contains `search`.
async fn ids_in_area(app: &App, tenant: &Tenant, search: &str) -> sqlx::Result<Vec<u64>> {
    let search = search.to_lowercase();
    let is_match =
        |settings: &DeviceSettings| settings.area.as_ref().is_some_and(|area| area.to_lowercase().contains(&search));
    if search.is_empty() || !app.device_settings.any(tenant, is_match) {
        return Ok(Vec::new());
    }
    let query = sqlx::query_scalar("SELECT id FROM managed_object_key WHERE tenant = ?").bind(tenant.as_str());
    let mut ids: Vec<u64> = query.fetch_all(&mut *app.long_reads.begin_step().await?).await?;
    ids.retain(|id| app.device_settings.of_device(tenant, *id).is_some_and(|settings| is_match(&settings)));
    Ok(ids)
}

/// Returns the device with this address, if the caller has `role` or owns it. Other callers do not learn whether it
/// exists.
pub async fn find(app: &App, caller: &Caller, role: Role, address: &str) -> Result<DeviceEntry, ApiError> {
    let id = resolve(app, caller, role, address).await?;
    let query = sqlx::query_as(device_query!("id, name, owner", "AND key.id = ?5"));
    let query = query.bind(caller.principal.tenant.as_str()).bind("").bind(None::<&str>).bind("[]");
    query.bind(id.cast_signed()).fetch_optional(&app.store).await?.ok_or_else(no_such_device)
}

/// Like [`find`], for any managed object. Child devices and assets can have values too.
pub async fn find_object(app: &App, caller: &Caller, role: Role, address: &str) -> Result<DeviceEntry, ApiError> {
    let id = resolve(app, caller, role, address).await?;
    let query = sqlx::query_as("SELECT id, name, owner FROM managed_object_key WHERE tenant = ? AND id = ?");
    let query = query.bind(caller.principal.tenant.as_str()).bind(id.cast_signed());
    query.fetch_optional(&app.store).await?.ok_or_else(no_such_device)
}

/// Like [`find_object`], but returns only the id.
pub async fn resolve(app: &App, caller: &Caller, role: Role, address: &str) -> Result<u64, ApiError> {
    let ids = candidates(app, &caller.principal.tenant, address).await?;
    ownership::require(app, caller, role, ids.clone()).await?;
    match ids[..] {
        [] => Err(no_such_device()),
        [id] => Ok(id),
        _ => Err(ambiguous_address(&ids)),
    }
}
