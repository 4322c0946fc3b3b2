//! The gateway's only source of time, so that tests can control it. It provides wall-clock time, which may jump, and
//! monotonic time, which does not.
//!
//! Code that expires data by age must use [`Clock::expiry_cutoff_ms`], [`Clock::forward_jump_ms`] or
//! [`Clock::until_deadline_ms`], so that a clock jump does not expire anything.

mod jumps;
mod wall_clock;
mod wrong_dates;

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use parking_lot::{Mutex, MutexGuard};
use serde::{Deserialize, Serialize};
use tokio_util::sync::CancellationToken;

use self::jumps::ClockJumps;
pub use self::wall_clock::MAX_DOWNTIME_MS;
use self::wall_clock::{
    CHECKPOINT_INTERVAL_MS, ClockEvidence, JUMP_THRESHOLD_MS, LastRun, SystemClockReading, WallClock,
};
use self::wrong_dates::WrongDates;
use super::time::timestamps;
use crate::process::data_dir::{create_file, write_options};

/// The file in the data directory that records when the gateway last ran.
const FILE_NAME: &str = "clock.json";
/// The release date of this version, 2026-12-01T00:00:00Z.
pub const RELEASE_MS: i64 = 1_796_083_200_000;
/// How often to check whether a checkpoint is due.
const CHECKPOINT_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The time between checkpoints while nothing is stored. After a power cut, schedules may have to continue from the
/// checkpoint, so it must not grow old. A shorter time would wear the flash memory of an idle gateway.
const IDLE_CHECKPOINT_INTERVAL_MS: i64 = 600_000;

/// A source of wall-clock and monotonic time. Clones share their state.
#[derive(Clone, Debug)]
pub struct Clock(Arc<ClockInner>);

#[derive(Debug)]
struct ClockInner {
    source: TimeSource,
    state: Mutex<WallClock>,
}

#[derive(Debug)]
enum TimeSource {
    System { started: Instant },
    Manual { wall_ms: AtomicI64, monotonic_ms: AtomicI64 },
}

/// The contents of `clock.json`.
#[derive(Serialize, Deserialize)]
struct ClockFile {
    time_ms: i64,
    /// Whether `time_ms` came from a clock that may have been behind.
    #[serde(default)]
    is_estimate: bool,
    jumps: ClockJumps,
    wrong_dates: WrongDates,
    #[serde(default)]
    revoked_times: Range<i64>,
}

impl ClockFile {
    fn read(file: &Path) -> io::Result<Self> {
        let checkpoint: Self = serde_json::from_slice(&fs::read(file)?)?;
        jiff::Timestamp::from_millisecond(checkpoint.time_ms).map_err(io::Error::other)?;
        Ok(checkpoint)
    }

    fn write(&self, file: &Path) -> io::Result<()> {
        let json = serde_json::to_vec(self)?;
        let temp_path = file.with_extension("tmp");
        match create_file(&temp_path).and_then(|temp_file| overwrite(temp_file, &json)) {
            Ok(()) => fs::rename(&temp_path, file),
            // A disk can stay full for weeks. Overwriting is not atomic, but it needs no new block.
            Err(error) if error.kind() == io::ErrorKind::StorageFull => {
                overwrite(write_options().open(file).map_err(|_| error)?, &json)
            }
            Err(error) => Err(error),
        }
    }
}

/// Replaces the content of a file that has just been opened, and flushes it.
fn overwrite(mut file: File, content: &[u8]) -> io::Result<()> {
    file.write_all(content)?;
    file.set_len(content.len() as u64)?;
    file.sync_data()
}

impl Clock {
    /// Creates a clock that follows the system clock.
    #[must_use]
    pub fn system() -> Self {
        Self::new(TimeSource::System { started: Instant::now() }, RELEASE_MS)
    }

