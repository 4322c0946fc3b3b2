//! Runs a rule's expressions and plugin.

use std::collections::HashMap;
use std::sync::Arc;

use tidegate_base::fast_hash::FastHashMap;
use tidegate_base::message::Tenant;
use tidegate_plugin::{
    DeviceValue, ExpressionBatch, PluginFault, PluginInstance, Plugins, RuleDecision, RuleMode, RuleSituation,
};
use tokio::sync::SetOnce;

use super::values::Row;
use crate::spec::{Name, Rule};

/// The cache is full when the expressions of its rows have this many arguments and results.
const MAX_CACHED_CELLS: usize = 32_768;

pub(super) type Evaluated = Result<DeviceValue, PluginFault>;

pub(crate) trait Evaluator: Send {
    /// Returns the result of each of the rule's expressions, row after row. No row has an unknown value. An expression
    /// that is or becomes slow has [`PluginFault::Stopped`] for its remaining rows.
    fn evaluate(&mut self, rows: &[(Arc<Rule>, Row)]) -> impl Future<Output = Vec<Evaluated>> + Send;

    fn decide(&mut self, situation: RuleSituation) -> impl Future<Output = Result<RuleDecision, PluginFault>> + Send;

    /// Whether other rules must not wait for the rule's expressions and plugin.
    fn is_slow(&self, _rule: &Rule) -> bool {
        false
    }
}

/// Empty while a plugin is being loaded, and `None` if that has failed.
type PluginSlot = Arc<SetOnce<Option<PluginInstance>>>;

/// Evaluates in the plugin sandbox.
pub(crate) struct SandboxEvaluator {
    plugins: Plugins,
    tenant: Tenant,
    mode: RuleMode,
    rule_plugins: HashMap<Name, PluginSlot>,
    /// The instance for which it works outside the engine.
    background_instance: Option<Name>,
}

impl SandboxEvaluator {
    pub(crate) fn new(plugins: Plugins, tenant: Tenant, mode: RuleMode) -> Self {
        Self { plugins, tenant, mode, rule_plugins: HashMap::new(), background_instance: None }
    }

    /// An evaluator for one instance of a rule. It also runs slow expressions, so the engine must not wait for it.
    pub(crate) fn in_background(&self, rule: &Name, instance: &Name) -> Self {
        let mut evaluator = Self::new(self.plugins.clone(), self.tenant.clone(), self.mode);
        evaluator.background_instance = Some(instance.clone());
        evaluator.rule_plugins.extend(self.rule_plugins.get(rule).map(|slot| (rule.clone(), slot.clone())));
        evaluator
    }

    pub(crate) fn set_plugin(&mut self, rule: &Name, plugin: Option<PluginInstance>) {
        match plugin {
            Some(plugin) => self.rule_plugins.insert(rule.clone(), Arc::new(SetOnce::new_with(Some(Some(plugin))))),
            None => self.rule_plugins.remove(rule),
        };
    }

    /// Returns the slot for a plugin that is not loaded yet. Until the caller fills it, the rule counts as slow.
    pub(crate) fn expect_plugin(&mut self, rule: &Name) -> PluginSlot {
        let slot = PluginSlot::default();
        self.rule_plugins.insert(rule.clone(), slot.clone());
        slot
    }
}

impl Evaluator for SandboxEvaluator {
    async fn evaluate(&mut self, rows: &[(Arc<Rule>, Row)]) -> Vec<Evaluated> {
        let mut batch = self.background_instance.clone().map(ExpressionBatch::in_background).unwrap_or_default();
        for (rule, row) in rows {
            if self.mode == RuleMode::Live {
                let expressions = rule.expressions().iter().map(|(_, expression)| expression);
                self.plugins.register_expressions(&self.tenant, &rule.name, expressions);
            }
            for (_, expression) in rule.expressions() {
                batch.push(expression, row.iter().flatten());
            }
        }
        self.plugins.evaluate_expressions(&self.tenant, self.mode, batch).await
    }

    async fn decide(&mut self, situation: RuleSituation) -> Result<RuleDecision, PluginFault> {
        let not_loaded = || PluginFault::Trap("it is not loaded".into());
        let slot = self.rule_plugins.get(situation.rule.as_str()).ok_or_else(not_loaded)?;
        let plugin = slot.wait().await.as_ref().ok_or_else(not_loaded)?;
        self.plugins.decide(plugin, self.mode, situation).await
    }

    fn is_slow(&self, rule: &Rule) -> bool {
        let is_slow = |slot: &PluginSlot| slot.get().is_none_or(|it| it.as_ref().is_some_and(PluginInstance::is_slow));
        let has_slow_plugin = || rule.plugin.is_some() && self.rule_plugins.get(&rule.name).is_some_and(is_slow);
        self.mode == RuleMode::Live
            && (rule.expressions().iter().any(|(_, expression)| expression.is_slow()) || has_slow_plugin())
    }
}

/// Remembers the results of expressions during one batch. Expressions are pure, so equal rows share their results.
#[derive(Default)]
pub(super) struct ResultCache {
    /// Where the results of each row start.
    positions: FastHashMap<Name, FastHashMap<Row, usize>>,
    results: Vec<Evaluated>,
    queued: Vec<(Arc<Rule>, Row)>,
    next_position: usize,
    cells: usize,
}

impl ResultCache {
    pub(super) fn is_full(&self) -> bool {
        self.cells >= MAX_CACHED_CELLS
    }

    /// Queues the row unless it is known. Returns the position of its results, or `None` if it cannot be evaluated.
    pub(super) fn request(&mut self, rule: &Arc<Rule>, row: &Row) -> Option<usize> {
        let count = rule.expressions().len();
        if count == 0 || row.contains(&None) {
            return None;
        }
        let positions = self.positions.entry(rule.name.clone()).or_default();
        if let Some(position) = positions.get(row) {
            return Some(*position);
        }
        let position = self.next_position;
        positions.insert(row.clone(), position);
        self.queued.push((rule.clone(), row.clone()));
        self.next_position += count;
        self.cells += count * (row.len() + 1);
        Some(position)
    }

    /// The result of each expression, or none while a value is unknown. A miss evaluates all queued rows in one call.
    pub(super) async fn get(&mut self, rule: &Arc<Rule>, row: &Row, evaluator: &mut impl Evaluator) -> &[Evaluated] {
        if self.cells >= 4 * MAX_CACHED_CELLS {
            *self = Self::default();
        }
        let Some(position) = self.request(rule, row) else { return &[] };
        if position >= self.results.len() {
            self.results.extend(evaluator.evaluate(&self.queued).await);
            self.queued.clear();
        }
        &self.results[position..position + rule.expressions().len()]
    }
}
