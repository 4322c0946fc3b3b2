//! Postpones waking the receivers of a batch of publications until all of them are queued.
//!
//! A connection that is woken at the first message runs on another thread, competes with the publisher for the broker's
//! lock, and writes only a few messages with each system call.

use std::sync::Arc;

use super::session_state::{ClientSignals, SessionState};

/// Wakes its connections when it is dropped. Never keep it across an `await`.
#[derive(Default)]
pub(super) struct Wakeups(Vec<Arc<ClientSignals>>);

impl Wakeups {
    pub(super) fn add(&mut self, session: &SessionState) {
        if let Some(connection) = &session.connection {
            self.0.push(connection.signals.clone());
        }
    }
}

impl Drop for Wakeups {
    fn drop(&mut self) {
        for signals in &self.0 {
            signals.waker.wake();
        }
    }
}
