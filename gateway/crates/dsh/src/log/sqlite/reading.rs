//! Reads records from one partition by offset, or from all partitions in arrival order.
//!
//! Records need an order across partitions, because each origin has its own partitions and two origins can write to the
//! same topic. The sequence number `seq`, which the API calls `mark`, provides that order.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use futures_util::TryStreamExt as _;
use sqlx::Row as _;
use tidegate_store::StoreError;

use super::startup::record_in_partition;
use super::{Partition, StreamLog, offset_of};
use crate::log::key_signature::KeyPattern;
use crate::log::record::{LogMark, LogRecord, RecordLocation};
use crate::log::{ReadPosition, SearchQuery, SearchResult};

/// A read adds no more records once it reaches this size.
const MAX_READ_BYTES: usize = 4 << 20;

/// The result of one read step in a partition.
struct PartitionStep {
    records: Vec<LogRecord>,
    /// The offset at which the next step begins.
    next_offset: u64,
    /// The partition has no further match up to this mark. `None` at the end of the partition.
    searched_to: Option<LogMark>,
}

impl StreamLog {
    pub(super) async fn read(&self, from: &RecordLocation, max: usize) -> Result<Vec<LogRecord>, StoreError> {
        match self.partition_at(from) {
            Some(partition) => Ok(self.read_step(&partition, from.offset, None, max).await?.records),
            None => Ok(Vec::new()),
        }
    }

    pub(super) async fn search(&self, query: SearchQuery<'_>, max: usize) -> Result<SearchResult, StoreError> {
        let pattern = query.filter.and_then(KeyPattern::from_filter);
        let location = match query.from {
            ReadPosition::Mark(after) => return self.search_all(*after, query.origin, pattern, max).await,
            ReadPosition::Offset(location) => location,
        };
        let Some(partition) = self.partition_at(location) else {
            return Ok(SearchResult { records: Vec::new(), next: query.from.clone(), has_more: false });
        };
        let PartitionStep { records, next_offset, searched_to } =
            self.read_step(&partition, location.offset, pattern, max).await?;
        Ok(SearchResult {
            records,
            next: ReadPosition::Offset(partition.location(next_offset)),
            has_more: searched_to.is_some(),
        })
    }

    /// Merges the partitions by mark. The partition that is furthest behind is read next, so that none is searched far
    /// past the last record of the result.
    async fn search_all(
        &self,
        after: LogMark,
        origin: Option<&str>,
        pattern: Option<KeyPattern>,
        max: usize,
    ) -> Result<SearchResult, StoreError> {
        // Stop at this watermark. Commits continue while we read the partitions one by one, so going further could skip
        // records.
        let committed = *self.newest.borrow();
        let (mut cursors, mut newest) = (Vec::new(), after);
        for partition in self.partitions() {
            let last = LogMark(partition.newest.load(Ordering::Relaxed).cast_unsigned());
            if last > after && origin.is_none_or(|origin| *origin == *partition.origin) {
                newest = newest.max(last.min(committed));
                cursors.push((after, self.first_offset_after(&partition, after).await?, partition));
            }
        }
        let (mut records, mut end) = (Vec::new(), newest);
        while let Some((searched_to, offset, partition)) = cursors
            .iter_mut()
            .filter(|(searched_to, ..)| *searched_to < end)
            .min_by_key(|(searched_to, ..)| *searched_to)
        {
            let mut step = self.read_step(partition, *offset, pattern, max).await?;
            (*searched_to, *offset) = (step.searched_to.unwrap_or(end), step.next_offset);
            step.records.retain(|record| record.mark <= end);
            records.append(&mut step.records);
            end = truncate_to_limits(&mut records, max).unwrap_or(end);
        }
        Ok(SearchResult { records, next: ReadPosition::Mark(end), has_more: end < newest })
    }

    fn partition_at(&self, location: &RecordLocation) -> Option<Arc<Partition>> {
        self.partitions()
            .into_iter()
            .find(|partition| partition.origin == location.origin && partition.number == location.partition)
    }

