//! Backlog time: the monotonic clock by which messages expire.
//!
//! The wall clock of an edge device jumps. It starts in 1970, or where it was when the power failed, until the network
//! sets it. A jump must not expire messages, and a stalled clock must not keep them forever. So backlog time advances
//! steadily while the process runs, and jumps of the wall clock go into a stored offset. The wall clock (minus the
//! offset) is only used to measure the downtime across a restart, and never moves backlog time backwards.
//! Jumps that the gateway's clock has recorded since the last checkpoint are not downtime.
//!
//! The MQTT broker's sessions, queues, retained messages and delayed wills, and the timers of processors, use this
//! clock too.

use tidegate_base::clock::{Clock, MAX_DOWNTIME_MS};
use tidegate_store::{Statement, StoreError, Value, WriteConnection};

/// Smaller changes of the offset are not treated as jumps, because clocks are also adjusted gradually.
const JUMP_THRESHOLD_MS: i64 = 5_000;
/// 2020-01-01T00:00:00Z. An earlier wall clock has not been set yet and is ignored.
const MIN_VALID_WALL_MS: i64 = 1_577_836_800_000;
/// The maximum backlog time between a checkpoint and a later commit.
const CHECKPOINT_INTERVAL_MS: i64 = 600_000;
/// A jump between two runs is dated at the last checkpoint of the gateway's clock, which can precede the last commit.
const JUMP_DATE_MARGIN_MS: i64 = 120_000;

/// The wall clock and the monotonic clock, read together.
#[derive(Clone, Copy, Debug)]
pub(super) struct TimeSample {
    /// Milliseconds since the epoch.
    pub(super) wall_ms: i64,
    /// Milliseconds since an arbitrary moment in this process.
    pub(super) running_ms: i64,
}

impl TimeSample {
    pub(super) fn from_clock(clock: &Clock) -> Self {
        Self { wall_ms: clock.now_ms(), running_ms: clock.monotonic_ms() }
    }
}

/// The stored state of the backlog clock.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct BacklogTimeCheckpoint {
    /// The latest backlog time known to have been reached.
    pub(super) reached_ms: i64,
    /// Wall time minus backlog time.
    pub(super) offset_ms: i64,
}

#[derive(Debug)]
pub(super) struct BacklogClock {
    /// Backlog time minus `TimeSample::running_ms`.
    base_ms: i64,
    offset_ms: i64,
    stored: BacklogTimeCheckpoint,
}

impl BacklogTimeCheckpoint {
    pub(super) async fn load(write_connection: &mut WriteConnection) -> Result<Self, StoreError> {
        let (reached_ms, offset_ms): (Option<i64>, Option<i64>) = sqlx::query_as(
            "SELECT max(v) FILTER (WHERE k = 'backlog_reached'), max(v) FILTER (WHERE k = 'backlog_offset') FROM meta",
        )
        .fetch_one(write_connection.connection())
        .await?;
        Ok(Self { reached_ms: reached_ms.unwrap_or_default(), offset_ms: offset_ms.unwrap_or_default() })
    }

    /// The total of the wall clock's forward jumps that `offset_ms` may not include.
    pub(super) fn later_jumps_ms(self, clock: &Clock) -> i64 {
        let wall_ms = self.reached_ms.saturating_add(self.offset_ms);
        clock.forward_jump_since_ms(wall_ms.saturating_sub(JUMP_DATE_MARGIN_MS))
    }

    pub(super) fn to_statement(self) -> Statement {
        Statement {
            sql: "INSERT OR REPLACE INTO meta(k, v) VALUES ('backlog_reached', ?), ('backlog_offset', ?)",
            values: vec![Value::Int(self.reached_ms), Value::Int(self.offset_ms)],
        }
    }
}

