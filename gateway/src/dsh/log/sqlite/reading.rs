//! Reads records from one partition by offset, or from all partitions in arrival order.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use futures_util::TryStreamExt as _;
use sqlx::Row as _;

use super::loading::record_of;
use super::{Partition, StreamLog, offset_of};
use crate::dsh::log::key_signature::KeyPattern;
use crate::dsh::log::record::{Mark, Place, Record};
use crate::dsh::log::{Position, Query, SearchResult};
use crate::store::StoreError;

/// A read adds no more records once it reaches this size.
const BYTES: usize = 4 << 20;

/// The result of one read step in a partition.
struct Step {
    records: Vec<Record>,
    /// The offset at which the next step begins.
    next: u64,
    /// The partition has no further match up to this mark. `None` at the end of the partition.
    searched_to: Option<Mark>,
}

impl StreamLog {
    pub(super) async fn read(&self, from: &Place, most: usize) -> Result<Vec<Record>, StoreError> {
        match self.partition_at(from) {
            Some(partition) => Ok(self.step(&partition, from.offset, None, most).await?.records),
            None => Ok(Vec::new()),
        }
    }

    pub(super) async fn search(&self, query: Query<'_>, max: usize) -> Result<SearchResult, StoreError> {
        let pattern = query.filter.and_then(KeyPattern::of_filter);
        let place = match query.from {
            Position::Mark(after) => return self.search_all(*after, query.origin, pattern, max).await,
            Position::Place(place) => place,
        };
        let Some(partition) = self.partition_at(place) else {
            return Ok(SearchResult { records: Vec::new(), next: query.from.clone(), more: false });
        };
        let Step { records, next, searched_to } = self.step(&partition, place.offset, pattern, max).await?;
        Ok(SearchResult { records, next: Position::Place(partition.place(next)), more: searched_to.is_some() })
    }

    /// Merges the partitions by mark. The partition that is furthest behind is read next, so that none is searched far
    /// past the last record of the result.
    async fn search_all(
        &self,
        after: Mark,
        origin: Option<&str>,
        pattern: Option<KeyPattern>,
        max: usize,
    ) -> Result<SearchResult, StoreError> {
        // Stop at this watermark. Commits continue while we read the partitions one by one, so going further could skip
        // records.
        let committed = *self.newest.borrow();
        let (mut open, mut newest) = (Vec::new(), after);
        for partition in self.partitions() {
            let last = Mark(partition.newest.load(Ordering::Relaxed).cast_unsigned());
            if last > after && origin.is_none_or(|origin| *origin == *partition.origin) {
                newest = newest.max(last.min(committed));
                open.push((after, self.first_after(&partition, after).await?, partition));
            }
        }
        let (mut records, mut end) = (Vec::new(), newest);
        while let Some((searched_to, offset, partition)) =
            open.iter_mut().filter(|(searched_to, ..)| *searched_to < end).min_by_key(|(searched_to, ..)| *searched_to)
        {
            let mut step = self.step(partition, *offset, pattern, max).await?;
            (*searched_to, *offset) = (step.searched_to.unwrap_or(end), step.next);
            step.records.retain(|record| record.mark <= end);
            records.append(&mut step.records);
            end = keep_first(&mut records, max).unwrap_or(end);
        }
        Ok(SearchResult { records, next: Position::Mark(end), more: end < newest })
    }

    fn partition_at(&self, place: &Place) -> Option<Arc<Partition>> {
        self.partitions().into_iter().find(|one| one.origin == place.origin && one.number == place.partition)
    }

    /// Reads the next records of a partition. With a pattern, skips those that the key index rules out.
    async fn step(
        &self,
        partition: &Partition,
        from: u64,
        pattern: Option<KeyPattern>,
        max: usize,
    ) -> Result<Step, StoreError> {
        let (query, searched) = match pattern {
            None => {
                let sql =
                    "SELECT id, seq, time, key, data FROM stream_record WHERE id >= ? AND id < ? ORDER BY id LIMIT ?";
                let limit = i64::try_from(max).unwrap_or(i64::MAX);
                (sqlx::query(sql).bind(partition.id(from)).bind(partition.end()).bind(limit), None)
            }
            Some(pattern) => {
                let range = partition.id(from)..partition.end();
                let Some((ids, last)) = self.shared.find_candidates(range, pattern, max).await? else {
                    return Ok(Step { records: Vec::new(), next: from, searched_to: None });
                };
                let sql = "SELECT id, seq, time, key, data FROM stream_record
                           WHERE id IN (SELECT value FROM json_each(?)) ORDER BY id";
                (sqlx::query(sql).bind(serde_json::json!(ids).to_string()), Some(offset_of(last) + 1))
            }
        };
        let mut rows = query.fetch(&self.shared.store);
        let (mut records, mut bytes) = (Vec::new(), 0);
        while bytes < BYTES
            && let Some(row) = rows.try_next().await?
        {
            let record = record_of(&row, partition)?;
            bytes += record.bytes();
            records.push(record);
        }
        drop(rows);
        let after_records = records.last().map_or(from, |last| last.place.offset + 1);
        let (next, searched_to) = match searched {
            _ if bytes >= BYTES || records.len() == max => (after_records, records.last().map(|last| last.mark)),
            Some(next) => (next, self.at(partition, next).await?.map(|(_, mark)| Mark(mark.0.saturating_sub(1)))),
            None => (after_records, None),
        };
        Ok(Step { records, next, searched_to })
    }

    /// Finds the offset of the first record after `mark`. Searches from the end, since most readers are tailing the
    /// stream.
    async fn first_after(&self, partition: &Partition, mark: Mark) -> Result<u64, StoreError> {
        if mark == Mark(0) {
            return Ok(0);
        }
        let end = partition.order().next_offset;
        let (mut low, mut high, mut step) = (0, end, 1);
        while low < high {
            // Exponential search backwards from the end, then binary search.
            let middle = if step > 0 { high.saturating_sub(step) } else { low + (high - low) / 2 }.max(low);
            match self.at(partition, middle).await? {
                Some((offset, found)) if found <= mark => (low, step) = (offset + 1, 0),
                _ => (high, step) = (middle, step * 2),
            }
        }
        Ok(low)
    }

    /// Returns the offset and mark of the first record at or after `offset`.
    async fn at(&self, partition: &Partition, offset: u64) -> Result<Option<(u64, Mark)>, StoreError> {
        let row = sqlx::query("SELECT id, seq FROM stream_record WHERE id >= ? AND id < ? ORDER BY id LIMIT 1")
            .bind(partition.id(offset))
            .bind(partition.end())
            .fetch_optional(&self.shared.store)
            .await?;
        let place = |row: &sqlx::sqlite::SqliteRow| {
            Ok((offset_of(row.try_get(0)?), Mark(row.try_get::<i64, _>(1)?.cast_unsigned())))
        };
        row.as_ref().map(place).transpose()
    }
}

/// Sorts records by mark and truncates them to the limits of one read. Returns the last mark if a limit was reached.
fn keep_first(records: &mut Vec<Record>, max: usize) -> Option<Mark> {
    records.sort_by_key(|record| record.mark);
    let mut bytes = 0;
    let last = records.iter().enumerate().position(|(position, record)| {
        bytes += record.bytes();
        position + 1 >= max || bytes >= BYTES
    })?;
    records.truncate(last + 1);
    Some(records[last].mark)
}
