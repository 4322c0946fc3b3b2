//! Group commit: writes queued records to the database, then forwards them to subscribers.

use std::sync::atomic::Ordering;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use tidegate_base::process::fault_points;
use tidegate_base::telemetry::{RefusalReason, RefusedPublication};
use tidegate_engine::writer::{Change, DEFERRED_LEAD_TIME, WriteError};
use tidegate_store::{Statement, Value};
use tokio::select;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};

use super::replication::Replication;
use super::{QueuedRecord, RecordSource, SharedLogState};
use crate::log::record::LogMark;
use crate::metrics;

/// Soft limit on the records in one commit. A batch from `append_all` is never split.
pub(super) const MAX_COMMIT_RECORDS: usize = 1024;
/// No more records are added to a commit once it reaches this size.
const MAX_COMMIT_BYTES: usize = 1 << 20;

/// Records that were handed to the writer.
struct Commit {
    records: Vec<QueuedRecord>,
    /// How much each stream's spool grows.
    spool_growth: Vec<(Arc<Replication>, usize)>,
    is_deferred: bool,
}

/// A commit and the channel that reports its outcome.
type InFlightCommit = (Commit, oneshot::Receiver<Result<(), WriteError>>);

/// How long to delay records that no caller is waiting for, so that they share a commit. They wait longer, for the
/// deferred commit, while nothing follows their log.
const LINGER: Duration = Duration::from_millis(50);

/// Commits queued records for as long as the gateway runs.
pub(super) async fn run(shared: Arc<SharedLogState>) {
    let mut in_flight: Option<InFlightCommit> = None;
    loop {
        let mut defer_until = None;
        let finished = match in_flight.take() {
            Some(commit) => Some(shared.wait_for_outcome(commit).await),
            None => {
                defer_until = shared.wait_until_due().await;
                None
            }
        };
        // Start the next commit before forwarding these records, so that writing and fan-out overlap.
        if finished.is_none() || shared.is_commit_requested() {
            let (batch, was_requested) = shared.take_batch();
            let defer_until = defer_until.filter(|_| !was_requested);
            if !batch.is_empty() {
                in_flight = Some(shared.start_commit(batch, defer_until).await);
            }
        }
        match finished {
            Some((commit, Ok(()))) => shared.finish_commit(commit),
            Some((commit, Err(error))) => fail_records(commit.records, &error),
            None => {}
        }
    }
}

fn fail_records(records: Vec<QueuedRecord>, error: &WriteError) {
    for record in records {
        if record.publication.is_some() {
            record.partition.order().awaiting_commit -= 1;
        }
        if let Some(replication) = &record.log.replication {
            replication.abort(&record);
        }
        // Nobody waits for the outcome of a QoS 0 publication, so only this count shows its loss.
        if record.reply.send(Err(error.clone().into())).is_err() && matches!(record.source, RecordSource::Local) {
            let (reason, explanation) = (RefusalReason::Interrupted, &error.to_string());
            RefusedPublication { reason, tenant: None, client: "", topic: "", payload: &[], explanation }.record(1);
        }
    }
}

/// Builds the INSERT statements for `records`, with several rows per statement where possible.
fn insert_statements(records: &[QueuedRecord]) -> impl Iterator<Item = Statement> {
    const ROWS_PER_INSERT: usize = 16;
    // OR FAIL avoids SQLite's statement journal. It is safe because any error rolls back the whole transaction.
    const INSERT_ONE: &str = "INSERT OR FAIL INTO stream_record(id, seq, time, key, data) VALUES (?, ?, ?, ?, ?)";
    static INSERT_MANY: LazyLock<String> =
        LazyLock::new(|| INSERT_ONE.to_owned() + &", (?, ?, ?, ?, ?)".repeat(ROWS_PER_INSERT - 1));
    let row = |QueuedRecord { partition, offset, seq, time_ms, envelopes, .. }: &QueuedRecord| {
        let (key, data) = (Value::Blob(envelopes.key.clone()), Value::Blob(envelopes.data.clone()));
        [Value::Int(partition.id(*offset)), Value::Int(*seq), Value::Int(*time_ms), key, data]
    };
    let (chunks, rest) = records.as_chunks::<ROWS_PER_INSERT>();
    let chunks =
        chunks.iter().map(move |chunk| Statement { sql: &INSERT_MANY, values: chunk.iter().flat_map(row).collect() });
    chunks.chain(rest.iter().map(move |record| Statement { sql: INSERT_ONE, values: row(record).into() }))
}

impl SharedLogState {
    fn is_commit_requested(&self) -> bool {
        self.commit_signal.is_requested.load(Ordering::Acquire)
    }

    async fn wait_for_request(&self) {
        while !self.is_commit_requested() {
            self.commit_signal.wakeup.notified().await;
        }
    }

    /// Waits until queued records must go to the writer. Returns [`Change::defer_until`] for their commit.
    async fn wait_until_due(&self) -> Option<Instant> {
        while self.queue().records.is_empty() {
            self.commit_signal.wakeup.notified().await;
        }
        let commit_at = self.writer.deferred_commit_at();
        let submit_at = commit_at - DEFERRED_LEAD_TIME;
        loop {
            let check_at = submit_at.min(Instant::now() + LINGER);
            let is_requested = timeout_at(check_at, self.wait_for_request()).await.is_ok();
            if is_requested || !self.can_defer() {
                return None;
            }
            if check_at == submit_at {
                return Some(commit_at);
            }
        }
    }

