//! Group commit: writes queued records to the database, then forwards them to subscribers.

use std::pin::pin;
use std::sync::atomic::Ordering;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use tokio::select;
use tokio::sync::oneshot;
use tokio::time::sleep;

use super::{Shared, Waiting};
use crate::base::fault_points;
use crate::base::telemetry::counters;
use crate::base::telemetry::{RefusalReason, RefusedPublication};
use crate::dsh::log::record::Mark;
use crate::engine::writer::{Change, WriteError};
use crate::store::{Statement, Value};

/// Soft limit on the records in one commit. A batch from `append_all` is never split.
pub(super) const RECORDS: usize = 1024;
/// No more records are added to a commit once it reaches this size.
const BYTES: usize = 1 << 20;

/// Records handed to the writer, and the channel that reports their outcome.
type UnderWay = (Vec<Waiting>, oneshot::Receiver<Result<(), WriteError>>);

/// How long to delay records that no caller is waiting for, so that they share a commit.
const COMPANY_WAIT: Duration = Duration::from_millis(50);

/// Commits queued records for as long as the gateway runs.
pub(super) async fn run(shared: Arc<Shared>) {
    let mut under_way: Option<UnderWay> = None;
    loop {
        let written = match under_way.take() {
            Some((records, outcome)) => Some((records, outcome.await.unwrap_or(Err(WriteError::Stopping)))),
            None => {
                shared.until_due().await;
                None
            }
        };
        // Start the next commit before forwarding these records, so that writing and fan-out overlap.
        if written.is_none() || shared.is_awaited() {
            let next = shared.take();
            if !next.is_empty() {
                under_way = Some(shared.write(next).await);
            }
        }
        match written {
            Some((records, Ok(()))) => shared.written(records),
            Some((records, Err(refused))) => refuse(records, &refused),
            None => {}
        }
    }
}

fn refuse(records: Vec<Waiting>, refused: &WriteError) {
    for record in records {
        if record.publication.is_some() {
            record.partition.order().held -= 1;
        }
        // Nobody waits for the outcome of a QoS 0 publication, so only this count shows its loss.
        if record.answer.send(Err(refused.clone().into())).is_err() {
            let (reason, explanation) = (RefusalReason::Interrupted, &refused.to_string());
            RefusedPublication { reason, tenant: None, client: "", topic: "", payload: &[], explanation }.record(1);
        }
    }
}

/// Builds the INSERT statements for `records`, with several rows per statement where possible.
fn inserts(records: &[Waiting]) -> impl Iterator<Item = Statement> {
    const ROWS: usize = 16;
    // OR FAIL avoids SQLite's statement journal. It is safe because any error rolls back the whole transaction.
    const ONE: &str = "INSERT OR FAIL INTO stream_record(id, seq, time, key, data) VALUES (?, ?, ?, ?, ?)";
    static MANY: LazyLock<String> = LazyLock::new(|| ONE.to_owned() + &", (?, ?, ?, ?, ?)".repeat(ROWS - 1));
    let row = |Waiting { partition, offset, seq, time_ms, envelopes, .. }: &Waiting| {
        let (key, data) = (Value::Blob(envelopes.key.clone()), Value::Blob(envelopes.data.clone()));
        [Value::Int(partition.id(*offset)), Value::Int(*seq), Value::Int(*time_ms), key, data]
    };
    let (many, rest) = records.as_chunks::<ROWS>();
    let many = many.iter().map(move |many| Statement { sql: &MANY, values: many.iter().flat_map(row).collect() });
    many.chain(rest.iter().map(move |one| Statement { sql: ONE, values: row(one).into() }))
}

impl Shared {
    fn is_awaited(&self) -> bool {
        self.awaited.is_so.load(Ordering::Acquire)
    }

    /// Waits until records are queued and either a commit is requested or [`LINGER`] has passed.
    async fn until_due(&self) {
        while self.queue().records.is_empty() {
            self.awaited.told.notified().await;
        }
        let mut patience = pin!(sleep(COMPANY_WAIT));
        while !self.is_awaited() {
            select! {
                () = &mut patience => return,
                () = self.awaited.told.notified() => {}
            }
        }
    }

    /// Removes the oldest queued records, up to the limits of one commit.
    fn take(&self) -> Vec<Waiting> {
        let mut queue = self.queue();
        let mut bytes = 0;
        let fits = queue.records.iter().take(RECORDS).take_while(|record| {
            let fits = bytes < BYTES;
            bytes += record.envelopes.bytes();
            fits
        });
        let mut count = fits.count();
        count += queue.records[count..].iter().take_while(|record| record.joins_previous).count();
        // If records remain, keep the request set, since it may have been for one of them.
        self.awaited.is_so.store(count < queue.records.len(), Ordering::Release);
        queue.records.drain(..count).collect()
    }

    async fn write(&self, records: Vec<Waiting>) -> UnderWay {
        let mut statements = Vec::new();
        let mut new_partitions = Vec::new();
        for Waiting { log, partition, .. } in &records {
            if !partition.is_stored.load(Ordering::Relaxed) && !new_partitions.contains(&partition.row) {
                new_partitions.push(partition.row);
                let origin = Value::Text(partition.origin.to_string());
                let number = Value::Int(partition.number.into());
                let next = Value::Int(self.first_offset.cast_signed());
                statements.push(Statement {
                    // The row already exists if the previous commit created it and `is_stored` is not yet set.
                    sql: "INSERT OR IGNORE INTO stream_partition(id, stream, origin, number, next, saved, bytes)
                          VALUES (?, ?, ?, ?, ?, 0, 0)",
                    values: vec![Value::Int(partition.row), Value::Int(log.row), origin, number, next],
                });
            }
        }
        statements.extend(inserts(&records));
        let (answer, outcome) = oneshot::channel();
        self.writer.submit(vec![(Change { statements, only_appends: true, ..Change::default() }, answer)], None).await;
        (records, outcome)
    }

    /// Handles a successful commit: forwards the publications and resolves the receipts.
    fn written(&self, records: Vec<Waiting>) {
        fault_points::point("records-written");
        counters().records_stored.increment(records.len() as u64);
        let mut unsaved = self.unsaved();
        for record in &records {
            let Waiting { log, partition, offset, seq, envelopes, publication, .. } = record;
            partition.is_stored.store(true, Ordering::Relaxed);
            partition.newest.store(*seq, Ordering::Relaxed);
            let id = partition.id(*offset);
            unsaved.note_record(id, *seq, envelopes.bytes());
            if let Some(publication) = publication.as_deref().filter(|_| log.keeps_latest) {
                unsaved.note_latest(log.row, id, envelopes.bytes(), publication);
            }
        }
        drop(unsaved);
        self.has_new_records.store(true, Ordering::Release);
        for of_one_log in records.chunk_by(|one, next| Arc::ptr_eq(&one.log, &next.log)) {
            let last = &of_one_log[of_one_log.len() - 1];
            last.log.newest.send_replace(Mark(last.seq.cast_unsigned()));
        }
        for record in records {
            if let Some(publication) = record.publication {
                let mut order = record.partition.order();
                record.log.follower.forward(*publication);
                order.held -= 1;
            }
            let _ = record.answer.send(Ok(record.partition.place(record.offset)));
        }
    }
}
