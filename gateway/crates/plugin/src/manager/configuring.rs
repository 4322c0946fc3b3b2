//! Validates the settings of a use, and reserves its permit and its memory.

use std::hash::BuildHasher as _;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use tidegate_base::message::Tenant;
use tidegate_base::secret::settings::mask_quotes;

use super::Plugins;
use crate::configured_plugin::{Audience, InstanceKey};
use crate::sandbox::guest::InstanceProperties;
use crate::sandbox::instance_cache::StatefulLoan;
use crate::settings_error::prefix_field_name;
use crate::uses::registry::UseLease;
use crate::{Plugin, PluginError, PluginFault, PluginInstance, UseItem, World};

/// Replaces [`crate::PluginLimits::settings_bytes`] for drivers, whose settings contain register maps.
const MAX_DRIVER_SETTINGS_BYTES: usize = 512 << 10;
/// How many times to try to acquire the permit and the memory of a new use, and the delay between attempts. A
/// subscription that was just deleted holds both until its last in-flight message is done.
const PERMIT_ATTEMPTS: usize = 10;
const PERMIT_RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// An instance's key, the lease of its use, and whether the instance keeps state.
type ValidatedSettings = (InstanceKey, Arc<UseLease>, bool);

impl Plugins {
    /// Validates the settings on the trial thread and returns the instance. A stateful instance belongs to
    /// `item`.
    ///
    /// # Errors
    /// [`PluginError::Settings`] if the guest rejects the settings; [`PluginError::Fault`] if it fails on them;
    /// [`PluginError::TooManyStatefulInstances`] if it keeps state and the limit is reached;
    /// [`PluginError::NoMemory`] if its share does not fit the budget.
    pub async fn configure(
        &self,
        tenant: &Tenant,
        plugin: &Plugin,
        settings: &str,
        item: impl Into<UseItem>,
    ) -> Result<PluginInstance, PluginError> {
        let (key, lease, keeps_state) = self.validate_settings(tenant, plugin, settings, item.into()).await?;
        let stateful_limit = self.0.pool.stateful_limit();
        let try_admit = |key: &InstanceKey| {
            let too_many = || PluginError::TooManyStatefulInstances(stateful_limit.max());
            let permit = keeps_state.then(|| stateful_limit.try_acquire().ok_or_else(too_many)).transpose()?;
            let reservation = self.memory().try_reserve(key.hash, &key.plugin_use.memory_owner(), key.memory_need)?;
            Ok::<_, PluginError>((permit, reservation))
        };
        let mut attempt = 1;
        let (permit, reservation) = loop {
            match try_admit(&key) {
                Ok(admitted) => break admitted,
                Err(error) if attempt == PERMIT_ATTEMPTS => return Err(error),
                Err(_) => attempt += 1,
            }
            tokio::time::sleep(PERMIT_RETRY_INTERVAL).await;
        };
        Ok(PluginInstance::new(key, permit).with_lease(lease).with_reservation(reservation))
    }

    /// Like [`Plugins::configure`] for an existing subscription, which may exceed the limit on stateful instances
    /// and the memory budget.
    ///
    /// # Errors
    /// Those of [`Plugins::configure`], except for those limits.
    pub async fn configure_existing(
        &self,
        tenant: &Tenant,
        plugin: &Plugin,
        settings: &str,
        item: impl Into<UseItem>,
    ) -> Result<PluginInstance, PluginError> {
        let (key, lease, keeps_state) = self.validate_settings(tenant, plugin, settings, item.into()).await?;
        let permit = keeps_state.then(|| self.0.pool.stateful_limit().force_acquire());
        let reservation = self.memory().reserve_existing(key.hash, &key.plugin_use.memory_owner(), key.memory_need);
        Ok(PluginInstance::new(key, permit).with_lease(lease).with_reservation(reservation))
    }

    /// How many more uses that [keep state](PluginInstance::keeps_state) `plugins.instances` allows.
    #[must_use]
    pub fn free_stateful_instances(&self) -> usize {
        self.0.pool.stateful_limit().free()
    }

