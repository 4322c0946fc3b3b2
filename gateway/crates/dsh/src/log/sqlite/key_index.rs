//! The key index: a signature of each record's key (`key_signature.rs`), in blocks that follow the log.
//!
//! An index that is sorted by key would change a page for each key in each commit. This one only grows at the end of a
//! partition, by 8 bytes for each record, and a background task writes it, so commits of records do not touch it.
//!
//! Invariants:
//! - A block has the id of its last record, and a signature for each id up to that one; gaps hold [`NO_KEY`].
//! - A partition has no unindexed record before the end of its last block.
//! - A block is deleted in the same commit as its last record.
//!
//! A search computes the signatures of the records after the last block from the log. So its result does not depend on
//! the progress of indexing: after an upgrade, a crash or a recovery it is only slower until the task has caught up.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use sqlx::Row as _;
use tidegate_engine::writer::{BackgroundJobError, Change, WriteError};
use tidegate_store::{Statement, StoreError, Value};
use tokio_util::sync::CancellationToken;

use super::{OFFSET_BITS, SharedLogState, record_id};
use crate::log::envelope::decode_key_only;
use crate::log::key_signature::{KeyPattern, NO_KEY, signature};

/// A search reads up to this many unindexed records of each partition from the log.
const IDS_PER_BLOCK: i64 = 1024;
/// Blocks written per commit, and read per search step.
const BLOCKS_PER_BATCH: usize = 32;
/// Longer key envelopes are read one by one, so that reading a block takes bounded memory.
const MAX_INLINE_KEY_BYTES: usize = 2048;
const SIGNATURE_BYTES: usize = size_of::<u64>();
/// Interval between two checks for new records.
const INDEX_INTERVAL: Duration = Duration::from_secs(2);

struct SignatureBlock {
    last_id: i64,
    /// Little-endian.
    signatures: Vec<u8>,
}

impl SignatureBlock {
    fn first_id(&self) -> i64 {
        self.last_id + 1 - (self.signatures.len() / SIGNATURE_BYTES) as i64
    }
}

/// Indexes new records for as long as the gateway runs. After a failure it does not retry until more records arrive,
/// because a full or damaged store would fail again.
pub(super) async fn run(shared: Arc<SharedLogState>, stop: CancellationToken) {
    while stop.run_until_cancelled(tokio::time::sleep(INDEX_INTERVAL)).await.is_some() {
        if !shared.has_new_records.swap(false, Ordering::AcqRel) {
            continue;
        }
        match stop.run_until_cancelled(shared.index_new_records()).await {
            None | Some(Ok(()) | Err(BackgroundJobError::Write(WriteError::StoreFull | WriteError::Stopping))) => {}
            Some(Err(error)) => {
                tracing::warn!(%error, cause = ?error, "failed to index stream record keys");
            }
        }
    }
}

impl SharedLogState {
    /// Adds all blocks that are complete.
    pub(super) async fn index_new_records(&self) -> Result<(), BackgroundJobError> {
        while self.index_batch().await? == BLOCKS_PER_BATCH {}
        Ok(())
    }

