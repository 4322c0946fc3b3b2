//! Shows progress on a terminal, and less often in a log.

use std::io::{self, IsTerminal as _};
use std::time::{Duration, Instant};

use crate::cli::terminal::{eprint, show_progress};

const LOG_INTERVAL: Duration = Duration::from_secs(10);
const WIDTH: usize = 40;

/// Clears its line when it is dropped.
pub(super) struct Progress {
    logged_at: Instant,
}

impl Progress {
    pub(super) fn start() -> Self {
        Self { logged_at: Instant::now() }
    }

    pub(super) fn show(&mut self, line: &str) {
        show_progress(&format!("{line:WIDTH$}"));
        if !io::stderr().is_terminal() && self.logged_at.elapsed() >= LOG_INTERVAL {
            eprint(line);
            self.logged_at = Instant::now();
        }
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        show_progress(&" ".repeat(WIDTH));
    }
}
