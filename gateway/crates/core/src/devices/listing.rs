//! Finds devices, which are the managed objects with the fragment `c8y_IsDevice`.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::TryStreamExt as _;
use sqlx::query::{QueryAs, QueryScalar};
use sqlx::sqlite::SqliteRow;
use sqlx::{FromRow, Row as _};
use tidegate_base::message::Tenant;
use tidegate_server::access::Role;
use tidegate_server::http::caller::Caller;

use super::address::{ambiguous_address, candidates, no_such_device};
use super::settings::DeviceSettings;
use super::sort_key::DeviceSortKey;
use crate::device_data::list::ListResult;
use crate::device_data::table_mapping::id_list;
use crate::error::ApiError;
use crate::paging::PageRequest;
use crate::{App, ownership};

/// Builds a query over the devices of tenant `?1` that contain `?2` in their name or in an external id, or whose id is
/// in the JSON array `?4`. `?3` is null, or a JSON array with the ids to select from. The JSON array
/// `?5` has the ids to leave out.
macro_rules! device_query {
    ($columns:literal, $rest:literal) => {
        concat!(
            "SELECT ",
            $columns,
            r#" FROM managed_object_key AS key WHERE tenant = ?1
               AND (?3 IS NULL OR key.id IN (SELECT value FROM json_each(?3)))
               AND key.id NOT IN (SELECT value FROM json_each(?5))
               AND (SELECT instr(names, '"c8y_IsDevice"') FROM managed_object_shape WHERE id = key.shape)
               AND (?2 = '' OR instr(lower(name), lower(?2)) OR 'id:' || key.id = ?2
                 OR key.id IN (SELECT value FROM json_each(?4))
                 OR EXISTS (SELECT 1 FROM external_id WHERE object = key.id AND instr(lower(value), lower(?2)))) "#,
            $rest
        )
    };
}

/// What the registry knows about a device.
#[derive(Clone)]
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

/// Which devices a list has.
pub struct DeviceFilter<'a> {
    /// A part of the name, the area or an external id. An empty text matches all.
    pub search: &'a str,
    /// The only ids to select from.
    pub ids: Option<&'a BTreeSet<u64>>,
    /// The ids to leave out.
    pub excluded: &'a [u64],
    /// The areas that devices have announced. Their settings win over these.
    pub announced_areas: &'a BTreeMap<u64, String>,
}

impl DeviceFilter<'_> {
    /// The first five parameters of a `device_query`.
    async fn arguments(&self, app: &App, tenant: &Tenant) -> sqlx::Result<[Option<String>; 5]> {
        let in_area = id_list(&ids_in_area(app, tenant, self).await?);
        let search = self.search.to_owned();
        Ok([Some(tenant.to_string()), Some(search), self.ids.map(id_list), Some(in_area), Some(id_list(self.excluded))])
    }
}

/// Returns a page of devices, sorted by the bytes of their names. They are only counted on request.
pub async fn list(
    app: &App,
    tenant: &Tenant,
    filter: &DeviceFilter<'_>,
    page: PageRequest,
) -> sqlx::Result<ListResult<DeviceEntry>> {
    let arguments = filter.arguments(app, tenant).await?;
    let mut connection = app.long_reads.begin().await?;
    let query = sqlx::query_as(device_query!("id, name, owner", "ORDER BY name, id LIMIT ?6 OFFSET ?7"));
    let query = arguments.iter().fold(query, QueryAs::bind);
    // One extra row shows whether there is a next page.
    let query = query.bind(i64::from(page.size) + 1).bind(page.offset().cast_signed());
    let mut objects: Vec<DeviceEntry> = query.fetch_all(&mut *connection).await?;
    let has_more = objects.len() > page.size as usize;
    objects.truncate(page.size as usize);
    let mut total = None;
    if page.wants_total() {
        let query = arguments.iter().fold(sqlx::query_as(device_query!("count(*)", "")), QueryAs::bind);
        let (count,): (u64,) = query.fetch_one(&mut *connection).await?;
        total = Some(count);
    }
    Ok(ListResult { objects, has_more, total })
}

/// The ids of all matching devices that do not have the type `excluded_type`, in the order of [`list`].
pub async fn list_ids(
    app: &App,
    tenant: &Tenant,
    filter: &DeviceFilter<'_>,
    excluded_type: Option<&str>,
) -> sqlx::Result<Vec<u64>> {
    let arguments = filter.arguments(app, tenant).await?;
    let query = sqlx::query_scalar(device_query!("id", "AND (?6 IS NULL OR type IS NOT ?6) ORDER BY name, id"));
    let query = arguments.iter().fold(query, QueryScalar::bind).bind(excluded_type);
    query.fetch_all(&mut *app.long_reads.begin().await?).await
}

/// Like [`list`], in the order of [`DeviceSortKey`]. No index has that order, so it reads all matching names.
pub async fn list_by_area(
    app: &App,
    tenant: &Tenant,
    filter: &DeviceFilter<'_>,
    page: PageRequest,
) -> sqlx::Result<ListResult<DeviceEntry>> {
    let arguments = filter.arguments(app, tenant).await?;
    let areas = areas(app, tenant, filter).await?;
    let start = usize::try_from(page.offset()).unwrap_or(usize::MAX);
    let end = start.saturating_add(page.size as usize);
    // Only the devices up to the end of the page stay in memory.
    let mut first = BTreeMap::new();
    let mut total = 0;
    let mut connection = app.long_reads.begin().await?;
    let query = arguments.iter().fold(sqlx::query_as(device_query!("id, name, owner", "")), QueryAs::bind);
    let mut rows = query.fetch(&mut *connection);
    while let Some(entry @ DeviceEntry { id, .. }) = rows.try_next().await? {
        let key = DeviceSortKey::new(areas.get(&id).map(String::as_str), entry.name.as_deref().unwrap_or_default());
        first.insert((key, id), entry);
        if first.len() > end {
            first.pop_last();
        }
        total += 1;
    }
    let objects = first.into_values().skip(start).collect();
    Ok(ListResult { objects, has_more: total > end as u64, total: page.wants_total().then_some(total) })
}

/// The objects whose area contains the filter's `search`.
async fn ids_in_area(app: &App, tenant: &Tenant, filter: &DeviceFilter<'_>) -> sqlx::Result<Vec<u64>> {
    if filter.search.is_empty() {
        return Ok(Vec::new());
    }
    let search = filter.search.to_lowercase();
    let mut areas = areas(app, tenant, filter).await?;
    areas.retain(|_, area| area.to_lowercase().contains(&search));
    Ok(areas.into_keys().collect())
}

/// The area of each object that has one.
async fn areas(app: &App, tenant: &Tenant, filter: &DeviceFilter<'_>) -> sqlx::Result<BTreeMap<u64, String>> {
    let mut areas = filter.announced_areas.clone();
    for id in ids_with_settings(app, tenant, |settings| settings.area.is_some()).await? {
        let area = app.device_settings.of_device(tenant, id).and_then(|settings| settings.area.clone());
        areas.extend(area.map(|area| (id, area)));
    }
    Ok(areas)
}

/// The objects whose settings meet a condition.
pub(super) async fn ids_with_settings(
    app: &App,
    tenant: &Tenant,
    is_match: fn(&DeviceSettings) -> bool,
) -> sqlx::Result<Vec<u64>> {
    if !app.device_settings.any(tenant, is_match) {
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
    let query = sqlx::query_as(device_query!("id, name, owner", "AND key.id = ?6"));
    let query = query.bind(caller.principal.tenant.as_str()).bind("").bind(None::<&str>).bind("[]").bind("[]");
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
