//! Fills the gaps in the centre's history by replay.
//!
//! A gap is the output's period of missed messages. The queue records that when it drops messages. A comparison adds to it
//! when the centre lacks messages that it has confirmed, as after a restore.

use std::sync::atomic::Ordering;
use std::time::Duration;

use tidegate_client::failure::ClientFailure;
use tidegate_core::device_data::object::raw_field;
use tidegate_core::error::ApiError;
use tidegate_core::history::repeats::earliest_time_after;
use tidegate_core::replay::{ReplayPhase, ReplaySubject, Replays, period_to_fill};
use tidegate_engine::backlog::ReplayReceiver;
use tidegate_engine::output::transport::OutgoingMessage;
use tidegate_engine::store_admission::StoreAdmission;
use tidegate_server::access::Roles;
use tidegate_server::http::caller::Caller;
use tokio::time::{Instant, sleep};

use super::client::local_failure;
use super::state::SiteLink;
use crate::link::wire::{Checkpoint, Resumption};

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// A replay can fail for good, as with a faulty plugin, and each attempt costs traffic.
const HEARTBEATS_PER_ATTEMPT: u32 = 60;

fn record_id(message: &OutgoingMessage) -> Option<u64> {
    let is_record = matches!(message.notification_path().api, "measurements" | "events");
    let body = str::from_utf8(&message.body).ok().filter(|_| is_record)?;
    raw_field(body, "id")?.trim_matches('"').parse().ok()
}

impl SiteLink {
    /// The checkpoint of a batch whose last message has the id `last_id`.
    pub(super) fn checkpoint(&self, batch: &[OutgoingMessage], last_id: u64) -> Option<Checkpoint> {
        let receiver = self.receiver()?;
        let queued_ms = self.queued_ms(receiver.next_waiting_id());
        let gap = receiver.missed_period(self.app.clock.now_ms());
        Some(Checkpoint {
            message: last_id,
            record: batch.iter().rev().filter(|message| !message.is_replayed()).find_map(record_id).unwrap_or(0),
            time: gap.map_or(queued_ms, |gap| gap.from_ms.min(queued_ms)),
        })
    }

    /// When a waiting message has entered the queue, or without one the present time.
    fn queued_ms(&self, id: Option<u64>) -> i64 {
        self.app.clock.now_ms() - id.map_or(0, |id| self.app.topics.message_age_ms(id).cast_signed())
    }

    /// Records a gap if the centre lacks messages that have left the queue. The link began at `created_ms`.
    pub(super) async fn find_loss(&self, centre: &Resumption, created_ms: i64) -> Result<(), ClientFailure> {
        let Some(receiver) = self.receiver() else { return Ok(()) };
        let confirmed_id = self.confirmed_id(&receiver).max(self.first_id_after_repair.load(Ordering::Relaxed));
        let from_ms = match centre.checkpoint {
            Some(Checkpoint { message, record: 0, time }) if message < confirmed_id => time,
            Some(Checkpoint { message, record, time }) if message < confirmed_id => {
                // Devices may have sent old readings since.
                let earliest = earliest_time_after(&self.app, self.tenant.as_str(), record).await;
                earliest.map_err(local_failure)?.map_or(time, |earliest_ms| earliest_ms.min(time))
            }
            None if centre.is_empty && self.has_lost_all(&receiver).await? => {
                let earliest = earliest_time_after(&self.app, self.tenant.as_str(), self.output).await;
                earliest.map_err(local_failure)?.map_or(created_ms, |earliest_ms| earliest_ms.min(created_ms))
            }
            _ => return Ok(()),
        };
        let to_ms = self.queued_ms(receiver.next_waiting_id());
        let statement = receiver.add_missed_period(from_ms.min(to_ms)..to_ms);
        tracing::info!(id = self.output, "the central gateway lacks data that it has confirmed; replaying it");
        // Without the disk, the period lasts as long as this process.
        let _ = StoreAdmission::despite_faults().enter(self.app.writer.commit_bookkeeping(vec![statement])).await;
        Ok(())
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

    pub(super) async fn fill_gaps(&self) {
        let mut started: Option<Instant> = None;
        loop {
            sleep(CHECK_INTERVAL).await;
            let Some(receiver) = self.receiver().filter(|_| self.epoch.borrow().is_some()) else { continue };
            let phase = Replays::status(&self.app, &receiver).map(|status| status.state);
            if !self.client.can_compare() {
                if phase.is_some() {
                    let _ = Replays::delete(&self.app, &receiver).await;
                }
                continue;
            }
            if receiver.missed_period(self.app.clock.now_ms()).is_some() {
                self.first_id_after_repair.store(self.confirmed_id(&receiver) + 1, Ordering::Relaxed);
            }
            let heartbeats = if phase == Some(ReplayPhase::Failed) { HEARTBEATS_PER_ATTEMPT } else { 1 };
            let is_waiting = started.is_some_and(|started| started.elapsed() < self.heartbeat() * heartbeats);
            if phase == Some(ReplayPhase::Running) || is_waiting {
                continue;
            }
            match self.start_replay(receiver).await {
                Ok(false) => {}
                Ok(true) => started = Some(Instant::now()),
                Err(error) => {
                    tracing::debug!(id = self.output, %error, "cannot start to fill the gap of a link");
                    sleep(self.heartbeat()).await;
                }
            }
        }
    }

    /// Returns whether there is a gap.
    async fn start_replay(&self, receiver: ReplayReceiver) -> Result<bool, ApiError> {
        let app = &self.app;
        let Some(missed) = receiver.missed_period(app.clock.now_ms()) else { return Ok(false) };
        let subject = ReplaySubject::of_topic(app, receiver.topic());
        let period = period_to_fill(&subject, missed);
        self.send_ended_alarms(period.start).await.map_err(|failure| ApiError::unprocessable(failure.reason))?;
        let mut caller = Caller::internal(&self.tenant, &self.inputs.context.base_url);
        caller.principal.roles = Roles::all_for_tenant(&self.tenant);
        let mut spec = subject.plan(app, &caller, period, app.clock.now_ms() + 1).await?;
        // What was stored before the output existed stays at the site.
        spec.after_id = self.output;
        // In its own task, because a commit must run to completion.
        let app = app.clone();
        let task = self.app.tasks.spawn(async move { Replays::start(&app, receiver, spec).await });
        task.await.map_err(|error| ApiError::unprocessable(error.to_string()))??;
        Ok(true)
    }
}
