//! The gateway's only source of time, so that tests can control it. It provides wall-clock time, which may jump, and
//! monotonic time, which does not.
//!
//! Code that expires data by age must use [`Clock::expiry_cutoff_ms`] or [`Clock::forward_ms`], so that a clock jump
//! does not expire anything.

mod jumps;
mod setting;
mod wrong_dates;

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicI64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use serde::{Deserialize, Serialize};
use tokio_util::sync::CancellationToken;

use self::jumps::Jumps;
pub use self::setting::LONGEST_OFF_MS;
use self::setting::{JUMP_MS, NOTE_MS, Reading, Setting};
use self::wrong_dates::WrongDates;
use super::time;

/// The file in the data directory that records when the gateway last ran.
const FILE_NAME: &str = "clock.json";
/// The release date of this version, 2026-12-01T00:00:00Z.
const RELEASE_MS: i64 = 1_796_083_200_000;
/// How often to check whether a checkpoint is due.
const LOOK: Duration = Duration::from_secs(1);

/// A source of wall-clock and monotonic time. Clones share their state.
#[derive(Clone, Debug)]
pub struct Clock(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    source: Source,
    setting: Mutex<Setting>,
}

#[derive(Debug)]
enum Source {
    System { started: Instant },
    Manual { wall_ms: AtomicI64, running_ms: AtomicI64 },
}

/// The contents of `clock.json`.
#[derive(Serialize, Deserialize)]
struct Note {
    time_ms: i64,
    jumps: Jumps,
    wrong_dates: WrongDates,
}

impl Note {
    fn read(file: &Path) -> io::Result<Self> {
        let note: Self = serde_json::from_slice(&fs::read(file)?)?;
        jiff::Timestamp::from_millisecond(note.time_ms).map_err(io::Error::other)?;
        Ok(note)
    }
}

impl Clock {
    /// Creates a clock that follows the system clock.
    #[must_use]
    pub fn system() -> Self {
        Self::new(Source::System { started: Instant::now() }, RELEASE_MS)
    }

    /// Like [`Clock::system`], but restores the checkpoint in the data directory. If the system clock is not set yet,
    /// time continues from when the gateway last ran.
    #[must_use]
    pub fn of(data: &Path) -> Self {
        let clock = Self::system();
        let file = data.join(FILE_NAME);
        let note = Note::read(&file).inspect_err(|error| {
            if error.kind() != io::ErrorKind::NotFound {
                tracing::warn!(%error, "{} cannot be used; assuming that the clock has been correct", file.display());
            }
        });
        let note = note.ok();
        let mut setting = clock.setting();
        let reading = clock.0.source.read();
        let last_ms = note.as_ref().map(|note| note.time_ms);
        if let Some(Note { jumps, wrong_dates, .. }) = note {
            (setting.jumps, setting.wrong_dates) = (jumps, wrong_dates);
        }
        setting.resume(last_ms, reading, || is_confirmed(reading.shown_ms));
        if setting.is_unset {
            tracing::warn!(
                "the clock is not set yet: it shows {}, so the gateway continues from {} until it is set; if the \
                 clock is correct, stop the gateway and delete {}",
                time::text(reading.shown_ms),
                time::text(setting.now_ms(reading)),
                file.display()
            );
        }
        drop(setting);
        clock
    }

    /// Creates a clock for tests that stays at `ms` since the epoch until [`Clock::advance`] or [`Clock::jump`] moves
    /// it.
    #[must_use]
    pub fn manual(ms: i64) -> Self {
        Self::new(Source::Manual { wall_ms: ms.into(), running_ms: 0.into() }, i64::MIN)
    }

    fn new(source: Source, earliest_ms: i64) -> Self {
        let setting = Setting::new(source.read(), earliest_ms).into();
        Self(Arc::new(Shared { source, setting }))
    }

    fn setting(&self) -> MutexGuard<'_, Setting> {
        self.0.setting.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Reads the time while holding the lock. A reading taken before waiting for the lock would be stale and look like
    /// a jump.
    fn read(&self) -> (i64, MutexGuard<'_, Setting>) {
        let mut setting = self.setting();
        let now_ms = setting.now_ms(self.0.source.read());
        (now_ms, setting)
    }

