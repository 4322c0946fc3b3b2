//! The signals that stop the gateway.

use std::io;

use futures_util::FutureExt as _;
use tokio::signal::unix::{SignalKind, signal};

use super::restart::Restart;

/// SIGTERM and SIGINT.
pub(in crate::cli) struct ShutdownSignals {
    terminate: tokio::signal::unix::Signal,
    interrupt: tokio::signal::unix::Signal,
}

impl ShutdownSignals {
    pub(in crate::cli) fn new() -> io::Result<Self> {
        // SIGXFSZ would kill the process when a file reaches `ulimit -f`. With a handler, the write fails as on a full
        // disk.
        drop(signal(SignalKind::from_raw(libc::SIGXFSZ))?);
        Ok(Self { terminate: signal(SignalKind::terminate())?, interrupt: signal(SignalKind::interrupt())? })
    }

    /// Drops a restart if a signal is pending, which the new process would not see.
    pub(super) fn unless_received(&mut self, restart: Restart) -> Option<Restart> {
        self.wait().now_or_never().is_none().then_some(restart)
    }

    pub(in crate::cli) async fn wait(&mut self) {
        tokio::select! {
            _ = self.terminate.recv() => {}
            _ = self.interrupt.recv() => {}
        }
    }
}
