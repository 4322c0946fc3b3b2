//! What the commands say about a replay's start, progress and end.

use std::io::{self, IsTerminal as _};
use std::time::{Duration, Instant};

use anyhow::bail;
use tidegate_base::text::pluralize;
use tidegate_base::text::shorten;
use tidegate_core::replay::{ReplayPhase, ReplayStatus};

use crate::cli::terminal::{eprint, escape_line, show_progress};

/// How often progress is shown on a terminal, and how often it gets a line in a log.
const TERMINAL_INTERVAL: Duration = Duration::from_millis(250);
const LOG_INTERVAL: Duration = Duration::from_secs(10);
const MAX_LINE_CHARS: usize = 500;

/// Reports on standard error how a replay goes.
pub(super) struct ProgressReport {
    shown_notices: usize,
    shown_at: Instant,
    /// The length of the progress line that the terminal shows.
    shown_width: usize,
}

impl ProgressReport {
    /// Says how much the replay reads, and what it leaves out.
    pub(super) fn begin(status: &ReplayStatus) -> Self {
        let ReplayStatus { total, from, to, .. } = status;
        eprint(&format!("history has {} from {from} to {to}", pluralize(*total, "record")));
        let mut report = Self { shown_notices: 0, shown_at: Instant::now(), shown_width: 0 };
        report.show_notices(status);
        report
    }

    fn show_notices(&mut self, status: &ReplayStatus) {
        for notice in status.notices.iter().skip(self.shown_notices) {
            eprint(&format!("note: {notice}"));
        }
        self.shown_notices = status.notices.len();
    }

    pub(super) fn update(&mut self, status: &ReplayStatus) {
        let is_terminal = io::stderr().is_terminal();
        if self.shown_at.elapsed() < if is_terminal { TERMINAL_INTERVAL } else { LOG_INTERVAL } {
            return;
        }
        self.shown_at = Instant::now();
        let line = progress_line(status);
        if is_terminal {
            show_progress(&self.pad(&line));
        } else {
            eprint(&line);
        }
    }

    /// Makes the line cover the previous ones. It can quote a receiver's error, and `format!` panics on a large width.
    fn pad(&mut self, line: &str) -> String {
        let line = escape_line(&shorten(line, MAX_LINE_CHARS));
        self.shown_width = self.shown_width.max(line.chars().count());
        format!("{line:<0$}", self.shown_width)
    }

    pub(super) fn clear(&self) {
        show_progress(&" ".repeat(self.shown_width));
    }

    /// Returns the summary, or fails unless the replay has finished.
    pub(super) fn end(mut self, status: &ReplayStatus) -> anyhow::Result<String> {
        self.clear();
        self.show_notices(status);
        let ReplayStatus { read, sent, ignored_faults, dead_letters, .. } = status;
        if *dead_letters > 0 {
            let letters = pluralize(*dead_letters, "dead letter");
            eprint(&format!("note: the receiver has {letters}, which it has not accepted; they count as sent"));
        }
        if *ignored_faults > 0 {
            let messages = pluralize(*ignored_faults, "message");
            eprint(&format!("note: a plugin failed on {messages}; they were left out, unless onFault is `pass`"));
        }
        if status.state != ReplayPhase::Finished {
            bail!(
                "the replay has stopped after {}. {}",
                pluralize(*sent, "message"),
                escape_line(status.error.as_deref().unwrap_or_default())
            );
        }
        Ok(format!(
            "the replay has finished: {} read, {} sent",
            pluralize(*read, "record"),
            pluralize(*sent, "message")
        ))
    }
}

pub(super) fn progress_line(status: &ReplayStatus) -> String {
    let ReplayStatus { read, total, sent, reached, .. } = status;
    let percent = (100 * read).checked_div(*total).unwrap_or(100).min(100);
    let waiting = match (&status.error, &status.receiver_problem) {
        (Some(error), _) => format!("; waiting for the store: {error}"),
        (None, Some(problem)) => format!("; waiting, because {problem}"),
        (None, None) => String::new(),
    };
    format!("{percent} % read, up to {reached}; {} sent{waiting}", pluralize(*sent, "message"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn huge_progress_line_is_shortened() {
        let mut report = ProgressReport { shown_notices: 0, shown_at: Instant::now(), shown_width: 0 };
        assert_eq!(report.pad(&"ü".repeat(100_000)), "ü".repeat(MAX_LINE_CHARS) + "…");
        assert_eq!(report.pad("done").len(), MAX_LINE_CHARS + 1);
    }
}
