//! Reads a page of managed objects with bounded work and memory.
//!
//! SQL finds the ids and sorts them where it can. Conditions and sort keys that SQL cannot handle are evaluated on the
//! objects, a few hundred at a time. Each of these steps queues for a connection again, so a long list does not block
//! others.

use std::cmp::Ordering;
use std::collections::HashMap;
use std::sync::Arc;

use futures_util::TryStreamExt as _;
use sqlx::{QueryBuilder, Row as _, Sqlite, SqliteConnection};
use tidegate_core::device_data::list::{ListError, ListResult};
use tidegate_core::device_data::table_mapping::{id_column, id_list};
use tidegate_core::devices::managed_object::ManagedObject;
use tidegate_core::paging::PageRequest;
use tidegate_store::LongReads;
use tokio::time::Instant;

use super::list_parameters::InventoryFilter;
use super::property::{ObjectView, PropertyValue};
use super::query_language::{Expression, SortOrder};
use super::query_sql::{column, push_condition, push_order, split};

/// Objects per step, which is a few milliseconds of work.
const OBJECTS_PER_CHUNK: usize = 200;

/// Reads a page whose stored bodies total at most `max_bytes`.
///
/// # Errors
/// See [`ListError`].
pub(crate) async fn list(
    store: &LongReads,
    tenant: &str,
    filter: &InventoryFilter,
    page: &PageRequest,
    max_bytes: usize,
) -> Result<ListResult<ManagedObject>, ListError> {
    let page_ids = find_page_ids(store, tenant, filter, page).await?;
    let objects = load_objects(&mut *store.begin_step().await?, &page_ids.objects, max_bytes).await?;
    Ok(ListResult { objects, has_more: page_ids.has_more, total: page_ids.total })
}

/// Counts the objects that match `filter`.
///
/// # Errors
/// See [`ListError`].
pub(crate) async fn count(store: &LongReads, tenant: &str, filter: &InventoryFilter) -> Result<u64, ListError> {
    let page = PageRequest { with_total_elements: true, ..PageRequest::first(1) };
    Ok(find_page_ids(store, tenant, filter, &page).await?.total.unwrap_or_default())
}

async fn find_page_ids(
    store: &LongReads,
    tenant: &str,
    filter: &InventoryFilter,
    page: &PageRequest,
) -> Result<ListResult<u64>, ListError> {
    let deadline = Instant::now() + store.time_limit();
    let mut split = split(&Expression::And(filter.conditions.clone()));
    let mut connection = store.begin_step().await?;
    let mut sql = QueryBuilder::new("SELECT key.id");
    push_where(tenant, filter, split.pushdown.as_ref(), &mut sql);
    let is_sorted = filter.order.iter().all(|order| column(&order.property).is_some());
    push_order(if is_sorted { &filter.order } else { &[] }, &mut sql);
    if is_sorted && split.residual.is_none() {
        // One extra row shows whether there is a next page.
        sql.push(" LIMIT ").push_bind(i64::from(page.size) + 1);
        sql.push(" OFFSET ").push_bind(page.offset().cast_signed());
        let mut objects = fetch_ids(&mut connection, &mut sql).await?;
        let has_more = objects.len() > page.size as usize;
        objects.truncate(page.size as usize);
        let total = if page.wants_total() {
            let mut sql = QueryBuilder::new("SELECT count(*)");
            push_where(tenant, filter, split.pushdown.as_ref(), &mut sql);
            let count: i64 = sql.build_query_scalar().fetch_one(&mut *connection).await?;
            Some(count.cast_unsigned())
        } else {
            None
        };
        return Ok(ListResult { objects, has_more, total });
    }
    let candidates = fetch_ids(&mut connection, &mut sql).await?;
    for search in split.residual.iter_mut().flat_map(Expression::text_searches) {
        let mut sql = QueryBuilder::new("SELECT key.id");
        push_where(tenant, &InventoryFilter::default(), Some(search), &mut sql);
        *search = Expression::IdIn(Arc::new(fetch_ids(&mut connection, &mut sql).await?.into_iter().collect()));
    }
    drop(connection);
    let order = if is_sorted { &[][..] } else { &filter.order[..] };
    let mut collector = PageCollector::new(order, page);
    for chunk in candidates.chunks(OBJECTS_PER_CHUNK) {
        if Instant::now() > deadline {
            return Err(ListError::TimedOut);
        }
        let sort_keys = evaluate_chunk(&mut *store.begin_step().await?, chunk, split.residual.as_ref(), order).await?;
        chunk
            .iter()
            .filter_map(|id| sort_keys.get(id).map(|keys| (keys, id)))
            .for_each(|(keys, id)| collector.push(keys, *id));
        if collector.is_complete() {
            break;
        }
        // Many chunks in a row may complete without ever yielding.
        tokio::task::yield_now().await;
    }
    Ok(collector.into_page())
}

