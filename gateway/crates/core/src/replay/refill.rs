//! Gives a receiver the messages of its gaps from history, without anybody asking.
//!
//! A gap is filled in *rounds*. A round is a replay of the parts that the gap has when the round begins; see `round.rs`.
//! Its last batch deletes those parts, and records as a loss what history or the plugins have not given back. The rounds
//! of a full queue follow each other until one ends without a new message having arrived, and the plugins keep their
//! state from one to the next.
//!
//! The limits on a person's replays do not apply. Refills have permits of their own; see `work_permits.rs`.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use tidegate_base::process::supervisor::supervised;
use tidegate_base::time::timestamps::DAY_MS;
use tidegate_engine::backlog::{
    GapKind, HistoryGap, RefillAction, RefillStep, ReplayReceiver, ReplayedMessage, TopicMessage,
};
use tidegate_engine::losses::{Loss, LossReason};
use tidegate_engine::pipeline::ReplayPurpose;
use tidegate_server::http::caller::Caller;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::batch_sender::{Awaited, BatchChanges, BatchSender, Interruption, MAX_BATCH_BYTES};
use super::delivery::{is_site_link, refusal};
use super::pace::Pace;
use super::plan::{ReplaySpec, ReplaySubject};
use super::progress::{Outcome, Progress, RefillProgress};
use super::round::{ARRIVAL_MARGIN_MS, Round, RoundStart};
use super::steps::{Replay, StepLimits};
use super::stored;
use super::work_permits::{WorkOwner, WorkPermit, WorkPermits};
use crate::App;
use crate::alarms::mirroring::{open_alarms, to_message};
use crate::api::Api;
use crate::error::ApiError;

/// Limit on the refills that keep a page of history and their plugins in memory.
const MAX_WORKING: usize = 4;
/// How often to look whether a receiver has read the messages before its gap.
const MIN_POLL_INTERVAL: Duration = Duration::from_millis(5);
const MAX_POLL_INTERVAL: Duration = Duration::from_millis(500);
/// A queue that keeps dropping messages has its open alarms examined at most this often.
const ALARM_CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// An alarm is dated a moment before its message is queued.
const ALARM_DELAY_MS: i64 = 2_000;
const MAX_OPEN_ALARMS: u32 = 10_000;
/// With steady traffic, no round would end without a new message. So if at most this many are left, the tenant's
/// messages are paused for the last round, but not more often than once in `PAUSE_INTERVAL`.
const MAX_PAUSED_MESSAGES: u64 = 1024;
const PAUSE_INTERVAL: Duration = Duration::from_secs(5);
/// Stateful plugins warm up on this much history, or on less if that has too many records.
const MAX_WARM_UP_MS: i64 = 7 * DAY_MS;
const MAX_WARM_UP_RECORDS: u64 = 50_000;
/// Limit on the requested parts of one round, each of which can have hundreds of ranges.
const MAX_REQUESTED_PARTS: u32 = 16;

/// The refill's row in the table `replay`.
struct StoredRefill {
    id: u64,
    spec: Arc<ReplaySpec>,
    progress: Progress,
}

/// The task that serves one connected receiver.
struct Refill {
    app: Arc<App>,
    base_url: String,
    sender: BatchSender,
    work_permits: Arc<WorkPermits>,
    permit: Option<WorkPermit>,
    stored: Option<StoredRefill>,
    /// The plugins between two rounds, in the state that is stored.
    idle_replay: Option<Box<Replay>>,
    pace: Pace,
    may_have_dropped: bool,
    next_alarm_check: Instant,
    next_pause: Instant,
}

