//! Writes measurements from the past straight into chunks. As rows, years of them would not fit into the store.
//!
//! They bypass the pipeline, so no rule, output or consumer sees them. A *round* holds the history's lock: it shows the
//! stored measurements of the same times to the caller, and then commits what remains, several chunks at once.

use std::collections::{BTreeMap, VecDeque};

use futures_util::future::BoxFuture;
use hyper::StatusCode;
use jiff::tz::TimeZone;
use tidegate_base::message::Tenant;
use tidegate_base::process::fault_points;
use tidegate_base::reading::{MAX_AHEAD_MS, StoredReadings};
use tidegate_base::time::timestamps::format_ms;
use tidegate_engine::writer::Change;
use tidegate_store::chunk::{ChunkRow, Position, table};
use tidegate_store::current_numbers::{NumberSource, is_on_time, save_statements};
use tidegate_store::{Snapshot, Statement, StoreError, Value};

use super::boundaries::Boundaries;
use super::draft::Draft;
use super::gathering::{NEXT_CHUNK, PREVIOUS_CHUNK, can_extend, find_chunk};
use crate::App;
use crate::error::ApiError;
use crate::history::chunk_cursor::ChunkEntry;
use crate::history::lock::HistoryLock;
use crate::history::merge;
pub use crate::history::rows::MeasurementRef;
use crate::history::selection::Selection;

/// Limits the stored bodies that one round compares, and those that one commit rewrites.
const MAX_STORED_BYTES: usize = 4 << 20;
const MAX_SOURCES_PER_ROUND: usize = 64;

/// A measurement to add to the history.
pub struct PastMeasurement {
    /// The id of its device.
    pub source: u64,
    /// Milliseconds since 1970.
    pub time_ms: i64,
    /// The JSON fields, without braces.
    pub body: Vec<u8>,
    /// Equal for measurements of a source that have the same series.
    pub series_hash: u64,
    /// The id of a stored measurement of the same source and time, which gets this body.
    pub replaces: Option<u64>,
    /// How many values it adds. With 0, it is left out.
    pub new_values: usize,
}

/// Adapts the new measurements of one source and millisecond to a stored one.
pub type Reconcile = fn(&mut [PastMeasurement], MeasurementRef<'_>);

/// Stores measurements of the type `kind`, which are sorted by source and time. Returns the number of new values.
/// The caller must check access to the sources, and run the future to completion.
pub fn backfill<'a>(
    app: &'a App,
    tenant: &'a Tenant,
    kind: &'static str,
    mut pending: Vec<PastMeasurement>,
    reconcile: Reconcile,
) -> BoxFuture<'a, Result<usize, ApiError>> {
    Box::pin(async move {
        let mut new_values = 0;
        while !pending.is_empty() {
            let lock = app.history.lock_for_request().await;
            let step = move |snapshot: &Snapshot| Ok((compare(snapshot, &mut pending, reconcile)?, pending));
            let (covered, mut round) = app.long_reads.read_step(step).await?;
            pending = round.split_off(covered);
            round.retain(|measurement| measurement.new_values > 0);
            new_values += round.iter().map(|measurement| measurement.new_values).sum::<usize>();
            let sources = Vec::from_iter(round.chunk_by(|a, b| a.source == b.source).map(|run| run[0].source));
            let first_id = app.ids.allocate(round.len() as u64, &app.writer).await?;
            let written = write(&lock, tenant, kind, round, first_id, app.clock.now_ms()).await;
            // A failed round may have committed a part.
            for source in sources {
                app.current_values.note_change(tenant, Some(source));
            }
            written?;
        }
        Ok(new_values)
    })
}

/// Reconciles the first measurements, and returns how many. That is at least one.
fn compare(snapshot: &Snapshot, pending: &mut [PastMeasurement], reconcile: Reconcile) -> Result<usize, StoreError> {
    let mut covered = 0;
    let mut bytes = 0;
    for run in pending.chunk_by_mut(|a, b| a.source == b.source).take(MAX_SOURCES_PER_ROUND) {
        let selection = Selection::of_source(run[0].source).between(run[0].time_ms, run[run.len() - 1].time_ms);
        let mut previous_ms = None;
        let mut stopped_at = None;
        merge::for_each(snapshot, &selection, &mut |stored| {
            let time_ms = stored.position.time_ms;
            let start = run.partition_point(|new| new.time_ms < time_ms);
            if bytes >= MAX_STORED_BYTES && previous_ms != Some(time_ms) {
                stopped_at = Some(start);
                return Ok(false);
            }
            previous_ms = Some(time_ms);
            bytes += stored.body.len();
            let end = run.partition_point(|new| new.time_ms <= time_ms);
            if start < end {
                reconcile(&mut run[start..end], stored);
            }
            Ok(true)
        })?;
        if let Some(count) = stopped_at {
            return Ok(covered + count);
        }
        covered += run.len();
    }
    Ok(covered)
}