    /// Like [`Clock::system`], but restores the checkpoint in the data directory. If the system clock is not set yet,
    /// time continues from when the gateway last ran.
    #[must_use]
    pub fn for_data_dir(data_dir: &Path) -> Self {
        let clock = Self::system();
        let file = data_dir.join(FILE_NAME);
        let checkpoint = ClockFile::read(&file).inspect_err(|error| {
            if error.kind() != io::ErrorKind::NotFound {
                tracing::warn!(%error, "{} cannot be used; assuming that the clock has been correct", file.display());
            }
        });
        let checkpoint = checkpoint.ok();
        let mut state = clock.state();
        let reading = clock.0.source.read();
        let last_run = checkpoint.as_ref().map(|file| LastRun { time_ms: file.time_ms, is_estimate: file.is_estimate });
        if let Some(ClockFile { jumps, wrong_dates, revoked_times, .. }) = checkpoint {
            state.jumps = jumps;
            state.wrong_dates = wrong_dates;
            state.revoked_times = revoked_times;
        }
        let evidence = ClockEvidence { is_confirmed: is_confirmed(reading.shown_ms), uptime_ms: uptime_ms() };
        state.resume(last_run, reading, evidence);
        if state.is_unset {
            tracing::warn!(
                "the clock is not set yet: it shows {}, so the gateway continues from {} until it is set; if the \
                 clock is correct, stop the gateway and delete {}",
                timestamps::format_ms(reading.shown_ms),
                timestamps::format_ms(state.now_ms(reading)),
                file.display()
            );
        }
        drop(state);
        clock
    }

    /// Creates a clock for tests that stays at `ms` since the epoch until [`Clock::advance`] or [`Clock::jump`] moves
    /// it.
    #[must_use]
    pub fn manual(ms: i64) -> Self {
        Self::new(TimeSource::Manual { wall_ms: ms.into(), monotonic_ms: 0.into() }, i64::MIN)
    }

    fn new(source: TimeSource, earliest_ms: i64) -> Self {
        let state = WallClock::new(source.read(), earliest_ms).into();
        Self(Arc::new(ClockInner { source, state }))
    }

