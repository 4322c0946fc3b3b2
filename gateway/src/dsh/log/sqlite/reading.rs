//! Reads records back: of one partition by offset, or of all in the order in which they came.

use std::sync::atomic::Ordering;

use futures_util::TryStreamExt as _;
use sqlx::Row as _;

use super::loading::record_of;
use super::{Partition, StreamLog, offset_of};
use crate::dsh::log::record::{Mark, Place, Record};
use crate::store::StoreError;

/// Bytes after which a read adds no more records.
const BYTES: usize = 4 << 20;

/// Records of one partition.
struct Found {
    records: Vec<Record>,
    /// There may be more.
    is_cut: bool,
}

impl StreamLog {
    pub(super) async fn read(&self, from: &Place, most: usize) -> Result<Vec<Record>, StoreError> {
        let partitions = self.partitions();
        let partition = partitions.iter().find(|one| one.origin == from.origin && one.number == from.partition);
        match partition {
            Some(partition) => Ok(self.read_partition(partition, from.offset, most).await?.records),
            None => Ok(Vec::new()),
        }
    }

    pub(super) async fn read_all(&self, after: Mark, most: usize) -> Result<Vec<Record>, StoreError> {
        let mut records = Vec::new();
        // Beyond this, some of a partition may be missing: commits go on while one partition after the other is read.
        let mut end = *self.newest.borrow();
        for partition in self.partitions() {
            if partition.newest.load(Ordering::Relaxed).cast_unsigned() <= after.0 {
                continue;
            }
            let offset = self.first_after(&partition, after).await?;
            let mut found = self.read_partition(&partition, offset, most).await?;
            if found.is_cut
                && let Some(last) = found.records.last()
            {
                end = end.min(last.mark);
            }
            records.append(&mut found.records);
        }
        records.sort_unstable_by_key(|record| record.mark);
        records.retain(|record| record.mark <= end);
        records.truncate(most);
        Ok(records)
    }

    async fn read_partition(&self, partition: &Partition, from: u64, most: usize) -> Result<Found, StoreError> {
        let mut rows = sqlx::query(
            "SELECT id, seq, time, key, data FROM stream_record WHERE id >= ? AND id < ? ORDER BY id LIMIT ?",
        )
        .bind(partition.id(from))
        .bind(partition.end())
        .bind(i64::try_from(most).unwrap_or(i64::MAX))
        .fetch(&self.shared.store);
        let (mut records, mut bytes) = (Vec::new(), 0);
        while bytes < BYTES
            && let Some(row) = rows.try_next().await?
        {
            let record = record_of(&row, partition)?;
            bytes += record.bytes();
            records.push(record);
        }
        Ok(Found { is_cut: bytes >= BYTES || records.len() == most, records })
    }

    /// The offset of the first record after `mark`. Who follows the stream is near its end, so the search begins there.
    async fn first_after(&self, partition: &Partition, mark: Mark) -> Result<u64, StoreError> {
        let end = partition.order().next_offset;
        let (mut low, mut high, mut step) = (0, end, 1);
        while low < high {
            // From the end in growing steps, until one is too far; then by halves.
            let middle = if step > 0 { high.saturating_sub(step) } else { low + (high - low) / 2 }.max(low);
            match self.at(partition, middle).await? {
                Some((offset, found)) if found <= mark => (low, step) = (offset + 1, 0),
                _ => (high, step) = (middle, step * 2),
            }
        }
        Ok(low)
    }

    /// The first record at this offset or after it.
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
