//! Reads objects for all APIs: one by id, a page of a collection, or the ids that match a filter.
//! Measurements are not in one table, so `measurements/storage.rs` reads them.

use futures_util::TryStreamExt as _;
use sqlx::{QueryBuilder, Row as _, SqliteConnection, SqliteExecutor};
use tidegate_server::http::shared_state::SharedState;
use tidegate_store::StoreError;

use super::filter::ObjectFilter;
use super::table_mapping::{StoredObject, id_column, id_list};
use crate::error::ApiError;
use crate::paging::PageRequest;

/// One page of a collection.
#[derive(Clone, Debug)]
pub struct ListResult<T> {
    /// The objects on the page. Empty for a page past the end.
    pub objects: Vec<T>,
    /// Whether there is a next page.
    pub has_more: bool,
    /// The total number of matches, if the request asked for it.
    pub total: Option<u64>,
}

/// An error while reading a page.
#[derive(Debug, thiserror::Error)]
pub enum ListError {
    /// The store failed.
    #[error("the store could not be read")]
    Store(#[from] StoreError),
    /// The page exceeds the memory limit. A smaller page may fit.
    #[error("pageSize: the page is larger than {max_bytes} bytes, ask for a smaller one")]
    TooLarge {
        /// The limit.
        max_bytes: usize,
    },
    /// The query took longer than `store.read_seconds`.
    #[error("the list took too long to read")]
    TimedOut,
}

impl From<sqlx::Error> for ListError {
    fn from(error: sqlx::Error) -> Self {
        Self::Store(error.into())
    }
}

impl From<ListError> for ApiError {
    fn from(error: ListError) -> Self {
        match error {
            ListError::Store(error) => error.into(),
            ListError::TooLarge { .. } => Self::unprocessable(error.to_string()),
            ListError::TimedOut => StoreError::Interrupted.into(),
        }
    }
}

/// An object that clients can read, however it is stored.
pub trait ReadableObject: Sized + Send {
    /// Whether lists start with the newest object.
    const LISTS_NEWEST_FIRST: bool;

    /// The object's device.
    fn source(&self) -> u64;

    /// Reads one object of the tenant.
    fn read_one(
        app: &SharedState,
        tenant: &str,
        id: u64,
    ) -> impl Future<Output = Result<Option<Self>, StoreError>> + Send;

    /// Reads a page whose stored bodies total at most `max_bytes`.
    fn read_page(
        app: &SharedState,
        tenant: &str,
        filter: &ObjectFilter,
        page: PageRequest,
        max_bytes: usize,
    ) -> impl Future<Output = Result<ListResult<Self>, ListError>> + Send;
}

impl<T: StoredObject> ReadableObject for T {
    const LISTS_NEWEST_FIRST: bool = T::NEWEST_FIRST;

    fn source(&self) -> u64 {
        self.identity().1
    }

    async fn read_one(app: &SharedState, tenant: &str, id: u64) -> Result<Option<Self>, StoreError> {
        Ok(get(&app.store, tenant, id).await?)
    }