impl BacklogClock {
    /// Resumes from the checkpoint, or from the wall clock without its `jumps_ms` if that is later. A wall clock that
    /// is still implausibly far ahead must have been set during the downtime, and is ignored.
    pub(super) fn start(sample: TimeSample, stored: BacklogTimeCheckpoint, jumps_ms: i64) -> Self {
        let by_wall_clock_ms = sample.wall_ms.saturating_sub(stored.offset_ms).saturating_sub(jumps_ms);
        let later_ms = stored.reached_ms.max(by_wall_clock_ms);
        let has_jumped = stored.reached_ms > 0 && later_ms - stored.reached_ms > MAX_DOWNTIME_MS;
        let now_ms = if has_jumped { stored.reached_ms } else { later_ms };
        Self { base_ms: now_ms - sample.running_ms, offset_ms: stored.offset_ms, stored }
    }

    /// Returns the backlog time in ms, and adds any jump of the wall clock to the offset.
    pub(super) fn now(&mut self, sample: TimeSample) -> i64 {
        let now_ms = self.base_ms + sample.running_ms;
        let offset_ms = sample.wall_ms.saturating_sub(now_ms);
        if sample.wall_ms >= MIN_VALID_WALL_MS && offset_ms.abs_diff(self.offset_ms) > JUMP_THRESHOLD_MS.unsigned_abs()
        {
            self.offset_ms = offset_ms;
        }
        now_ms
    }

    /// Converts backlog time to wall time, using the current offset.
    pub(super) fn to_wall_ms(&self, ms: i64) -> i64 {
        ms.saturating_add(self.offset_ms)
    }

    /// Returns the checkpoint that the next commit should store, if any. `is_idle` means that the commit would
    /// write nothing, and that no message is waiting to expire.
    pub(super) fn checkpoint_due(&self, now_ms: i64, is_idle: bool) -> Option<BacklogTimeCheckpoint> {
        let BacklogTimeCheckpoint { reached_ms, offset_ms } = self.stored;
        let is_overdue = now_ms - reached_ms >= CHECKPOINT_INTERVAL_MS && !is_idle;
        (is_overdue || offset_ms != self.offset_ms)
            .then_some(BacklogTimeCheckpoint { reached_ms: now_ms, offset_ms: self.offset_ms })
    }

