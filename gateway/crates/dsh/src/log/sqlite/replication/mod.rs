//! The local half of a stream that is backed by Kafka. [`crate::kafka`] is the half that talks to the cluster.
//!
//! The log stays the only source for subscribers and readers. Local records are also copied to the spool, and records
//! of other writers are imported into the log.
//!
//! A *run* is one opening of a stream. An *echo* is a local record that is read back from Kafka. A *receipt* is the
//! future that a publisher awaits before it acknowledges a record.
//!
//! # Stored format
//!
//! | table | one row per | contents |
//! |---|---|---|
//! | `kafka_run` | opening of a stream | the id that marks the run's records in Kafka (`runs.rs`) |
//! | `kafka_spool` | partition and commit | local records that Kafka may not have yet (`spool.rs`) |
//! | `kafka_position` | Kafka partition | progress, encoded by [`crate::kafka`] |
//! | `kafka_deletion` | deleted key | when its latest value was deleted (`versions.rs`) |
//! | `stream_superseded` | record | an imported record that lost against the latest value, until the next checkpoint |
//!
//! # Invariants
//!
//! - A local record and its spool row are one commit. An imported record never gets a spool row.
//! - Imported records and the position after them are one commit, so each is imported exactly once.
//! - Conflicts between latest values are decided in commit order, and the decision is stored with the record.

mod import;
mod runs;
mod spool;
mod versions;

use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::TryStreamExt as _;
use parking_lot::Mutex;
use tidegate_engine::writer::{BackgroundJobError, WriteError};
use tidegate_store::{Statement, StoreError, Value};

pub(crate) use self::import::ImportedRecord;
use self::runs::Runs;
use self::spool::Spool;
pub(crate) use self::spool::{PartitionSpool, RecordId, SpooledRecord};
use self::versions::Version;
pub(super) use self::versions::Versions;
use super::{QueuedRecord, RecordSource, SharedLogState, SqliteLog, StreamLog, changes_latest};
use crate::log::{RecordAppendError, RecordEntry};

/// An origin and a partition number.
pub(crate) type PartitionId = (Arc<str>, u32);

/// The settings that apply to the logs of all streams when Kafka is configured.
#[derive(Clone, Copy, Debug)]
pub struct ReplicationOptions {
    /// `kafka.spool_bytes`
    pub(crate) max_spool_bytes: usize,
    /// Whether a receipt waits until Kafka has the record.
    pub(crate) waits_for_cluster: bool,
    /// `kafka.timeout_seconds`
    pub(crate) timeout: Duration,
}

/// The Kafka-related state of one stream's log.
pub(super) struct Replication {
    runs: Runs,
    pub(super) spool: Spool,
    versions: Mutex<Versions>,
}

impl Replication {
    /// Starts a new run of a stream. `versions` must hold the deletions and the latest values.
    pub(super) async fn open(
        shared: &Arc<SharedLogState>,
        stream: i64,
        options: ReplicationOptions,
        mut versions: Versions,
    ) -> Result<Self, BackgroundJobError> {
        let runs = Runs::begin(shared, stream, &mut versions).await?;
        let spool = Spool::load(&shared.store, stream, options, |partition, record| {
            if let Ok(decoded) = RecordEntry::decode(&partition.0, record.envelopes()).decoded {
                versions.mark_local(&decoded.key, partition, record.time_ms, record.seq);
            }
        })
        .await?;
        Ok(Self { runs, spool, versions: versions.into() })
    }

    /// Records that a stream was opened without Kafka.
    pub(super) async fn suspend(shared: &SharedLogState, stream: i64) -> Result<(), BackgroundJobError> {
        Runs::suspend(shared, stream).await
    }

