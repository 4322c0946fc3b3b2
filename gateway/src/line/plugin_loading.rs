//! Finds, loads and configures the plugins of a subscription.

use super::subscription_extension::{Canary, PluginUse};
use super::uploaded_plugins::{Registry, RegistryError};
use crate::base::json::InvalidInput;
use crate::base::message::Tenant;
use crate::plugin::{BuiltInPlugin, Plugin, PluginError, PluginFault, PluginId, PluginInstance, World};

/// How strictly plugins are loaded.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Stage {
    /// For a request from a client: any problem is returned as an error.
    Asked,
    /// For a stored subscription at startup: placeholders stand in for the plugins until they are loaded.
    Starting,
    /// For an active subscription: a plugin that cannot be loaded is replaced by one that always faults.
    InForce,
}

/// Why a subscription's plugins cannot be loaded.
#[derive(Debug, thiserror::Error)]
pub enum LoadError {
    /// The request is invalid.
    #[error(transparent)]
    Invalid(#[from] InvalidInput),
    /// The plugin failed.
    #[error(transparent)]
    Plugin(#[from] PluginError),
    /// The plugin could not be read.
    #[error(transparent)]
    Registry(#[from] RegistryError),
}

/// Loads plugins for the subscriptions of a tenant.
#[derive(Clone, Copy)]
pub struct Loading<'a> {
    /// The uploaded plugins.
    pub registry: &'a Registry,
    /// The tenant that owns the subscriptions.
    pub tenant: &'a Tenant,
    /// How to handle plugins that cannot be loaded.
    pub stage: Stage,
}

impl Loading<'_> {
    /// Loads a subscription's canary, and fills in its version.
    ///
    /// # Errors
    /// The error names the invalid field.
    pub async fn canary(&self, subscription: u64, canary: &mut Canary) -> Result<PluginInstance, LoadError> {
        self.named(canary.place.world, &mut canary.named, subscription, "canary").await
    }

    /// Loads each plugin in `list`. `field` is the list's name in errors.
    ///
    /// # Errors
    /// See [`SubscriptionPluginLoader::load`].
    pub async fn list(
        &self,
        world: World,
        list: &mut [PluginUse],
        subscription: u64,
        field: &str,
    ) -> Result<Vec<PluginInstance>, LoadError> {
        let mut instances = Vec::with_capacity(list.len());
        for (at, named) in list.iter_mut().enumerate() {
            instances.push(self.named(world, named, subscription, &format!("{field}[{at}]")).await?);
        }
        Ok(instances)
    }

    /// Loads one plugin, and fills in its version if that is unspecified. `field` is its path in errors.
    ///
    /// # Errors
    /// The error names the invalid field.
    pub async fn named(
        &self,
        world: World,
        named: &mut PluginUse,
        subscription: u64,
        field: &str,
    ) -> Result<PluginInstance, LoadError> {
        let plugin = match self.stage {
            Stage::Starting => Plugin::loading(self.id(named), world),
            Stage::InForce => self.find(named, field).await.unwrap_or_else(|error| self.stand_in(world, named, &error)),
            Stage::Asked => self.find(named, field).await?,
        };
        if plugin.world() != world {
            let text =
                format!("'{}' is a {}, but a {} is required here", named.plugin, plugin.world().name(), world.name());
            return Err(InvalidInput::new(&format!("{field}.plugin"), text).into());
        }
        named.version = plugin.id().tenant.as_ref().map(|_| plugin.id().version);
        self.configure(&plugin, named.settings.as_str(), subscription, field).await
    }

    /// Configures an instance of a plugin. `field` is its path in errors, or empty if the plugin's own errors name the
    /// field.
    ///
    /// # Errors
    /// Fails if the plugin rejects the settings.
    pub async fn configure(
        &self,
        plugin: &Plugin,
        settings: &str,
        subscription: u64,
        field: &str,
    ) -> Result<PluginInstance, LoadError> {
        let plugins = self.registry.plugins();
        let configured = match self.stage {
            Stage::Asked => plugins.configure(self.tenant, plugin, settings, subscription).await,
            Stage::Starting | Stage::InForce => {
                plugins.configure_existing(self.tenant, plugin, settings, subscription).await
            }
        };
        let error = match configured {
            Err(error) if self.stage != Stage::Asked => {
                tracing::error!(tenant = %self.tenant, subscription, ?plugin, %error, "a plugin no longer accepts its settings");
                let unavailable = Plugin::unavailable(plugin.id().clone(), plugin.world(), &error.to_string());
                return Ok(plugins.configure_existing(self.tenant, &unavailable, settings, subscription).await?);
            }
            Err(error) => error,
            Ok(instance) => return Ok(instance),
        };
        Err(match error {
            PluginError::Settings(text) if field.is_empty() => InvalidInput::new("", text).into(),
            PluginError::Settings(text) => InvalidInput::new(&format!("{field}.settings"), text).into(),
            PluginError::Fault { fault, .. } if fault != PluginFault::Stopped && !field.is_empty() => {
                InvalidInput::new(&format!("{field}.settings"), format!("{fault} while it was configured")).into()
            }
            error @ PluginError::TooManyStatefulInstances(_) => InvalidInput::new(field, error.to_string()).into(),
            error => error.into(),
        })
    }

    /// Checks that none of the plugins was deleted while it was being loaded.
    ///
    /// # Errors
    /// The error names the first deleted plugin.
    pub async fn still_there(&self, plugins: impl IntoIterator<Item = &PluginUse>) -> Result<(), LoadError> {
        for named in plugins.into_iter().filter(|named| named.version.is_some()) {
            match self.registry.version(self.tenant, &named.plugin, named.version).await {
                Err(missing @ RegistryError::Missing { .. }) => {
                    return Err(InvalidInput::new("", missing.to_string()).into());
                }
                found => drop(found?),
            }
        }
        Ok(())
    }

    /// Looks for the tenant's own plugin before a built-in one, so that an upgrade that adds a built-in plugin of the
    /// same name changes nothing.
    async fn find(&self, PluginUse { plugin, version, .. }: &PluginUse, field: &str) -> Result<Plugin, LoadError> {
        if plugin == BuiltInPlugin::TypeFilter.name() {
            let text = "use subscriptionFilter.typeFilter instead";
            return Err(InvalidInput::new(&format!("{field}.plugin"), text).into());
        }
        // In a stored subscription, a plugin without a version is built in.
        if self.stage == Stage::Asked || version.is_some() {
            match self.registry.get(self.tenant, plugin, *version).await {
                Err(RegistryError::Missing { .. }) => {}
                found => return Ok(found?),
            }
        }
        match self.registry.plugins().load_built_in(plugin).await {
            Some(_) if version.is_some() => {
                let text = format!("must be absent: '{plugin}' is built in, and has no versions");
                Err(InvalidInput::new(&format!("{field}.version"), text).into())
            }
            Some(built_in) => Ok(built_in?),
            None => {
                let missing = RegistryError::Missing { name: plugin.clone(), version: *version };
                Err(InvalidInput::new(&format!("{field}.plugin"), missing.to_string()).into())
            }
        }
    }

    fn stand_in(&self, world: World, named: &PluginUse, error: &LoadError) -> Plugin {
        let PluginUse { plugin, version, .. } = named;
        tracing::error!(tenant = %self.tenant, plugin, version, %error, "cannot load a plugin of a subscription");
        Plugin::unavailable(self.id(named), world, &error.to_string())
    }

    /// The id of a plugin in a stored subscription.
    fn id(&self, PluginUse { plugin, version, .. }: &PluginUse) -> PluginId {
        let tenant = version.map(|_| self.tenant.clone());
        PluginId { tenant, name: plugin.as_str().into(), version: version.unwrap_or(1) }
    }
}