    fn state(&self) -> MutexGuard<'_, WallClock> {
        self.0.state.lock()
    }

    /// Reads the time while holding the lock. A reading taken before waiting for the lock would be stale and look like
    /// a jump.
    fn read(&self) -> (i64, MutexGuard<'_, WallClock>) {
        let mut state = self.state();
        let now_ms = state.now_ms(self.0.source.read());
        (now_ms, state)
    }

    /// Milliseconds since 1970-01-01T00:00:00Z; negative before it.
    #[must_use]
    pub fn now_ms(&self) -> i64 {
        self.read().0
    }

    /// What the system clock shows, if the gateway takes it for not set and keeps its own time.
    #[must_use]
    pub fn unset_system_ms(&self) -> Option<i64> {
        let is_unset = self.read().1.is_unset;
        is_unset.then(|| self.0.source.read().shown_ms)
    }

    /// False if the time may be behind, because the system clock is not set or continues from a saved time.
    #[must_use]
    pub fn is_trusted(&self) -> bool {
        !self.read().1.is_estimate
    }

    /// Monotonic milliseconds since the clock was created.
    #[must_use]
    pub fn monotonic_ms(&self) -> i64 {
        self.0.source.monotonic_ms()
    }

    /// The total of the wall clock's forward jumps in the last `within_ms`.
    #[must_use]
    pub fn forward_jump_ms(&self, within_ms: i64) -> i64 {
        let (now_ms, state) = self.read();
        state.jumps.forward_jump_ms(now_ms, within_ms)
    }

    /// The total of the wall clock's forward jumps since it showed `then_ms`.
    #[must_use]
    pub fn forward_jump_since_ms(&self, then_ms: i64) -> i64 {
        self.read().1.jumps.forward_jump_since_ms(then_ms)
    }

    /// The time that is left until a date that a client has chosen; zero or less once it has passed. A jump over the
    /// date may be an error of the clock, so the time that was left before it still applies, up to
    /// [`MAX_DOWNTIME_MS`].
    #[must_use]
    pub fn until_deadline_ms(&self, deadline_ms: i64) -> i64 {
        let (now_ms, state) = self.read();
        state.jumps.postpone(deadline_ms, MAX_DOWNTIME_MS).saturating_sub(now_ms)
    }

    /// The timestamp before which data is older than `age_ms`, corrected for forward jumps.
    #[must_use]
    pub fn expiry_cutoff_ms(&self, age_ms: i64) -> i64 {
        let (now_ms, state) = self.read();
        now_ms.saturating_sub(age_ms).saturating_sub(state.jumps.forward_jump_ms(now_ms, age_ms))
    }

    /// The ranges of timestamps that are older than `age_ms`. Use this instead of [`Clock::expiry_cutoff_ms`] for
    /// timestamps from other programs, which may have read the system clock while it was not set.
    #[must_use]
    pub fn expired_ranges(&self, age_ms: i64) -> Vec<Range<i64>> {
        let end_ms = self.expiry_cutoff_ms(age_ms);
        let (now_ms, state) = self.read();
        state.wrong_dates.expired_ranges(end_ms, now_ms, age_ms)
    }

    /// The future times that the clock has already shown, before it was set back. Usually the range is empty.
    #[must_use]
    pub fn misdated_times(&self) -> Range<i64> {
        let (now_ms, state) = self.read();
        state.revoked_times.start.max(now_ms + JUMP_THRESHOLD_MS)..state.revoked_times.end
    }

    /// Advances a manual clock by `ms`. Has no effect on the system clock.
    pub fn advance(&self, ms: i64) {
        if let TimeSource::Manual { wall_ms, monotonic_ms } = &self.0.source {
            let _state = self.state();
            wall_ms.fetch_add(ms, Ordering::Relaxed);
            monotonic_ms.fetch_add(ms, Ordering::Relaxed);
        }
    }

    /// Makes a manual clock's wall time jump by `ms` (backward if negative), without advancing its monotonic time.
    pub fn jump(&self, ms: i64) {
        if let TimeSource::Manual { wall_ms, .. } = &self.0.source {
            wall_ms.fetch_add(ms, Ordering::Relaxed);
        }
        // Record the jump now, or an immediate jump back would hide it.
        drop(self.read());
    }

    /// Saves a checkpoint in the data directory whenever the clock has jumped, every minute while `activity_file`
    /// changes, and otherwise every ten minutes, until `stop` is cancelled.
    pub async fn run_checkpoints(self, data_dir: PathBuf, activity_file: PathBuf, stop: CancellationToken) {
        let modified_time = || fs::metadata(&activity_file).and_then(|file| file.modified()).ok();
        let (mut last_modified, mut saved_ms) = (None, i64::MIN);
        // What the start has found out about the clock must be saved before any data is stored.
        let mut delay = if self.state().is_saved { CHECKPOINT_POLL_INTERVAL } else { Duration::ZERO };
        loop {
            let is_stopping = stop.run_until_cancelled(tokio::time::sleep(delay)).await.is_none();
            delay = CHECKPOINT_POLL_INTERVAL;
            let age_ms = self.monotonic_ms().saturating_sub(saved_ms);
            let is_due = age_ms >= IDLE_CHECKPOINT_INTERVAL_MS
                || (age_ms >= CHECKPOINT_INTERVAL_MS && modified_time() != last_modified);
            if is_stopping || is_due || !self.read().1.is_saved {
                (last_modified, saved_ms) = (modified_time(), self.monotonic_ms());
                let (clock, data_dir) = (self.clone(), data_dir.clone());
                if let Ok(Err(error)) = tokio::task::spawn_blocking(move || clock.save_checkpoint(&data_dir)).await {
                    tracing::warn!(%error, "cannot write {FILE_NAME}; will retry");
                }
            }
            if is_stopping {
                return;
            }
        }
    }

    fn save_checkpoint(&self, data_dir: &Path) -> io::Result<()> {
        let is_confirmed = is_confirmed(self.0.source.read().shown_ms);
        let (time_ms, mut state) = self.read();
        if is_confirmed && !state.is_unset {
            // The network may have confirmed the time without changing it.
            state.set_estimate(false);
        }
        state.is_saved = true;
        let checkpoint = ClockFile {
            time_ms,
            is_estimate: state.is_estimate,
            jumps: state.jumps.clone(),
            wrong_dates: state.wrong_dates.clone(),
            revoked_times: state.revoked_times.clone(),
        };
        drop(state);
        checkpoint.write(&data_dir.join(FILE_NAME))
    }
}

impl TimeSource {
    fn read(&self) -> SystemClockReading {
        loop {
            let monotonic_ms = self.monotonic_ms();
            let shown_ms = match self {
                Self::System { .. } => system_ms(),
                Self::Manual { wall_ms, .. } => wall_ms.load(Ordering::Relaxed),
            };
            // Retry if the thread was preempted between the two reads, since that would look like a jump.
            if self.monotonic_ms() - monotonic_ms < JUMP_THRESHOLD_MS / 10 {
                return SystemClockReading { shown_ms, monotonic_ms };
            }
        }
    }

