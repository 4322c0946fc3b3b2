//! The messages that outputs skip: which of them need attention, and how responses show them.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tidegate_engine::output::Output;
use tidegate_engine::output::skips::{SkipCount, SkipReason};
use tidegate_feature::Gateway;
use tidegate_monitoring::endpoint_health::problem_age;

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
    pub(super) fn list(app: &Gateway, output: &Output) -> Vec<Self> {
        let describe = |skips: SkipCount| Self {
            explanation: skips.reason.into(),
            count: skips.count,
            needs_attention: problem_age(app, output, &skips).is_some(),
        };
        output.skips().into_iter().map(describe).collect()
    }
}
