//! Finds, loads and configures the plugins of a subscription.

use futures_util::future::BoxFuture;
use tidegate_base::json::InvalidInput;
use tidegate_base::message::Tenant;
use tidegate_plugin::{
    BuiltInPlugin, Plugin, PluginError, PluginFault, PluginId, PluginInstance, TrialRunner, UseItem, World,
};

use super::plugin_registry::{PluginRegistry, RegistryError};
use super::subscription_extension::{CanarySpec, PluginRef};

/// How strictly plugins are loaded.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum LoadMode {
    /// For a request from a client: any problem is returned as an error.
    Strict,
    /// For a stored subscription at startup: placeholders stand in for the plugins until they are loaded.
    Placeholder,
    /// For an active subscription: a plugin that cannot be loaded is replaced by one that always faults.
    Lenient,
}

impl LoadMode {
    /// The mode for returning to a plugin that was stored earlier. Without a version it is built in, and `Strict` would
    /// select an upload with the same name.
    #[must_use]
    pub fn for_rollback(previous: &PluginRef) -> Self {
        if previous.version.is_some() { Self::Strict } else { Self::Lenient }
    }
}

/// Why a subscription's plugins cannot be loaded.
#[derive(Debug, thiserror::Error)]
pub enum PluginLoadError {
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

/// Rejects processors among the transforms of a subscription that cannot have any. `reason` completes the error.
///
/// # Errors
/// The error names the first processor.
pub fn reject_processors(transforms: &[PluginInstance], reason: &str) -> Result<(), InvalidInput> {
    let mut plugins = transforms.iter().map(PluginInstance::plugin).enumerate();
    let Some((index, plugin)) = plugins.find(|(_, plugin)| plugin.world() == World::Processor) else { return Ok(()) };
    let text = format!("'{}' is a processor, {reason}", plugin.id().name);
    Err(InvalidInput::new(&format!("tidegate.transforms[{index}].plugin"), text))
}

fn check_world(plugin: &Plugin, required: World, field: &str) -> Result<(), InvalidInput> {
    // Processors are listed among the transforms.
    if plugin.world() == required || (plugin.world(), required) == (World::Processor, World::Transform) {
        return Ok(());
    }
    let (name, world) = (&plugin.id().name, plugin.world().name());
    let text = format!("'{name}' is a {world}, but a {} is required here", required.name());
    Err(InvalidInput::new(&format!("{field}.plugin"), text))
}

/// Attributes an error of `configure` to the plugin at `field`.
fn settings_error(error: PluginError, field: &str) -> PluginLoadError {
    match error {
        PluginError::Settings(text) if field.is_empty() => InvalidInput::new("", text).into(),
        PluginError::Settings(text) => InvalidInput::new(&format!("{field}.settings"), text).into(),
        PluginError::Fault { fault, .. } if fault != PluginFault::Stopped && !field.is_empty() => {
            InvalidInput::new(&format!("{field}.settings"), format!("{fault} while it was configured")).into()
        }
        error @ (PluginError::TooManyStatefulInstances(_) | PluginError::NoMemory(_)) => {
            InvalidInput::new(field, error.to_string()).into()
        }
        error => error.into(),
    }
}

/// Loads plugins for the subscriptions and inputs of a tenant.
#[derive(Clone, Copy)]
pub struct SubscriptionPluginLoader<'a> {
    /// The uploaded plugins.
    pub registry: &'a PluginRegistry,
    /// The tenant that owns the subscriptions.
    pub tenant: &'a Tenant,
    /// How to handle plugins that cannot be loaded.
    pub mode: LoadMode,
}