    /// Decides which of a stream's records change latest values, and adds the statements that belong in their commit.
    /// Returns the size of the new spool rows.
    pub(super) fn prepare_commit(&self, records: &mut [QueuedRecord], statements: &mut Vec<Statement>) -> usize {
        let mut versions = self.versions.lock();
        for record in records.iter_mut().filter(|record| record.log.keeps_latest && !record.is_superseded) {
            let Some(publication) = record.publication.as_deref_mut().filter(|change| changes_latest(change)) else {
                continue;
            };
            let mut version = Version {
                time_ms: record.time_ms,
                partition: (record.partition.origin.clone(), record.partition.number),
                local_seq: 0,
                is_deletion: publication.payload.is_none(),
            };
            match record.source {
                RecordSource::Local => {
                    version.local_seq = record.seq;
                    version.time_ms = versions.winning_time(&publication.key, &version);
                    (record.time_ms, publication.time_ms) = (version.time_ms, version.time_ms);
                }
                RecordSource::Imported { echoed_seq, .. } => {
                    record.is_superseded = !versions.is_replaced_by(&publication.key, &version, echoed_seq);
                }
            }
            if !record.is_superseded {
                versions.set(&publication.key, version, statements);
            }
        }
        drop(versions);
        statements.extend(records.iter().filter(|record| record.is_superseded).map(|record| Statement {
            sql: "INSERT OR IGNORE INTO stream_superseded(id) VALUES (?)",
            values: vec![Value::Int(record.partition.id(record.offset))],
        }));
        self.spool.add_rows(self.runs.current(), records, statements)
    }

    /// Undoes [`Self::prepare_commit`] for a record whose commit has failed.
    pub(super) fn abort(&self, record: &QueuedRecord) {
        // A local version would wait for an echo that never comes. An imported record is simply decided again.
        if let (RecordSource::Local, Some(publication)) = (record.source, &record.publication) {
            self.versions.lock().forget_local(&publication.key, record.seq);
        }
    }
}

/// Gives the Kafka client access to one stream's log and spool.
#[derive(Clone)]
pub(crate) struct Replica {
    log: Arc<StreamLog>,
    state: Arc<Replication>,
}

impl SqliteLog {
    /// Returns `None` unless Kafka is configured.
    #[must_use]
    pub(crate) fn replica(&self) -> Option<Replica> {
        Some(Replica { log: self.0.clone(), state: self.0.replication.clone()? })
    }
}

impl Replica {
    /// Whether a record from Kafka was spooled by this log, and so must not be imported.
    #[must_use]
    pub(crate) fn is_local(&self, id: RecordId) -> bool {
        self.state.runs.contains(id)
    }

    /// Whether `run` is the run that began when the stream was last opened.
    #[must_use]
    pub(crate) fn is_current_run(&self, run: u64) -> bool {
        self.state.runs.current() == run
    }

    /// Returns the spool of a partition.
    #[must_use]
    pub(crate) fn partition_spool(&self, partition: &PartitionId) -> Arc<PartitionSpool> {
        self.state.spool.partition(partition)
    }

    /// The origins that have written to the spool.
    #[must_use]
    pub(crate) fn spooled_origins(&self) -> Vec<Arc<str>> {
        self.state.spool.origins()
    }

    /// Resolves when [`Self::spooled_origins`] may have grown. Supports only one caller.
    pub(crate) async fn origin_added(&self) {
        self.state.spool.origin_added.notified().await;
    }

    /// The number of records that Kafka does not have yet, and the size of the spool.
    #[must_use]
    pub(crate) fn spool_usage(&self) -> (u64, usize) {
        self.state.spool.usage()
    }

    /// Whether the spool should drop sent records without waiting for their echo.
    #[must_use]
    pub(crate) fn is_spool_half_full(&self) -> bool {
        self.state.spool.is_half_full()
    }

    /// Makes the log refuse an origin's records above this size.
    pub(crate) fn set_max_record_bytes(&self, origin: &Arc<str>, max_bytes: usize) {
        self.state.spool.set_max_record_bytes(origin, max_bytes);
    }

    /// Notes that Kafka has refused a record or batch for its size.
    pub(crate) fn note_size_refusal(&self) {
        self.state.spool.note_size_refusal();
    }

    /// Whether the log or Kafka has refused a record for its size since the last call. The known size limits of the
    /// topics may then be out of date.
    #[must_use]
    pub(crate) fn take_size_refusal(&self) -> bool {
        self.state.spool.take_size_refusal()
    }

