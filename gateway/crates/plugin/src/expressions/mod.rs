//! Checks and evaluates the JavaScript expressions of rules.
//!
//! All expressions of a tenant share one instance of the script runner, because an instance takes more than a megabyte.
//! Trials and checks use a second one, on the trial thread, and slow expressions a third, on the threads for slow uses.
//! Expressions are pure, and the runner compiles them on first use, so an instance can be replaced at any time and a call
//! can be repeated.
//!
//! An exception affects only its row. The time and memory limits end the whole call, so its rows are repeated one by
//! one to find the expression that is at fault. That expression becomes slow. If the row also fails in the background,
//! the expression is suspended for that row's source, for `plugins.quarantine_seconds`. A trial suspends it for all
//! sources. The runner itself is never quarantined.

mod batch;
mod cells;
mod evaluation;
mod expression;

use tidegate_base::message::Tenant;

pub use self::batch::ExpressionBatch;
use self::evaluation::Evaluation;
pub use self::expression::Expression;
use super::workers::thread::{JobKind, Worker};
use super::{DeviceValue, PluginError, PluginFault, PluginId, PluginInstance, Plugins, RuleMode, UseItem, UseKey};

/// The runner ignores its settings. These only give the slow expressions an instance of their own.
const SLOW_INSTANCE_SETTINGS: &str = "slow";

/// The plugin that the use of a rule's expressions names. No upload can have this name.
const EXPRESSIONS_NAME: &str = "(expressions)";

impl Plugins {
    /// Makes a rule's expressions one use, which counts their CPU time and faults for as long as they exist. Later
    /// calls for the same expressions cost almost nothing.
    pub fn register_expressions<'a>(
        &self,
        tenant: &Tenant,
        rule: &str,
        expressions: impl Iterator<Item = &'a Expression>,
    ) {
        let mut lease = None;
        for expression in expressions.filter(|expression| expression.counters().is_none()) {
            expression.set_use(lease.get_or_insert_with(|| {
                let plugin = PluginId::built_in(EXPRESSIONS_NAME);
                let key = UseKey { tenant: tenant.clone(), item: UseItem::Rule(rule.into()), plugin, fingerprint: 0 };
                self.quarantine().uses.lease(key)
            }));
        }
    }

    /// Checks the syntax and the names of each expression without running it. An error is meant for the rule's author,
    /// and ends with the position if that is known.
    pub async fn check_expressions(&self, tenant: &Tenant, expressions: &[Expression]) -> Vec<Result<(), String>> {
        let mut results = Vec::with_capacity(expressions.len());
        for expression in expressions {
            let checked = self.check_expression(tenant, expression.clone()).await;
            results.push(checked.unwrap_or_else(|fault| Err(format!("could not be checked: {fault}"))));
        }
        results
    }

    async fn check_expression(
        &self,
        tenant: &Tenant,
        expression: Expression,
    ) -> Result<Result<(), String>, PluginFault> {
        let instance = self.expression_instance(tenant, false).await?;
        let work = move |worker: &mut Worker, instance: &PluginInstance| {
            let mut live = worker.take_or_instantiate(instance)?;
            let checked = live.call_expressions(worker.caller.limits.configure_timeout(), |runner, store| {
                runner.call_check(store, expression.source(), expression.parameters())
            })?;
            worker.cache.put(instance, live);
            Ok(checked)
        };
        self.0.pool.run_on_trial_thread(&instance, work).await?
    }

    /// Returns a result for each row, in the order in which they were added. An exception is
    /// [`PluginFault::Refused`], and so is a result that is not on/off, a finite number or a text.
    ///
    /// In the live mode, the rows of an expression that [is slow](Expression::is_slow) or becomes slow are
    /// [`PluginFault::Stopped`], unless the batch is [in the background](ExpressionBatch::in_background).
    pub async fn evaluate_expressions(
        &self,
        tenant: &Tenant,
        mode: RuleMode,
        batch: ExpressionBatch,
    ) -> Vec<Result<DeviceValue, PluginFault>> {
        let rows = batch.len();
        match self.run_evaluation(tenant, mode, Evaluation::new(batch, mode)).await {
            Ok(evaluation) => evaluation.into_results(),
            Err(fault) => vec![Err(fault); rows],
        }
    }

    /// Queues the evaluation again after each time slice, so that it does not block the thread's other work.
    async fn run_evaluation(
        &self,
        tenant: &Tenant,
        mode: RuleMode,
        mut evaluation: Evaluation,
    ) -> Result<Evaluation, PluginFault> {
        let pool = &self.0.pool;
        let is_slow = evaluation.is_in_background();
        while evaluation.skip_blocked() {
            let instance = match self.expression_instance(tenant, is_slow).await {
                Ok(instance) => instance,
                Err(PluginFault::Stopped) => return Err(PluginFault::Stopped),
                Err(fault) => {
                    // Otherwise every reading would wait for another attempt to compile the runner.
                    evaluation.suspend_rest(&fault, pool.limits());
                    break;
                }
            };
            let work = move |worker: &mut Worker, instance: &PluginInstance| {
                evaluation.run_time_slice(worker, instance);
                evaluation
            };
            evaluation = match mode {
                RuleMode::Live => pool.run_on_worker(&instance, is_slow, JobKind::Ordinary, work).await?,
                RuleMode::Trial => pool.run_on_trial_thread(&instance, work).await?,
            };
        }
        Ok(evaluation)
    }

    async fn expression_instance(&self, tenant: &Tenant, is_slow: bool) -> Result<PluginInstance, PluginFault> {
        let settings = if is_slow { SLOW_INSTANCE_SETTINGS } else { "" };
        let runner = self.0.loader.expression_runner().await;
        runner.and_then(|runner| self.unvalidated_instance(tenant, runner, settings)).map_err(|error| match error {
            PluginError::Fault { fault, .. } => fault,
            error => PluginFault::Unavailable(error.to_string().into()),
        })
    }
}
