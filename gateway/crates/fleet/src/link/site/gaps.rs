//! Finds out what the centre lacks, and has it refilled from history.
//!
//! A full queue keeps track of its own gap. This module adds the rest: what the centre has confirmed but lacks, as after
//! a restore, and what the queue has dropped because of its settings. Neither is known exactly, so the refill covers a
//! period, and the centre drops what it has.

use std::sync::atomic::Ordering;
use std::time::Duration;

use tidegate_client::failure::ClientFailure;
use tidegate_core::device_data::object::raw_field;
use tidegate_core::history::repeats::earliest_time_after;
use tidegate_core::replay::{ALL_TIMES, ReplaySubject};
use tidegate_engine::backlog::{GapKind, GapRecords, HistoryGap, RangeSet, ReplayReceiver};
use tidegate_engine::output::transport::OutgoingMessage;
use tidegate_engine::store_admission::StoreAdmission;
use tokio::time::sleep;

use super::client::local_failure;
use super::state::SiteLink;
use crate::link::wire::{Checkpoint, Resumption};

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// A reading is queued a moment after its own time.
const ARRIVAL_MARGIN_MS: i64 = 60_000;
/// Concurrent requests can queue their records in another order than that of the ids.
const ID_MARGIN: u64 = 1_000;

/// What a comparison has found the centre to lack.
pub(super) struct Repair {
    /// The time of the oldest record.
    from_ms: i64,
    dropped: Option<HistoryGap>,
}

fn record_id(message: &OutgoingMessage) -> Option<u64> {
    let is_record = matches!(message.notification_path().api, "measurements" | "events");
    let body = str::from_utf8(&message.body).ok().filter(|_| is_record)?;
    raw_field(body, "id")?.trim_matches('"').parse().ok()
}

impl SiteLink {
    /// The checkpoint of a batch whose last message has the id `last_id`.
    pub(super) async fn checkpoint(&self, batch: &[OutgoingMessage], last_id: u64) -> Option<Checkpoint> {
        let receiver = self.receiver()?;
        let queued_ms = self.queued_ms(receiver.next_waiting_id());
        let query = sqlx::query_scalar("SELECT min(first) FROM history_gap WHERE consumer = ? AND kind <> 'refused'");
        let gap_ms: Option<i64> = query.bind(receiver.id.cast_signed()).fetch_one(&self.app.store).await.ok()?;
        Some(Checkpoint {
            message: last_id,
            record: batch.iter().rev().filter(|message| !message.is_replayed()).find_map(record_id).unwrap_or(0),
            time: gap_ms.map_or(queued_ms, |gap_ms| gap_ms.min(queued_ms)),
        })
    }

    /// When a waiting message has entered the queue, or without one the present time.
    fn queued_ms(&self, id: Option<u64>) -> i64 {
        self.app.clock.now_ms() - id.map_or(0, |id| self.app.topics.message_age_ms(id).cast_signed())
    }

    /// Finds out whether the centre lacks messages that have left the queue. The link began at `created_ms`, and the
    /// centre had the records up to `earlier_record` at the previous comparison.
    pub(super) async fn find_repair(
        &self,
        centre: &Resumption,
        created_ms: i64,
        earlier_record: Option<u64>,
    ) -> Result<Option<Repair>, ClientFailure> {
        let Some(receiver) = self.receiver() else { return Ok(None) };
        let confirmed_id = self.confirmed_id(&receiver).max(self.first_id_after_repair.load(Ordering::Relaxed));
        let lost_ms = match centre.checkpoint {
            Some(Checkpoint { message, record, time }) if message < confirmed_id => {
                Some(self.earliest_time(record, time).await?)
            }
            None if centre.is_empty && self.has_lost_all(&receiver).await? => {
                Some(self.earliest_time(self.output, created_ms).await?)
            }
            _ => None,
        };
        let dropped = GapKind::Dropped.load(&self.app.store, receiver.id, 0..=0, 1).await.map_err(local_failure)?;
        let dropped = dropped.map(|(gap, _)| gap);
        let mut dropped_ms = None;
        if let Some(dropped) = &dropped {
            let record = earlier_record.or(centre.checkpoint.map(|checkpoint| checkpoint.record)).filter(|id| *id > 0);
            dropped_ms = Some(self.earliest_time(record.unwrap_or(self.output), *dropped.arrivals.start()).await?);
        }
        Ok(lost_ms.into_iter().chain(dropped_ms).min().map(|from_ms| Repair { from_ms, dropped }))
    }

