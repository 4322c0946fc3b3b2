//! Appends records that other writers have put into Kafka.
//!
//! Kafka replicates the local log instead of replacing it, so a gateway works while the cluster is unreachable. Offsets
//! are local too, because the API returns a record's offset before Kafka has seen the record.

use std::sync::Arc;

use tidegate_store::Statement;

use super::PartitionId;
use crate::log::sqlite::{RecordSource, StreamLog, changes_latest, queue_kib};
use crate::log::{RecordAppendError, RecordEntry};

/// A record that was read from Kafka.
pub(crate) struct ImportedRecord {
    /// The record, which must be valid.
    pub(crate) entry: RecordEntry,
    /// The record's timestamp in Kafka.
    pub(crate) time_ms: i64,
    /// Local records of the partition up to this `seq` precede it in Kafka, and all others follow it.
    pub(crate) echoed_seq: i64,
    /// Whether the record predates the opening of the stream. If so, it is delivered only if it changes a latest value.
    pub(crate) is_backfill: bool,
}

impl StreamLog {
    /// See [`super::Replica::import`].
    pub(super) async fn import(
        self: &Arc<Self>,
        (origin, number): &PartitionId,
        records: Vec<ImportedRecord>,
        position: Statement,
    ) -> Result<u64, RecordAppendError> {
        let over_limit = self.over_latest_limit(&records);
        let mut permit = Some(self.shared.reserve(records.iter().map(|record| queue_kib(&record.entry)).sum()).await?);
        let partition = self.partition(origin, *number);
        let count = records.len();
        let mut position = Some(position);
        // All records are in one commit, so the receipt of the last one stands for all.
        let mut last_receipt = None;
        {
            let mut order = partition.order();
            if self.is_closed() {
                return Err(RecordAppendError::Deleted);
            }
            let mut queue = self.shared.queue();
            for (index, record) in records.into_iter().enumerate() {
                let ImportedRecord { entry: RecordEntry { envelopes, decoded }, time_ms, echoed_seq, is_backfill } =
                    record;
                let (offset, is_last) = (order.next_offset, index + 1 == count);
                let publication = decoded
                    .ok()
                    .map(|decoded| self.publication(decoded, partition.location(offset), time_ms))
                    .filter(|publication| !is_backfill || (self.keeps_latest && changes_latest(publication)));
                let (queued, receipt) = queue.push(self, &partition, &mut order, time_ms, envelopes, publication);
                queued.source = RecordSource::Imported { echoed_seq, is_backfill };
                queued.is_superseded = over_limit.binary_search(&index).is_ok();
                queued.statement = position.take_if(|_| is_last).map(Box::new);
                queued.joins_previous = index > 0;
                queued.permit = permit.take_if(|_| is_last);
                last_receipt = Some(receipt);
            }
        }
        self.shared.commit_signal.request();
        last_receipt.expect("invariant: an import has at least one record").await?;
        Ok(over_limit.len() as u64)
    }

    /// The indexes of the records that would exceed `dsh.latest_bytes`. They cannot be refused, as local ones are.
    fn over_latest_limit(&self, records: &[ImportedRecord]) -> Vec<usize> {
        let records = records.iter().enumerate();
        let (indexes, changes): (Vec<_>, Vec<_>) =
            records.filter_map(|(index, record)| Some((index, self.latest_value_change(&record.entry)?))).unzip();
        self.sink.over_limit(&changes).into_iter().map(|position| indexes[position]).collect()
    }
}