    /// Whether the queued records are small, and neither Kafka nor a reader follows their logs.
    fn can_defer(&self) -> bool {
        let records = &self.queue().records;
        let bytes: usize = records.iter().map(|record| record.envelopes.bytes()).sum();
        let is_followed =
            |QueuedRecord { log, .. }: &QueuedRecord| log.replication.is_some() || !log.newest.is_closed();
        bytes < MAX_COMMIT_BYTES && !records.iter().any(is_followed)
    }

    /// Waits for a commit. A deferred one is expedited if a caller waits for the records behind it.
    async fn wait_for_outcome(&self, (commit, mut reply): InFlightCommit) -> (Commit, Result<(), WriteError>) {
        let outcome = select! {
            biased;
            outcome = &mut reply => outcome,
            () = self.wait_for_request(), if commit.is_deferred => {
                // The reply has the outcome that matters.
                let _ = self.writer.commit(Change::expediting()).await;
                reply.await
            }
        };
        (commit, outcome.unwrap_or(Err(WriteError::Stopping)))
    }

    /// Removes the oldest queued records, up to the limits of one commit. Also returns whether a commit was requested.
    fn take_batch(&self) -> (Vec<QueuedRecord>, bool) {
        let mut queue = self.queue();
        let mut bytes = 0;
        let fitting = queue.records.iter().take(MAX_COMMIT_RECORDS).take_while(|record| {
            let fits = bytes < MAX_COMMIT_BYTES;
            bytes += record.envelopes.bytes();
            fits
        });
        let mut count = fitting.count();
        count += queue.records[count..].iter().take_while(|record| record.joins_previous).count();
        // If records remain, keep the request set, since it may have been for one of them.
        let was_requested = self.commit_signal.is_requested.swap(count < queue.records.len(), Ordering::AcqRel);
        (queue.records.drain(..count).collect(), was_requested)
    }

    async fn start_commit(&self, mut records: Vec<QueuedRecord>, defer_until: Option<Instant>) -> InFlightCommit {
        let mut statements = Vec::new();
        let mut new_partitions = Vec::new();
        for QueuedRecord { log, partition, .. } in &records {
            if !partition.is_stored.load(Ordering::Relaxed) && !new_partitions.contains(&partition.row) {
                new_partitions.push(partition.row);
                let origin = Value::Text(partition.origin.to_string());
                let number = Value::Int(partition.number.into());
                let first_offset = Value::Int(self.first_offset.cast_signed());
                statements.push(Statement {
                    // The row already exists if the previous commit created it and `is_stored` is not yet set.
                    sql: "INSERT OR IGNORE INTO stream_partition(id, stream, origin, number, next, saved, bytes)
                          VALUES (?, ?, ?, ?, ?, 0, 0)",
                    values: vec![Value::Int(partition.row), Value::Int(log.row), origin, number, first_offset],
                });
            }
        }
        let mut spool_growth = Vec::new();
        for same_log in records.chunk_by_mut(|a, b| Arc::ptr_eq(&a.log, &b.log)) {
            if let Some(replication) = same_log[0].log.replication.clone() {
                let bytes = replication.prepare_commit(same_log, &mut statements);
                spool_growth.push((replication, bytes));
            }
        }
        statements.extend(insert_statements(&records));
        statements.extend(records.iter_mut().filter_map(|record| record.statement.take().map(|statement| *statement)));
        let (reply, outcome) = oneshot::channel();
        let change = Change { statements, only_appends: true, defer_until, ..Change::default() };
        self.writer.submit(vec![(change, reply)], None).await;
        (Commit { records, spool_growth, is_deferred: defer_until.is_some() }, outcome)
    }

    /// Handles a successful commit: forwards the publications and resolves the receipts.
    fn finish_commit(&self, Commit { records, spool_growth, .. }: Commit) {
        fault_points::point("records-written");
        metrics::STREAM_RECORDS.increment(records.len() as u64);
        let mut pending_checkpoint = self.pending_checkpoint();
        for record in &records {
            let QueuedRecord { log, partition, offset, seq, envelopes, publication, .. } = record;
            partition.is_stored.store(true, Ordering::Relaxed);
            partition.newest.store(*seq, Ordering::Relaxed);
            let id = partition.id(*offset);
            pending_checkpoint.track_record(id, *seq, envelopes.bytes());
            if let Some(publication) = publication.as_deref().filter(|_| log.keeps_latest && !record.is_superseded) {
                pending_checkpoint.track_latest(log.row, id, envelopes.bytes(), publication);
            }
        }
        drop(pending_checkpoint);
        self.has_new_records.store(true, Ordering::Release);
        for same_log in records.chunk_by(|a, b| Arc::ptr_eq(&a.log, &b.log)) {
            let last = &same_log[same_log.len() - 1];
            last.log.newest.send_replace(LogMark(last.seq.cast_unsigned()));
        }
        for (replication, bytes) in spool_growth {
            replication.spool.grow(bytes);
        }
        for record in records {
            if let Some(publication) = record.publication {
                let mut order = record.partition.order();
                match record.source {
                    _ if !record.is_superseded => record.log.sink.forward(*publication),
                    RecordSource::Imported { is_backfill: true, .. } => {}
                    _ => record.log.sink.forward_superseded(&publication),
                }
                order.awaiting_commit -= 1;
            }
            let location = record.partition.location(record.offset);
            match (&record.log.replication, record.source) {
                (Some(replication), RecordSource::Local) => {
                    replication.spool.enqueue(location, record.seq, record.reply);
                }
                _ => drop(record.reply.send(Ok(location))),
            }
        }
    }
}