    /// Milliseconds since 1970-01-01T00:00:00Z; negative before it.
    #[must_use]
    pub fn now_ms(&self) -> i64 {
        self.read().0
    }

    /// Monotonic milliseconds since the clock was created.
    #[must_use]
    pub fn running_ms(&self) -> i64 {
        self.0.source.running_ms()
    }

    /// The total of the wall clock's forward jumps in the last `within_ms`.
    #[must_use]
    pub fn forward_ms(&self, within_ms: i64) -> i64 {
        let (now_ms, setting) = self.read();
        setting.jumps.forward_ms(now_ms, within_ms)
    }

    /// The total of the wall clock's forward jumps since it showed `then_ms`.
    #[must_use]
    pub fn forward_since_ms(&self, then_ms: i64) -> i64 {
        self.read().1.jumps.forward_since_ms(then_ms)
    }

    /// The timestamp before which data is older than `age_ms`, corrected for forward jumps.
    #[must_use]
    pub fn ago_ms(&self, age_ms: i64) -> i64 {
        let (now_ms, setting) = self.read();
        now_ms.saturating_sub(age_ms).saturating_sub(setting.jumps.forward_ms(now_ms, age_ms))
    }

    /// The ranges of timestamps that are older than `age_ms`. Use this instead of [`Clock::expiry_cutoff_ms`] for
    /// timestamps from other programs, which may have read the system clock while it was not set.
    #[must_use]
    pub fn older(&self, age_ms: i64) -> Vec<Range<i64>> {
        let end_ms = self.ago_ms(age_ms);
        let (now_ms, setting) = self.read();
        setting.wrong_dates.older(end_ms, now_ms, age_ms)
    }

    /// Advances a manual clock by `ms`. Has no effect on the system clock.
    pub fn advance(&self, ms: i64) {
        if let Source::Manual { wall_ms, running_ms } = &self.0.source {
            let _setting = self.setting();
            wall_ms.fetch_add(ms, Ordering::Relaxed);
            running_ms.fetch_add(ms, Ordering::Relaxed);
        }
    }

    /// Makes a manual clock's wall time jump by `ms` (backward if negative), without advancing its monotonic time.
    pub fn jump(&self, ms: i64) {
        if let Source::Manual { wall_ms, .. } = &self.0.source {
            wall_ms.fetch_add(ms, Ordering::Relaxed);
        }
        // Record the jump now, or an immediate jump back would hide it.
        drop(self.read());
    }

    /// Saves a checkpoint in the data directory whenever the clock has jumped or `activity_file` has changed, until
    /// `stop` is cancelled.
    pub async fn keep(self, data: PathBuf, busy: PathBuf, stop: CancellationToken) {
        let changed = || fs::metadata(&busy).and_then(|file| file.modified()).ok();
        let (mut seen, mut noted_ms) = (None, i64::MIN);
        loop {
            let is_last = stop.run_until_cancelled(tokio::time::sleep(LOOK)).await.is_none();
            let is_due = self.running_ms().saturating_sub(noted_ms) >= NOTE_MS && changed() != seen;
            if is_last || is_due || !self.read().1.is_noted {
                (seen, noted_ms) = (changed(), self.running_ms());
                let (clock, data) = (self.clone(), data.clone());
                if let Ok(Err(error)) = tokio::task::spawn_blocking(move || clock.note(&data)).await {
                    tracing::warn!(%error, "{FILE_NAME} could not be written, trying again later");
                }
            }
            if is_last {
                return;
            }
        }
    }

    fn note(&self, data: &Path) -> io::Result<()> {
        let (time_ms, mut setting) = self.read();
        setting.is_noted = true;
        let note = Note { time_ms, jumps: setting.jumps.clone(), wrong_dates: setting.wrong_dates.clone() };
        drop(setting);
        let unfinished = data.join(FILE_NAME).with_extension("tmp");
        let mut file = File::create(&unfinished)?;
        file.write_all(&serde_json::to_vec(&note)?)?;
        file.sync_data()?;
        fs::rename(&unfinished, data.join(FILE_NAME))
    }
}