    /// Call after a commit has stored the checkpoint.
    pub(super) fn record_checkpoint(&mut self, checkpoint: BacklogTimeCheckpoint) {
        self.stored = checkpoint;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const YEAR: i64 = 365 * 86_400_000;
    const NOW: i64 = 60 * YEAR;
    const HOUR: i64 = 3_600_000;

    /// A host whose gateway stops and restarts. Every checkpoint is stored.
    struct SimulatedHost {
        wall_ms: i64,
        running_ms: i64,
        stored: BacklogTimeCheckpoint,
        clock: Option<BacklogClock>,
    }

    impl SimulatedHost {
        fn new(wall_ms: i64) -> Self {
            let mut host = Self {
                wall_ms,
                running_ms: 7,
                stored: BacklogTimeCheckpoint { reached_ms: 0, offset_ms: 0 },
                clock: None,
            };
            host.start();
            host
        }

        fn sample(&self) -> TimeSample {
            TimeSample { wall_ms: self.wall_ms, running_ms: self.running_ms }
        }

        fn start(&mut self) {
            self.running_ms = 3;
            self.clock = Some(BacklogClock::start(self.sample(), self.stored, 0));
        }

        fn advance(&mut self, ms: i64) {
            self.wall_ms += ms;
            self.running_ms += ms;
        }

        /// Returns the backlog time and stores it, as a commit would.
        fn now(&mut self) -> i64 {
            let sample = self.sample();
            let clock = self.clock.as_mut().expect("the clock was started");
            let now_ms = clock.now(sample);
            if let Some(checkpoint) = clock.checkpoint_due(now_ms, true) {
                clock.record_checkpoint(checkpoint);
                self.stored = checkpoint;
            }
            self.stored.reached_ms = now_ms;
            now_ms
        }
    }

    #[test]
    fn follows_a_correct_clock_across_restarts() {
        let mut host = SimulatedHost::new(NOW);
        assert_eq!(host.now(), NOW);
        host.advance(HOUR);
        assert_eq!(host.now(), NOW + HOUR);
        host.advance(HOUR);
        host.start();
        assert_eq!(host.now(), NOW + 2 * HOUR, "downtime counts");
    }

    #[test]
    fn ignores_jumps_in_both_directions_across_restarts() {
        for jump in [10 * YEAR, -10 * YEAR, 2 * HOUR, JUMP_THRESHOLD_MS + 1] {
            for restarts in 0..8 {
                let mut host = SimulatedHost::new(NOW);
                let mut expected = host.now();
                for (step, step_jump) in [jump, -jump, 0].into_iter().enumerate() {
                    host.wall_ms += step_jump;
                    host.advance(HOUR);
                    expected += HOUR;
                    assert_eq!(host.now(), expected, "jump {jump}, step {step}");
                    let wall_ms = host.clock.as_ref().map(|clock| clock.to_wall_ms(expected));
                    assert_eq!(wall_ms, (host.wall_ms >= MIN_VALID_WALL_MS).then_some(host.wall_ms).or(wall_ms));
                    if restarts >> step & 1 == 1 {
                        host.start();
                    }
                }
            }
        }
    }

    #[test]
    fn never_goes_backwards_after_a_restart() {
        let mut host = SimulatedHost::new(NOW);
        host.now();
        host.wall_ms -= YEAR;
        host.start();
        assert_eq!(host.now(), NOW);
        host.advance(HOUR);
        host.start();
        assert_eq!(host.now(), NOW + HOUR, "time continues from there");
    }

    #[test]
    fn ignores_a_clock_that_restarts_in_1970() {
        let mut host = SimulatedHost::new(NOW);
        host.now();
        for _ in 0..3 {
            host.wall_ms = 0;
            host.start();
            host.advance(HOUR);
            host.now();
        }
        assert_eq!(host.now(), NOW + 3 * HOUR, "messages still age");
        assert_eq!(host.stored.offset_ms, 0);
        // The clock is set during the downtime. The fifty years since 1970 must not count as a jump.
        host.wall_ms = NOW + 5 * HOUR;
        host.start();
        assert_eq!(host.now(), NOW + 5 * HOUR);
    }

    #[test]
    fn small_corrections_do_not_accumulate() {
        let mut host = SimulatedHost::new(NOW);
        host.now();
        for _ in 0..100 {
            host.wall_ms += 1_000;
            host.advance(HOUR);
            host.now();
        }
        assert_eq!(host.now(), NOW + 100 * HOUR);
        host.start();
        assert!((NOW + 100 * HOUR..=NOW + 100 * HOUR + JUMP_THRESHOLD_MS).contains(&host.now()));
    }

    #[test]
    fn checkpoints_every_ten_minutes_without_messages() {
        let start = TimeSample { wall_ms: NOW, running_ms: 0 };
        let mut clock = BacklogClock::start(start, BacklogTimeCheckpoint { reached_ms: NOW, offset_ms: 0 }, 0);
        assert_eq!(clock.checkpoint_due(NOW + CHECKPOINT_INTERVAL_MS - 1, false), None);
        assert_eq!(clock.checkpoint_due(NOW + CHECKPOINT_INTERVAL_MS, true), None);
        let checkpoint = BacklogTimeCheckpoint { reached_ms: NOW + CHECKPOINT_INTERVAL_MS, offset_ms: 0 };
        assert_eq!(clock.checkpoint_due(NOW + CHECKPOINT_INTERVAL_MS, false), Some(checkpoint));
        clock.record_checkpoint(checkpoint);
        assert_eq!(clock.checkpoint_due(NOW + CHECKPOINT_INTERVAL_MS + 1, false), None);
    }

    #[test]
    fn jump_after_the_last_commit_is_not_downtime() {
        let clock = Clock::manual(NOW - HOUR);
        clock.jump(HOUR);
        clock.advance(HOUR);
        let stored = BacklogTimeCheckpoint { reached_ms: NOW, offset_ms: HOUR };
        clock.advance(HOUR);
        clock.jump(240 * HOUR);
        clock.advance(HOUR);
        let sample = TimeSample::from_clock(&clock);
        let mut resumed = BacklogClock::start(sample, stored, stored.later_jumps_ms(&clock));
        assert_eq!(resumed.now(sample), NOW + 2 * HOUR);
    }
}