/// Appends the FROM and WHERE clauses.
fn push_where(tenant: &str, filter: &InventoryFilter, pushdown: Option<&Expression>, sql: &mut QueryBuilder<Sqlite>) {
    sql.push(" FROM managed_object_key AS key WHERE key.tenant = ").push_bind(tenant.to_owned());
    if let Some(pushdown) = pushdown {
        sql.push(" AND (");
        push_condition(pushdown, tenant, sql);
        sql.push(")");
    }
    if filter.only_roots {
        sql.push(" AND NOT EXISTS (SELECT 1 FROM link WHERE child = key.id)");
    }
}

/// Runs a statement that selects ids.
pub(crate) async fn fetch_ids(store: &mut SqliteConnection, sql: &mut QueryBuilder<Sqlite>) -> sqlx::Result<Vec<u64>> {
    let ids: Vec<i64> = sql.build_query_scalar().fetch_all(store).await?;
    Ok(ids.into_iter().map(i64::cast_unsigned).collect())
}

/// Returns the sort keys of the objects in `ids` that match `residual`.
async fn evaluate_chunk(
    store: &mut SqliteConnection,
    ids: &[u64],
    residual: Option<&Expression>,
    order: &[SortOrder],
) -> sqlx::Result<HashMap<u64, Vec<PropertyValue<'static>>>> {
    let mut sql = QueryBuilder::new("SELECT id, created, updated, '{' || body || '}' AS text FROM managed_object");
    sql.push(" WHERE id IN (SELECT value FROM json_each(").push_bind(id_list(ids)).push("))");
    let mut rows = sql.build().fetch(store);
    let mut sort_keys = HashMap::with_capacity(ids.len());
    while let Some(row) = rows.try_next().await? {
        let (created_ms, updated_ms) = (row.try_get("created")?, row.try_get("updated")?);
        let object = ObjectView { id: id_column(&row, "id")?, created_ms, updated_ms, text: row.try_get("text")? };
        if residual.is_none_or(|residual| residual.matches(&object)) {
            let keys = order.iter().map(|order| order.property.sort_key(&object, order.descending)).collect();
            sort_keys.insert(object.id, keys);
        }
    }
    Ok(sort_keys)
}

/// Loads the objects in the order of `ids`, skipping any that were deleted in the meantime.
pub(crate) async fn load_objects(
    store: &mut SqliteConnection,
    ids: &[u64],
    max_bytes: usize,
) -> Result<Vec<ManagedObject>, ListError> {
    let mut sql = QueryBuilder::new("SELECT id, type, created, updated, body FROM managed_object WHERE id IN ");
    sql.push("(SELECT value FROM json_each(").push_bind(id_list(ids)).push("))");
    let mut rows = sql.build().fetch(store);
    let (mut objects, mut bytes) = (HashMap::with_capacity(ids.len()), 0);
    while let Some(row) = rows.try_next().await? {
        let object = ManagedObject::from_row(&row)?;
        bytes += object.body.len();
        if bytes > max_bytes {
            return Err(ListError::TooLarge { max_bytes });
        }
        objects.insert(object.id, object);
    }
    Ok(ids.iter().filter_map(|id| objects.remove(id)).collect())
}

/// Collects one page from the matching objects. It keeps only ids and sort keys, and only up to the end of the
/// requested page.
struct PageCollector<'a> {
    order: &'a [SortOrder],
    page: &'a PageRequest,
    /// The leading matches. Without sort keys, matches arrive in order, and those before the page are only counted.
    entries: Vec<(Vec<PropertyValue<'static>>, u64)>,
    match_count: u64,
}

impl<'a> PageCollector<'a> {
    fn new(order: &'a [SortOrder], page: &'a PageRequest) -> Self {
        Self { order, page, entries: Vec::new(), match_count: 0 }
    }

