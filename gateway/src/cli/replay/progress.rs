//! What the commands say about a replay's start, progress and end.

use anyhow::bail;
use tidegate_base::text::pluralize;
use tidegate_core::replay::{ReplayPhase, ReplayStatus};

use crate::cli::terminal::{Progress, eprint, escape_line};

/// Reports on standard error how a replay goes.
pub(super) struct ProgressReport {
    shown_notices: usize,
    progress: Progress,
}

impl ProgressReport {
    /// Says how much the replay reads, and what it leaves out.
    pub(super) fn begin(status: &ReplayStatus) -> Self {
        let ReplayStatus { total, from, to, .. } = status;
        eprint(&format!("history has {} from {from} to {to}", pluralize(*total, "record")));
        let mut report = Self { shown_notices: 0, progress: Progress::start() };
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
        self.progress.show(&progress_line(status));
    }

    pub(super) fn clear(&self) {
        self.progress.clear();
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