impl SubscriptionPluginLoader<'_> {
    /// Loads a subscription's canary, and fills in its version.
    ///
    /// # Errors
    /// The error names the invalid field.
    pub async fn load_canary(&self, item: UseItem, canary: &mut CanarySpec) -> Result<PluginInstance, PluginLoadError> {
        self.load(canary.place.world, &mut canary.named, item, "canary").await
    }

    /// Loads each plugin in `plugin_refs`. `field` is the list's name in errors.
    ///
    /// # Errors
    /// See [`SubscriptionPluginLoader::load`].
    pub async fn load_list(
        &self,
        world: World,
        plugin_refs: &mut [PluginRef],
        item: UseItem,
        field: &str,
    ) -> Result<Vec<PluginInstance>, PluginLoadError> {
        let mut instances = Vec::with_capacity(plugin_refs.len());
        for (index, plugin_ref) in plugin_refs.iter_mut().enumerate() {
            instances.push(self.load(world, plugin_ref, item.clone(), &format!("{field}[{index}]")).await?);
        }
        Ok(instances)
    }

    /// Loads one plugin, and fills in its version if that is unspecified. `field` is its path in errors.
    ///
    /// # Errors
    /// The error names the invalid field.
    pub fn load<'a>(
        &'a self,
        world: World,
        plugin_ref: &'a mut PluginRef,
        item: UseItem,
        field: &'a str,
    ) -> BoxFuture<'a, Result<PluginInstance, PluginLoadError>> {
        Box::pin(async move {
            let plugin = match self.mode {
                LoadMode::Placeholder => Plugin::loading(self.plugin_id(plugin_ref), world),
                LoadMode::Lenient => self
                    .find(plugin_ref, field)
                    .await
                    .unwrap_or_else(|error| self.unavailable_placeholder(world, plugin_ref, &error)),
                LoadMode::Strict => self.find(plugin_ref, field).await?,
            };
            check_world(&plugin, world, field)?;
            plugin_ref.version = plugin.id().tenant.as_ref().map(|_| plugin.id().version);
            self.configure(&plugin, plugin_ref.settings.as_str(), item, field).await
        })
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
        item: UseItem,
        field: &str,
    ) -> Result<PluginInstance, PluginLoadError> {
        let plugins = self.registry.plugins();
        let configured = match self.mode {
            LoadMode::Strict => plugins.configure(self.tenant, plugin, settings, item.clone()).await,
            LoadMode::Placeholder | LoadMode::Lenient => {
                plugins.configure_existing(self.tenant, plugin, settings, item.clone()).await
            }
        };
        let error = match configured {
            Err(error) if self.mode != LoadMode::Strict => {
                tracing::error!(
                    tenant = %self.tenant, ?item, ?plugin, %error,
                    "a plugin no longer accepts its settings"
                );
                let unavailable = Plugin::unavailable(plugin.id().clone(), plugin.world(), &error.to_string());
                return Ok(plugins.configure_existing(self.tenant, &unavailable, settings, item).await?);
            }
            Err(error) => error,
            Ok(instance) => return Ok(instance),
        };
        Err(settings_error(error, field))
    }

    /// Runs the checks of [`SubscriptionPluginLoader::load`] on a trial instance, which does not count towards the
    /// limit on stateful instances. `candidate` stands in for a version that is not stored yet. Returns the plugin's
    /// world, and the instance.
    pub fn check<'a>(
        &'a self,
        world: World,
        plugin_ref: &'a PluginRef,
        candidate: Option<Plugin>,
        field: &'a str,
    ) -> BoxFuture<'a, Result<(World, TrialRunner), PluginLoadError>> {
        Box::pin(async move {
            let plugin = match candidate {
                Some(plugin) => plugin,
                None => self.find(plugin_ref, field).await?,
            };
            check_world(&plugin, world, field)?;
            let trial = self.registry.plugins().start_trials(self.tenant, &plugin, plugin_ref.settings.as_str()).await;
            trial.map(|instance| (plugin.world(), instance)).map_err(|error| settings_error(error, field))
        })
    }

    /// Checks that none of the plugins was deleted while it was being loaded.
    ///
    /// # Errors
    /// The error names the first deleted plugin.
    pub async fn ensure_not_deleted(
        &self,
        plugins: impl IntoIterator<Item = &PluginRef>,
    ) -> Result<(), PluginLoadError> {
        for plugin_ref in plugins.into_iter().filter(|plugin_ref| plugin_ref.version.is_some()) {
            match self.registry.version(self.tenant, &plugin_ref.plugin, plugin_ref.version).await {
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
    async fn find(
        &self,
        PluginRef { plugin, version, .. }: &PluginRef,
        field: &str,
    ) -> Result<Plugin, PluginLoadError> {
        if plugin == BuiltInPlugin::TypeFilter.name() {
            let text = "use subscriptionFilter.typeFilter instead";
            return Err(InvalidInput::new(&format!("{field}.plugin"), text).into());
        }
        // In a stored subscription, a plugin without a version is built in.
        let is_built_in = version.map_or(self.mode != LoadMode::Strict, |version| version == PluginRef::BUILT_IN);
        let version = version.filter(|_| !is_built_in);
        if !is_built_in {
            match self.registry.get(self.tenant, plugin, version).await {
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
                let missing = RegistryError::Missing { name: plugin.clone(), version };
                Err(InvalidInput::new(&format!("{field}.plugin"), missing.to_string()).into())
            }
        }
    }

    fn unavailable_placeholder(&self, world: World, plugin_ref: &PluginRef, error: &PluginLoadError) -> Plugin {
        let PluginRef { plugin, version, .. } = plugin_ref;
        tracing::error!(tenant = %self.tenant, plugin, version, %error, "cannot load a plugin of a subscription");
        Plugin::unavailable(self.plugin_id(plugin_ref), world, &error.to_string())
    }

    /// The id of a plugin in a stored subscription.
    fn plugin_id(&self, PluginRef { plugin, version, .. }: &PluginRef) -> PluginId {
        let version = version.filter(|version| *version != PluginRef::BUILT_IN);
        let tenant = version.map(|_| self.tenant.clone());
        PluginId { tenant, name: plugin.as_str().into(), version: version.unwrap_or(1) }
    }
}
