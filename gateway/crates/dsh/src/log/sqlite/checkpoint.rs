//! The next checkpoint: changes that are in the log but not yet in `stream_partition` and `stream_latest`.
//!
//! Saving latest values in each commit would write a page per value. The list of unsaved values holds only record ids,
//! and a checkpoint copies each value from the log.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::sync::Arc;

use tidegate_base::fast_hash::FastHashMap;
use tidegate_store::{Statement, Value};

use super::{OFFSET_BITS, changes_latest, offset_of};
use crate::log::record::StreamPublication;

/// Limits on the number and size of the latest values saved in one commit.
const MAX_COMMIT_VALUES: usize = 500;
const MAX_COMMIT_BYTES: usize = 1 << 20;

#[derive(Default)]
pub(super) struct PendingCheckpoint {
    /// The size of the records that a restart would have to replay.
    pub(super) bytes: usize,
    /// Keyed by stream and topic. `None` means that the value was cleared.
    latest: HashMap<(i64, Arc<str>), Option<LatestRecordRef>>,
    /// For each partition, the offset after its last record and the size of its new records.
    partitions: FastHashMap<i64, (u64, usize)>,
    next_seq: i64,
}

/// A reference to the record that holds a latest value. Retention keeps the record until the checkpoint, so its
/// contents need not be held in memory.
struct LatestRecordRef {
    record: i64,
    bytes: usize,
}

impl PendingCheckpoint {
    pub(super) fn track_record(&mut self, id: i64, seq: i64, bytes: usize) {
        self.bytes += bytes;
        self.next_seq = self.next_seq.max(seq + 1);
        let partition = self.partitions.entry(id >> OFFSET_BITS).or_default();
        partition.0 = partition.0.max(offset_of(id) + 1);
        partition.1 += bytes;
    }

    /// Must be called in mark order.
    pub(super) fn track_latest(&mut self, stream: i64, record: i64, bytes: usize, publication: &StreamPublication) {
        if changes_latest(publication) {
            let latest = LatestRecordRef { record, bytes };
            self.latest.insert((stream, publication.key.clone()), publication.payload.is_some().then_some(latest));
        }
    }

    /// The size of a partition's records since the last checkpoint.
    pub(super) fn partition_bytes(&self, partition: i64) -> usize {
        self.partitions.get(&partition).map_or(0, |(_, bytes)| *bytes)
    }

    /// Discards the pending latest values of a stream.
    pub(super) fn forget_stream(&mut self, stream: i64) {
        self.latest.retain(|(stream_id, _), _| *stream_id != stream);
    }

    /// Merges a failed checkpoint back in. Changes tracked since then take precedence.
    pub(super) fn restore(&mut self, earlier: Self) {
        self.bytes += earlier.bytes;
        self.next_seq = self.next_seq.max(earlier.next_seq);
        for (key, value) in earlier.latest {
            if let Entry::Vacant(entry) = self.latest.entry(key) {
                entry.insert(value);
            }
        }
        for (partition, (next_offset, bytes)) in earlier.partitions {
            let progress = self.partitions.entry(partition).or_default();
            *progress = (progress.0.max(next_offset), progress.1 + bytes);
        }
    }

    /// Returns the checkpoint's statements, grouped by commit. Only the last commit advances `saved`, so after a crash
    /// startup replays the log over a partial checkpoint.
    pub(super) fn statements(&self) -> impl Iterator<Item = Vec<Statement>> {
        // Sorted, so that a commit changes few pages of the table's index.
        let mut sorted: Vec<_> = self.latest.iter().collect();
        sorted.sort_unstable_by_key(|(key, _)| *key);
        let (mut sorted, mut is_done) = (sorted.into_iter(), false);
        // Build one commit at a time, since the statements for all values would take almost as much memory as the
        // values.
        std::iter::from_fn(move || {
            let (mut commit, mut bytes) = (Vec::new(), 0);
            for ((stream, topic), latest) in sorted.by_ref() {
                commit.push(latest_value_statement(*stream, topic, latest.as_ref()));
                bytes += latest.as_ref().map_or(0, |latest| latest.bytes);
                if commit.len() == MAX_COMMIT_VALUES || bytes >= MAX_COMMIT_BYTES {
                    return Some(commit);
                }
            }
            if std::mem::replace(&mut is_done, true) {
                return None;
            }
            commit.extend(self.partitions.iter().map(|(partition, (next_offset, bytes))| Statement {
                sql: "UPDATE stream_partition SET saved = ?, bytes = bytes + ? WHERE id = ?",
                values: vec![Value::Int(next_offset.cast_signed()), Value::Int(*bytes as i64), Value::Int(*partition)],
            }));
            if self.next_seq > 0 {
                let sql = "UPDATE meta SET v = max(v, ?) WHERE k = 'record_seq'";
                commit.push(Statement { sql, values: vec![Value::Int(self.next_seq)] });
            }
            Some(commit)
        })
    }
}

fn latest_value_statement(stream: i64, topic: &str, latest: Option<&LatestRecordRef>) -> Statement {
    let mut values = vec![Value::Int(stream), Value::Text(topic.to_owned())];
    let Some(LatestRecordRef { record, .. }) = latest else {
        return Statement { sql: "DELETE FROM stream_latest WHERE stream = ? AND topic = ?", values };
    };
    values.push(Value::Int(*record));
    Statement {
        sql: "INSERT INTO stream_latest(stream, topic, record, time, key, data)
              SELECT ?, ?, id, time, key, data FROM stream_record WHERE id = ?
              ON CONFLICT(stream, topic) DO UPDATE
              SET record = excluded.record, time = excluded.time, key = excluded.key, data = excluded.data",
        values,
    }
}