/// Measurements with their positions, sorted by source and position.
type Queue = VecDeque<(Position, PastMeasurement)>;

/// Commits measurements with the ids from `first_id` on.
pub(super) async fn write(
    lock: &HistoryLock,
    tenant: &Tenant,
    kind: &'static str,
    measurements: Vec<PastMeasurement>,
    first_id: u64,
    now_ms: i64,
) -> Result<(), ApiError> {
    let mut queue = Queue::with_capacity(measurements.len());
    for (id, new) in (first_id..).zip(measurements) {
        queue.push_back((Position { time_ms: new.time_ms, id: new.replaces.unwrap_or(id) }, new));
    }
    queue.make_contiguous().sort_unstable_by_key(|(position, new)| (new.source, *position));
    while !queue.is_empty() {
        let tenant = tenant.clone();
        let gather = move |snapshot: &Snapshot| Ok((BackfillStep::gather(snapshot, tenant, kind, &mut queue)?, queue));
        let step;
        (step, queue) = lock.history.reads.read_step(gather).await?;
        // Encode after the read, because a snapshot keeps the write-ahead log from restarting.
        let encoded = tokio::task::spawn_blocking(move || step.into_statements(now_ms));
        let statements = encoded.await.map_err(|error| StoreError::Database(error.into()))??;
        lock.commit(Change { statements, is_urgent: true, ..Change::default() }).await?;
        fault_points::async_point("backfill-committed").await;
    }
    Ok(())
}

/// What one commit writes.
struct BackfillStep {
    tenant: Tenant,
    boundaries: Boundaries,
    drafts: Vec<Draft>,
    rewritten_bytes: usize,
    replaced_ids: Vec<u64>,
    /// The indexes of a draft and of a row in it, for the new measurements of each source and combination of series.
    added: BTreeMap<(u64, u64), Vec<(usize, usize)>>,
    /// A damaged chunk that a measurement falls into.
    damaged: Option<ChunkEntry>,
}

impl BackfillStep {
    /// Takes measurements from the front of the queue.
    fn gather(snapshot: &Snapshot, tenant: Tenant, kind: &str, queue: &mut Queue) -> Result<Self, StoreError> {
        let mut step = Self {
            boundaries: Boundaries::load(snapshot, tenant.as_str())?,
            tenant,
            drafts: Vec::new(),
            rewritten_bytes: 0,
            replaced_ids: Vec::new(),
            added: BTreeMap::new(),
            damaged: None,
        };
        while step.rewritten_bytes < MAX_STORED_BYTES
            && let Some(&(first, PastMeasurement { source, .. })) = queue.front()
        {
            let next = find_chunk(snapshot, source, NEXT_CHUNK, first)?;
            let containing = next.filter(|next| next.first <= first);
            match containing {
                Some(chunk) if step.start_from_chunk(snapshot, &chunk)? => {}
                Some(_) => return Ok(Self { damaged: containing, ..step }),
                None => step.start_in_gap(snapshot, source, first)?,
            }
            let belongs = |position: Position| match containing {
                Some(chunk) => position <= chunk.last,
                None => next.is_none_or(|next| position < next.first),
            };
            let count = queue.partition_point(|(position, new)| new.source == source && belongs(*position));
            step.add(kind, queue.drain(..count));
        }
        Ok(step)
    }

    /// Starts a draft with the measurements of a chunk. Returns false if that is damaged.
    fn start_from_chunk(&mut self, snapshot: &Snapshot, entry: &ChunkEntry) -> Result<bool, StoreError> {
        let Some(rows) = entry.open(snapshot)?.and_then(|chunk| entry.intact(chunk.rows())) else { return Ok(false) };
        let draft = Draft { source: entry.source, replaced_chunk: Some(entry.key), rows, ..Draft::default() };
        self.rewritten_bytes += draft.body_bytes();
        self.drafts.push(draft);
        Ok(true)
    }

    fn start_in_gap(&mut self, snapshot: &Snapshot, source: u64, first: Position) -> Result<(), StoreError> {
        if let Some(previous) = find_chunk(snapshot, source, PREVIOUS_CHUNK, first)?
            && can_extend(snapshot, &self.boundaries, &previous, first)?
        {
            // The snapshot still shows a chunk that the last draft replaces. That draft then continues.
            let is_started = self.drafts.last().is_some_and(|draft| draft.replaced_chunk == Some(previous.key));
            if is_started || self.start_from_chunk(snapshot, &previous)? {
                return Ok(());
            }
        }
        self.drafts.push(Draft { source, ..Draft::default() });
        Ok(())
    }

