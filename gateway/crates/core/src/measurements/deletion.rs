//! Deletes measurements for the APIs, from rows and from chunks.
//!
//! Each commit is made under the history's lock. Otherwise sealing could write a chunk with a row that it read before
//! the deletion.

use rusqlite::OptionalExtension as _;
use tidegate_base::message::Tenant;
use tidegate_engine::writer::{Change, WriteError};
use tidegate_store::chunk::{Chunk, Position};
use tidegate_store::{Snapshot, Statement, StoreError};

use super::measurement::Measurement;
use super::storage;
use crate::App;
use crate::current_values::DeletedNumbers;
use crate::device_data::deletion::{DeletableObject, ROWS_PER_DELETE, deletion_request};
use crate::device_data::filter::ObjectFilter;
use crate::device_data::object_kind::DeviceObject as _;
use crate::devices::site_deletions::{DeletedKind, SiteDeletion};
use crate::error::ApiError;
use crate::history::chunk_cursor::{ChunkCursor, ChunkEntry};
use crate::history::removal::RemovalScope;
use crate::history::selection::Selection;
use crate::history::{lookup, rows};
use crate::processing_mode::ProcessingOptions;

pub(crate) const CHUNKS_PER_DELETE: usize = 16;
/// How many sources and summaries a step examines, which limits how long it holds the lock.
const MAX_EXAMINED_PER_STEP: usize = 256;

impl DeletableObject for Measurement {
    async fn delete_one(app: &App, tenant: &Tenant, mode: ProcessingOptions, id: u64) -> Result<(), ApiError> {
        if !mode.stores() {
            return delete_by_id(app, tenant, mode, id).await;
        }
        let found = storage::find(app, tenant.as_str(), id).await?;
        let (source, _) = found.ok_or_else(|| Self::KIND.not_found(Some(id)))?;
        let observer = app.observer().ok_or(WriteError::Stopping)?;
        let deletion = delete_by_id(app, tenant, mode, id);
        observer.observe_deletion(tenant, Some(source), Box::pin(deletion)).await
    }

    async fn delete_matching(
        app: &App,
        tenant: &Tenant,
        mode: ProcessingOptions,
        filter: ObjectFilter,
    ) -> Result<(), ApiError> {
        let before_id = app.ids.allocate(1, &app.writer).await?;
        if !mode.stores() {
            return Ok(());
        }
        let selection = Selection { newest_first: false, ..Selection::from_filter(tenant.as_str(), &filter) };
        let times = selection.first.time_ms..=selection.last.time_ms;
        SiteDeletion { device: filter.source, kind: DeletedKind::Values, times }.record(app, tenant).await?;
        let observer = app.observer().ok_or(WriteError::Stopping)?;
        let deletion = async move {
            // Measurements only move from rows to chunks, so this order misses none that are sealed in the meantime.
            delete_rows(app, tenant, selection.clone(), before_id).await?;
            delete_sealed(app, tenant, selection.clone(), before_id).await?;
            forget_expired(app, tenant, &selection, before_id).await
        };
        let result = observer.observe_deletion(tenant, filter.source, Box::pin(deletion)).await;
        app.current_values.note_change(tenant, filter.source);
        result
    }
}

async fn delete_by_id(app: &App, tenant: &Tenant, mode: ProcessingOptions, id: u64) -> Result<(), ApiError> {
    let _object_lock = app.object_locks.lock(id).await;
    // Another request may have deleted the measurement before the lock.
    let found = storage::find(app, tenant.as_str(), id).await?;
    let (source, row) = found.ok_or_else(|| Measurement::KIND.not_found(Some(id)))?;
    let mut request = deletion_request(Measurement::KIND, tenant, &mode, (id, source, Some(&row.kind)));
    let position = row.position;
    let find_chunk = move |snapshot: &Snapshot| lookup::chunk_at(snapshot, source, position);
    let shared_lock;
    let lock;
    if mode.stores() {
        // The shared lock lets concurrent deletions of rows go into one commit.
        shared_lock = app.history.lock_shared().await;
        if app.long_reads.read_step(find_chunk).await?.is_some() {
            drop(shared_lock);
            lock = app.history.lock_for_request().await;
            // The chunk may have been rewritten between the two locks.
            if let Some(chunk) = app.long_reads.read_step(find_chunk).await? {
                let removed = lock.remove_from_chunk(chunk.key, RemovalScope::Ids(vec![id])).await?;
                request.change.statements.extend(removed.statements);
            }
        }
        request.change.statements.push(doubt(app, tenant, Some(source), (position, position), id + 1));
        let times = position.time_ms..=position.time_ms;
        let deletion = SiteDeletion { device: Some(source), kind: DeletedKind::Values, times };
        request.change.statements.extend(deletion.statement(app, tenant));
    }
    app.pipeline.submit(tenant, request).await?;
    app.current_values.note_change(tenant, Some(source));
    Ok(())
}

/// The statement that makes the previous numbers current, if a commit deletes the current ones between two positions.
fn doubt(
    app: &App,
    tenant: &Tenant,
    device: Option<u64>,
    (first, last): (Position, Position),
    before_id: u64,
) -> Statement {
    app.current_values.doubt(&app.inventory, &DeletedNumbers { tenant, device, name: None, first, last, before_id })
}

