//! Recognizes a gateway's own records when they come back from Kafka.
//!
//! Each opening of a stream is a *run* with a random id. A record in Kafka carries that id and its `seq`. An id per
//! gateway would not do: a copied or restored data directory assigns the same `seq` to different records.

use std::collections::{BTreeMap, HashMap};
use std::ops::Range;
use std::sync::Arc;

use futures_util::TryStreamExt as _;
use tidegate_base::random::random;
use tidegate_engine::writer::BackgroundJobError;
use tidegate_store::{Statement, Value};

use super::PartitionId;
use super::spool::{self, RecordId, SpooledRecord};
use super::versions::{Version, Versions};
use crate::log::sqlite::{OFFSET_BITS, SharedLogState};

/// The number of runs that are remembered for each stream.
const MAX_RUNS: i64 = 10_000;
/// Latest values per spool row, when a stream is switched to Kafka.
const VALUES_PER_ROW: usize = 256;

pub(super) struct Runs {
    current: u64,
    /// The `seq` range of each run whose records are in this log.
    ranges: HashMap<u64, Range<i64>>,
}

impl Runs {
    /// Starts a new run. Latest values that were set without Kafka are spooled in the same commit.
    pub(super) async fn begin(
        shared: &Arc<SharedLogState>,
        stream: i64,
        versions: &mut Versions,
    ) -> Result<Self, BackgroundJobError> {
        let earlier: Vec<(i64, Option<i64>, i64)> =
            sqlx::query_as("SELECT first_seq, run, started FROM kafka_run WHERE stream = ? ORDER BY first_seq")
                .bind(stream)
                .fetch_all(&shared.store)
                .await?;
        let current = u64::from_le_bytes(random());
        let first_seq = shared.reserve_seqs(1);
        let mut statements = match earlier.last() {
            None => spool_latest_values(shared, stream, current, i64::MIN, versions).await?,
            Some((_, None, started_ms)) => spool_latest_values(shared, stream, current, *started_ms, versions).await?,
            Some(_) => Vec::new(),
        };
        statements.extend(run_statements(shared, stream, first_seq, Value::Int(current.cast_signed())));
        shared.writer.commit_bookkeeping(statements).await?;
        let ends = earlier.iter().skip(1).map(|(start, ..)| *start).chain([first_seq]);
        let ranges = earlier.iter().zip(ends);
        let ranges = ranges.filter_map(|((start, run, _), end)| Some(((*run)?.cast_unsigned(), *start..end)));
        Ok(Self { current, ranges: ranges.chain([(current, first_seq..i64::MAX)]).collect() })
    }

    /// Ends the last run, if the stream was backed by Kafka until now.
    pub(super) async fn suspend(shared: &SharedLogState, stream: i64) -> Result<(), BackgroundJobError> {
        let sql = "SELECT run FROM kafka_run WHERE stream = ? ORDER BY first_seq DESC LIMIT 1";
        let last: Option<Option<i64>> = sqlx::query_scalar(sql).bind(stream).fetch_optional(&shared.store).await?;
        if last.flatten().is_none() {
            return Ok(());
        }
        let sql = "SELECT name, (SELECT ifnull(sum(length(records)), 0) FROM kafka_spool WHERE stream = ?1)
                   FROM stream WHERE id = ?1";
        let (name, spool_bytes): (String, i64) = sqlx::query_as(sql).bind(stream).fetch_one(&shared.store).await?;
        if spool_bytes > 0 {
            tracing::warn!(
                stream = name,
                spool_bytes,
                "Kafka is no longer configured; the spooled records are sent if kafka.bootstrap_servers is set again"
            );
        }
        let statements = run_statements(shared, stream, shared.reserve_seqs(1), Value::Null);
        Ok(shared.writer.commit_bookkeeping(statements.into()).await?)
    }

    pub(super) fn current(&self) -> u64 {
        self.current
    }

    /// After a restore from a backup, this excludes the records that a run wrote after the backup was taken.
    pub(super) fn contains(&self, id: RecordId) -> bool {
        self.ranges.get(&id.run).is_some_and(|range| range.contains(&id.seq))
    }
}

fn run_statements(shared: &SharedLogState, stream: i64, first_seq: i64, run: Value) -> [Statement; 3] {
    [
        Statement {
            sql: "INSERT OR REPLACE INTO kafka_run(stream, first_seq, run, started) VALUES (?, ?, ?, ?)",
            values: vec![Value::Int(stream), Value::Int(first_seq), run, Value::Int(shared.clock.now_ms())],
        },
        Statement {
            sql: "DELETE FROM kafka_run WHERE rowid IN
                  (SELECT rowid FROM kafka_run WHERE stream = ? ORDER BY first_seq DESC LIMIT -1 OFFSET ?)",
            values: vec![Value::Int(stream), Value::Int(MAX_RUNS)],
        },
        // No record in the log has the reserved numbers, so a restart would assign them again.
        Statement {
            sql: "UPDATE meta SET v = max(v, ?) WHERE k = 'record_seq'",
            values: vec![Value::Int(shared.reserve_seqs(0))],
        },
    ]
}

/// Returns the statements that spool the latest values that were set at or after `since_ms`.
async fn spool_latest_values(
    shared: &Arc<SharedLogState>,
    stream: i64,
    run: u64,
    since_ms: i64,
    versions: &mut Versions,
) -> Result<Vec<Statement>, BackgroundJobError> {
    shared.checkpoint().await?;
    let mut rows = sqlx::query_as::<_, (String, u32, String, Vec<u8>, Vec<u8>)>(
        "SELECT origin, number, topic, key, data
         FROM stream_latest AS latest JOIN stream_partition AS partition ON partition.id = record >> ?
         WHERE latest.stream = ? AND time >= ? ORDER BY record",
    )
    .bind(OFFSET_BITS)
    .bind(stream)
    .bind(since_ms)
    .fetch(&shared.store);
    let mut by_partition: BTreeMap<PartitionId, Vec<SpooledRecord>> = BTreeMap::new();
    // Use the current time. With their original timestamps, Kafka's retention could delete old values at once.
    let time_ms = shared.clock.now_ms();
    while let Some((origin, number, topic, key, data)) = rows.try_next().await? {
        let (partition, seq): (PartitionId, _) = ((origin.into(), number), shared.reserve_seqs(1));
        let version = Version { time_ms, partition: partition.clone(), local_seq: seq, is_deletion: false };
        versions.set(&topic, version, &mut Vec::new());
        let record = SpooledRecord { run, seq, time_ms, key: key.into(), data: data.into() };
        by_partition.entry(partition).or_default().push(record);
    }
    let rows = by_partition.iter().flat_map(|(partition, records)| {
        records.chunks(VALUES_PER_ROW).map(|records| spool::insert_row(stream, partition, records.to_vec()).0)
    });
    Ok(rows.collect())
}