    /// `time_ms`, or an earlier time if a device has sent an old reading since `record`, which is 0 if it is unknown.
    async fn earliest_time(&self, record: u64, time_ms: i64) -> Result<i64, ClientFailure> {
        if record == 0 {
            return Ok(time_ms);
        }
        let earliest = earliest_time_after(&self.app, self.tenant.as_str(), record).await.map_err(local_failure)?;
        Ok(earliest.map_or(time_ms, |earliest_ms| earliest_ms.min(time_ms)))
    }

    /// Sends the alarms that have ended in the gap, and requests the refill of its readings.
    pub(super) async fn repair(&self, Repair { from_ms, dropped }: Repair) -> Result<(), ClientFailure> {
        let app = &self.app;
        let Some(receiver) = self.receiver() else { return Ok(()) };
        tracing::info!(id = self.output, "the central gateway lacks data; sending it from history");
        let subject = ReplaySubject::of_topic(app, receiver.topic());
        let from_ms = from_ms - ARRIVAL_MARGIN_MS - subject.processor_delay_ms();
        let mut replaced = 0;
        if let Some(HistoryGap { arrivals, .. }) = &dropped {
            let counting = subject.count_history(app, ALL_TIMES.start..arrivals.end() + ARRIVAL_MARGIN_MS);
            let (records, oldest_ms) = counting.await.map_err(local_failure)?;
            // If retention has deleted a part of the period, only the remaining records replace messages.
            let is_complete = oldest_ms.is_some_and(|oldest_ms| oldest_ms <= arrivals.start() + ARRIVAL_MARGIN_MS);
            replaced = if is_complete { u64::MAX } else { records };
        }
        self.send_ended_alarms(from_ms).await?;
        let waiting_id = receiver.next_waiting_id();
        let last_record = self.last_delivered_record(waiting_id).await.map_err(local_failure)?;
        // What was stored before the output existed stays at the site.
        let records = GapRecords {
            ids: RangeSet::from_iter(std::iter::once(self.output + 1..last_record + 1)),
            times: RangeSet::from_iter(std::iter::once(from_ms..ALL_TIMES.end)),
            newest_id: last_record,
            first_timer_ms: Some(from_ms),
        };
        let gap = HistoryGap { messages: 0, arrivals: from_ms..=self.queued_ms(waiting_id).max(from_ms), records };
        let mut statements = vec![gap.request_statement(receiver.id)];
        statements.extend(dropped.map(|dropped| dropped.forget_drop_statement(receiver.id)));
        StoreAdmission::despite_faults()
            .enter(app.writer.commit_bookkeeping(statements))
            .await
            .map_err(local_failure)?;
        app.topics.losses().retract_drops(receiver.topic(), &receiver.name, replaced);
        self.first_id_after_repair.store(self.confirmed_id(&receiver) + 1, Ordering::Relaxed);
        receiver.request_refill(&app.topics);
        Ok(())
    }

    /// An upper bound on the records whose messages came before the waiting one, or before now.
    async fn last_delivered_record(&self, waiting_id: Option<u64>) -> sqlx::Result<u64> {
        let sql = "SELECT ifnull((SELECT record + ?2 FROM msg WHERE id = ?1 AND record > 0), ?3)";
        let query = sqlx::query_scalar(sql).bind(waiting_id.map(u64::cast_signed)).bind(ID_MARGIN.cast_signed());
        let newest_id = self.app.ids.newest();
        let bound: u64 = query.bind(newest_id.cast_signed()).fetch_one(&self.app.store).await?;
        Ok(bound.min(newest_id))
    }

    /// The highest id that the centre has confirmed. Before the first delivery of this process, it is an upper bound.
    fn confirmed_id(&self, receiver: &ReplayReceiver) -> u64 {
        match *self.delivered.borrow() {
            0 => receiver.last_acknowledged_id(),
            id => id,
        }
    }

    /// Whether this output has delivered data before, so that an empty centre has lost it. The position in the queue
    /// is not enough, because a new output also has one.
    async fn has_lost_all(&self, receiver: &ReplayReceiver) -> Result<bool, ClientFailure> {
        let has_delivered = *self.delivered.borrow() > 0;
        Ok(has_delivered
            || (receiver.last_acknowledged_id() > 0 && self.has_described().await.map_err(local_failure)?))
    }

    /// Compares after the queue has dropped messages, even if it has nothing left to send.
    pub(super) async fn follow_drops(&self) {
        let mut seen = 0;
        loop {
            sleep(CHECK_INTERVAL).await;
            let dropped = self.queue().map_or(0, |queue| queue.dropped_count());
            if dropped != seen && self.epoch.borrow().is_some() {
                match self.compare_if_needed().await {
                    Ok(compared) => seen = compared.dropped,
                    // The poll shows why the link fails.
                    Err(_) => sleep(self.heartbeat()).await,
                }
            }
        }
    }
}