    fn monotonic_ms(&self) -> i64 {
        if let Some((_, monotonic_ms)) = super::process::fault_points::stopped_clock() {
            return monotonic_ms;
        }
        match self {
            Self::System { started } => i64::try_from(started.elapsed().as_millis()).unwrap_or(i64::MAX),
            Self::Manual { monotonic_ms, .. } => monotonic_ms.load(Ordering::Relaxed),
        }
    }
}

fn system_ms() -> i64 {
    let (sign, distance) = match SystemTime::now().duration_since(UNIX_EPOCH) {
        Ok(after) => (1, after),
        Err(before) => (-1, before.duration()),
    };
    let ms = i64::try_from(distance.as_millis()).map_or(i64::MAX, |ms| sign * ms);
    let ms = super::process::fault_points::stopped_clock().map_or(ms, |(wall_ms, _)| wall_ms);
    ms.saturating_add(super::process::fault_points::clock_offset_ms())
}

/// Whether there is independent evidence that the system time `ms` is correct: systemd has synchronized it over the
/// network, or a real-time clock agrees with it.
fn is_confirmed(ms: i64) -> bool {
    let seconds = fs::read_to_string("/sys/class/rtc/rtc0/since_epoch");
    let seconds: Option<i64> = seconds.ok().and_then(|text| text.trim().parse().ok());
    Path::new("/run/systemd/timesync/synchronized").exists()
        || seconds
            .is_some_and(|seconds| seconds.saturating_mul(1_000).abs_diff(ms) < CHECKPOINT_INTERVAL_MS.unsigned_abs())
}

/// The time since the system booted. The service's sandbox hides `/proc/uptime`.
#[cfg(target_os = "linux")]
fn uptime_ms() -> Option<i64> {
    let uptime = nix::time::clock_gettime(nix::time::ClockId::CLOCK_BOOTTIME).ok()?;
    Duration::from(uptime).as_millis().try_into().ok()
}

#[cfg(not(target_os = "linux"))]
fn uptime_ms() -> Option<i64> {
    None
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    const DAY: i64 = 86_400_000;
    const YEAR: i64 = 365 * DAY;

    #[test]
    fn manual_clock_clones_share_time() {
        let clock = Clock::manual(1_000);
        let clone = clock.clone();
        clock.advance(500);
        assert_eq!((clone.now_ms(), clone.monotonic_ms()), (1_500, 500));
        clone.jump(-2_000);
        assert_eq!((clock.now_ms(), clock.monotonic_ms()), (-500, 500));
    }

    #[test]
    fn system_clock_cannot_be_advanced() {
        let clock = Clock::system();
        let before = clock.now_ms();
        assert!(before >= RELEASE_MS);
        clock.advance(1_000_000_000);
        assert!(clock.now_ms() - before < 60_000);
        assert!((0..60_000).contains(&clock.monotonic_ms()));
    }

    #[test]
    fn jump_does_not_expire_data() {
        let clock = Clock::manual(50 * YEAR);
        assert_eq!(clock.expiry_cutoff_ms(DAY), 50 * YEAR - DAY);
        clock.jump(3 * YEAR);
        clock.advance(DAY - 1);
        assert_eq!(clock.forward_jump_ms(DAY), 3 * YEAR);
        assert_eq!(clock.expiry_cutoff_ms(DAY), 50 * YEAR - 1);
        clock.advance(1);
        assert_eq!(clock.expiry_cutoff_ms(DAY), 53 * YEAR, "everything from before the jump has expired");
        clock.jump(-2 * YEAR);
        assert_eq!(clock.expiry_cutoff_ms(DAY), 51 * YEAR, "new data has not expired");
    }

    #[test]
    fn checkpoint_is_restored_unless_corrupt() {
        let data_dir = tempfile::tempdir().unwrap();
        let clock = Clock::manual(60 * YEAR);
        clock.jump(YEAR);
        assert!(!clock.state().is_saved);
        clock.save_checkpoint(data_dir.path()).unwrap();
        assert!(clock.state().is_saved);
        let restored = Clock::for_data_dir(data_dir.path());
        assert_eq!(restored.state().jumps, clock.state().jumps);
        fs::write(data_dir.path().join(FILE_NAME), "{").unwrap();
        assert_eq!(Clock::for_data_dir(data_dir.path()).state().jumps, ClockJumps::default());
    }
}
