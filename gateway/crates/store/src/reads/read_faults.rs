//! Records corruption and read errors from all connections, so that the readiness check can report them.
//!
//! The state is global, since a process has one database. It is updated where SQLite errors are converted to
//! [`crate::StoreError`], so no caller can forget to report one.

use std::sync::LazyLock;
use std::time::{Duration, Instant};

use tokio::sync::watch;

/// This many consecutive read errors count as a persistent fault.
const PERSISTENT_AFTER_ERRORS: u32 = 3;
/// A persistent fault clears after this long without a read error.
const QUIET_PERIOD: Duration = Duration::from_secs(60);

static FAULTS: LazyLock<watch::Sender<FaultState>> = LazyLock::new(watch::Sender::default);

/// Why the database cannot be read reliably.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReadFault {
    /// SQLite reports corruption, as it also does for reads that fail with `EIO`. Lasts until the gateway restarts.
    #[error(
        "the database is damaged or unreadable ({0}): stop the gateway, check the disk, and run `tidegate recover`"
    )]
    Damaged(String),
    /// Reads keep failing for another reason.
    #[error("reads from the database keep failing ({0}): check the disk")]
    Failing(String),
}

#[derive(Default)]
struct FaultState {
    damage: Option<String>,
    read_errors: Option<ReadErrors>,
}

struct ReadErrors {
    count: u32,
    last_at: Instant,
    last_text: String,
}

impl FaultState {
    fn recent_read_errors(&self, now: Instant) -> Option<&ReadErrors> {
        self.read_errors.as_ref().filter(|errors| now.saturating_duration_since(errors.last_at) < QUIET_PERIOD)
    }

    fn add_read_error(&mut self, text: &str, now: Instant) {
        let count = self.recent_read_errors(now).map_or(1, |errors| errors.count.saturating_add(1));
        self.read_errors = Some(ReadErrors { count, last_at: now, last_text: text.to_owned() });
    }

    fn current(&self, now: Instant) -> Option<ReadFault> {
        let persistent = self.recent_read_errors(now).filter(|errors| errors.count >= PERSISTENT_AFTER_ERRORS);
        let failing = persistent.map(|errors| ReadFault::Failing(errors.last_text.clone()));
        self.damage.clone().map(ReadFault::Damaged).or(failing)
    }
}

pub(crate) fn record_damage(text: &str) {
    FAULTS.send_modify(|faults| {
        faults.damage.get_or_insert_with(|| text.to_owned());
    });
}

pub(crate) fn record_read_error(text: &str) {
    FAULTS.send_modify(|faults| faults.add_read_error(text, Instant::now()));
}

/// Clears errors from checks or a recovery that ran before the database was opened.
pub(crate) fn reset() {
    FAULTS.send_replace(FaultState::default());
}

/// The current fault of the open database, if any.
#[must_use]
pub fn read_fault() -> Option<ReadFault> {
    FAULTS.borrow().current(Instant::now())
}

/// Resolves with SQLite's message once damage has been found.
pub async fn wait_for_damage() -> String {
    let mut faults = FAULTS.subscribe();
    // Cannot fail: the sender is static and never dropped.
    let found = faults.wait_for(|faults| faults.damage.is_some()).await;
    found.ok().and_then(|faults| faults.damage.clone()).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn read_errors_are_a_fault_only_while_they_repeat() {
        let (mut faults, start) = (FaultState::default(), Instant::now());
        for round in 0..5 {
            faults.add_read_error("rare", start + QUIET_PERIOD * round);
        }
        let now = start + QUIET_PERIOD * 4;
        faults.add_read_error("second", now);
        assert_eq!(faults.current(now), None);
        faults.add_read_error("third", now);
        assert_eq!(faults.current(now), Some(ReadFault::Failing("third".to_owned())));
        assert_eq!(faults.current(now + QUIET_PERIOD), None);
    }
}
