//! What the two ends say about revisions. Gateways of different versions exchange these, so fields may only be added.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tidegate_base::text::shorten;

const DEFAULT_TRIAL_SECONDS: u32 = 300;
const MAX_LINES: usize = 10;
const MAX_LINE_CHARS: usize = 400;

/// How sites apply a revision.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
#[schemars(inline)]
pub struct RolloutOptions {
    /// For how long a site watches the revision, and goes back if something fails. 0 turns that off. Default: 300.
    #[schemars(range(max = 86_400))]
    pub trial_seconds: u32,
    /// Whether the revision replaces what people have changed at the site.
    pub overwrite: bool,
    /// Whether it may delete history, plugin state, dead letters and messages, once its trial has ended.
    pub prune: bool,
    /// Whether a site applies it even if a rule loses a target whose device does not confirm that it is switched off.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub ignore_unconfirmed: bool,
}

impl Default for RolloutOptions {
    fn default() -> Self {
        Self { trial_seconds: DEFAULT_TRIAL_SECONDS, overwrite: false, prune: false, ignore_unconfirmed: false }
    }
}

/// The revision that a site is to run.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RevisionOffer {
    /// The id of the roll-out.
    pub rollout: u64,
    /// The number of the revision.
    pub revision: u32,
    /// That of its [`Manifest`](super::Manifest).
    pub digest: String,
    /// The size of the revision with its files.
    #[serde(default)]
    pub bytes: u64,
    /// The central user, for the site's audit log.
    pub by: String,
    /// How to apply it.
    pub options: RolloutOptions,
}

/// What a site says about its revisions.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
#[schemars(inline)]
pub struct RevisionReport {
    /// The last revision that has passed its trial. Absent before the first one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub revision: Option<u32>,
    /// The id of the roll-out that has brought it, or 0.
    pub rollout: u64,
    /// A later revision that it is working on, or has given up.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub attempt: Option<RevisionAttempt>,
    /// The first ten items that people have changed, deleted or added at the site.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub local_edits: Vec<String>,
    /// The first ten items that have left the revisions, but stay because they hold data.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub leftovers: Vec<String>,
    /// The first ten warnings about the revision.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
    /// The new plugins of its revision that got no message during the trial.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub untried_plugins: Vec<String>,
}

/// A revision that a site has not finished.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct RevisionAttempt {
    /// The id of the roll-out.
    pub rollout: u64,
    /// The number of the revision.
    pub revision: u32,
    /// How far the site has got.
    pub state: AttemptState,
    /// Why it has refused the revision, or gone back. An error in the file has its line.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub reasons: Vec<String>,
}

/// How far a site has got with a revision.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
#[schemars(inline)]
pub enum AttemptState {
    /// It runs the revision, and goes back if something fails.
    Trial,
    /// The revision does not fit the site, which has changed nothing.
    Refused,
    /// Something has failed during the trial, and the site has gone back.
    Failed,
    /// It is downloading the revision. A state of a later version counts as this one.
    #[serde(other)]
    Downloading,
}

impl RevisionReport {
    pub(crate) fn within_limits(mut self) -> Self {
        let reasons = self.attempt.iter_mut().map(|attempt| &mut attempt.reasons);
        for lines in
            reasons.chain([&mut self.local_edits, &mut self.leftovers, &mut self.warnings, &mut self.untried_plugins])
        {
            *lines = lines.iter().take(MAX_LINES).map(|line| shorten(line, MAX_LINE_CHARS).into_owned()).collect();
        }
        self
    }
}
