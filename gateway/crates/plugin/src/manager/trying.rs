//! Starts trials, which run samples without affecting live traffic.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use tidegate_base::message::{Message, Tenant};

use super::Plugins;
use super::configuring::configure_error;
use crate::{Plugin, PluginError, PluginInstance, TrialResult, TrialRunner};

impl Plugins {
    /// Creates an instance on the trial thread for running samples. Live traffic is not affected.
    ///
    /// # Errors
    /// See [`Plugins::configure`].
    pub async fn start_trials(
        &self,
        tenant: &Tenant,
        plugin: &Plugin,
        settings: &str,
    ) -> Result<TrialRunner, PluginError> {
        self.start_trial_runner(self.unvalidated_instance(tenant, plugin, settings)?).await
    }

    /// Like [`Plugins::start_trials`], with the plugin, the settings and the tables of a use.
    ///
    /// # Errors
    /// See [`Plugins::configure`].
    pub async fn start_trials_of(&self, original: &PluginInstance) -> Result<TrialRunner, PluginError> {
        let instance = self.unvalidated_instance(original.tenant(), original.plugin(), original.settings())?;
        self.start_trial_runner(instance.with_tables_of(original)).await
    }

    async fn start_trial_runner(&self, instance: PluginInstance) -> Result<TrialRunner, PluginError> {
        let started = self.0.pool.start_trial_instance(&instance).await;
        let live = started.map_err(|fault| configure_error(instance.plugin(), instance.settings(), fault))?;
        Ok(TrialRunner::new(self.clone(), instance, live))
    }

    /// Runs each message through a new trial instance, with no limit on the total time.
    ///
    /// # Errors
    /// See [`Plugins::configure`].
    pub fn run_trials<'a>(
        &'a self,
        tenant: &'a Tenant,
        plugin: &'a Plugin,
        settings: &'a str,
        messages: Vec<Arc<Message>>,
    ) -> BoxFuture<'a, Result<Vec<TrialResult>, PluginError>> {
        Box::pin(async move {
            let mut trials = self.start_trials(tenant, plugin, settings).await?;
            let mut results = Vec::with_capacity(messages.len());
            for message in messages {
                results.push(trials.run(message).await?);
            }
            Ok(results)
        })
    }
}
