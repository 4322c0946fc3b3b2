//! The messages that outputs skip: which of them need attention, and how responses show them.

use std::time::Duration;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tidegate_engine::output::Output;
use tidegate_engine::output::skips::{SkipCount, SkipReason};

use crate::AdminState;
use crate::monitoring::status::REFUSAL_WARNING_PERIOD;

/// Why an output does not send a message.
#[derive(Serialize, Deserialize, JsonSchema)]
pub struct SkipExplanation {
    /// `not-an-object`, `no-values`, `unsupported-kind`, `deletion`, `gap` or `loop`. Later releases may add reasons.
    pub reason: String,
    /// The reason in words.
    pub cause: String,
    /// How to get such messages delivered.
    pub advice: String,
}

impl From<SkipReason> for SkipExplanation {
    fn from(reason: SkipReason) -> Self {
        Self { reason: reason.name().to_owned(), cause: reason.cause().to_owned(), advice: reason.advice().to_owned() }
    }
}

/// The messages that an output has skipped for one reason since startup.
#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct SkippedMessages {
    /// The reason.
    #[serde(flatten)]
    pub explanation: SkipExplanation,
    /// The number of messages.
    pub count: u64,
    /// Whether the status reports a problem: the output has transforms, and its format could not use a body in the last
    /// 15 minutes.
    pub needs_attention: bool,
}

impl SkippedMessages {
    pub(super) fn list(app: &AdminState, output: &Output) -> Vec<Self> {
        let describe = |skips: SkipCount| Self {
            explanation: skips.reason.into(),
            count: skips.count,
            needs_attention: problem_age(app, output, &skips).is_some(),
        };
        output.skips().into_iter().map(describe).collect()
    }
}

/// Returns the time since the last of these skips, if they need attention.
///
/// A format is expected to skip deletions, other kinds of message, and a device's measurement without numbers. But
/// nobody writes a transform in order to have its results discarded.
pub(crate) fn problem_age(app: &AdminState, output: &Output, skips: &SkipCount) -> Option<Duration> {
    let age = skips.last_at?.elapsed();
    (skips.reason.concerns_body() && age < REFUSAL_WARNING_PERIOD && app.routes.has_uploaded_transforms(&output.topic))
        .then_some(age)
}