    async fn read_page(
        app: &SharedState,
        tenant: &str,
        filter: &ObjectFilter,
        page: PageRequest,
        max_bytes: usize,
    ) -> Result<ListResult<Self>, ListError> {
        let mut store = app.long_reads.begin().await?;
        list(&mut store, tenant, filter, &page, max_bytes).await
    }
}

/// Reads one object of the tenant.
///
/// # Errors
/// If the store fails.
pub async fn get<T: StoredObject>(store: impl SqliteExecutor<'_>, tenant: &str, id: u64) -> sqlx::Result<Option<T>> {
    let mut sql = QueryBuilder::new(format!("SELECT {}", T::COLUMNS));
    ObjectFilter::default().push_where::<T>(tenant, &mut sql);
    sql.push(" AND id = ").push_bind(id.cast_signed());
    let row = sql.build().fetch_optional(store).await?;
    row.as_ref().map(T::from_row).transpose()
}

/// Reads a page whose stored bodies total at most `max_bytes`.
///
/// # Errors
/// See [`ListError`].
pub async fn list<T: StoredObject>(
    store: &mut SqliteConnection,
    tenant: &str,
    filter: &ObjectFilter,
    page: &PageRequest,
    max_bytes: usize,
) -> Result<ListResult<T>, ListError> {
    let total = if page.wants_total() { Some(count::<T>(&mut *store, tenant, filter).await?) } else { None };
    let mut sql = QueryBuilder::new(format!("SELECT {}", T::COLUMNS));
    filter.push_where::<T>(tenant, &mut sql);
    sql.push(filter.order_by::<T>());
    // One extra row shows whether there is a next page.
    sql.push(" LIMIT ").push_bind(i64::from(page.size) + 1);
    sql.push(" OFFSET ").push_bind(page.offset().cast_signed());
    let mut rows = sql.build().fetch(store);
    let mut result = ListResult { objects: Vec::new(), has_more: false, total };
    let mut bytes = 0;
    while let Some(row) = rows.try_next().await? {
        if result.objects.len() == page.size as usize {
            result.has_more = true;
            break;
        }
        let object = T::from_row(&row)?;
        bytes += object.body_len();
        if bytes > max_bytes {
            return Err(ListError::TooLarge { max_bytes });
        }
        result.objects.push(object);
    }
    Ok(result)
}

/// Counts the objects that match `filter`.
///
/// # Errors
/// If the store fails.
pub async fn count<T: StoredObject>(
    store: impl SqliteExecutor<'_>,
    tenant: &str,
    filter: &ObjectFilter,
) -> sqlx::Result<u64> {
    let mut sql = QueryBuilder::new("SELECT count(*)");
    filter.push_where::<T>(tenant, &mut sql);
    let count: i64 = sql.build_query_scalar().fetch_one(store).await?;
    Ok(count.cast_unsigned())
}

/// A cursor over the objects that match a filter, oldest first, for bulk deletes. Each step resumes where the last one
/// ended, so rows that do not match are scanned only once.
pub(crate) struct DeleteCursor {
    filter: ObjectFilter,
    after_id: u64,
    before_id: u64,
}

impl DeleteCursor {
    /// Creates a cursor over the objects with ids below `before_id`.
    #[must_use]
    pub(crate) fn new<T: StoredObject>(filter: ObjectFilter, before_id: u64) -> Self {
        Self { filter: ObjectFilter { revert: T::NEWEST_FIRST, ..filter }, after_id: 0, before_id }
    }

