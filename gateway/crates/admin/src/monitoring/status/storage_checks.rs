//! The status of stored data: an incomplete restore, and messages or history that have become unreadable.

use tidegate_base::problems::Condition;
use tidegate_base::telemetry::{CORRUPT_REASON, MESSAGES_DROPPED};
use tidegate_store::damaged_chunks;

use super::loss_checks::ACKNOWLEDGE_ADVICE;
use super::{StatusProblems, pluralize};
use crate::AdminState;

pub(super) fn check_storage(app: &AdminState) -> StatusProblems {
    let mut problems = StatusProblems::new();
    if let Some(missing_settings) = app.restore_check.problem(&app.clock) {
        problems.push((Condition::Restored, missing_settings));
    }
    for loss in app.losses.list() {
        problems.push((Condition::Lost, format!("{loss}; {ACKNOWLEDGE_ADVICE}")));
    }
    let corrupt = MESSAGES_DROPPED.counts().into_iter().find(|(reason, _)| *reason == CORRUPT_REASON);
    if let Some((_, count @ 1..)) = corrupt {
        let messages = pluralize(usize::try_from(count).unwrap_or(usize::MAX), "corrupt held message");
        problems.push((Condition::Lost, format!("{messages} dropped since startup; check the disk")));
    }
    problems.extend(damaged_chunks().iter().map(|chunk| (Condition::Damaged, chunk.to_string())));
    problems
}