/// Runs a refill for each connected receiver that has a gap, until the gateway stops. `base_url` starts the links in the
/// bodies.
pub async fn run_refills(app: Arc<App>, base_url: String) {
    let work_permits = Arc::new(WorkPermits::new(MAX_WORKING));
    let mut running = HashSet::new();
    let mut tasks = JoinSet::new();
    while !app.stopping.is_cancelled() {
        for receiver in app.topics.refill_requests().into_iter().filter(|receiver| running.insert(receiver.id)) {
            let now = Instant::now();
            let refill = Refill {
                app: app.clone(),
                base_url: base_url.clone(),
                sender: BatchSender::new(receiver),
                work_permits: work_permits.clone(),
                permit: None,
                stored: None,
                idle_replay: None,
                pace: Pace::new(),
                may_have_dropped: false,
                next_alarm_check: now,
                next_pause: now,
            };
            tasks.spawn(supervised("refill", refill.run()));
        }
        tokio::select! {
            () = app.topics.wait_for_refill_request() => {}
            Some(Ok(id)) = tasks.join_next() => {
                running.remove(&id);
            }
            () = app.stopping.cancelled() => {}
        }
    }
    tasks.join_all().await;
}

impl From<ApiError> for Interruption {
    fn from(error: ApiError) -> Self {
        Self::Failed(error.to_string())
    }
}

impl From<sqlx::Error> for Interruption {
    fn from(error: sqlx::Error) -> Self {
        ApiError::from(error).into()
    }
}

impl Refill {
    fn receiver(&self) -> &ReplayReceiver {
        &self.sender.receiver
    }

    /// Returns the id of the receiver once it has no gap left, or has disconnected.
    async fn run(mut self) -> u64 {
        let app = self.app.clone();
        // An output attaches to its consumer a moment before it is listed.
        app.outputs.wait_for_changes().await;
        loop {
            let outcome = self.fill_gaps().await;
            self.release_permit();
            match outcome {
                Ok(()) => break,
                Err(Interruption::Ended) => {
                    self.sender.save_before_stop(&app).await;
                    break;
                }
                Err(Interruption::Suspended) if self.receiver().is_connected() => {}
                Err(Interruption::Suspended) => {
                    // After an error, the receiver gets the whole batch again.
                    let _ = app.writer.commit_bookkeeping(vec![self.sender.pending_statement()]).await;
                    self.receiver().request_refill(&app.topics);
                    break;
                }
                Err(Interruption::Failed(error)) => {
                    let topic = self.receiver().topic();
                    tracing::warn!(tenant = %topic.tenant, topic = %topic.name, error, "a refill has to try again");
                    let _ = self.sender.wait_after(&app, &ApiError::unprocessable(error)).await;
                }
            }
        }
        self.receiver().id
    }

    async fn fill_gaps(&mut self) -> Result<(), Interruption> {
        let app = self.app.clone();
        self.may_have_dropped = true;
        let row = stored::load_refill(&app.store, self.receiver()).await?;
        self.stored = row.map(|(id, spec, progress)| StoredRefill { id, spec: Arc::new(spec), progress });
        let mut poll_interval = MIN_POLL_INTERVAL;
        loop {
            self.wait_for_receiver().await?;
            if let Some(kind) = self.next_kind().await? {
                self.run_round(kind).await?;
                poll_interval = MIN_POLL_INTERVAL;
                continue;
            }
            self.release_permit();
            if !self.receiver().is_bypassed() && !self.may_have_dropped && self.receiver().pending_count() == 0 {
                if self.stored.take().is_some() {
                    self.sender.commit(&app, vec![stored::delete(self.receiver())]).await?;
                }
                return Ok(());
            }
            self.sender.unless_ended(&app, sleep(poll_interval)).await?;
            poll_interval = MAX_POLL_INTERVAL.min(2 * poll_interval);
        }
    }

    fn release_permit(&mut self) {
        self.idle_replay = None;
        self.permit = None;
    }

    fn check(&self) -> Result<(), Interruption> {
        let must_give_way = self.permit.as_ref().is_some_and(WorkPermit::must_give_way);
        if must_give_way || !self.receiver().is_connected() { Err(Interruption::Suspended) } else { Ok(()) }
    }

