//! Runs a plugin of a subscription or an input for `explain`, on a new instance, so that the live one is unaffected.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use hyper::Uri;
use schemars::JsonSchema;
use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::json;
use serde_json::value::RawValue;
use tidegate_base::message::{Message, SourceId};
use tidegate_base::secret::settings;
use tidegate_core::error::ApiError;
use tidegate_core::parameters::parse_flag;
use tidegate_feature::Gateway;
use tidegate_plugin::{
    PluginError, PluginFault, PluginInstance, StateStore, StatefulEvent, TrialResult, TrialRunner, Verdict, World,
};
use tidegate_server::access::Principal;
use tidegate_server::http::open_enum::OpenEnum;
use tidegate_server::http::openapi::Parameter;
use tidegate_server::http::request::query;

use super::all_of;
use super::trial::hide_unreadable_devices;
use super::trial_outcome::TrialOutcome;

/// One call of a plugin, as an explanation shows it.
#[derive(Serialize, JsonSchema)]
pub struct ExplainedStep {
    /// The plugin that was called.
    #[serde(flatten)]
    pub called: CalledPlugin,
    /// What it did.
    #[serde(flatten)]
    #[schemars(schema_with = "all_of::<TrialOutcome>")]
    pub outcome: TrialOutcome,
}

/// Reads each part from the text, since serde cannot read the `RawValue` bodies of a flattened field.
impl<'de> Deserialize<'de> for ExplainedStep {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = Box::<RawValue>::deserialize(deserializer)?;
        let called = serde_json::from_str(text.get()).map_err(D::Error::custom)?;
        let outcome = serde_json::from_str(text.get()).map_err(D::Error::custom)?;
        Ok(Self { called, outcome })
    }
}

/// The plugin of an [`ExplainedStep`].
#[derive(Serialize, Deserialize, JsonSchema)]
pub struct CalledPlugin {
    /// The plugin's name.
    pub plugin: String,
    /// The plugin version. Absent for a built-in plugin.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1))]
    pub version: Option<u32>,
    /// The kind of plugin.
    pub world: OpenEnum<World>,
    /// The plugin's settings, present if the plugin dropped the message. They are JSON text, or the filter expression
    /// for `type-filter`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub settings: Option<String>,
    /// Present if this source uses the canary. If the canary fails, the next step shows the active version.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    #[schemars(extend("const" = true))]
    pub canary: bool,
}

/// A call as it is shown, and its result.
pub(super) type ExplainedCall = (ExplainedStep, Result<Verdict, PluginFault>);

/// Describes the parameter that [`starts_with_state`] reads.
pub(super) fn with_state() -> Parameter {
    let description = "Start the plugins with a copy of their stored state, instead of empty state.";
    Parameter::query("withState", description).schema(json!({"type": "boolean"}))
}

pub(super) fn starts_with_state(uri: &Uri) -> Result<bool, ApiError> {
    Ok(parse_flag(&query(uri), "withState")?)
}

/// A copy of a live instance, which is started at its first call. A plugin that is quarantined or cannot be
/// instantiated yields faults.
pub(super) struct FreshInstance<'a> {
    app: &'a Gateway,
    user: &'a Principal,
    instance: &'a PluginInstance,
    is_canary: bool,
    /// The state that the copy starts with, unless that is empty.
    store: Option<Arc<dyn StateStore>>,
    runner: Option<TrialRunner>,
}

impl<'a> FreshInstance<'a> {
    pub(super) fn new(
        app: &'a Gateway,
        user: &'a Principal,
        instance: &'a PluginInstance,
        is_canary: bool,
        store: Option<Arc<dyn StateStore>>,
    ) -> Self {
        Self { app, user, instance, is_canary, store, runner: None }
    }

    /// Calls a filter, transform or processor.
    pub(super) async fn run_message(&mut self, message: &Arc<Message>) -> Result<ExplainedCall, ApiError> {
        if self.instance.plugin().world() == World::Processor {
            let event = StatefulEvent::Message(message.clone());
            let state = self.store.as_ref().map(|store| store.source_state(0, &message.source)).unwrap_or_default();
            return self.run_stateful(&message.source, state, event, self.app.clock.now_ms()).await;
        }
        let result = match self.runner().await {
            Ok(runner) => runner.run(message.clone()).await,
            Err(error) => Err(error),
        };
        self.explain(result)
    }

    /// Calls a decoder or processor. The source starts with `state` at its first call.
    pub(super) async fn run_stateful(
        &mut self,
        source: &SourceId,
        state: Bytes,
        event: StatefulEvent,
        now_ms: i64,
    ) -> Result<ExplainedCall, ApiError> {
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
        let plugins = &self.app.plugins;
        let plugin = self.instance.plugin();
        if let Some(fault) = self.instance.quarantine_fault() {
            return Err(PluginError::Fault { plugin: plugin.id().clone(), fault });
        }
        let runner = match self.runner.take() {
            Some(runner) => runner,
            None => {
                let mut runner = plugins.start_trials_of(self.instance).await?;
                hide_unreadable_devices(&mut runner, self.user);
                if let Some(store) = &self.store {
                    runner.start_from(store.clone());
                }
                runner
            }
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
        let called = CalledPlugin {
            plugin: id.name.to_string(),
            version: id.tenant.as_ref().map(|_| id.version),
            world: world.into(),
            settings: matches!(trial.outcome, Ok(Verdict::Drop)).then(|| settings::mask(self.instance.settings())),
            canary: self.is_canary,
        };
        let step = ExplainedStep { called, outcome: TrialOutcome::from_trial(&trial, world) };
        Ok((step, trial.outcome))
    }
}