    /// Returns the number of blocks added.
    async fn index_batch(&self) -> Result<usize, BackgroundJobError> {
        let _delete_guard = self.delete_lock.lock().await;
        // The first and the last unindexed record of each partition that has enough of them for a block.
        let unindexed = sqlx::query_as(
            "SELECT first, last FROM (
               SELECT (SELECT min(id) FROM stream_record WHERE id < high
                       AND id >= ifnull((SELECT max(id) + 1 FROM stream_key_index \
                                         WHERE id >= low AND id < high), low)) AS first,
                      (SELECT max(id) FROM stream_record WHERE id >= low AND id < high) AS last
               FROM (SELECT id << ?1 AS low, (id + 1) << ?1 AS high FROM stream_partition
                     WHERE stream IN (SELECT id FROM stream WHERE name IS NOT NULL)))
             WHERE last - first + 1 >= ?2",
        );
        let unindexed: Vec<(i64, i64)> = unindexed.bind(OFFSET_BITS).bind(IDS_PER_BLOCK).fetch_all(&self.store).await?;
        let mut statements = Vec::new();
        for (mut next_id, last_id) in unindexed {
            let end = record_id((last_id >> OFFSET_BITS) + 1, 0);
            while statements.len() < BLOCKS_PER_BATCH && last_id - next_id + 1 >= IDS_PER_BLOCK {
                let Some(block) = self.compute_block(next_id..end).await? else { break };
                next_id = block.last_id + 1;
                statements.push(Statement {
                    sql: "INSERT INTO stream_key_index(id, signatures) VALUES (?, ?)",
                    values: vec![Value::Int(block.last_id), Value::Blob(block.signatures.into())],
                });
            }
        }
        let blocks = statements.len();
        if blocks > 0 {
            self.writer.commit(Change { statements, only_appends: true, ..Change::default() }).await?;
        }
        Ok(blocks)
    }

    /// Searches the start of a range of ids in one partition. Returns up to `max` ids of records that may match, and
    /// the last id that was searched; `None` if the range has no records.
    pub(super) async fn find_candidates(
        &self,
        ids: Range<i64>,
        pattern: KeyPattern,
        max: usize,
    ) -> Result<Option<(Vec<i64>, i64)>, StoreError> {
        let stored =
            sqlx::query_as("SELECT id, signatures FROM stream_key_index WHERE id >= ? AND id < ? ORDER BY id LIMIT ?");
        let stored = stored.bind(ids.start).bind(ids.end).bind(BLOCKS_PER_BATCH as i64).fetch_all(&self.store).await?;
        let mut blocks: Vec<_> =
            stored.into_iter().map(|(last_id, signatures)| SignatureBlock { last_id, signatures }).collect();
        if blocks.is_empty() {
            blocks.extend(self.compute_block(ids.clone()).await?);
        }
        let mut candidates = Vec::new();
        for block in &blocks {
            for (id, signature) in (block.first_id()..).zip(block.signatures.as_chunks().0) {
                if pattern.may_match(u64::from_le_bytes(*signature)) && id >= ids.start {
                    candidates.push(id);
                    if candidates.len() == max {
                        return Ok(Some((candidates, id)));
                    }
                }
            }
        }
        Ok(blocks.last().map(|block| (candidates, block.last_id)))
    }

    /// Computes the block that begins with the first record in a range of ids; `None` if there is no record.
    async fn compute_block(&self, ids: Range<i64>) -> Result<Option<SignatureBlock>, StoreError> {
        // Fetch all keys in one row, because a row per key would cost more than writing the records did.
        let row = sqlx::query(
            "SELECT first, group_concat(id - first), group_concat(length(key)),
                    unhex(group_concat(iif(length(key) > ?4, '', hex(key)), ''))
             FROM (SELECT min(id) AS first FROM stream_record WHERE id >= ?1 AND id < ?2)
             CROSS JOIN stream_record ON id >= first AND id < min(first + ?3, ?2)",
        );
        let row = row.bind(ids.start).bind(ids.end).bind(IDS_PER_BLOCK).bind(MAX_INLINE_KEY_BYTES as i64);
        let row = row.fetch_one(&self.store).await?;
        let (Some(first), Some(positions), Some(lengths)) =
            (row.try_get::<Option<i64>, _>(0)?, row.try_get::<Option<&str>, _>(1)?, row.try_get::<Option<&str>, _>(2)?)
        else {
            return Ok(None);
        };
        let mut short_keys = row.try_get::<Option<&[u8]>, _>(3)?.unwrap_or_default();
        let envelope_signature = |envelope: &[u8]| decode_key_only(envelope).map_or(NO_KEY, |key| signature(&key));
        let mut signatures = vec![NO_KEY; IDS_PER_BLOCK as usize];
        let mut count = 0;
        for (position, length) in parse_numbers(positions).into_iter().zip(parse_numbers(lengths)) {
            let key_signature = if length > MAX_INLINE_KEY_BYTES {
                let key =
                    sqlx::query_scalar("SELECT key FROM stream_record WHERE id = ?").bind(first + position as i64);
                key.fetch_optional(&self.store).await?.map(|key: Vec<u8>| envelope_signature(&key))
            } else {
                short_keys.split_off(..length).map(envelope_signature)
            };
            // Only a damaged table returns an id outside of the range.
            if let Some(signature) = signatures.get_mut(position) {
                *signature = key_signature.unwrap_or(NO_KEY);
                count = count.max(position + 1);
            }
        }
        let signatures = signatures[..count].iter().flat_map(|signature| signature.to_le_bytes()).collect();
        Ok((count > 0).then(|| SignatureBlock { last_id: first + count as i64 - 1, signatures }))
    }
}

fn parse_numbers(list: &str) -> Vec<usize> {
    list.split(',').map(|number| number.parse().unwrap_or(usize::MAX)).collect()
}
