//! Entities that a query selects, in the order in which they were made.

use sqlx::{QueryBuilder, Row as _, Sqlite};

use super::{Stored, read};
use crate::base::message::Tenant;
use crate::http::request::list_turn;
use crate::ngsi::App;
use crate::ngsi::entity::Entity;
use crate::ngsi::error::{Error, Kind};
use crate::ngsi::visibility::Visibility;

/// Rows that are read at a time.
const CHUNK: i64 = 256;
/// Bytes of the entities of one answer.
const BYTES: usize = 32 << 20;

/// Where to look, and which part of what is found is wanted.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Page<'a> {
    /// Expanded types of which each entity has one; `None`: any.
    pub(crate) types: Option<&'a [&'a str]>,
    /// Entities that are passed over.
    pub(crate) offset: usize,
    /// Entities at most.
    pub(crate) limit: usize,
    /// Whether to count the others.
    pub(crate) counts: bool,
}

/// What was found.
#[derive(Debug, Default)]
pub(crate) struct Found {
    pub(crate) entities: Vec<Stored>,
    /// How many there are; without a count only whether there are more than the page has.
    pub(crate) total: usize,
}

/// Reads a page of the entities that `visibility` includes and for which `selects` holds.
///
/// # Errors
/// When they cannot be read in time, or are too large.
pub(crate) async fn find(
    app: &App,
    tenant: &Tenant,
    visibility: &Visibility,
    page: Page<'_>,
    selects: impl Fn(&Entity) -> bool,
) -> Result<Found, Error> {
    let mut store = list_turn(app).await?;
    let (mut found, mut after, mut bytes) = (Found::default(), 0_i64, 0);
    loop {
        let rows = query(tenant, visibility, page.types, after).build().fetch_all(&mut *store).await?;
        for row in &rows {
            let (id, body): (i64, &str) = (row.try_get(0)?, row.try_get(1)?);
            after = id;
            if !row.try_get::<bool, _>(2)? {
                continue;
            }
            let stored = read(id, body)?;
            if !selects(&stored.entity) {
                continue;
            }
            found.total += 1;
            if found.total > page.offset && found.entities.len() < page.limit {
                bytes += body.len();
                if bytes > BYTES {
                    let reason = format!("the entities have more than {BYTES} bytes; ask for fewer with limit");
                    return Err(Error::new(Kind::TooManyResults, reason));
                }
                found.entities.push(stored);
            } else if found.total > page.offset && !page.counts {
                return Ok(found);
            }
        }
        if rows.len() < CHUNK as usize {
            return Ok(found);
        }
    }
}

fn query<'a>(
    tenant: &'a Tenant,
    visibility: &Visibility,
    types: Option<&'a [&'a str]>,
    after: i64,
) -> QueryBuilder<Sqlite> {
    let mut query = QueryBuilder::new("SELECT id, body, ");
    // A column rather than a condition, because a short chunk means the end of the list.
    visibility.push_condition(&mut query);
    query.push(" FROM ngsi_entity WHERE ");
    if let Some(types) = types {
        let types = serde_json::to_string(types).expect("invariant: texts serialize");
        query.push("id IN (SELECT DISTINCT entity FROM ngsi_type WHERE tenant = ").push_bind(tenant.to_string());
        query
            .push(" AND type IN (SELECT value FROM json_each(")
            .push_bind(types)
            .push(")) AND entity > ")
            .push_bind(after);
        query.push(" ORDER BY entity LIMIT ").push_bind(CHUNK).push(")");
    } else {
        query.push("tenant = ").push_bind(tenant.to_string()).push(" AND id > ").push_bind(after);
    }
    query.push(" ORDER BY id LIMIT ").push_bind(CHUNK);
    query
}
