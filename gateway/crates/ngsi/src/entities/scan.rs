//! Reads entities in creation order, in short steps.
//!
//! A step holds a database connection only while it copies rows, and parses and filters them on a blocking thread. So
//! even a long scan blocks neither WAL checkpoints nor the requests of other APIs. A scan is not a snapshot: each step
//! sees the entities as they are at that moment.

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::TryStreamExt as _;
use sqlx::{QueryBuilder, Row as _};
use tidegate_base::message::Tenant;
use tidegate_server::http::problem::Problem;
use tidegate_store::StoreError;

use super::type_index::{self, ANY_TYPE};
use super::{StoredEntity, parse_row};
use crate::NgsiApp;
use crate::entity_model::Entity;
use crate::error::Error;
use crate::visibility::EntityVisibility;

/// A step ends at the first of these limits, after at least one entity.
const MAX_STEP_ROWS: usize = 256;
const MAX_STEP_BYTES: usize = 1 << 20;
const MAX_STEP_TIME: Duration = Duration::from_millis(50);
/// A scan may take this many times `store.read_seconds`, since it keeps no transaction open.
const TIMEOUT_FACTOR: u32 = 6;

/// The entities that a scan reads.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Candidates {
    /// Entities that have one of these expanded types.
    Types(Vec<Box<str>>),
    Ids(Vec<Box<str>>),
}

impl Candidates {
    /// Entities that have one of `types`, or all entities if `types` is `None`.
    pub(crate) fn from_types(types: Option<&[&str]>) -> Self {
        let mut types: Vec<Box<str>> = types.unwrap_or(&[ANY_TYPE]).iter().copied().map(Box::from).collect();
        types.sort();
        types.dedup();
        Self::Types(types)
    }
}

/// A condition that the indexes cannot evaluate.
pub(crate) type EntityFilter = Arc<dyn Fn(&Entity) -> bool + Send + Sync>;

/// Selects the candidates that the user may read and that pass the filter.
#[derive(Clone)]
pub(crate) struct EntitySearch {
    pub(crate) tenant: Tenant,
    pub(crate) visibility: EntityVisibility,
    pub(crate) candidates: Candidates,
    pub(crate) filter: Option<EntityFilter>,
}

pub(super) struct ScanMatch {
    pub(super) stored: StoredEntity,
    /// The stored size of the entity.
    pub(super) bytes: usize,
}

pub(super) struct EntityScan<'a> {
    app: &'a NgsiApp,
    search: &'a EntitySearch,
    /// The id of the last row that was examined.
    last_row_id: i64,
    /// The row ids for [`Candidates::Ids`], once they are looked up.
    resolved_row_ids: Option<Vec<i64>>,
    /// How many more candidates to examine. Only set for scans that are known to be short.
    remaining: Option<usize>,
    deadline: Option<Instant>,
}

impl<'a> EntityScan<'a> {
    pub(super) fn new(app: &'a NgsiApp, search: &'a EntitySearch) -> Self {
        let remaining = match &search.candidates {
            Candidates::Ids(ids) => Some(ids.len()),
            Candidates::Types(_) => None,
        };
        let deadline = Some(Instant::now() + app.long_reads.time_limit() * TIMEOUT_FACTOR);
        Self { app, search, last_row_id: 0, resolved_row_ids: None, remaining, deadline }
    }

    /// Examines only `count` candidates, starting at `first_row_id`.
    pub(super) fn range(self, first_row_id: i64, count: usize) -> Self {
        Self { last_row_id: first_row_id - 1, remaining: Some(count), ..self }
    }

    /// Removes the time limit, for work that must not stop halfway.
    pub(super) fn without_deadline(self) -> Self {
        Self { deadline: None, ..self }
    }

    /// Runs one step and returns its matches, which may be empty. Returns `None` at the end of the scan.
    pub(super) async fn next(&mut self) -> Result<Option<Vec<ScanMatch>>, Error> {
        if self.deadline.is_some_and(|deadline| Instant::now() > deadline) {
            let reason = "The query took too long. Narrow it by type or id, or raise store.read_seconds.";
            return Err(Problem::unavailable(reason).into());
        }
        // Long scans share a few permits, so that they cannot occupy all CPUs.
        let permit = match self.remaining {
            None => self.app.entities.scan_steps.clone().acquire_owned().await.ok(),
            Some(_) => None,
        };
        let rows = self.read_rows().await?;
        if rows.is_empty() {
            return Ok(None);
        }
        let filter = self.search.filter.clone();
        let step = tokio::task::spawn_blocking(move || {
            let _permit = permit;
            filter_rows(&rows, filter.as_ref())
        });
        let step = step.await.map_err(|_| Problem::internal("the query failed"))??;
        self.last_row_id = step.last_row_id;
        self.remaining = self.remaining.map(|remaining| remaining - step.examined);
        Ok(Some(step.matches))
    }

    async fn read_rows(&mut self) -> Result<Vec<RawEntityRow>, Error> {
        let EntitySearch { tenant, visibility, candidates, .. } = self.search;
        let limit = self.remaining.map_or(MAX_STEP_ROWS, |remaining| remaining.min(MAX_STEP_ROWS));
        if limit == 0 {
            return Ok(Vec::new());
        }
        let mut connection = self.app.long_reads.begin_step().await?;
        let ids = match candidates {
            Candidates::Types(types) => {
                type_index::rows_after(&mut connection, tenant, types, self.last_row_id, limit).await?
            }
            Candidates::Ids(ids) => {
                let rows = match &mut self.resolved_row_ids {
                    Some(rows) => rows,
                    unresolved => unresolved.insert(type_index::rows_by_id(&mut connection, tenant, ids).await?),
                };
                rows[rows.partition_point(|row| *row <= self.last_row_id)..].iter().take(limit).copied().collect()
            }
        };
        // A hidden or deleted entity still yields a row, so that the scan moves past it.
        let mut query = QueryBuilder::new("SELECT wanted.value, CASE WHEN ");
        visibility.push_condition(&mut query);
        query.push(" THEN body END FROM json_each(").push_bind(type_index::json_list(&ids));
        query.push(") AS wanted LEFT JOIN ngsi_entity ON ngsi_entity.id = wanted.value");
        let mut row_stream = query.build().fetch(&mut *connection);
        let (mut rows, mut bytes) = (Vec::with_capacity(ids.len()), 0);
        while bytes < MAX_STEP_BYTES
            && let Some(row) = row_stream.try_next().await?
        {
            let row = RawEntityRow { id: row.try_get(0)?, body: row.try_get(1)? };
            bytes += row.body.as_ref().map_or(0, String::len);
            rows.push(row);
        }
        Ok(rows)
    }
}

struct RawEntityRow {
    id: i64,
    body: Option<String>,
}

#[derive(Default)]
struct ScanStep {
    matches: Vec<ScanMatch>,
    examined: usize,
    last_row_id: i64,
}

fn filter_rows(rows: &[RawEntityRow], filter: Option<&EntityFilter>) -> Result<ScanStep, StoreError> {
    let (started, mut step) = (Instant::now(), ScanStep::default());
    for RawEntityRow { id, body } in rows {
        if let Some(body) = body {
            let stored = parse_row(*id, body)?;
            if filter.is_none_or(|filter| filter(&stored.entity)) {
                step.matches.push(ScanMatch { stored, bytes: body.len() });
            }
        }
        (step.examined, step.last_row_id) = (step.examined + 1, *id);
        if started.elapsed() > MAX_STEP_TIME {
            break;
        }
    }
    Ok(step)
}