    /// Allows `count` further such uses, in place of those that the caller is about to delete.
    #[must_use]
    pub fn lend_stateful_instances(&self, count: usize) -> StatefulLoan {
        self.0.pool.stateful_limit().lend(count)
    }

    /// Logs a warning if there are more stateful instances than `plugins.instances` allows.
    pub fn warn_if_over_stateful_limit(&self) {
        let stateful_limit = self.0.pool.stateful_limit();
        if let Some(in_use) = stateful_limit.count_if_exceeded() {
            tracing::warn!(
                "subscriptions need {in_use} stateful plugin instances, but the limit is {}, so the least recently \
                 used instances lose their state; raise plugins.instances to {in_use}",
                stateful_limit.max()
            );
        }
    }

    /// Passes the settings to the guest for validation.
    fn validate_settings<'a>(
        &'a self,
        tenant: &'a Tenant,
        plugin: &'a Plugin,
        settings: &'a str,
        item: UseItem,
    ) -> BoxFuture<'a, Result<ValidatedSettings, PluginError>> {
        Box::pin(async move {
            let candidate = self.unvalidated_instance(tenant, plugin, settings)?;
            let lease = self.quarantine().uses.lease(candidate.0.use_key(item.clone()));
            let key = |owner| InstanceKey {
                plugin_use: Arc::clone(&lease.plugin_use),
                ..InstanceKey::new(&self.0.hasher, self.memory(), tenant, plugin, settings, owner)
            };
            if plugin.load_fault().is_some() {
                return Ok((key(None), lease, false));
            }
            let properties =
                self.0.pool.configure(&candidate).await.map_err(|fault| configure_error(plugin, settings, fault))?;
            let InstanceProperties { keeps_state, uses_store, .. } = properties;
            let mut key = key(keeps_state.then_some(item.id()));
            key.configured_for = Some(item.id());
            key.audience = Audience::new(&item, plugin, settings, &properties.commands.secret_settings);
            key.hash = self.hash_with_audience(key.hash, &key.audience);
            key.uses_store = uses_store;
            key.takes_batches = properties.takes_batches;
            key.is_cacheable = properties.is_cacheable;
            key.is_slow_to_configure = properties.is_slow_to_configure;
            key.mark_slow_if_slow_to_start(properties.is_slow_to_configure, [&key.plugin_use]);
            key.source_key = properties.source_key;
            key.commands = properties.commands;
            key.memory_need = properties.memory;
            // Whether a script's state stays in its instance shows only when it runs.
            if keeps_state && !plugin.is_script() {
                key.plugin_use.counters.record_instance_state();
            }
            Ok((key, lease, keeps_state))
        })
    }

    /// The hash of a configured instance, from that of its plugin and settings.
    pub(crate) fn hash_with_audience(&self, hash: u64, audience: &Audience) -> u64 {
        self.0.hasher.hash_one((hash, audience))
    }

    /// An instance whose settings the guest has not checked yet.
    pub(crate) fn unvalidated_instance(
        &self,
        tenant: &Tenant,
        plugin: &Plugin,
        settings: &str,
    ) -> Result<PluginInstance, PluginError> {
        let limit = if plugin.world() == World::Driver { MAX_DRIVER_SETTINGS_BYTES } else { self.0.settings_bytes };
        if settings.len() > limit {
            return Err(PluginError::Settings(format!("the settings are longer than {limit} bytes").into()));
        }
        Ok(PluginInstance::new(InstanceKey::new(&self.0.hasher, self.memory(), tenant, plugin, settings, None), None))
    }
}

/// Converts a fault during configuration to an error for the caller.
pub(crate) fn configure_error(plugin: &Plugin, settings: &str, fault: PluginFault) -> PluginError {
    match fault {
        PluginFault::Refused(text) => {
            // The settings can have stored secrets that the user has not sent, and may not see.
            PluginError::Settings(prefix_field_name(settings, mask_quotes(&text, settings).into()))
        }
        fault => PluginError::Fault { plugin: plugin.id().clone(), fault },
    }
}
