//! Stores file contents (blobs) in the database in chunks, so that neither memory nor a commit ever holds a whole file.
//!
//! A blob starts without an owner and is attached in the commit that also updates the owning object. A background task
//! deletes blobs that have no owner and are not in use: aborted uploads (including those interrupted by a crash), and
//! deleted or replaced files.
//!
//! Because files are in the database, backups and store limits cover them. Each chunk has its own commit, so uploads do
//! not delay producers.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use sqlx::SqlitePool;
use tidegate_engine::writer::{WriteError, Writer};
use tidegate_server::http::problem::Problem;
use tidegate_server::http::request::{BodyLimit, too_large};
use tidegate_store::{Statement, Value};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio_util::sync::CancellationToken;

/// Each chunk is a separate commit, interleaved with those of producers. Writing this much takes less time than the
/// flush that every commit needs.
pub const CHUNK_BYTES: usize = 64 << 10;
/// Maximum number of concurrent uploads and downloads. Each holds one or two chunks in memory.
const MAX_TRANSFERS: usize = 256;
/// How long a transfer waits for a permit before it is rejected.
const PERMIT_TIMEOUT: Duration = Duration::from_secs(10);
/// Interval between two scans for blobs without an owner.
const CLEANUP_INTERVAL: Duration = Duration::from_secs(5);
/// Delay between two commits that delete chunks.
const DELETE_INTERVAL: Duration = Duration::from_millis(50);
const ORPHANS_PER_QUERY: u32 = 100;
const CHUNKS_PER_DELETE: i64 = 16;

/// The contents of all files.
pub struct BlobStore {
    store: SqlitePool,
    writer: Writer,
    /// The number of readers and writers of each blob.
    in_use: Mutex<HashMap<u64, usize>>,
    transfer_permits: Arc<Semaphore>,
    /// Ensures that a commit contains at most one chunk, however many uploads are running.
    write_lock: tokio::sync::Mutex<()>,
}

/// Keeps a blob from being deleted.
struct BlobLease {
    blobs: Arc<BlobStore>,
    id: u64,
    _permit: OwnedSemaphorePermit,
}

/// A blob that is being written.
pub struct BlobWriter {
    lease: BlobLease,
    /// Buffered bytes that are not stored yet.
    chunk: Vec<u8>,
    stored_chunks: i64,
    length: u64,
    max_bytes: usize,
}

/// A complete blob, open for reading.
pub struct BlobReader {
    lease: BlobLease,
    /// Size in bytes.
    pub length: u64,
}

impl BlobStore {
    /// Creates the store. Nothing is deleted until [`BlobStore::run_cleanup`] runs.
    #[must_use]
    pub fn new(store: SqlitePool, writer: Writer) -> Self {
        let transfer_permits = Arc::new(Semaphore::new(MAX_TRANSFERS));
        Self { store, writer, in_use: Mutex::default(), transfer_permits, write_lock: tokio::sync::Mutex::default() }
    }

    /// Starts a blob of at most `limit` bytes. `id` must not be the id of any object.
    pub async fn create(self: &Arc<Self>, id: u64, max_bytes: usize) -> Result<BlobWriter, Problem> {
        Ok(BlobWriter { lease: self.acquire(id).await?, chunk: Vec::new(), stored_chunks: 0, length: 0, max_bytes })
    }

    /// Whether the object has a blob.
    pub async fn exists(&self, owner: u64) -> sqlx::Result<bool> {
        Ok(self.find(owner).await?.is_some())
    }

    /// Opens the blob of an object, if it has one.
    pub async fn open(self: &Arc<Self>, owner: u64) -> Result<Option<BlobReader>, Problem> {
        while let Some(found @ (id, length)) = self.find(owner).await? {
            let lease = self.acquire(id.cast_unsigned()).await?;
            // The blob may have been replaced and deleted before we got the lease.
            if self.find(owner).await? == Some(found) {
                return Ok(Some(BlobReader { lease, length: length.cast_unsigned() }));
            }
        }
        Ok(None)
    }