    /// Fails the receipts that have waited too long for Kafka.
    pub(crate) fn expire_receipts(&self) {
        self.state.spool.fail_receipts(Some(tokio::time::Instant::now()), &RecordAppendError::Unconfirmed);
    }

    /// Reads about `max_bytes` of a partition's spooled records from the start of `seqs`.
    ///
    /// # Errors
    /// Fails if the database cannot be read.
    pub(crate) async fn read_spool(
        &self,
        (origin, number): &PartitionId,
        seqs: RangeInclusive<i64>,
        max_bytes: usize,
    ) -> Result<Vec<SpooledRecord>, StoreError> {
        let sql = "SELECT records FROM kafka_spool WHERE stream = ? AND origin = ? AND number = ? AND seq >= ?
                   ORDER BY seq LIMIT 1000";
        let query = sqlx::query_scalar::<_, Vec<u8>>(sql).bind(self.log.row).bind(&**origin).bind(number);
        let mut rows = query.bind(*seqs.start()).fetch(&self.log.shared.store);
        let (mut records, mut bytes) = (Vec::new(), 0);
        while bytes < max_bytes
            && let Some(row) = rows.try_next().await?
        {
            bytes += row.len();
            records.extend(spool::decode_row(row).into_iter().filter(|record| seqs.contains(&record.seq)));
        }
        Ok(records)
    }

    /// Appends one or more records from Kafka and stores the position after them, in one commit. Returns how many
    /// retained values were not kept because of `dsh.latest_bytes`.
    ///
    /// # Errors
    /// Fails if the commit fails, in which case nothing is stored.
    pub(crate) async fn import(
        &self,
        partition: &PartitionId,
        records: Vec<ImportedRecord>,
        position: Bytes,
    ) -> Result<u64, RecordAppendError> {
        self.log.import(partition, records, self.position_statement(partition, position)).await
    }

    /// Returns the position that was last stored for a partition.
    ///
    /// # Errors
    /// Fails if the database cannot be read.
    pub(crate) async fn load_position(&self, (origin, number): &PartitionId) -> Result<Option<Vec<u8>>, StoreError> {
        let sql = "SELECT position FROM kafka_position WHERE stream = ? AND origin = ? AND number = ?";
        let query = sqlx::query_scalar(sql).bind(self.log.row).bind(&**origin).bind(number);
        Ok(query.fetch_optional(&self.log.shared.store).await?)
    }

    /// Stores a partition's position, and deletes its spooled records up to `released_seq`.
    ///
    /// # Errors
    /// Fails if the database cannot be read or written.
    pub(crate) async fn save_position(
        &self,
        partition: &PartitionId,
        position: Bytes,
        released_seq: i64,
    ) -> Result<(), BackgroundJobError> {
        let ((origin, number), shared) = (partition, &self.log.shared);
        let sql = "SELECT ifnull(sum(length(records)), 0) FROM kafka_spool
                   WHERE stream = ? AND origin = ? AND number = ? AND seq <= ?";
        let query = sqlx::query_scalar(sql).bind(self.log.row).bind(&**origin).bind(number).bind(released_seq);
        let freed_bytes: i64 = query.fetch_one(&shared.store).await?;
        let delete = Statement {
            sql: "DELETE FROM kafka_spool WHERE stream = ? AND origin = ? AND number = ? AND seq <= ?",
            values: partition_values(self.log.row, partition, Value::Int(released_seq)),
        };
        if self.log.is_closed() {
            return Err(WriteError::Stopping.into());
        }
        shared.writer.delete_rows(vec![self.position_statement(partition, position), delete]).await?;
        self.state.spool.release(freed_bytes as usize);
        Ok(())
    }

    fn position_statement(&self, partition: &PartitionId, position: Bytes) -> Statement {
        Statement {
            sql: "INSERT INTO kafka_position(stream, origin, number, position) VALUES (?, ?, ?, ?)
                  ON CONFLICT DO UPDATE SET position = excluded.position",
            values: partition_values(self.log.row, partition, Value::Blob(position)),
        }
    }
}

fn partition_values(stream: i64, (origin, number): &PartitionId, last: Value) -> Vec<Value> {
    vec![Value::Int(stream), Value::Text(origin.to_string()), Value::Int((*number).into()), last]
}
