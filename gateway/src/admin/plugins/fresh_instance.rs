//! Runs a plugin of a subscription or an input for `explain`, on a new instance with empty state.

use std::sync::Arc;
use std::time::Duration;

use serde::Serialize;

use super::samples::TrialOutcome;
use crate::admin::AdminState;
use crate::base::message::{Message, SourceId};
use crate::base::raw_message::RawMessage;
use crate::core::error::ApiError;
use crate::plugin::{
    PluginError, PluginFault, PluginInstance, StatefulEvent, TrialResult, TrialRunner, Verdict, World,
};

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

/// A copy of a live instance, which is started at its first call. A plugin that is quarantined or cannot be
/// instantiated yields faults.
pub(super) struct FreshInstance<'a> {
    app: &'a AdminState,
    instance: &'a PluginInstance,
    is_canary: bool,
    runner: Option<TrialRunner>,
}

impl<'a> FreshInstance<'a> {
    pub(super) fn new(app: &'a AdminState, instance: &'a PluginInstance, is_canary: bool) -> Self {
        Self { app, instance, is_canary, runner: None }
    }

    /// Calls a filter, transform or processor.
    pub(super) async fn run_message(&mut self, message: &Arc<Message>) -> Result<ExplainedCall, ApiError> {
        let (world, now_ms) = (self.instance.plugin().world(), self.app.clock.now_ms());
        let result = match self.runner().await {
            Ok(runner) if world == World::Processor => {
                runner.run_stateful(message.source.clone(), StatefulEvent::Message(message.clone()), now_ms).await
            }
            Ok(runner) => runner.run(message.clone()).await,
            Err(error) => Err(error),
        };
        self.explain(result)
    }

    /// Calls a decoder with a message that matched `filter`.
    pub(super) async fn run_raw(
        &mut self,
        message: &Arc<RawMessage>,
        filter: &Arc<str>,
        source: &SourceId,
    ) -> Result<ExplainedCall, ApiError> {
        let event = StatefulEvent::Raw(message.clone(), filter.clone());
        let result = match self.runner().await {
            Ok(runner) => runner.run_stateful(source.clone(), event, message.time_ms).await,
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
