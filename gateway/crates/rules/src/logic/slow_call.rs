//! The calls that the engine leaves to its caller for a slow rule, and their results. See `slow_rules.rs`.

use std::sync::Arc;

use tidegate_plugin::{DeviceValue, PluginFault, RuleDecision, RuleSituation};

use crate::spec::{Name, Rule};

/// A call into the sandbox for which the engine does not wait.
#[derive(Debug)]
pub(crate) struct SlowCall {
    pub(crate) rule: Arc<Rule>,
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
