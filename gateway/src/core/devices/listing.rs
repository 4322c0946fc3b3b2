//! Finds devices, which are the managed objects with the fragment `c8y_IsDevice`.

use sqlx::sqlite::SqliteRow;
use sqlx::{FromRow, Row as _};

use super::address::{ambiguous_address, candidates, no_such_device};
use crate::access::Role;
use crate::base::message::Tenant;
use crate::core::device_data::list::ListResult;
use crate::core::error::ApiError;
use crate::core::paging::PageRequest;
use crate::core::{App, ownership};
use crate::http::caller::Caller;

/// Builds a query over the devices of tenant `?1` that contain `?2` in their name or in an external id.
macro_rules! device_query {
    ($columns:literal, $rest:literal) => {
        concat!(
            "SELECT ",
            $columns,
            r#" FROM managed_object_key AS key WHERE tenant = ?1
               AND (SELECT instr(names, '"c8y_IsDevice"') FROM managed_object_shape WHERE id = key.shape)
               AND (?2 = '' OR instr(lower(name), lower(?2)) OR 'id:' || key.id = ?2
                 OR EXISTS (SELECT 1 FROM external_id WHERE object = key.id AND instr(lower(value), lower(?2)))) "#,
            $rest
        )
    };
}

/// What the registry knows about a device.
pub(crate) struct DeviceEntry {
    pub(crate) id: u64,
    pub(crate) name: Option<String>,
    pub(crate) owner: Option<String>,
}

impl FromRow<'_, SqliteRow> for DeviceEntry {
    fn from_row(row: &SqliteRow) -> sqlx::Result<Self> {
        let id: i64 = row.try_get("id")?;
        Ok(Self { id: id.cast_unsigned(), name: row.try_get("name")?, owner: row.try_get("owner")? })
    }
}

/// Returns a page of devices, sorted by name. An empty `search` matches all. They are only counted on request.
pub(crate) async fn list(
    app: &App,
    tenant: &Tenant,
    search: &str,
    page: PageRequest,
) -> sqlx::Result<ListResult<DeviceEntry>> {
    let mut connection = app.long_reads.begin().await?;
    // One extra row shows whether there is a next page.
    let mut objects: Vec<DeviceEntry> =
        sqlx::query_as(device_query!("id, name, owner", "ORDER BY name, id LIMIT ?3 OFFSET ?4"))
            .bind(tenant.as_str())
            .bind(search)
            .bind(i64::from(page.size) + 1)
            .bind(page.offset().cast_signed())
            .fetch_all(&mut *connection)
            .await?;
    let has_more = objects.len() > page.size as usize;
    objects.truncate(page.size as usize);
    let mut total = None;
    if page.wants_total() {
        let query = sqlx::query_scalar(device_query!("count(*)", "")).bind(tenant.as_str()).bind(search);
        let count: i64 = query.fetch_one(&mut *connection).await?;
        total = Some(count.cast_unsigned());
    }
    Ok(ListResult { objects, has_more, total })
}

/// Returns the device with this address, if the caller has `role` or owns it. Other callers do not learn whether it
/// exists.
pub(crate) async fn find(app: &App, caller: &Caller, role: Role, address: &str) -> Result<DeviceEntry, ApiError> {
    let tenant = &caller.principal.tenant;
    let ids = candidates(app, tenant, address).await?;
    ownership::require(app, caller, role, ids.clone()).await?;
    let id = match ids[..] {
        [] => return Err(no_such_device()),
        [id] => id,
        _ => return Err(ambiguous_address(&ids)),
    };
    let query = sqlx::query_as(device_query!("id, name, owner", "AND key.id = ?3"));
    let entry = query.bind(tenant.as_str()).bind("").bind(id.cast_signed()).fetch_optional(&app.store).await?;
    entry.ok_or_else(no_such_device)
}
