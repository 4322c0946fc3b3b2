//! Calls the plugins of rules, whose state and timer belong to the caller. See `deciding` in `wit/plugin.wit`.

use std::sync::Arc;

use bytes::Bytes;

use crate::host::functions::{CallBatch, SourcedInput};
use crate::sandbox::bindings::script::exports::tidegate::plugin::deciding;
use crate::sandbox::cpu_time::CpuStopwatch;
use crate::sandbox::guest::{CallResult, Guest, LiveInstance, PluginCall, call_each, fault_from_error, refusal_fault};
use crate::workers::thread::Worker;
use crate::{DeviceValue, PluginFault, PluginInstance, Plugins};

const MAX_ACTIONS: usize = 64;
/// The limit on the names and texts of one decision's actions.
const MAX_ACTION_BYTES: usize = 16 << 10;

/// What a rule's code is run for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RuleMode {
    /// For a deployed rule.
    Live,
    /// For a trial. It has its own instance on the trial thread, and affects neither statistics nor quarantine.
    Trial,
}

/// Why a rule's plugin is called.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum RuleTrigger {
    /// The values with these aliases have arrived or become unknown.
    Values(Vec<String>),
    /// The rule's schedule is due.
    Schedule,
    /// The plugin's timer is due.
    Timer,
}

/// What a decision is based on.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RuleSituation {
    /// The name of the rule. A crash is held against it, and not against the plugin's other rules.
    pub rule: String,
    /// Why the plugin is called.
    pub trigger: RuleTrigger,
    /// Each alias, with its value if that is known.
    pub values: Vec<(String, Option<DeviceValue>)>,
    /// The device that `*` stands for.
    pub device: Option<String>,
    /// The state from the previous decision.
    pub state: Bytes,
    /// Milliseconds since 1970.
    pub now_ms: i64,
    /// The name of the site's zone.
    pub time_zone: String,
    /// The pending timer.
    pub wake_at_ms: Option<i64>,
}

/// What a rule's plugin has decided.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RuleDecision {
    /// The actions to run.
    pub actions: Vec<ChosenAction>,
    /// The new state.
    pub state: Bytes,
    /// The new timer, which may be any number.
    pub wake_at_ms: Option<i64>,
}

/// An action that a plugin has chosen.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ChosenAction {
    /// The caller must check that the rule has an action of this name.
    pub name: String,
    /// Replaces the action's value or text.
    pub value: Option<DeviceValue>,
}

type Decisions = Vec<Result<RuleDecision, PluginFault>>;

impl Plugins {
    /// Makes one decision. The instance must be a rule plugin.
    ///
    /// # Errors
    /// If the plugin fails, or returns more than the limits allow.
    pub async fn decide(
        &self,
        instance: &PluginInstance,
        mode: RuleMode,
        situation: RuleSituation,
    ) -> Result<RuleDecision, PluginFault> {
        let pool = &self.0.pool;
        let inputs = vec![Arc::new(SourcedInput { source: situation.rule.as_str().into(), input: situation })];
        let mut decisions = match mode {
            RuleMode::Live => {
                let results = pool.run_one::<RuleCall>(instance, inputs).await;
                instance.record_batch(&results);
                results.per_message
            }
            RuleMode::Trial => {
                let batch = CallBatch::new(&Arc::new(inputs), 0..1);
                pool.run_on_trial_thread(instance, move |worker, instance| run_trial(worker, instance, &batch))
                    .await??
            }
        };
        decisions.pop().expect("invariant: one result for each input")
    }
}

fn run_trial(
    worker: &mut Worker,
    instance: &PluginInstance,
    batch: &CallBatch<SourcedInput<RuleSituation>>,
) -> Result<Decisions, PluginFault> {
    let mut live = worker.take_or_instantiate(instance)?;
    live.store.data_mut().log.user = None;
    let decisions = live.call::<RuleCall>(batch, CpuStopwatch::start_cached(), worker.caller.limits.call_timeout())?;
    worker.cache.put(instance, live);
    Ok(decisions)
}

struct RuleCall;

impl PluginCall for RuleCall {
    type Input = SourcedInput<RuleSituation>;
    type Output = RuleDecision;

    fn call(live: &mut LiveInstance, batch: &CallBatch<Self::Input>) -> Result<Decisions, PluginFault> {
        call_each(live, batch, |live, situation| decide(live, &situation.input))
    }
}

fn decide(live: &mut LiveInstance, situation: &RuleSituation) -> CallResult<RuleDecision> {
    live.store.data_mut().set_clock(|| situation.now_ms);
    live.store.data_mut().log.rule_device = situation.device.as_deref().map(Box::from);
    let Guest::Rule(rule) = &live.guest else { return Ok(Err(refusal_fault("it is not a rule plugin"))) };
    let aliases: Vec<&str>;
    let trigger = match &situation.trigger {
        RuleTrigger::Values(changed) => {
            aliases = changed.iter().map(String::as_str).collect();
            deciding::Trigger::Values(&aliases)
        }
        RuleTrigger::Schedule => deciding::Trigger::Schedule,
        RuleTrigger::Timer => deciding::Trigger::Timer,
    };
    let values: Vec<_> = situation
        .values
        .iter()
        .map(|(alias, value)| deciding::RuleValue { alias, value: value.as_ref().map(DeviceValue::to_guest) })
        .collect();
    let situation = deciding::Situation {
        trigger,
        values: &values,
        device: situation.device.as_deref(),
        state: &situation.state,
        now: situation.now_ms,
        time_zone: &situation.time_zone,
        wake_at: situation.wake_at_ms,
    };
    let decision = rule.call_decide(&mut live.store, situation);
    Ok(match decision.map_err(|error| fault_from_error(&live.store, &error))? {
        Ok(decision) => {
            let decision = from_guest(decision);
            let checked = check(&decision, live.output_limits.state_bytes);
            checked.map(|()| decision).map_err(|text| PluginFault::Output(text.into()))
        }
        Err(text) => Err(refusal_fault(&text)),
    })
}

fn from_guest(deciding::Decision { actions, state, wake_at }: deciding::Decision) -> RuleDecision {
    let to_action = |deciding::Action { name, value }| ChosenAction { name, value: value.map(DeviceValue::from_guest) };
    RuleDecision { actions: actions.into_iter().map(to_action).collect(), state: state.into(), wake_at_ms: wake_at }
}

/// The error completes "the plugin returned".
fn check(RuleDecision { actions, state, .. }: &RuleDecision, state_bytes: usize) -> Result<(), String> {
    if state.len() > state_bytes {
        return Err(format!("{} bytes of state, above the limit of {state_bytes} (plugins.state_bytes)", state.len()));
    }
    if actions.len() > MAX_ACTIONS {
        return Err(format!("{} actions, above the limit of {MAX_ACTIONS}", actions.len()));
    }
    let mut bytes = 0;
    for action in actions {
        bytes += action.name.len();
        match &action.value {
            Some(DeviceValue::Text(text)) => bytes += text.len(),
            Some(DeviceValue::Number(number)) if !number.is_finite() => {
                return Err(format!("{number} for an action, which is not a finite number"));
            }
            _ => {}
        }
    }
    if bytes > MAX_ACTION_BYTES {
        return Err(format!("{bytes} bytes of actions, above the limit of {MAX_ACTION_BYTES}"));
    }
    Ok(())
}
