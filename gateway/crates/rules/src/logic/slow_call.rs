//! The calls that the engine leaves to its caller for a slow rule, and their results. See `slow_rules.rs`.

use std::sync::Arc;

use tidegate_plugin::{DeviceValue, PluginFault, RuleDecision, RuleSituation};

use crate::spec::{Name, Rule};

/// A call into the sandbox for which the engine does not wait.
#[derive(Debug)]
pub(crate) struct SlowCall {
    pub(crate) rule: Arc<Rule>,
    pub(crate) instance: Name,
    /// Whether it is for a skipped reading. A rule has at most one call of each kind in flight.
    pub(crate) is_review: bool,
    pub(super) id: u64,
    pub(super) request: CallRequest,
}

#[derive(Debug)]
pub(super) enum CallRequest {
    /// The arguments of the rule's expressions.
    Expressions(Vec<Option<DeviceValue>>),
    Decision(RuleSituation),
}

/// The result of a [`SlowCall`].
#[derive(Clone, Debug)]
pub(crate) struct SlowResult {
    pub(super) rule: Name,
    pub(super) id: u64,
    pub(super) output: CallOutput,
}

#[derive(Clone, Debug)]
pub(super) enum CallOutput {
    Expressions(Vec<Result<DeviceValue, PluginFault>>),
    Decision(Result<RuleDecision, PluginFault>),
}

/// The values with which a user has run a slow rule, and the results of its expressions once they are known.
#[derive(Clone, Debug)]
pub(crate) struct SlowRun {
    pub(super) row: Vec<Option<DeviceValue>>,
    pub(super) results: Vec<Result<DeviceValue, PluginFault>>,
}