    /// Reads the next records of a partition. With a pattern, skips those that the key index rules out.
    async fn read_step(
        &self,
        partition: &Partition,
        from: u64,
        pattern: Option<KeyPattern>,
        max: usize,
    ) -> Result<PartitionStep, StoreError> {
        let (query, searched_end) = match pattern {
            None => {
                let sql =
                    "SELECT id, seq, time, key, data FROM stream_record WHERE id >= ? AND id < ? ORDER BY id LIMIT ?";
                let limit = i64::try_from(max).unwrap_or(i64::MAX);
                (sqlx::query(sql).bind(partition.id(from)).bind(partition.end_id()).bind(limit), None)
            }
            Some(pattern) => {
                let range = partition.id(from)..partition.end_id();
                let Some((ids, last)) = self.shared.find_candidates(range, pattern, max).await? else {
                    return Ok(PartitionStep { records: Vec::new(), next_offset: from, searched_to: None });
                };
                let sql = "SELECT id, seq, time, key, data FROM stream_record
                           WHERE id IN (SELECT value FROM json_each(?)) ORDER BY id";
                (sqlx::query(sql).bind(serde_json::json!(ids).to_string()), Some(offset_of(last) + 1))
            }
        };
        let mut rows = query.fetch(&self.shared.store);
        let (mut records, mut bytes) = (Vec::new(), 0);
        while bytes < MAX_READ_BYTES
            && let Some(row) = rows.try_next().await?
        {
            let record = record_in_partition(&row, partition)?;
            bytes += record.bytes();
            records.push(record);
        }
        drop(rows);
        let after_records = records.last().map_or(from, |last| last.location.offset + 1);
        let (next_offset, searched_to) = match searched_end {
            _ if bytes >= MAX_READ_BYTES || records.len() == max => {
                (after_records, records.last().map(|last| last.mark))
            }
            Some(next) => (
                next,
                self.first_at_or_after(partition, next).await?.map(|(_, mark)| LogMark(mark.0.saturating_sub(1))),
            ),
            None => (after_records, None),
        };
        Ok(PartitionStep { records, next_offset, searched_to })
    }

    /// Finds the offset of the first record after `mark`. Searches from the end, since most readers are tailing the
    /// stream.
    async fn first_offset_after(&self, partition: &Partition, mark: LogMark) -> Result<u64, StoreError> {
        if mark == LogMark(0) {
            return Ok(0);
        }
        let end = partition.order().next_offset;
        let mut low = 0;
        let mut high = end;
        let mut step = 1;
        while low < high {
            // Exponential search backwards from the end, then binary search.
            let middle = if step > 0 { high.saturating_sub(step) } else { low + (high - low) / 2 }.max(low);
            match self.first_at_or_after(partition, middle).await? {
                Some((offset, found_mark)) if found_mark <= mark => (low, step) = (offset + 1, 0),
                _ => (high, step) = (middle, step * 2),
            }
        }
        Ok(low)
    }

    /// Returns the offset and mark of the first record at or after `offset`.
    async fn first_at_or_after(
        &self,
        partition: &Partition,
        offset: u64,
    ) -> Result<Option<(u64, LogMark)>, StoreError> {
        let row = sqlx::query("SELECT id, seq FROM stream_record WHERE id >= ? AND id < ? ORDER BY id LIMIT 1")
            .bind(partition.id(offset))
            .bind(partition.end_id())
            .fetch_optional(&self.shared.store)
            .await?;
        let parse_row = |row: &sqlx::sqlite::SqliteRow| {
            Ok((offset_of(row.try_get(0)?), LogMark(row.try_get::<i64, _>(1)?.cast_unsigned())))
        };
        row.as_ref().map(parse_row).transpose()
    }
}

/// Sorts records by mark and truncates them to the limits of one read. Returns the last mark if a limit was reached.
fn truncate_to_limits(records: &mut Vec<LogRecord>, max: usize) -> Option<LogMark> {
    records.sort_by_key(|record| record.mark);
    let mut bytes = 0;
    let last = records.iter().enumerate().position(|(position, record)| {
        bytes += record.bytes();
        position + 1 >= max || bytes >= MAX_READ_BYTES
    })?;
    records.truncate(last + 1);
    Some(records[last].mark)
}
