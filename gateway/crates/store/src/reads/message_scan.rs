//! Lists all queued messages at the start.
//!
//! The gateway is not ready before this has ended, and a gigabyte of queues has millions of rows. So several threads
//! read blocks of ids in turn, while the caller takes their rows in order.

use std::num::NonZeroUsize;
use std::sync::mpsc::{SyncSender, sync_channel};
use std::thread;

use super::long_reads::LongReads;
use super::snapshot::Snapshot;
use crate::StoreError;

const MAX_THREADS: usize = 4;
const BATCH_ROWS: usize = 2048;
/// How far a thread reads ahead.
const QUEUED_BATCHES: usize = 4;
const MIN_BLOCK_IDS: u64 = (BATCH_ROWS * QUEUED_BATCHES) as u64;
/// An old message can be billions of ids before the next one. The blocks are then wider.
const MAX_BLOCKS: u64 = 4096;

/// Fetching a column costs more than computing one, so the last column has the slot in its lowest 16 bits, then
/// `has_record`, `is_command` and the length. The test for a command mirrors `notification_frame::is_command`.
const SELECT_BLOCK: &str = "
    SELECT id, topic, ts, (length(body) << 18) | slot | CASE WHEN record IS NOT NULL THEN 1 << 16
        WHEN substr(body, instr(substr(body, 2, 256), x'2f') + 1, 12) = CAST('/operations/' AS BLOB) THEN 1 << 17
        ELSE 0 END
    FROM msg WHERE id >= ? AND id < ? ORDER BY id";

/// A row of `msg`, without its body.
#[derive(Clone, Copy, Debug)]
pub struct MessageSummary {
    /// Message id.
    pub id: u64,
    /// Row id of the topic.
    pub topic: i64,
    /// When the message was queued, in backlog time.
    pub time_ms: i64,
    /// The size of the body.
    pub len: u32,
    /// The hash of the source.
    pub slot: u16,
    /// Whether the message names a record of the history.
    pub has_record: bool,
    /// Whether it is an operation.
    pub is_command: bool,
}

/// A batch with fewer than `BATCH_ROWS` rows ends its block.
type Batch = Result<Vec<MessageSummary>, StoreError>;

/// Visits the messages with ids from `first` to `last`, in that order. Nothing may write meanwhile.
pub(crate) fn scan(
    reads: &LongReads,
    first: u64,
    last: u64,
    mut visit: impl FnMut(MessageSummary),
) -> Result<(), StoreError> {
    let block_ids = MIN_BLOCK_IDS.max((last - first) / MAX_BLOCKS);
    let starts = Vec::from_iter((0..=(last - first) / block_ids).map(|block| first + block * block_ids));
    let threads = thread::available_parallelism().map_or(1, NonZeroUsize::get).min(MAX_THREADS).min(starts.len());
    thread::scope(|scope| {
        let mut receivers = Vec::new();
        for index in 0..threads {
            let (sender, receiver) = sync_channel(QUEUED_BATCHES);
            receivers.push(receiver);
            let mut own_starts = starts.iter().skip(index).step_by(threads);
            scope.spawn(move || {
                let outcome = reads.read_blocking(|snapshot| {
                    own_starts.try_for_each(|start| read_block(snapshot, *start, start + block_ids, &sender))
                });
                if let Err(error) = outcome {
                    // The caller may have stopped at another thread's error.
                    let _ = sender.send(Err(error));
                }
            });
        }
        for receiver in receivers.iter().cycle().take(starts.len()) {
            for batch in receiver {
                let batch = batch?;
                let ends_block = batch.len() < BATCH_ROWS;
                batch.into_iter().for_each(&mut visit);
                if ends_block {
                    break;
                }
            }
        }
        Ok(())
    })
}

fn read_block(snapshot: &Snapshot, start: u64, end: u64, sender: &SyncSender<Batch>) -> Result<(), StoreError> {
    let send = |batch| sender.send(Ok(batch)).map_err(|_| StoreError::Interrupted);
    let mut statement = snapshot.prepare_cached(SELECT_BLOCK)?;
    let mut rows = statement.query([start.cast_signed(), end.cast_signed()])?;
    let mut batch = Vec::new();
    while let Some(row) = rows.next()? {
        let (id, topic, time_ms, packed): (i64, i64, i64, i64) = row.try_into()?;
        batch.push(MessageSummary {
            id: id.cast_unsigned(),
            topic,
            time_ms,
            len: u32::try_from(packed >> 18).unwrap_or(u32::MAX),
            slot: (packed & 0xffff) as u16,
            has_record: packed & (1 << 16) != 0,
            is_command: packed & (1 << 17) != 0,
        });
        if batch.len() == BATCH_ROWS {
            send(std::mem::replace(&mut batch, Vec::with_capacity(BATCH_ROWS)))?;
        }
    }
    send(batch)
}