    /// Waits until the receiver can take another batch, and sends the open alarms that it may have lost meanwhile.
    async fn wait_for_receiver(&mut self) -> Result<(), Interruption> {
        self.sender.wait_for_receiver(&self.app, Awaited::UnblockedMessages, || self.check()).await?;
        self.may_have_dropped |= self.receiver().take_refill_request();
        if self.may_have_dropped && self.next_alarm_check <= Instant::now() {
            self.resend_open_alarms().await?;
            self.may_have_dropped = false;
        }
        Ok(())
    }

    fn stored_progress(&self) -> Option<RefillProgress> {
        self.stored.as_ref()?.progress.refill
    }

    /// The kind of the next round, if one can begin.
    async fn next_kind(&self) -> Result<Option<GapKind>, Interruption> {
        if let Some(RefillProgress { kind, last_part: Some(_), .. }) = self.stored_progress() {
            return Ok(Some(kind));
        }
        if self.receiver().is_bypassed() && self.receiver().has_reached_gap() {
            return Ok(Some(GapKind::Queue));
        }
        let requested = GapKind::Requested.load(&self.app.store, self.receiver().id, 1..=u32::MAX, 1).await?;
        Ok(requested.map(|_| GapKind::Requested))
    }

    fn purpose(&self) -> ReplayPurpose {
        if refusal(&self.app, self.receiver()).is_some() { ReplayPurpose::PresentState } else { ReplayPurpose::Refill }
    }

    /// The subscriptions of the queue, once their plugins can be called.
    async fn subject(&mut self) -> Result<ReplaySubject, Interruption> {
        loop {
            let subject = ReplaySubject::of_topic(&self.app, self.receiver().topic());
            if !subject.waits_for_plugin(&self.app) {
                return Ok(subject);
            }
            self.release_permit();
            self.check()?;
            self.sender.unless_ended(&self.app, sleep(MAX_POLL_INTERVAL)).await?;
        }
    }

    /// Replaces the row, and with it the state of the plugins.
    async fn store_anew(&mut self, subject: &ReplaySubject, progress: Option<Progress>) -> Result<(), Interruption> {
        let app = self.app.clone();
        let spec = subject.plan_refill(&self.base_url);
        let id = app.ids.allocate(spec.owner_count(), &app.writer).await.map_err(ApiError::from)?;
        let progress = progress.unwrap_or_else(|| Progress::new(&spec));
        let insert = stored::insert(id, self.receiver(), &spec, &progress);
        self.sender
            .commit(&app, vec![stored::delete(self.receiver()), insert, self.sender.pending_statement()])
            .await?;
        self.idle_replay = None;
        self.stored = Some(StoredRefill { id, spec: Arc::new(spec), progress });
        Ok(())
    }

    /// Returns the plugins in the state from which a round of this kind continues.
    async fn open(&mut self, subject: &ReplaySubject, kind: GapKind) -> Result<Box<Replay>, Interruption> {
        let app = self.app.clone();
        let bypass_start = self.receiver().bypass_start();
        let continues = |stored: &&StoredRefill| {
            let is_same_gap = |refill: RefillProgress| kind == GapKind::Queue && refill.bypass_start == bypass_start;
            let refill = stored.progress.refill.filter(|refill| refill.kind == kind);
            refill.is_some_and(|refill| refill.last_part.is_some() || is_same_gap(refill))
        };
        match self.stored.as_ref().filter(continues) {
            Some(stored) if stored.spec.digest == subject.digest() => {}
            stored => self.store_anew(subject, stored.map(|stored| stored.progress.clone())).await?,
        }
        if let Some(replay) = self.idle_replay.take().filter(|replay| replay.purpose == self.purpose()) {
            return Ok(replay);
        }
        let StoredRefill { id, spec, progress } = self.stored.as_ref().expect("invariant: the row was just stored");
        let tenant = &self.receiver().topic().tenant;
        let opening = Replay::open_for(&app, tenant, spec.clone(), progress.clone(), self.purpose());
        let mut replay = self.sender.finish_work(&app, opening).await?;
        replay.evaluator.load_state(&app.store, *id).await.map_err(ApiError::from)?;
        Ok(replay)
    }

