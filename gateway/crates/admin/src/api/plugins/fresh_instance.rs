//! Runs a plugin of a subscription or an input for `explain`, on a new instance, so that the live one is unaffected.

use std::sync::Arc;
use std::time::Duration;

use hyper::Uri;
use serde::Serialize;
use tidegate_base::message::{Message, SourceId};
use tidegate_core::error::ApiError;
use tidegate_core::parameters::parse_flag;
use tidegate_engine::plugin_state::StateTable;
use tidegate_plugin::{
    PluginError, PluginFault, PluginInstance, StatefulEvent, TrialResult, TrialRunner, Verdict, World,
};
use tidegate_server::http::request::query;

use super::samples::TrialOutcome;
use crate::AdminState;

/// One call of a plugin, as an explanation shows it.
#[derive(Serialize)]
pub(super) struct PluginStep {
    plugin: String,
    /// Absent for built-in plugins.
    #[serde(skip_serializing_if = "Option::is_none")]
    version: Option<u32>,
    world: &'static str,
    /// The plugin's settings, included only if it dropped the message.
    #[serde(skip_serializing_if = "Option::is_none")]
    settings: Option<String>,
    /// Whether this step ran the canary instead of the active version.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    canary: bool,
    #[serde(flatten)]
    pub(super) outcome: TrialOutcome,
}

/// A call as it is shown, and its result.
pub(super) type ExplainedCall = (PluginStep, Result<Verdict, PluginFault>);

/// The states with which the plugins of an input or subscription start: the stored ones with `withState`, or none.
pub(super) async fn initial_states(app: &AdminState, uri: &Uri, owner: u64) -> Result<StateTable, ApiError> {
    if parse_flag(&query(uri), "withState")? {
        return Ok(StateTable::load(&app.store, owner).await?);
    }
    Ok(StateTable::new(owner))
}

/// A copy of a live instance, which is started at its first call. A plugin that is quarantined or cannot be
/// instantiated yields faults.
pub(super) struct FreshInstance<'a> {
    app: &'a AdminState,
    instance: &'a PluginInstance,
    is_canary: bool,
    states: &'a StateTable,
    /// The plugin's index in the keys of `states`.
    step: usize,
    runner: Option<TrialRunner>,
}

impl<'a> FreshInstance<'a> {
    pub(super) fn new(
        app: &'a AdminState,
        instance: &'a PluginInstance,
        is_canary: bool,
        states: &'a StateTable,
        step: usize,
    ) -> Self {
        Self { app, instance, is_canary, states, step, runner: None }
    }

    /// Calls a filter, transform or processor.
    pub(super) async fn run_message(&mut self, message: &Arc<Message>) -> Result<ExplainedCall, ApiError> {
        if self.instance.plugin().world() == World::Processor {
            let event = StatefulEvent::Message(message.clone());
            return self.run_stateful(&message.source, event, self.app.clock.now_ms()).await;
        }
        let result = match self.runner().await {
            Ok(runner) => runner.run(message.clone()).await,
            Err(error) => Err(error),
        };
        self.explain(result)
    }

    /// Calls a decoder or processor.
    pub(super) async fn run_stateful(
        &mut self,
        source: &SourceId,
        event: StatefulEvent,
        now_ms: i64,
    ) -> Result<ExplainedCall, ApiError> {
        let state = self.states.get(&(self.step, source.clone()));
        let result = match self.runner().await {
            Ok(runner) => {
                runner.seed_state(source.clone(), state);
                runner.run_stateful(source.clone(), event, now_ms).await
            }
            Err(error) => Err(error),
        };
        self.explain(result)
    }

    async fn runner(&mut self) -> Result<&mut TrialRunner, PluginError> {
        let (plugins, tenant, plugin) = (&self.app.plugins, self.instance.tenant(), self.instance.plugin());
        if let Some(quarantined) = plugins.quarantine().get(tenant, plugin.id()) {
            let fault = PluginFault::Quarantined(quarantined.reason);
            return Err(PluginError::Fault { plugin: plugin.id().clone(), fault });
        }
        let runner = match self.runner.take() {
            Some(runner) => runner,
            None => plugins.start_trials(tenant, plugin, self.instance.settings()).await?,
        };
        Ok(self.runner.insert(runner))
    }

    fn explain(&self, result: Result<TrialResult, PluginError>) -> Result<ExplainedCall, ApiError> {
        let failed =
            |fault| TrialResult { outcome: Err(fault), cpu_time: Duration::ZERO, memory_bytes: 0, log: Vec::new() };
        let trial = match result {
            Ok(trial) => trial,
            Err(PluginError::Fault { fault, .. }) if fault != PluginFault::Stopped => failed(fault),
            Err(PluginError::Settings(text)) => failed(PluginFault::Refused(text)),
            Err(error) => return Err(error.into()),
        };
        let (id, world) = (self.instance.plugin().id(), self.instance.plugin().world());
        let step = PluginStep {
            plugin: id.name.to_string(),
            version: id.tenant.as_ref().map(|_| id.version),
            world: world.name(),
            settings: matches!(trial.outcome, Ok(Verdict::Drop)).then(|| self.instance.settings().to_owned()),
            canary: self.is_canary,
            outcome: TrialOutcome::from_trial(&trial, world),
        };
        Ok((step, trial.outcome))
    }
}
