//! The writer's health: whether it makes progress, and whether the disk accepts its writes.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::time::Instant;

use super::Refused;

/// A batch that takes this long counts as stuck on an unresponsive disk.
const STUCK: Duration = Duration::from_secs(10);

/// Why the gateway is not ready for requests.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Unwell {
    /// The disk rejected the last commit.
    #[error("{0}")]
    Refusing(Refused),
    /// Checkpoints keep failing, so the write-ahead log grows.
    #[error("the write-ahead log cannot be copied into the database file: check the disk and its free space")]
    CheckpointsFail,
    /// The current commit has been running for this long.
    #[error("the disk has not responded for {} s", .0.as_secs())]
    Stuck(Duration),
}

/// Updated by the writer, and read by health checks.
#[derive(Clone, Default)]
pub(super) struct Health(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    /// When the current batch started.
    working: Option<Instant>,
    refusing: Option<Refused>,
    checkpoints_fail: bool,
}

impl Health {
    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn works(&self, now: Instant) {
        self.state().working = Some(now);
    }

    pub(super) fn rests(&self) {
        self.state().working = None;
    }

    /// Records a successful write. A full store only counts as recovered if `proves_free_space` is set. Returns true if
    /// this cleared an error.
    pub(super) fn commits(&self, shows_room: bool) -> bool {
        let mut state = self.state();
        let over = shows_room || state.refusing != Some(Refused::Full);
        over && state.refusing.take().is_some()
    }

    /// Whether the last commit failed because another process locks the database.
    pub(super) fn is_locked(&self) -> bool {
        self.state().refusing == Some(Refused::Locked)
    }

    /// Records a failed write, ignoring errors that a single command caused. Returns true if there was no error before.
    pub(super) fn fails(&self, refused: Refused) -> bool {
        matches!(refused, Refused::Full | Refused::Unwritable | Refused::Locked)
            && self.state().refusing.replace(refused).is_none()
    }

    /// Records whether checkpoints keep failing. Returns whether that has just ended.
    pub(super) fn set_checkpoints_fail(&self, fail: bool) -> bool {
        std::mem::replace(&mut self.state().checkpoints_fail, fail) && !fail
    }

    pub(super) fn check(&self, now: Instant) -> Result<(), Unwell> {
        let state = self.state();
        let working = state.working.map_or(Duration::ZERO, |since| now.saturating_duration_since(since));
        match &state.refusing {
            _ if working >= STUCK => Err(Unwell::Stuck(working)),
            Some(refused) => Err(Unwell::Refusing(refused.clone())),
            None if state.checkpoints_fail => Err(Unwell::CheckpointsFail),
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_writer_is_unwell_while_the_disk_is_full_or_does_not_answer() {
        let (health, start) = (Health::default(), Instant::now());
        assert_eq!(health.check(start), Ok(()));
        health.works(start);
        assert_eq!(health.check(start + STUCK / 2), Ok(()));
        let stuck = Unwell::Stuck(STUCK);
        assert_eq!(health.check(start + STUCK), Err(stuck.clone()));
        assert_eq!(stuck.to_string(), "the disk has not responded for 10 s");
        health.works(start + STUCK);
        assert_eq!(health.check(start + STUCK), Ok(()), "the next batch");
        health.rests();
        assert_eq!(health.check(start + STUCK * 9), Ok(()), "idle");
        assert!(!health.fails(Refused::Failed));
        assert_eq!(health.check(start), Ok(()), "an error of a single command");
        assert!(health.fails(Refused::Full) && !health.fails(Refused::Unwritable), "reported once");
        assert_eq!(health.check(start), Err(Unwell::Refusing(Refused::Unwritable)));
        assert!(health.commits(false) && !health.commits(true), "reported once");
        assert_eq!(health.check(start), Ok(()));
        assert!(
            health.fails(Refused::Full) && !health.commits(false) && health.commits(true),
            "a write that needs no space does not clear a full store"
        );
        assert!(health.fails(Refused::Locked) && health.is_locked() && health.commits(false) && !health.is_locked());
    }
}
