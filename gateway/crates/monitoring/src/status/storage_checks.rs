//! The status of stored data: an incomplete restore, and messages or history that have become unreadable.

use tidegate_base::problems::Condition;
use tidegate_base::text::pluralize;
use tidegate_engine::metrics::{CORRUPT_REASON, MESSAGES_DROPPED};
use tidegate_feature::Gateway;
use tidegate_feature::status::StatusProblems;
use tidegate_maintenance::restore_check::RestoreCheck;
use tidegate_store::damaged_chunks;

use super::loss_checks::ACKNOWLEDGE_ADVICE;
use crate::losses::UnacknowledgedLosses;

pub(super) fn check_storage(app: &Gateway) -> StatusProblems {
    let mut problems = StatusProblems::new();
    if let Some(missing_settings) = app.state::<RestoreCheck>().problem(&app.clock) {
        problems.push((Condition::Restored, missing_settings));
    }
    for loss in app.state::<UnacknowledgedLosses>().list() {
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