    fn push(&mut self, keys: &[PropertyValue<'static>], id: u64) {
        self.match_count += 1;
        let end = self.page.offset() + u64::from(self.page.size);
        if self.order.is_empty() {
            if self.match_count > self.page.offset() && self.match_count <= end {
                self.entries.push((Vec::new(), id));
            }
            return;
        }
        self.entries.push((keys.to_vec(), id));
        if self.entries.len() as u64 >= 2 * end + OBJECTS_PER_CHUNK as u64 {
            self.sort();
            self.entries.truncate(end as usize);
        }
    }

    fn sort(&mut self) {
        let order = self.order;
        // The sort is stable, so ties stay in id order.
        self.entries.sort_by(|(left, _), (right, _)| {
            let compare = |((order, left), right): ((&SortOrder, &PropertyValue<'static>), &PropertyValue<'static>)| {
                if order.descending { right.cmp(left) } else { left.cmp(right) }
            };
            order.iter().zip(left).zip(right).map(compare).find(|ordering| ordering.is_ne()).unwrap_or(Ordering::Equal)
        });
    }

    /// Whether the scan can stop: the page is full, a next page is known to exist, and no total is requested.
    fn is_complete(&self) -> bool {
        self.order.is_empty()
            && !self.page.wants_total()
            && self.match_count > self.page.offset() + u64::from(self.page.size)
    }

    fn into_page(mut self) -> ListResult<u64> {
        let skipped = if self.order.is_empty() { 0 } else { self.page.offset() };
        self.sort();
        let objects = self.entries.iter().map(|(_, id)| *id).skip(skipped.try_into().unwrap_or(usize::MAX));
        ListResult {
            objects: objects.take(self.page.size as usize).collect(),
            has_more: self.match_count > self.page.offset() + u64::from(self.page.size),
            total: self.page.wants_total().then_some(self.match_count),
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use proptest::prelude::*;
    use proptest::strategy::ValueTree as _;
    use proptest::test_runner::TestRunner;
    use tidegate_base::config;
    use tidegate_core::devices::hierarchy::InventoryIndex;
    use tidegate_core::devices::relation::LinkKind;
    use tidegate_store::Store;

    use super::*;
    use crate::inventory::search::query_language::InventoryQuery;

    const MAX_BYTES: usize = 1 << 20;

    /// Creates a store with these objects, with ids from 1 and creation times one second apart.
    async fn store_with(bodies: &[String]) -> (tempfile::TempDir, Store) {
        let dir = tempfile::tempdir().unwrap();
        let mut store = Store::open(dir.path(), &config::StoreConfig::default()).await.unwrap();
        let mut insert = QueryBuilder::new("INSERT INTO managed_object(id, tenant, type, created, updated, body) ");
        insert.push_values(bodies.iter().enumerate(), |mut row, (index, body)| {
            let kind: serde_json::Value = serde_json::from_str(body).unwrap();
            let kind = kind["type"].as_str().map(str::to_owned);
            row.push_bind(index as i64 + 1).push_bind("t").push_bind(kind).push_bind(1000 * index as i64);
            row.push_bind(0).push_bind(body.as_bytes()[1..body.len() - 1].to_vec());
        });
        insert.build().execute(store.writer.connection()).await.unwrap();
        (dir, store)
    }

    async fn run_query(
        store: &Store,
        inventory: &InventoryIndex,
        query: &str,
    ) -> Result<ListResult<ManagedObject>, ListError> {
        let query: Vec<_> = form_urlencoded::parse(query.as_bytes()).collect();
        let (filter, page) = (InventoryFilter::parse(&query, inventory).unwrap(), PageRequest::parse(&query).unwrap());
        let list_result = list(&store.long_reads, "t", &filter, &page, MAX_BYTES).await?;
        if let Some(total) = list_result.total {
            assert_eq!(count(&store.long_reads, "t", &filter).await.unwrap(), total);
        }
        Ok(list_result)
    }

    #[tokio::test]
    async fn each_parameter_selects_and_sorts() {
        let bodies = [
            r#"{"name":"pump 1","type":"pump","c8y_IsDevice":{},"c8y_Hardware":{"model":["P1","P2"]}}"#,
            r#"{"name":"Pump 2","type":"pump","owner":"me"}"#,
            r#"{"name":"hall","type":"room","note":"P1","size":5}"#,
            r#"{"c8y_IsDevice":{},"size":10}"#,
        ];
        let (_dir, mut store) = store_with(&bodies.map(str::to_owned)).await;
        sqlx::raw_sql("INSERT INTO link VALUES (3, 0, 1), (2, 0, 1), (4, 1, 1), (1, 2, 1)")
            .execute(store.writer.connection())
            .await
            .unwrap();
        let inventory = InventoryIndex::default();
        for id in 1..=4 {
            inventory.insert(&"t".into(), id, None);
        }
        for (kind, parent) in
            [(LinkKind::Devices, 3), (LinkKind::Devices, 2), (LinkKind::Assets, 4), (LinkKind::Additions, 1)]
        {
            inventory.link(kind, parent, 1);
        }
        for (query, expected) in [
            ("", &[1, 2, 3, 4][..]),
            ("ids=4,1,99", &[1, 4]),
            ("type=pump", &[1, 2]),
            ("owner=me", &[2]),
            ("owner=me&type=room", &[]),
            ("fragmentType=c8y_IsDevice", &[1, 4]),
            ("text=PUMPS", &[1, 2]),
            ("text=hall+1", &[1, 3]),
            ("text=%22pump+2%22", &[2]),
            ("text=pump+-1", &[2]),
            ("text=P1", &[]),
            ("text=the", &[]),
            ("onlyRoots=true", &[2, 3, 4]),
            ("onlyRoots=true&text=pump&query=$orderby=name", &[2]),
            ("childDeviceId=1", &[2, 3]),
            ("childAssetId=1", &[4]),
            ("childAdditionId=1", &[1]),
            ("childDeviceId=1&type=room", &[3]),
            ("childDeviceId=99", &[]),
            ("query=name+eq+'pump*'", &[1, 2]),
            ("query=$filter=(type+eq+'pump'+and+not+has(c8y_IsDevice))", &[2]),
            ("query=$orderby=id+desc", &[4, 3, 2, 1]),
            ("query=$orderby=name", &[4, 2, 3, 1]),
            ("query=$orderby=name+desc", &[1, 3, 2, 4]),
            ("query=$orderby=size+desc,type", &[4, 3, 1, 2]),
            ("query=$orderby=type+desc,creationTime.date+desc", &[3, 2, 1, 4]),
            ("query=c8y_Hardware.model+eq+'P2'+or+size+gt+5+$orderby=name+desc", &[1, 4]),
            ("q=", &[1, 4]),
            ("q=$filter=+$orderby=name", &[4, 1]),
            ("query=name+eq+'*'&q=&type=room", &[1, 2, 3]),
            ("query=bygroupid(4)+or+size+eq+5", &[1, 3]),
            ("query=$filter=(text+eq+'PUMPS')+$orderby=name+desc", &[1, 2]),
            ("query=text+eq+'the'", &[]),
            ("query=not+text+eq+'pump'", &[3, 4]),
            ("query=text+eq+'hall'+or+size+gt+5", &[3, 4]),
        ] {
            for (size, total) in [(100, "true"), (2, "false"), (1, "true")] {
                let mut seen = Vec::new();
                for current in 1.. {
                    let query = format!("{query}&pageSize={size}&currentPage={current}&withTotalElements={total}");
                    let list_result = run_query(&store, &inventory, &query).await.unwrap();
                    assert_eq!(list_result.total, (total == "true").then_some(expected.len() as u64), "{query}");
                    let empty = list_result.objects.is_empty();
                    seen.extend(list_result.objects.into_iter().map(|object| object.id));
                    assert_eq!(list_result.has_more, seen.len() < expected.len(), "{query}");
                    if empty {
                        break;
                    }
                }
                assert_eq!(seen, expected, "{query}");
            }
        }
        let page = PageRequest::first(5);
        assert!(
            list(&store.long_reads, "u", &InventoryFilter::default(), &page, MAX_BYTES)
                .await
                .unwrap()
                .objects
                .is_empty()
        );
    }

    #[tokio::test]
    async fn pages_span_chunks() {
        let body = |n: usize| format!(r#"{{"name":"n{}","a":{{"b":{}}}}}"#, n % 2, (n * 7) % 1203);
        let (_dir, store) = store_with(&(1..=1203).map(body).collect::<Vec<_>>()).await;
        let inventory = InventoryIndex::default();
        let last = "query=$orderby=a.b+desc&pageSize=100";
        for (query, first, count, more, total) in [
            ("pageSize=2000&withTotalElements=true", 1, 1203, false, Some(1203)),
            ("pageSize=600&currentPage=2&withTotalElements=true", 601, 600, true, Some(1203)),
            ("pageSize=600&currentPage=3", 1201, 3, false, None),
            ("pageSize=300&currentPage=2&query=name+eq+n1&withTotalElements=true", 601, 300, true, Some(602)),
            ("pageSize=300&currentPage=3&query=name+eq+n1+and+a.b+ge+0", 1201, 2, false, None),
            ("pageSize=5&currentPage=2000000000", 0, 0, false, None),
            ("pageSize=5&currentPage=2000000000&query=$orderby=a.b", 0, 0, false, None),
            // 7 * 172 = 1203 + 1, so object 1203 - 172 has the largest value.
            (last, 1031, 100, true, None),
            (&format!("{last}&currentPage=13"), 344, 3, false, None),
        ] {
            let list_result = run_query(&store, &inventory, query).await.unwrap();
            let ids: Vec<_> = list_result.objects.iter().map(|object| object.id).collect();
            assert_eq!((ids.first().copied().unwrap_or(0), ids.len()), (first, count), "{query}");
            assert_eq!((list_result.has_more, list_result.total), (more, total), "{query}");
        }
    }

    #[tokio::test]
    async fn page_size_and_query_time_are_limited() {
        let bodies = vec![r#"{"owner":"1234567"}"#.to_owned(); 20];
        let (dir, store) = store_with(&bodies).await;
        let bytes = r#""owner":"1234567""#.len();
        let (all, page) = (InventoryFilter::default(), PageRequest::first(10));
        assert!(list(&store.long_reads, "t", &all, &page, 10 * bytes).await.is_ok());
        let error = list(&store.long_reads, "t", &all, &page, 10 * bytes - 1).await.unwrap_err();
        assert!(matches!(error, ListError::TooLarge { .. }), "{error}");
        store.close().await.unwrap();

        let no_time = config::StoreConfig { read_seconds: 0, ..config::StoreConfig::default() };
        let store = Store::open(dir.path(), &no_time).await.unwrap();
        let error = run_query(&store, &InventoryIndex::default(), "query=a.b+eq+1").await.unwrap_err();
        assert!(matches!(error, ListError::TimedOut), "{error}");
    }

    /// Generates queries.
    fn queries() -> impl Strategy<Value = String> {
        let path = || {
            let paths = ["id", "name", "type", "owner", "creationTime.date", "lastUpdated.date", "size", "tags", "a.b"];
            prop::sample::select(paths.to_vec())
        };
        let values = [
            "'a'",
            "'B*'",
            "'*é*'",
            "'b'",
            "1",
            "2.0",
            "12",
            "null",
            "true",
            "'1970-01-01T00:00:07Z'",
            "'1*'",
            "'a%*'",
        ];
        let comparison = (
            path(),
            prop::sample::select(vec!["eq", "eq", "gt", "ge", "lt", "le"]),
            prop::sample::select(values.to_vec()),
        );
        let leaf = prop_oneof![
            3 => comparison.prop_map(|(path, comparison, value)| format!("{path} {comparison} {value}")),
            1 => path().prop_map(|path| format!("has({path})")),
            1 => (1..50_u64).prop_map(|id| format!("isinhierarchyof({id})")),
        ];
        let filter = leaf.prop_recursive(3, 8, 3, |inner| {
            let join = |word: &'static str| {
                prop::collection::vec(inner.clone(), 2..4).prop_map(move |parts| format!("({})", parts.join(word)))
            };
            prop_oneof![join(" and "), join(" or "), inner.prop_map(|part| format!("not ({part})"))]
        });
        let order = (path(), prop::sample::select(vec!["", " desc"]))
            .prop_map(|(path, direction)| format!("{path}{direction}"));
        (filter, prop::collection::vec(order, 0..3)).prop_map(|(filter, order)| match order.join(",") {
            order if order.is_empty() => filter,
            order => format!("$filter={filter} $orderby={order}"),
        })
    }

    /// Whichever part of a query is pushed down to SQL, the result equals that of evaluating it on every object.
    #[tokio::test]
    async fn pushdown_matches_a_full_scan() {
        let mut runner = TestRunner::deterministic();
        let texts = || prop::sample::select(vec!["a", "B1", "b", "É1", "aé", "a%", "12", "\u{212a}"]);
        let body = (
            prop::option::of(texts()),
            prop::option::of(texts()),
            prop::option::of(texts()),
            prop::option::of(prop_oneof![
                Just("1"),
                Just("2"),
                Just("[1,12]"),
                Just("\"b\""),
                Just("true"),
                Just("{\"b\":2}")
            ]),
        );
        let body = body.prop_map(|(name, kind, owner, other)| {
            let text = |name, value: Option<&str>| value.map(|value| format!("\"{name}\":\"{value}\""));
            let others = other.map(|value| format!("\"size\":{value},\"tags\":[{value}],\"a\":{value}"));
            let fields = [text("name", name), text("type", kind), text("owner", owner), others];
            format!("{{{}}}", fields.into_iter().flatten().collect::<Vec<_>>().join(","))
        });
        let bodies: Vec<_> = (0..60).map(|_| body.new_tree(&mut runner).unwrap().current()).collect();
        let (_dir, store) = store_with(&bodies).await;
        let objects: Vec<_> = bodies
            .iter()
            .zip(1..)
            .map(|(text, id)| ObjectView { id, created_ms: 1000 * (id as i64 - 1), updated_ms: 0, text })
            .collect();
        let inventory = InventoryIndex::default();
        for id in 1..=60 {
            inventory.insert(&"t".into(), id, None);
            inventory.link(LinkKind::Assets, id / 2, id);
        }
        for _ in 0..400 {
            let text = queries().new_tree(&mut runner).unwrap().current();
            let InventoryQuery { filter, order } = InventoryQuery::parse(&text, &inventory).unwrap();
            let mut expected: Vec<_> =
                objects.iter().filter(|object| filter.as_ref().is_none_or(|filter| filter.matches(object))).collect();
            for SortOrder { property, descending } in order.iter().rev() {
                let key = |object: &&ObjectView<'_>| property.sort_key(object, *descending);
                expected.sort_by(|a, b| if *descending { key(b).cmp(&key(a)) } else { key(a).cmp(&key(b)) });
            }
            let expected: Vec<_> = expected.into_iter().map(|object| object.id).collect();
            let filter =
                InventoryFilter { conditions: filter.into_iter().collect(), order, ..InventoryFilter::default() };
            let page_ids = find_page_ids(&store.long_reads, "t", &filter, &PageRequest::first(100)).await.unwrap();
            assert_eq!(page_ids.objects, expected, "{text}");
        }
    }

    /// The most common queries read only the rows that they return, or at least no bodies.
    #[tokio::test]
    async fn lists_use_the_right_index() {
        let (_dir, store) = store_with(&["{}".to_owned()]).await;
        for (query, access) in [
            ("", "PRIMARY KEY (tenant=?)"),
            ("query=$orderby=id+desc", "PRIMARY KEY (tenant=?)"),
            ("query=name+eq+'x'", "COVERING INDEX managed_object_key_name (tenant=? AND name=?)"),
            ("type=x", "COVERING INDEX managed_object_key_type (tenant=? AND type=?)"),
            ("owner=x", "COVERING INDEX managed_object_key_owner (tenant=? AND owner=?)"),
            ("fragmentType=x", "PRIMARY KEY (tenant=?)"),
            ("q=$filter=+$orderby=name", "COVERING INDEX managed_object_key_name (tenant=?)"),
            ("query=type+eq+x+and+has(y)+$orderby=name", "COVERING INDEX managed_object_key_name (tenant=?)"),
            ("ids=1,2", "PRIMARY KEY (tenant=? AND id=?)"),
            ("text=x", "PRIMARY KEY (tenant=? AND id=?)"),
            ("query=text+eq+x", "PRIMARY KEY (tenant=? AND id=?)"),
        ] {
            let query: Vec<_> = form_urlencoded::parse(query.as_bytes()).collect();
            let filter = InventoryFilter::parse(&query, &InventoryIndex::default()).unwrap();
            let split = split(&Expression::And(filter.conditions.clone()));
            assert_eq!(split.residual, None, "{query:?}");
            let mut sql = QueryBuilder::new("EXPLAIN QUERY PLAN SELECT key.id");
            push_where("t", &filter, split.pushdown.as_ref(), &mut sql);
            push_order(&filter.order, &mut sql);
            let rows = sql.push(" LIMIT 6").build().fetch_all(&store.readers).await.unwrap();
            let plan = rows.iter().map(|row| row.get("detail")).collect::<Vec<String>>().join("; ");
            assert!(plan.contains(&format!("SEARCH key USING {access}")), "{query:?}: {plan}");
            assert!(!plan.contains("TEMP B-TREE") && !plan.contains("CORRELATED"), "{query:?}: {plan}");
        }
    }
}