    async fn find(&self, owner: u64) -> sqlx::Result<Option<(i64, i64)>> {
        let query = sqlx::query_as("SELECT id, length FROM binary WHERE owner = ?");
        query.bind(owner.cast_signed()).fetch_optional(&self.store).await
    }

    async fn acquire(self: &Arc<Self>, id: u64) -> Result<BlobLease, Problem> {
        let permit = tokio::time::timeout(PERMIT_TIMEOUT, self.transfer_permits.clone().acquire_owned()).await;
        let Ok(Ok(permit)) = permit else {
            return Err(Problem::unavailable("Too many file transfers are in progress."));
        };
        *self.in_use().entry(id).or_default() += 1;
        Ok(BlobLease { blobs: self.clone(), id, _permit: permit })
    }

    fn in_use(&self) -> MutexGuard<'_, HashMap<u64, usize>> {
        self.in_use.lock()
    }

    /// Periodically deletes blobs without an owner, until `stop` is cancelled.
    pub async fn run_cleanup(self: Arc<Self>, stop: CancellationToken) {
        loop {
            if let Some(Err(error)) = stop.run_until_cancelled(self.delete_orphans()).await {
                tracing::warn!(%error, cause = ?error, "failed to delete unused file contents, trying again later");
            }
            if stop.run_until_cancelled(tokio::time::sleep(CLEANUP_INTERVAL)).await.is_none() {
                return;
            }
        }
    }

    async fn delete_orphans(&self) -> anyhow::Result<()> {
        let mut after_id = 0;
        loop {
            let ids: Vec<i64> =
                sqlx::query_scalar("SELECT id FROM binary WHERE owner IS NULL AND id > ? ORDER BY id LIMIT ?")
                    .bind(after_id)
                    .bind(ORPHANS_PER_QUERY)
                    .fetch_all(&self.store)
                    .await?;
            let Some(last_id) = ids.last() else { return Ok(()) };
            after_id = *last_id;
            for id in ids {
                if !self.in_use().contains_key(&id.cast_unsigned()) {
                    self.delete(id).await?;
                }
            }
        }
    }

    /// Deletes an unused blob, last chunks first, unless it was attached to an owner before its lease ended.
    async fn delete(&self, id: i64) -> anyhow::Result<()> {
        let last_chunk_sql = "SELECT (SELECT max(number) FROM binary_piece WHERE binary = id) \
                              FROM binary WHERE id = ? AND owner IS NULL";
        while let Some(last_chunk) =
            sqlx::query_scalar::<_, Option<i64>>(last_chunk_sql).bind(id).fetch_optional(&self.store).await?
        {
            let Some(last_chunk) = last_chunk else {
                self.delete_rows("DELETE FROM binary WHERE id = ?", vec![Value::Int(id)]).await?;
                break;
            };
            let values = vec![Value::Int(id), Value::Int(last_chunk - CHUNKS_PER_DELETE)];
            self.delete_rows("DELETE FROM binary_piece WHERE binary = ? AND number > ?", values).await?;
            tokio::time::sleep(DELETE_INTERVAL).await;
        }
        Ok(())
    }

    async fn delete_rows(&self, sql: &'static str, values: Vec<Value>) -> Result<(), WriteError> {
        self.writer.delete_rows(vec![Statement { sql, values }]).await
    }
}

impl Drop for BlobLease {
    fn drop(&mut self) {
        let mut in_use = self.blobs.in_use();
        if let Some(lease_count) = in_use.get_mut(&self.id) {
            *lease_count -= 1;
            if *lease_count == 0 {
                in_use.remove(&self.id);
            }
        }
    }
}

impl BlobWriter {
    /// The number of bytes written so far.
    pub fn length(&self) -> u64 {
        self.length
    }