    async fn acquire_permit(&mut self) -> Result<(), Interruption> {
        if self.permit.is_none() {
            let tenant = &self.receiver().topic().tenant;
            let is_link = is_site_link(&self.app, self.receiver());
            let owner = if is_link { WorkOwner::SiteLinks } else { WorkOwner::Tenant(tenant.clone()) };
            self.permit = Some(self.sender.unless_ended(&self.app, self.work_permits.acquire(owner)).await?);
        }
        Ok(())
    }

    fn refill_step(&self, action: RefillAction) -> RefillStep {
        RefillStep { receiver: self.receiver().clone(), action, refilled: 0, lacking: None }
    }

    /// Whether to pause the tenant's messages for the round that begins.
    fn is_last_round(&mut self) -> bool {
        let is_short = self.receiver().catching_up().is_some_and(|left| left.messages <= MAX_PAUSED_MESSAGES);
        let is_last = is_short && self.next_pause <= Instant::now();
        if is_last {
            self.next_pause = Instant::now() + PAUSE_INTERVAL;
        }
        is_last
    }

    /// Begins a round, or continues the stored one.
    async fn run_round(&mut self, kind: GapKind) -> Result<(), Interruption> {
        let app = self.app.clone();
        let subject = self.subject().await?;
        self.acquire_permit().await?;
        let mut replay = self.open(&subject, kind).await?;
        let earlier = self.stored_progress();
        let begun_part = earlier.and_then(|earlier| earlier.last_part);
        let mut pause = None;
        if kind == GapKind::Queue && begun_part.is_none() {
            if earlier.is_some() && self.is_last_round() {
                pause = Some(app.pipeline.pause(&self.receiver().topic().tenant).await);
            }
            let refill_step = Some(self.refill_step(RefillAction::BeginRound));
            self.sender.commit(&app, BatchChanges { refill_step, ..BatchChanges::default() }).await?;
        }
        let consumer = self.receiver().id;
        let limit = if kind == GapKind::Queue { u32::MAX } else { MAX_REQUESTED_PARTS };
        let loaded = kind.load(&app.store, consumer, 1..=begun_part.unwrap_or(u32::MAX), limit).await?;
        // A restart can come between the last round and the closing of the bypass. An empty round then closes it.
        let now_ms = app.clock.now_ms();
        let (gap, last_part) = loaded.unwrap_or((HistoryGap { arrivals: now_ms..=now_ms, ..HistoryGap::default() }, 0));
        let mut refill = match earlier {
            Some(earlier) => earlier,
            None => {
                let start = self.warm_up(&subject, &gap).await?;
                RefillProgress {
                    kind,
                    last_part: None,
                    start,
                    bypass_start: self.receiver().bypass_start(),
                    surplus: 0,
                }
            }
        };
        refill.last_part = Some(last_part);
        if begun_part.is_none() {
            replay.progress = Progress::new(&replay.spec);
        }
        let oldest_ms = self.oldest_wanted_ms(kind, &gap);
        replay.begin_round(Round::new(&subject, (self.receiver(), kind, last_part), &gap, refill.start, oldest_ms));

        let is_paused = pause.is_some();
        let limits = |pace: &Pace| StepLimits { messages: pace.batch_messages(), bytes: MAX_BATCH_BYTES };
        let all_at_once = StepLimits { messages: 4 * MAX_PAUSED_MESSAGES as usize, bytes: 4 * MAX_BATCH_BYTES };
        let mut step = replay.step(if is_paused { all_at_once } else { limits(&self.pace) });
        loop {
            let (mut replay, messages) = self.sender.finish_work(&app, step).await?;
            let messages = messages?;
            let to_topic = |message| TopicMessage { topic: self.receiver().topic().clone(), ..message };
            let set_aside = Vec::from_iter(replay.set_aside.drain(..).map(to_topic));
            let count = (messages.len() + set_aside.len()) as u64;
            let mut progress = Progress { refill: Some(refill), ..replay.progress.clone() };
            match progress.outcome.take() {
                // The round continues from its stored progress, at once if only the subscriptions have changed.
                Some(Outcome::Failed(error)) => {
                    let has_changed =
                        ReplaySubject::of_topic(&app, self.receiver().topic()).digest() != subject.digest();
                    return Err(if has_changed { Interruption::Suspended } else { Interruption::Failed(error) });
                }
                // The latest records are only in memory, so an interrupted round has to collect them again.
                None if replay.purpose == ReplayPurpose::PresentState => step = replay.step(limits(&self.pace)),
                None => {
                    let mut changes = BatchChanges { set_aside, ..replay.evaluator.save_state().into() };
                    let refilled = if kind == GapKind::Queue { count } else { 0 };
                    changes.refill_step = Some(RefillStep { refilled, ..self.refill_step(RefillAction::Keep) });
                    step = replay.step(limits(&self.pace));
                    self.send(messages, changes, progress, pause.take()).await?;
                }
                Some(Outcome::Finished(_)) => {
                    let mut changes =
                        BatchChanges { set_aside, ..self.end_round(&gap, &mut progress, count, oldest_ms) };
                    changes.statements.extend(replay.evaluator.save_state());
                    self.send(messages, changes, progress, pause.take()).await?;
                    self.idle_replay = Some(replay);
                    return Ok(());
                }
            }
        }
    }