/// Deletes the current numbers that have outlasted their measurements. Those numbers have no type that a filter could
/// match.
async fn forget_expired(app: &App, tenant: &Tenant, selection: &Selection, before_id: u64) -> Result<(), ApiError> {
    if selection.kinds.is_empty() && selection.fragment.is_none() && selection.series.is_none() {
        let statement = doubt(app, tenant, selection.source, (selection.first, selection.last), before_id);
        app.writer.delete_rows(vec![statement]).await?;
    }
    Ok(())
}

async fn delete_rows(app: &App, tenant: &Tenant, mut remaining: Selection, before_id: u64) -> Result<(), ApiError> {
    loop {
        let step = remaining.clone();
        let limit = ROWS_PER_DELETE as usize;
        let positions = app.long_reads.read(move |snapshot| rows::row_positions(snapshot, &step, limit)).await?;
        let ids: Vec<u64> = positions.iter().map(|position| position.id).filter(|id| *id < before_id).collect();
        if !ids.is_empty() {
            let lock = app.history.lock_for_request().await;
            let range = (positions[0], positions[positions.len() - 1]);
            let statements =
                vec![Measurement::KIND.delete_statement(&ids), doubt(app, tenant, remaining.source, range, before_id)];
            lock.commit(Change::deleting_rows(statements)).await?;
        }
        let Some(last) = positions.get(limit - 1) else { return Ok(()) };
        remaining.resume_after(*last);
    }
}

async fn delete_sealed(app: &App, tenant: &Tenant, selection: Selection, before_id: u64) -> Result<(), ApiError> {
    let mut search = ChunkSearch::new(selection, before_id);
    while search.remaining.is_some() {
        let lock = app.history.lock_for_request().await;
        let chunks;
        (chunks, search) = app.long_reads.read_step(move |snapshot| Ok((search.step(snapshot)?, search))).await?;
        let mut statements = Vec::new();
        for (chunk, rows) in chunks {
            statements.extend(lock.remove_from_chunk(chunk.key, rows).await?.statements);
            let range = (chunk.first.max(search.selection.first), chunk.last.min(search.selection.last));
            statements.push(doubt(app, tenant, Some(chunk.source), range, before_id));
        }
        if !statements.is_empty() {
            lock.commit(Change::deleting_rows(statements)).await?;
        }
    }
    Ok(())
}

/// Finds the chunks that a deletion affects, one source after another. Chunks can be rewritten between two steps, and
/// only within one source does a position then still separate what is done from what is not.
struct ChunkSearch {
    selection: Selection,
    before_id: u64,
    /// What is left of the current source. `None` after the last source.
    remaining: Option<Selection>,
}

impl ChunkSearch {
    fn new(selection: Selection, before_id: u64) -> Self {
        let first_source = Selection { source: selection.source.or(Some(0)), ..selection.clone() };
        Self { selection, before_id, remaining: Some(first_source) }
    }

    /// Returns the next chunks, each with the rows to remove.
    fn step(&mut self, snapshot: &Snapshot) -> Result<Vec<(ChunkEntry, RemovalScope)>, StoreError> {
        let mut found = Vec::new();
        for _ in 0..MAX_EXAMINED_PER_STEP {
            let Some(remaining) = &mut self.remaining else { break };
            let Some(entry) = ChunkCursor::new(snapshot, remaining)?.next()? else {
                let finished = remaining.source;
                self.remaining = self.source_after(snapshot, finished)?;
                continue;
            };
            remaining.resume_after(entry.last);
            if let Some(rows) = self.rows_to_remove(snapshot, &entry)? {
                found.push((entry, rows));
            }
            if found.len() == CHUNKS_PER_DELETE {
                break;
            }
        }
        Ok(found)
    }

    /// The selection within the tenant's next source that has chunks.
    fn source_after(&self, snapshot: &Snapshot, finished: Option<u64>) -> Result<Option<Selection>, StoreError> {
        if self.selection.source.is_some() {
            return Ok(None);
        }
        // The tenant is not in the WHERE clause, so that a source of another tenant costs one seek and not a scan.
        let sql = "SELECT source, tenant = ? FROM measurement_chunk WHERE source > ? ORDER BY source LIMIT 1";
        let mut statement = snapshot.prepare_cached(sql)?;
        let mut previous = finished.map(u64::cast_signed);
        loop {
            snapshot.check_time()?;
            let parameters = (self.selection.tenant.as_deref(), previous);
            let next = statement.query_row(parameters, |row| <(i64, bool)>::try_from(row)).optional()?;
            let Some((source, is_own)) = next else { return Ok(None) };
            if is_own {
                return Ok(Some(Selection { source: Some(source.cast_unsigned()), ..self.selection.clone() }));
            }
            previous = Some(source);
        }
    }

    fn rows_to_remove(&self, snapshot: &Snapshot, entry: &ChunkEntry) -> Result<Option<RemovalScope>, StoreError> {
        let before_id = self.before_id;
        match entry.known_count(snapshot, &self.selection)? {
            Some(0) => return Ok(None),
            Some(count) if count == entry.count && entry.max_id < before_id => return Ok(Some(RemovalScope::All)),
            _ => {}
        }
        let selection = self.selection.clone();
        Ok(Some(RemovalScope::Rows(Box::new(move |chunk: &Chunk| {
            let mut is_removed = vec![false; chunk.count()];
            for (row, position) in selection.rows_of(chunk)? {
                is_removed[row] = position.id < before_id;
            }
            Ok(is_removed)
        }))))
    }
}
