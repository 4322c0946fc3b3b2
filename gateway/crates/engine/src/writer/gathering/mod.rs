//! Lets a commit on a slow disk wait for the messages that the previous commit's acknowledgements release.
//!
//! A sender with a full window sends more as soon as it gets acknowledgements. If the next commit started at once,
//! those messages would just miss it. The window would stay split in two, and each message would wait for two flushes.
//!
//! ```text
//! without:  │ flush A │ flush B │ flush A │ flush B │
//! with:     │ flush A │ gather │ flush A+B │ gather │ flush A+B │
//! ```
//!
//! So a *round* follows each slow commit under load. It is *open* until as many messages have arrived as the commit
//! has acknowledged, or until they arrive too slowly to be worth the wait. The commit then waits only for those that
//! are still being decoded or filtered. Altogether it waits no longer than a flush takes.
//!
//! Preparing one half of the window during the flush of the other would cost a second flush per window. That pays only
//! if decoding and rules take longer than a flush, because the writer's own work cannot overlap with its flushes.
//!
//! Only *awaited* messages count: those whose sender waits for their commit. A producer reports each one when it
//! arrives, and again in [`super::Change::awaited_messages`]. The counts affect only the timing. A message that fails
//! on the way can delay one commit, and is then forgotten.

#[cfg(test)]
mod tests;

use std::mem;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// With faster flushes, it is better to keep the CPUs busy with one part of the window while another is committed.
const MIN_FLUSH_TIME: Duration = Duration::from_millis(10);
/// Longer flushes count as this long, which limits all waits.
const MAX_FLUSH_TIME: Duration = Duration::from_millis(100);
/// The numbers of messages in flight that start a round. Fewer are no load, and more fill the batches without it.
const IN_FLIGHT: RangeInclusive<usize> = 8..=1024;
/// A round closes after this part of the flush time without an arrival.
const MAX_GAP_DIVISOR: u32 = 4;
/// The same for the first arrival, if no message waits meanwhile. It takes longer, because the acknowledgements compete
/// for the CPUs with the deliveries and commands of a whole window.
const MAX_IDLE_GAP_DIVISOR: u32 = 2;
/// After this many rounds in a row that have missed their messages, only every [`PROBE_INTERVAL`]th commit gathers.
/// The senders are then far away, or do not depend on acknowledgements.
const MAX_MISSES: u32 = 4;
const PROBE_INTERVAL: u32 = 16;
/// How often those who wait check whether another producer's messages have closed the round.
const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// The state that the writer shares with its producers. Cheap to clone. The callers pass in the time.
#[derive(Clone, Default)]
pub struct Gathering(Arc<Mutex<GatheringState>>);

#[derive(Default)]
struct GatheringState {
    /// The messages that have reached a producer, and the writer's queue, since the last commit started.
    arrived: usize,
    submitted: usize,
    last_flush_time: Duration,
    /// The slow commits under load since a round has last succeeded.
    misses: u32,
    round: Option<Round>,
}

#[derive(Clone, Copy)]
struct Round {
    started: Instant,
    flush_time: Duration,
    /// The messages of the previous commit.
    acknowledged: usize,
    /// Those that have missed it.
    waiting: usize,
    /// Those that have arrived while the round was open.
    gathered: usize,
    open_until: Instant,
}

impl Round {
    fn deadline(&self) -> Instant {
        self.started + self.flush_time
    }

    /// Each message extends the round by its share of a flush, so the round lasts while waiting raises the throughput.
    fn add(&mut self, count: usize, now: Instant) {
        self.gathered += count;
        if self.gathered >= self.acknowledged {
            self.open_until = now;
            return;
        }
        let extended = self.open_until + self.part_of_flush(count, self.acknowledged + self.waiting);
        self.open_until = extended.min(now + self.flush_time / MAX_GAP_DIVISOR).min(self.deadline());
    }

    fn part_of_flush(&self, numerator: usize, denominator: usize) -> Duration {
        self.flush_time.mul_f64(numerator as f64 / denominator as f64)
    }

    fn has_succeeded(&self) -> bool {
        4 * self.gathered >= 3 * self.acknowledged
    }
}

impl Gathering {
    /// Counts awaited messages that have reached a producer.
    pub fn record_arrivals(&self, count: usize, now: Instant) {
        let mut state = self.0.lock();
        state.arrived += count;
        if let Some(round) = state.round.as_mut().filter(|round| now < round.open_until) {
            round.add(count, now);
        }
    }

    /// For a producer that commits one batch at a time, and so must gather before it submits: when to ask again, or
    /// `None` if the batch is due. `has_unprocessed` says whether it has messages that are not in the batch yet.
    #[must_use]
    pub fn producer_waits_until(&self, has_unprocessed: bool, now: Instant) -> Option<Instant> {
        let round = self.0.lock().round?;
        next_check(if has_unprocessed { round.deadline() } else { round.open_until }, now)
    }

    /// Like [`Gathering::producer_waits_until`], for the writer's batch with `awaited` messages.
    pub(super) fn writer_waits_until(&self, awaited: usize, now: Instant) -> Option<Instant> {
        let round = self.0.lock().round?;
        let missing = (round.waiting + round.gathered).saturating_sub(awaited);
        let until = match (missing, awaited) {
            (0, _) => round.open_until,
            // Nobody waits for this batch, and a producer that submits at the deadline still has rules to run.
            (_, 0) => round.deadline() + round.flush_time,
            // The batch's messages together lose no more time than the missing ones gain.
            _ => round.deadline().min(round.open_until + round.part_of_flush(missing, awaited)),
        };
        next_check(until, now)
    }

    pub(super) fn record_submission(&self, count: usize) {
        self.0.lock().submitted += count;
    }

    /// Call this and [`Gathering::end_commit`] only for commits with awaited messages.
    pub(super) fn start_commit(&self) {
        let mut state = self.0.lock();
        state.arrived = 0;
        state.submitted = 0;
        if state.round.take().is_some_and(|round| round.has_succeeded()) {
            state.misses = 0;
        }
    }

    /// Starts a round if that is worthwhile. Call it before the senders get their replies.
    pub(super) fn end_commit(&self, acknowledged: usize, flush_time: Duration, now: Instant) {
        let mut state = self.0.lock();
        // One stall does not make a disk slow.
        let previous_flush_time = mem::replace(&mut state.last_flush_time, flush_time);
        let flush_time = flush_time.min(previous_flush_time).min(MAX_FLUSH_TIME);
        let waiting = state.arrived.max(state.submitted);
        if flush_time < MIN_FLUSH_TIME || !IN_FLIGHT.contains(&(acknowledged + waiting)) {
            return;
        }
        if state.misses < MAX_MISSES || state.misses.is_multiple_of(PROBE_INTERVAL) {
            let gap_divisor = if waiting == 0 { MAX_IDLE_GAP_DIVISOR } else { MAX_GAP_DIVISOR };
            let open_until = now + flush_time / gap_divisor;
            state.round = Some(Round { started: now, flush_time, acknowledged, waiting, gathered: 0, open_until });
        }
        state.misses = state.misses.wrapping_add(1);
    }
}

fn next_check(until: Instant, now: Instant) -> Option<Instant> {
    (now < until).then(|| until.min(now + POLL_INTERVAL))
}