    /// Commits a batch, ends the pause, and waits for the receiver.
    async fn send(
        &mut self,
        messages: Vec<ReplayedMessage>,
        mut changes: BatchChanges,
        progress: Progress,
        pause: Option<impl Send>,
    ) -> Result<(), Interruption> {
        let count = messages.len();
        changes.statements.push(stored::update_progress(self.receiver(), &progress));
        let commit_time = self.sender.send(&self.app, messages, changes).await?;
        drop(pause);
        if let Some(stored) = &mut self.stored {
            stored.progress = progress;
        }
        let offered_at = Instant::now();
        self.wait_for_receiver().await?;
        if count > 0 {
            self.pace.record(count, commit_time, offered_at.elapsed());
        }
        Ok(())
    }

    /// The changes for the last batch of a round, which has `count` messages.
    fn end_round(&self, gap: &HistoryGap, progress: &mut Progress, count: u64, oldest_ms: i64) -> BatchChanges {
        let refill = progress.refill.as_mut().expect("invariant: a round has progress of its own");
        let produced = progress.results + refill.surplus;
        let lacking = gap.messages.saturating_sub(produced);
        let reason = match self.purpose() {
            ReplayPurpose::PresentState if refill.kind == GapKind::Queue => LossReason::Superseded,
            ReplayPurpose::PresentState => LossReason::DeadLettersFull,
            _ if oldest_ms > *gap.arrivals.start() => LossReason::Expired,
            _ => LossReason::NotInHistory,
        };
        let receiver = self.receiver();
        let is_queue = refill.kind == GapKind::Queue;
        let changes =
            BatchChanges {
                statements: vec![refill.kind.delete_statement(receiver.id, 1..=refill.last_part.take().unwrap_or(0))],
                refill_step: Some(RefillStep {
                    refilled: if is_queue { count + lacking } else { 0 },
                    lacking: (lacking > 0).then(|| (lacking, gap.arrivals.clone())),
                    ..self.refill_step(if is_queue { RefillAction::EndRound } else { RefillAction::Keep })
                }),
                losses: Vec::from_iter((lacking > 0).then(|| {
                    Loss::of_consumer(receiver.topic(), &receiver.name, reason, lacking, gap.arrivals.clone())
                })),
                set_aside: Vec::new(),
            };
        // Only timers are early. Further results of other plugins must not hide a later loss.
        refill.start = refill.start.after(gap);
        refill.surplus = refill.start.first_timer_ms.map_or(0, |_| produced.saturating_sub(gap.messages));
        changes
    }