    /// Adds measurements to the last draft.
    fn add(&mut self, kind: &str, measurements: impl Iterator<Item = (Position, PastMeasurement)>) {
        let draft_index = self.drafts.len() - 1;
        let rows = &mut self.drafts[draft_index].rows;
        let sealed_count = rows.len();
        for (position, new) in measurements {
            let row = ChunkRow { position, kind: kind.into(), body: new.body };
            let find_sealed = |_| rows[..sealed_count].binary_search_by_key(&position, |row| row.position).ok();
            let sealed = new.replaces.and_then(find_sealed);
            self.added
                .entry((new.source, new.series_hash))
                .or_default()
                .push((draft_index, sealed.unwrap_or(rows.len())));
            self.replaced_ids.extend(new.replaces);
            match sealed {
                Some(index) => rows[index] = row,
                None => rows.push(row),
            }
        }
    }

    fn into_statements(self, now_ms: i64) -> Result<Vec<Statement>, ApiError> {
        if let Some(ChunkEntry { source, first, .. }) = self.damaged {
            let time = format_ms(first.time_ms);
            let message = format!("The history of id:{source} is damaged from {time}. Run `tidegate recover` first.");
            return Err(ApiError::new(StatusCode::CONFLICT, "history/Damaged", message));
        }
        let mut statements = self.series_statements();
        statements.extend(save_statements(&self.newest_measurements(now_ms)));
        // That includes superseded rows, from which a recovery would restore the old bodies.
        statements.push(table::delete_rows(&self.replaced_ids));
        for mut draft in self.drafts {
            let encoded = draft.encode(&self.boundaries);
            if let Some(rejected) = encoded.rejected.first() {
                let time = format_ms(rejected.time_ms);
                let message = format!("the measurement of id:{} at {time} is too large; leave it out", draft.source);
                return Err(ApiError::unprocessable(message));
            }
            statements.extend(draft.replaced_chunk.map(table::delete));
            for chunk in encoded.chunks {
                statements.push(table::insert(self.tenant.as_str(), draft.source, chunk));
            }
        }
        Ok(statements)
    }

    /// The new measurements whose numbers may be current.
    fn newest_measurements(&self, now_ms: i64) -> Vec<NumberSource> {
        let to_source = |(&(device, _), added): (&(u64, u64), &Vec<(usize, usize)>)| {
            let mut rows = added.iter().map(|&(draft, row)| &self.drafts[draft].rows[row]);
            let ChunkRow { position, body, .. } = rows.rfind(|row| row.position.time_ms <= now_ms + MAX_AHEAD_MS)?;
            let time_ms = position.time_ms;
            Some(NumberSource {
                device,
                position: *position,
                time_ms,
                arrival_ms: now_ms,
                is_on_time: is_on_time(time_ms, now_ms),
                body: body.clone().into(),
                is_doubtful: false,
            })
        };
        self.added.iter().filter_map(to_source).collect()
    }

    /// Adds the entries of `measurement_series` that are missing or stale.
    fn series_statements(&self) -> Vec<Statement> {
        let mut positions = BTreeMap::new();
        for (&(source, _), added) in &self.added {
            let (draft, row) = added[added.len() - 1];
            let row = &self.drafts[draft].rows[row];
            StoredReadings::Measurement(&row.body).for_each(|reading| {
                let key = (source, reading.name.fragment.to_owned(), reading.name.series.to_owned());
                positions.insert(key, row.position);
            });
        }
        let statements = positions.into_iter().map(|((source, fragment, name), position)| Statement {
            sql: "INSERT INTO measurement_series(source, fragment, name, measurement, time) VALUES (?, ?, ?, ?, ?)
                  ON CONFLICT DO UPDATE SET measurement = excluded.measurement, time = excluded.time
                  WHERE measurement < 0",
            values: vec![
                Value::Int(source.cast_signed()),
                Value::Text(fragment),
                Value::Text(name),
                Value::Int(position.id.cast_signed()),
                Value::Int(position.time_ms),
            ],
        });
        statements.collect()
    }
}

/// The space that measurements of one source would take in chunks.
#[must_use]
pub fn sealed_bytes(kind: &str, measurements: Vec<PastMeasurement>) -> usize {
    /// The other columns of a chunk, and its index entries.
    const CHUNK_OVERHEAD_BYTES: usize = 200;
    let mut draft = Draft::default();
    for (id, PastMeasurement { time_ms, body, .. }) in (1..).zip(measurements) {
        draft.rows.push(ChunkRow { position: Position { time_ms, id }, kind: kind.into(), body });
    }
    let chunks = draft.encode(&Boundaries(TimeZone::UTC)).chunks;
    chunks.into_iter().map(|chunk| CHUNK_OVERHEAD_BYTES + table::insert("", 0, chunk).bytes()).sum()
}
