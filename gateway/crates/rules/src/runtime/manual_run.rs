//! A user's run of a rule is a step of its own. It is never queued or repeated: the user gets its result.
//!
//! A slow rule needs two steps. The first takes its values, and its expressions run between them, without the lock.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::json;
use tidegate_base::process::fault_points;
use tidegate_core::error::ApiError;
use tidegate_core::mixed_batch::store_reaction;
use tidegate_engine::audit;
use tidegate_input::command::CommandState;
use tidegate_server::access::Principal;
use tidegate_server::http::problem::Problem;
use tokio::time::timeout;

use super::firings::FiringRecord;
use super::live::PendingRun;
use super::names::with_value_names;
use super::registry::Rules;
use super::rule_set::Definition;
use super::tenant::{TenantRules, own_request};
use crate::logic::{SandboxEvaluator, SlowRun};
use crate::spec::{Name, Rule};

/// An earlier step can wait for a disk that hangs. A scene must not run long after its user has given up.
const STEP_TIMEOUT: Duration = Duration::from_secs(5);
const CHANGED: &str = "it has just been changed; try again";

/// What a run has started.
#[derive(Serialize, Deserialize, JsonSchema)]
pub struct RuleRun {
    /// The actions without a delay. The rule's firings later have the results of their commands.
    pub firing: FiringRecord,
    /// `false` if the store is full or failing, so that a restart forgets the run.
    pub recorded: bool,
}

impl Rules {
    /// Runs a rule whose actions the caller has checked against the principal's rights. It must run to completion.
    pub fn run<'a>(
        &'a self,
        principal: &'a Principal,
        rule: &'a Arc<Rule>,
    ) -> BoxFuture<'a, Result<RuleRun, ApiError>> {
        Box::pin(async move {
            if let Some(obstacle) = rule.run_obstacle() {
                return Err(refusal(rule, obstacle));
            }
            if !rule.enabled {
                return Err(refusal(rule, "it is disabled"));
            }
            let rules = self.of_tenant(&principal.tenant).ok_or_else(|| refusal(rule, CHANGED))?;
            rules.run_by_hand(rule, &principal.user).await
        })
    }
}

/// How a step for a run has ended.
enum RunAttempt {
    Started(Box<RuleRun>),
    NeedsEvaluation(SlowRun, Box<SandboxEvaluator>),
}

impl TenantRules {
    async fn run_by_hand(&self, rule: &Arc<Rule>, user: &str) -> Result<RuleRun, ApiError> {
        let mut evaluated = None;
        loop {
            match self.attempt_run(rule, user, evaluated).await? {
                RunAttempt::Started(run) => return Ok(*run),
                RunAttempt::NeedsEvaluation(run, mut evaluator) => {
                    fault_points::async_point("slow-rule-call").await;
                    let run = timeout(STEP_TIMEOUT, run.evaluate(rule, &mut *evaluator)).await.ok().flatten();
                    let unavailable =
                        || Problem::unavailable("The rule's expressions are waiting for the sandbox; try again.");
                    evaluated = Some(run.ok_or_else(unavailable)?);
                }
            }
        }
    }

    async fn attempt_run(
        &self,
        rule: &Arc<Rule>,
        user: &str,
        evaluated: Option<SlowRun>,
    ) -> Result<RunAttempt, ApiError> {
        let app = &self.context.app;
        let locked = timeout(STEP_TIMEOUT, self.steps.clone().lock_owned()).await;
        let mut steps = locked.map_err(|_| Problem::unavailable("The rules are waiting for the store; try again."))?;
        let set = self.committed();
        // The user's rights were checked for this definition.
        if !set.definitions.get(&rule.name).and_then(Definition::active).is_some_and(|own| Arc::ptr_eq(own, rule)) {
            return Err(refusal(rule, CHANGED));
        }
        let mut live = self.begin_step(&mut steps).await?;
        let recorded = live.unsaved.is_none();
        let evaluator = live.evaluator.in_background(&rule.name, &Name::default());
        let pending = PendingRun { user: user.to_owned(), result: Err(CHANGED.to_owned()), slow_run: None };
        live.add_run(rule, pending, evaluated).await;
        let mut request = own_request();
        let mut reaction = self.finish_step(&mut steps, live, &set, Vec::new(), &mut request, Vec::new()).await?;
        let run = steps.live.as_mut().and_then(|live| live.run.take()).expect("invariant: a step keeps its run");
        if run.result.is_ok() {
            audit::action("command", "rule", &rule.name, || json!({}));
        }
        if request.change.link.is_some() {
            reaction.order_guard = Some(Box::new(steps));
            store_reaction(app, &self.caller, request, reaction).await?;
        } else {
            drop(steps);
        }
        if let Some(slow_run) = run.slow_run {
            return Ok(RunAttempt::NeedsEvaluation(slow_run, Box::new(evaluator)));
        }
        match run.result {
            Ok(mut firing) => {
                for action in &mut firing.actions {
                    if action.outcome.command.take().is_some() {
                        action.outcome.result = Some(CommandState::Pending.into());
                    }
                }
                Ok(RunAttempt::Started(Box::new(RuleRun { firing, recorded })))
            }
            Err(reason) => {
                Err(refusal(rule, &with_value_names(app, self.tenant(), rule, &Name::default(), &reason).await))
            }
        }
    }
}

fn refusal(rule: &Rule, reason: &str) -> ApiError {
    let title = rule.label.as_deref().unwrap_or(&rule.name);
    ApiError::unprocessable(format!("The rule '{title}' was not run, because {reason}."))
}