    /// The time of the oldest record that the receiver wants.
    fn oldest_wanted_ms(&self, kind: GapKind, gap: &HistoryGap) -> i64 {
        if kind == GapKind::Requested {
            // Newer values have followed the refused ones.
            return if self.purpose() == ReplayPurpose::PresentState { i64::MAX } else { i64::MIN };
        }
        // An imported or late reading is not the present state.
        let is_present = self.purpose() == ReplayPurpose::PresentState;
        let oldest_ms = if is_present { gap.arrivals.start() - ARRIVAL_MARGIN_MS } else { i64::MIN };
        let Some(time_to_live) = self.receiver().time_to_live() else { return oldest_ms };
        let expired_ms =
            self.app.clock.now_ms().saturating_sub(time_to_live.as_millis().try_into().unwrap_or(i64::MAX));
        // A late reading has an old time, but has not expired.
        if *gap.arrivals.start() < expired_ms { expired_ms.max(oldest_ms) } else { oldest_ms }
    }

    /// Chooses the history before a gap that stateful plugins get first.
    async fn warm_up(&self, subject: &ReplaySubject, gap: &HistoryGap) -> Result<RoundStart, Interruption> {
        let start_ms = *gap.arrivals.start();
        let mut length_ms = if subject.may_have_state() { MAX_WARM_UP_MS } else { 0 };
        let needed_ms = subject.processor_delay_ms();
        while length_ms > needed_ms {
            let counting = subject.count_history(&self.app, start_ms - length_ms..start_ms);
            if counting.await.map_err(ApiError::from)?.0 <= MAX_WARM_UP_RECORDS {
                break;
            }
            length_ms /= 8;
        }
        Ok(RoundStart { from_ms: start_ms - length_ms.max(needed_ms), ..RoundStart::default() })
    }

    /// Sends the open alarms whose messages the queue may have dropped. A link compares its alarms by itself.
    async fn resend_open_alarms(&mut self) -> Result<(), Interruption> {
        let app = self.app.clone();
        if is_site_link(&app, self.receiver()) {
            return Ok(());
        }
        let Some((dropped, _)) = GapKind::Dropped.load(&app.store, self.receiver().id, 0..=0, 1).await? else {
            return Ok(());
        };
        self.next_alarm_check = Instant::now() + ALARM_CHECK_INTERVAL;
        let forget = vec![dropped.forget_drop_statement(self.receiver().id)];
        let subject = self.subject().await?;
        let tenant = &subject.tenant;
        let period = dropped.arrivals.start() - ALARM_DELAY_MS..=*dropped.arrivals.end();
        let read_alarms = async || {
            let mut alarms = open_alarms(&app.store, tenant, MAX_OPEN_ALARMS).await?;
            alarms.retain(|alarm| period.contains(&alarm.created_ms) || period.contains(&alarm.updated_ms));
            alarms.retain(|alarm| app.inventory.exists(tenant, alarm.source));
            Ok::<_, sqlx::Error>(alarms)
        };
        if !subject.selects(Api::Alarms) || read_alarms().await?.is_empty() {
            return self.sender.commit(&app, forget).await;
        }
        if self.stored.is_none() {
            self.store_anew(&subject, None).await?;
        }
        // An alarm that is cleared meanwhile must not arrive as open after the message that says so.
        let _pause = app.pipeline.pause(tenant).await;
        app.writer.wait_until_written().await;
        let caller = Caller::internal(tenant, &self.base_url);
        let alarms = read_alarms().await?.iter().rev().map(|alarm| to_message(&app, &caller, alarm)).collect();
        let frames = subject.select(&app, alarms).await.into_iter().flatten();
        let messages = frames.map(|frame| ReplayedMessage { frame, record: None }).collect();
        self.sender.send(&app, messages, forget.into()).await.map(drop)
    }
}