impl Source {
    fn read(&self) -> Reading {
        loop {
            let running_ms = self.running_ms();
            let shown_ms = match self {
                Self::System { .. } => system_ms(),
                Self::Manual { wall_ms, .. } => wall_ms.load(Ordering::Relaxed),
            };
            // Retry if the thread was preempted between the two reads, since that would look like a jump.
            if self.running_ms() - running_ms < JUMP_MS / 10 {
                return Reading { shown_ms, running_ms };
            }
        }
    }

    fn running_ms(&self) -> i64 {
        match self {
            Self::System { started } => i64::try_from(started.elapsed().as_millis()).unwrap_or(i64::MAX),
            Self::Manual { running_ms, .. } => running_ms.load(Ordering::Relaxed),
        }
    }
}

fn system_ms() -> i64 {
    let (sign, distance) = match SystemTime::now().duration_since(UNIX_EPOCH) {
        Ok(after) => (1, after),
        Err(before) => (-1, before.duration()),
    };
    let ms = i64::try_from(distance.as_millis()).map_or(i64::MAX, |ms| sign * ms);
    #[cfg(debug_assertions)]
    let ms = ms.saturating_add(crate::base::fault_points::clock_ms());
    ms
}

/// Whether there is independent evidence that the system time `ms` is correct: systemd has synchronized it over the
/// network, or a real-time clock agrees with it.
fn is_confirmed(ms: i64) -> bool {
    let seconds = fs::read_to_string("/sys/class/rtc/rtc0/since_epoch");
    let seconds: Option<i64> = seconds.ok().and_then(|text| text.trim().parse().ok());
    Path::new("/run/systemd/timesync/synchronized").exists()
        || seconds.is_some_and(|seconds| seconds.saturating_mul(1_000).abs_diff(ms) < NOTE_MS.unsigned_abs())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    const DAY: i64 = 86_400_000;
    const YEAR: i64 = 365 * DAY;

    #[test]
    fn clones_of_a_manual_clock_share_its_times() {
        let clock = Clock::manual(1_000);
        let clone = clock.clone();
        clock.advance(500);
        assert_eq!((clone.now_ms(), clone.running_ms()), (1_500, 500));
        clone.jump(-2_000);
        assert_eq!((clock.now_ms(), clock.running_ms()), (-500, 500));
    }

    #[test]
    fn the_system_clock_runs_and_cannot_be_moved() {
        let clock = Clock::system();
        let before = clock.now_ms();
        assert!(before >= RELEASE_MS);
        clock.advance(1_000_000_000);
        assert!(clock.now_ms() - before < 60_000);
        assert!((0..60_000).contains(&clock.running_ms()));
    }

    #[test]
    fn a_jump_makes_nothing_older() {
        let clock = Clock::manual(50 * YEAR);
        assert_eq!(clock.ago_ms(DAY), 50 * YEAR - DAY);
        clock.jump(3 * YEAR);
        clock.advance(DAY - 1);
        assert_eq!(clock.forward_ms(DAY), 3 * YEAR);
        assert_eq!(clock.ago_ms(DAY), 50 * YEAR - 1);
        clock.advance(1);
        assert_eq!(clock.ago_ms(DAY), 53 * YEAR, "everything from before the jump has expired");
        clock.jump(-2 * YEAR);
        assert_eq!(clock.ago_ms(DAY), 51 * YEAR, "new data has not expired");
    }

    #[test]
    fn what_was_written_down_is_read_again_and_what_is_broken_is_not() {
        let data = tempfile::tempdir().unwrap();
        let clock = Clock::manual(60 * YEAR);
        clock.jump(YEAR);
        assert!(!clock.setting().is_noted);
        clock.note(data.path()).unwrap();
        assert!(clock.setting().is_noted);
        let next = Clock::of(data.path());
        assert_eq!(next.setting().jumps, clock.setting().jumps);
        fs::write(data.path().join(FILE_NAME), "{").unwrap();
        assert_eq!(Clock::of(data.path()).setting().jumps, Jumps::default());
    }
}
