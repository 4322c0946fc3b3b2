//! Shows progress on a terminal, and less often in a log.

use std::io::{self, IsTerminal as _};
use std::time::{Duration, Instant};

use tidegate_base::text::shorten;

use super::{eprint, escape_line, show_progress};

const TERMINAL_INTERVAL: Duration = Duration::from_millis(250);
const LOG_INTERVAL: Duration = Duration::from_secs(10);
const MAX_LINE_CHARS: usize = 500;

/// Clears its line when it is dropped.
pub(crate) struct Progress {
    shown_at: Instant,
    /// The length of the line that the terminal shows.
    shown_width: usize,
}

impl Progress {
    pub(crate) fn start() -> Self {
        Self { shown_at: Instant::now(), shown_width: 0 }
    }

    pub(crate) fn show(&mut self, line: &str) {
        let is_terminal = io::stderr().is_terminal();
        if self.shown_at.elapsed() < if is_terminal { TERMINAL_INTERVAL } else { LOG_INTERVAL } {
            return;
        }
        self.shown_at = Instant::now();
        if is_terminal {
            show_progress(&self.pad(line));
        } else {
            eprint(line);
        }
    }

    /// Makes the line cover the previous ones. It can quote a receiver's error, and `format!` panics on a large width.
    fn pad(&mut self, line: &str) -> String {
        let line = escape_line(&shorten(line, MAX_LINE_CHARS));
        self.shown_width = self.shown_width.max(line.chars().count());
        format!("{line:<0$}", self.shown_width)
    }

    pub(crate) fn clear(&self) {
        show_progress(&" ".repeat(self.shown_width));
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        self.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn huge_progress_line_is_shortened() {
        let mut progress = Progress::start();
        assert_eq!(progress.pad(&"ü".repeat(100_000)), "ü".repeat(MAX_LINE_CHARS) + "…");
        assert_eq!(progress.pad("done").len(), MAX_LINE_CHARS + 1);
    }
}