    /// Appends bytes. Returns once all complete chunks are on disk.
    pub async fn write(&mut self, mut data: &[u8]) -> Result<(), Problem> {
        self.length += data.len() as u64;
        if self.length > self.max_bytes as u64 {
            return Err(too_large(BodyLimit { bytes: self.max_bytes, setting: Some("limits.binary_bytes") }));
        }
        while !data.is_empty() {
            let (head, tail) = data.split_at(data.len().min(CHUNK_BYTES - self.chunk.len()));
            self.chunk.extend_from_slice(head);
            data = tail;
            if self.chunk.len() == CHUNK_BYTES {
                self.store_chunk().await?;
            }
        }
        Ok(())
    }

    async fn store_chunk(&mut self) -> Result<(), WriteError> {
        let mut statements = Vec::new();
        if self.stored_chunks == 0 {
            let values = vec![Value::Int(self.lease.id.cast_signed())];
            statements.push(Statement { sql: "INSERT INTO binary(id, length) VALUES (?, 0)", values });
        }
        statements.push(self.take_chunk());
        let blobs = &self.lease.blobs;
        let _guard = blobs.write_lock.lock().await;
        blobs.writer.commit_rows(statements).await
    }

    fn take_chunk(&mut self) -> Statement {
        let chunk = Bytes::from(std::mem::take(&mut self.chunk));
        let values = vec![Value::Int(self.lease.id.cast_signed()), Value::Int(self.stored_chunks), Value::Blob(chunk)];
        self.stored_chunks += 1;
        Statement { sql: "INSERT INTO binary_piece(binary, number, bytes) VALUES (?, ?, ?)", values }
    }

    /// Returns the statements that store the last chunk and attach the blob to `owner`, replacing any previous blob.
    /// The writer must not be dropped before they are committed.
    pub fn attach_to(&mut self, owner: u64) -> Vec<Statement> {
        let [id, owner, length] = [self.lease.id, owner, self.length].map(|number| Value::Int(number.cast_signed()));
        let mut statements = vec![
            Statement { sql: "UPDATE binary SET owner = NULL WHERE owner = ?", values: vec![owner.clone()] },
            Statement {
                sql: "INSERT INTO binary(id, owner, length) VALUES (?, ?, ?)
                      ON CONFLICT(id) DO UPDATE SET owner = excluded.owner, length = excluded.length",
                values: vec![id, owner, length],
            },
        ];
        if !self.chunk.is_empty() {
            statements.push(self.take_chunk());
        }
        statements
    }
}

/// Returns the statement that removes an object's blob.
pub fn detach_statement(owner: u64) -> Statement {
    Statement { sql: "DELETE FROM binary WHERE owner = ?", values: vec![Value::Int(owner.cast_signed())] }
}

/// Returns the statement that detaches an event's blob if the event no longer exists. Retention and bulk deletes do not
/// wait for uploads.
pub fn detach_if_event_deleted(event: u64) -> Statement {
    let sql = "UPDATE binary SET owner = NULL WHERE owner = ?1 AND NOT EXISTS (SELECT 1 FROM event WHERE id = ?1)";
    Statement { sql, values: vec![Value::Int(event.cast_signed())] }
}

impl BlobReader {
    /// A unique id that is never reused.
    pub fn id(&self) -> u64 {
        self.lease.id
    }

    /// Reads from `offset` to the end of its chunk.
    pub async fn read(&self, offset: u64) -> sqlx::Result<Bytes> {
        let chunk: Vec<u8> = sqlx::query_scalar("SELECT bytes FROM binary_piece WHERE binary = ? AND number = ?")
            .bind(self.lease.id.cast_signed())
            .bind((offset / CHUNK_BYTES as u64).cast_signed())
            .fetch_one(&self.lease.blobs.store)
            .await?;
        let mut chunk = Bytes::from(chunk);
        let skip = usize::try_from(offset % CHUNK_BYTES as u64).unwrap_or_default().min(chunk.len());
        Ok(chunk.split_off(skip))
    }
}