    /// Returns the next ids, at most `limit`. Delete the previous ones first, or some may be returned again.
    ///
    /// # Errors
    /// If the store fails.
    pub(crate) async fn next<T: StoredObject>(
        &mut self,
        store: impl SqliteExecutor<'_>,
        tenant: &str,
        limit: u32,
    ) -> sqlx::Result<Vec<u64>> {
        let is_list_ordered_by_time = T::is_ordered_by_time(&self.filter);
        // Follow the order of the index that SQLite uses.
        let by_time = is_list_ordered_by_time || (self.filter.source.is_none() && self.filter.time.is_set());
        let mut sql = QueryBuilder::new("SELECT id, time");
        self.filter.push_where::<T>(tenant, &mut sql);
        sql.push(" AND id < ").push_bind(self.before_id.cast_signed());
        if !by_time {
            sql.push(" AND id > ").push_bind(self.after_id.cast_signed());
        }
        sql.push(if by_time && !is_list_ordered_by_time { " ORDER BY time, id" } else { self.filter.order_by::<T>() });
        sql.push(" LIMIT ").push_bind(i64::from(limit));
        let rows = sql.build().fetch_all(store).await?;
        let ids: Vec<u64> = rows.iter().map(|row| id_column(row, "id")).collect::<sqlx::Result<_>>()?;
        if let (Some(last), Some(id)) = (rows.last(), ids.last()) {
            self.after_id = *id;
            if by_time {
                self.filter.time.from_ms = Some(last.try_get("time")?);
            }
        }
        Ok(ids)
    }
}

/// Returns the id and device of up to `limit` matching objects between `after_id` and `before_id`, by ascending id.
///
/// # Errors
/// If the store fails.
pub(crate) async fn ids_after<T: StoredObject>(
    store: impl SqliteExecutor<'_>,
    tenant: &str,
    filter: &ObjectFilter,
    (after_id, before_id): (u64, u64),
    limit: u32,
) -> sqlx::Result<Vec<(u64, u64)>> {
    let mut sql = QueryBuilder::new("SELECT id, source");
    filter.push_where::<T>(tenant, &mut sql);
    sql.push(" AND id > ").push_bind(after_id.cast_signed()).push(" AND id < ").push_bind(before_id.cast_signed());
    sql.push(" ORDER BY id LIMIT ").push_bind(i64::from(limit));
    let rows = sql.build().fetch_all(store).await?;
    rows.iter().map(|row| Ok((id_column(row, "id")?, id_column(row, "source")?))).collect()
}

/// Returns those of `ids` that match `filter`.
///
/// # Errors
/// If the store fails.
pub async fn matching_ids<T: StoredObject>(
    store: impl SqliteExecutor<'_>,
    tenant: &str,
    filter: &ObjectFilter,
    ids: &[u64],
) -> sqlx::Result<Vec<u64>> {
    let mut sql = QueryBuilder::new("SELECT id");
    filter.push_where::<T>(tenant, &mut sql);
    sql.push(" AND id IN (SELECT value FROM json_each(").push_bind(id_list(ids)).push("))");
    sql.build().fetch_all(store).await?.iter().map(|row| id_column(row, "id")).collect()
}

/// Loads the objects in `ids` that match `filter`, by ascending id. Stops after the object that takes the total body
/// size over `max_bytes`.
///
/// # Errors
/// If the store fails.
pub async fn load_matching<T: StoredObject>(
    store: &mut SqliteConnection,
    tenant: &str,
    filter: &ObjectFilter,
    ids: &[u64],
    max_bytes: usize,
) -> sqlx::Result<Vec<T>> {
    let mut sql = QueryBuilder::new(format!("SELECT {}", T::COLUMNS));
    filter.push_where::<T>(tenant, &mut sql);
    sql.push(" AND id IN (SELECT value FROM json_each(").push_bind(id_list(ids)).push(")) ORDER BY id");
    let mut rows = sql.build().fetch(store);
    let (mut objects, mut bytes) = (Vec::new(), 0);
    while bytes <= max_bytes
        && let Some(row) = rows.try_next().await?
    {
        let object = T::from_row(&row)?;
        bytes += object.body_len();
        objects.push(object);
    }
    Ok(objects)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use sqlx::Connection as _;

    use super::*;
    use crate::alarms::alarm::Alarm;
    use crate::device_data::filter::TimeRange;
    use crate::events::event::Event;
    use crate::operations::operation::Operation;

    const MAX_BYTES: usize = 1 << 20;

    /// Ids start at 1 in this order. The last row belongs to another tenant.
    const ROWS: &[(&str, i64, &str, i64, &str)] = &[
        ("a", 7, "t", 3000, r#""c8y_T":{"T":{"value":1}},"note":"c8y_S""#),
        ("a", 7, "u", 1000, r#""c8y_S":{"S":{"value":1},"T":2}"#),
        ("a", 8, "t", 2000, r#""c8y\u005fT":{"\u0053":{"value":1}},"c8y_S":"text""#),
        ("a", 7, "t", 2000, r#""c8y_U":{"T":{"value":null},"S":{"value":true},"U":{"unit":"C"},"V":[{"value":1}]}"#),
        ("a", 7, "t", 2000, r#""odd\"'name":{"x'y":{"value":1}}"#),
        ("b", 7, "t", 2000, r#""c8y_T":{"T":{"value":1}}"#),
    ];

    async fn store() -> SqliteConnection {
        let mut store = SqliteConnection::connect("sqlite::memory:").await.unwrap();
        tidegate_store::migrations::MIGRATIONS.run(&mut store).await.unwrap();
        for (tenant, source, kind, time, body) in ROWS {
            sqlx::query("INSERT INTO event VALUES (NULL, ?, ?, ?, ?, 0, 0, ?)")
                .bind(*tenant)
                .bind(*source)
                .bind(*kind)
                .bind(*time)
                .bind(body.as_bytes())
                .execute(&mut store)
                .await
                .unwrap();
        }
        store
    }

    const ALL: PageRequest =
        PageRequest { current: 1, size: 2000, with_total_pages: false, with_total_elements: false };

    async fn list_ids(
        store: &mut SqliteConnection,
        filter: &ObjectFilter,
        page: &PageRequest,
    ) -> (Vec<u64>, bool, Option<u64>) {
        let result = list::<Event>(store, "a", filter, page, MAX_BYTES).await.unwrap();
        (result.objects.iter().map(|m| m.id).collect(), result.has_more, result.total)
    }

    #[tokio::test]
    async fn get_is_scoped_to_the_tenant() {
        let mut store = store().await;
        let found = get::<Event>(&mut store, "a", 1).await.unwrap().unwrap();
        assert_eq!((found.id, found.source, &found.body[..]), (1, 7, ROWS[0].4.as_bytes()));
        assert_eq!(get::<Event>(&mut store, "b", 1).await.unwrap(), None);
        assert_eq!(get::<Event>(&mut store, "a", 99).await.unwrap(), None);
    }

    #[tokio::test]
    async fn filters_select_and_order() {
        let mut store = store().await;
        let text = |text: &str| Some(Box::from(text));
        let any = ObjectFilter::default;
        for (filter, ids) in [
            (any(), vec![1, 5, 4, 3, 2]),
            (ObjectFilter { revert: true, ..any() }, vec![2, 3, 4, 5, 1]),
            (ObjectFilter { source: Some(7), ..any() }, vec![1, 5, 4, 2]),
            (ObjectFilter { source: Some(7), revert: true, ..any() }, vec![2, 4, 5, 1]),
            (ObjectFilter { kinds: vec!["t".into()], ..any() }, vec![1, 5, 4, 3]),
            (ObjectFilter { time: TimeRange { from_ms: Some(2000), to_ms: None }, ..any() }, vec![1, 5, 4, 3]),
            (ObjectFilter { time: TimeRange { from_ms: None, to_ms: Some(2000) }, ..any() }, vec![2]),
            (
                ObjectFilter { time: TimeRange { from_ms: Some(1000), to_ms: Some(3000) }, revert: true, ..any() },
                vec![2, 3, 4, 5],
            ),
            (ObjectFilter { fragment: text("c8y_T"), ..any() }, vec![1, 3]),
            (ObjectFilter { fragment: text("c8y_S"), ..any() }, vec![3, 2]),
            (ObjectFilter { fragment: text("c8y_S"), fragment_value: text("text"), ..any() }, vec![3]),
            (ObjectFilter { fragment: text("odd\"'name"), ..any() }, vec![5]),
            (ObjectFilter { kinds: vec!["' OR 1=1 --".into()], ..any() }, vec![]),
        ] {
            assert_eq!(list_ids(&mut store, &filter, &ALL).await.0, ids, "{filter:?}");
        }
    }

    #[tokio::test]
    async fn paging_and_totals() {
        let mut store = store().await;
        let page = |current, size| PageRequest { current, size, ..ALL };
        let all = ObjectFilter::default();
        assert_eq!(list_ids(&mut store, &all, &page(1, 2)).await, (vec![1, 5], true, None));
        assert_eq!(list_ids(&mut store, &all, &page(3, 2)).await, (vec![2], false, None));
        assert_eq!(list_ids(&mut store, &all, &page(1, 5)).await, (vec![1, 5, 4, 3, 2], false, None));
        assert_eq!(list_ids(&mut store, &all, &page(4, 2)).await, (vec![], false, None));
        assert_eq!(list_ids(&mut store, &all, &page(u32::MAX, 2000)).await, (vec![], false, None));
        let counted = PageRequest { with_total_pages: true, ..page(1, 1) };
        let device = ObjectFilter { source: Some(7), ..all };
        assert_eq!(list_ids(&mut store, &device, &counted).await, (vec![1], true, Some(4)));
    }

    #[tokio::test]
    async fn page_size_in_bytes_is_limited() {
        let mut store = store().await;
        let bytes = ROWS[..5].iter().map(|row| row.4.len()).sum::<usize>();
        assert!(list::<Event>(&mut store, "a", &ObjectFilter::default(), &ALL, bytes).await.is_ok());
        let result = list::<Event>(&mut store, "a", &ObjectFilter::default(), &ALL, bytes - 1).await;
        assert!(matches!(result, Err(ListError::TooLarge { .. })));
        let still_usable =
            list::<Event>(&mut store, "a", &ObjectFilter::default(), &PageRequest { size: 1, ..ALL }, MAX_BYTES).await;
        assert_eq!(still_usable.unwrap().objects.len(), 1);
    }

    #[tokio::test]
    async fn rows_of_deleted_devices_are_hidden() {
        let mut store = store().await;
        sqlx::raw_sql("INSERT INTO managed_object VALUES (7, 'a', NULL, 0, 0, x''); DELETE FROM managed_object")
            .execute(&mut store)
            .await
            .unwrap();
        assert_eq!(list_ids(&mut store, &ObjectFilter::default(), &ALL).await.0, [3]);
        assert_eq!(get::<Event>(&mut store, "a", 1).await.unwrap(), None);
        assert_eq!(count::<Event>(&mut store, "a", &ObjectFilter::default()).await.unwrap(), 1);
    }

    #[tokio::test]
    async fn ids_are_read_in_chunks() {
        let mut store = store().await;
        let device_7 = ObjectFilter { source: Some(7), ..ObjectFilter::default() };
        let next = ids_after::<Event>(&mut store, "a", &device_7, (1, 5), 9).await.unwrap();
        assert_eq!(next, [(2, 7), (4, 7)]);
        assert_eq!(matching_ids::<Event>(&mut store, "a", &device_7, &[3, 4, 6]).await.unwrap(), [4]);
        let ids = async |store: &mut SqliteConnection, max_bytes| -> Vec<u64> {
            let objects = load_matching::<Event>(store, "a", &device_7, &[1, 3, 4, 5], max_bytes).await.unwrap();
            objects.iter().map(|object| object.id).collect()
        };
        assert_eq!(ids(&mut store, MAX_BYTES).await, [1, 4, 5]);
        assert_eq!(ids(&mut store, 1).await, [1], "at least one");
    }

    #[tokio::test]
    async fn delete_cursor_resumes_after_the_last_step() {
        async fn delete_in_steps<T: StoredObject>(store: &mut SqliteConnection, filter: ObjectFilter) -> Vec<Vec<u64>> {
            let (mut cursor, mut steps) = (DeleteCursor::new::<T>(filter, 6), Vec::new());
            loop {
                let ids = cursor.next::<T>(&mut *store, "a", 2).await.unwrap();
                if ids.is_empty() {
                    return steps;
                }
                let delete = format!(
                    "DELETE FROM {} WHERE id IN ({})",
                    T::TABLE,
                    ids.iter().map(u64::to_string).collect::<Vec<_>>().join(",")
                );
                sqlx::raw_sql(sqlx::AssertSqlSafe(delete)).execute(&mut *store).await.unwrap();
                steps.push(ids);
            }
        }
        let device_7 = || ObjectFilter { source: Some(7), ..ObjectFilter::default() };
        assert_eq!(delete_in_steps::<Event>(&mut store().await, device_7()).await, [[2, 4], [5, 1]]);
        let typed = ObjectFilter { kinds: vec!["t".into()], ..ObjectFilter::default() };
        assert_eq!(delete_in_steps::<Event>(&mut store().await, typed).await, [[3, 4], [5, 1]]);
        let mut store = store().await;
        sqlx::raw_sql("INSERT INTO operation SELECT id, tenant, source, type, time, 'PENDING', body FROM event")
            .execute(&mut store)
            .await
            .unwrap();
        let range = ObjectFilter { time: TimeRange { from_ms: None, to_ms: Some(2001) }, ..ObjectFilter::default() };
        assert_eq!(delete_in_steps::<Operation>(&mut store, range).await, [vec![2, 3], vec![4, 5]]);
        assert_eq!(delete_in_steps::<Operation>(&mut store, device_7()).await, [[1]]);
    }

    /// No list sorts more than its page or scans the rows of another device.
    #[tokio::test]
    async fn lists_use_the_right_index() {
        async fn plan<T: StoredObject>(store: &mut SqliteConnection, filter: &ObjectFilter) -> String {
            let mut sql = QueryBuilder::new("EXPLAIN QUERY PLAN SELECT id");
            filter.push_where::<T>("a", &mut sql);
            sql.push(filter.order_by::<T>()).push(" LIMIT 6");
            let rows = sql.build().fetch_all(store).await.unwrap();
            let steps: Vec<String> = rows.iter().map(|row| row.try_get("detail").unwrap()).collect();
            steps.join("; ")
        }
        let mut store = store().await;
        let any = ObjectFilter::default;
        let by_device = ObjectFilter { source: Some(7), ..any() };
        let range = ObjectFilter { time: TimeRange { from_ms: Some(1), to_ms: Some(2) }, ..any() };
        let both = ObjectFilter { source: Some(7), ..range.clone() };
        let open = ObjectFilter { resolved: Some(false), ..by_device.clone() };
        for (plan, access) in [
            (plan::<Event>(&mut store, &any()).await, "event_tenant_time (tenant=?)"),
            (plan::<Event>(&mut store, &by_device).await, "event_source_time (source=?)"),
            (plan::<Alarm>(&mut store, &any()).await, "alarm_tenant_time (tenant=?)"),
            (plan::<Alarm>(&mut store, &both).await, "alarm_source_time (source=? AND time>? AND time<?)"),
            (plan::<Alarm>(&mut store, &open).await, "alarm_source_time (source=?)"),
            (plan::<Operation>(&mut store, &any()).await, "SCAN operation"),
            (plan::<Operation>(&mut store, &by_device).await, "operation_source (source=?)"),
        ] {
            assert!(plan.contains(access) && !plan.contains("TEMP B-TREE"), "{access}: {plan}");
        }
    }
}
