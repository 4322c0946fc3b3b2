//! Loads built-in and uploaded plugins, and deletes their compiled code.

use std::collections::HashSet;

use futures_util::future::BoxFuture;
use tidegate_base::message::Tenant;

use super::{Plugins, PluginsInner};
use crate::loading::built_ins::{COMPILED_ON_DEMAND, COMPONENTS, read_replacement};
use crate::loading::compiler::CompilePriority;
use crate::loading::loader::{SCRIPT_RUNNER_NAME, script_runner_source};
use crate::loading::wasm_source::WasmSource;
use crate::{BuiltInPlugin, Plugin, PluginError, PluginFault, PluginId, World};

/// The limit on the text of a script.
pub const MAX_SCRIPT_BYTES: usize = 1 << 20;

/// The code of a plugin.
#[derive(Clone, Copy, Debug)]
pub enum PluginSource<'a> {
    /// A component of one of the worlds in `wit/plugin.wit`.
    Component(&'a [u8]),
    /// A JavaScript function, which the script runner compiles. `plugins/script-runner/script.js` defines what is
    /// allowed.
    Script {
        /// The script's world.
        world: World,
        /// The source text.
        text: &'a str,
    },
}

impl Plugins {
    /// Returns a plugin that implements a property of subscriptions.
    #[must_use]
    pub fn built_in(&self, plugin: BuiltInPlugin) -> &Plugin {
        self.0.built_in[plugin as usize].get().expect("invariant: these plugins are loaded at startup")
    }

    /// Returns a built-in plugin by name, loading it on first use. `None` if there is no such plugin.
    pub fn load_built_in<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Option<Result<Plugin, PluginError>>> {
        Box::pin(async move {
            let index = COMPONENTS.iter().position(|(built_in_name, ..)| *built_in_name == name)?;
            let load = || async {
                let wasm = self.0.built_in_wasm(index)?;
                self.0.loader.load(PluginId::built_in(name), wasm, CompilePriority::Normal).await
            };
            Some(self.0.built_in[index].get_or_try_init(load).await.cloned())
        })
    }

    /// Loads the engine for the expressions of rules now, so that it is not left to [`Plugins::compile_ahead`].
    ///
    /// # Errors
    /// If it cannot be compiled. Its next use tries again.
    pub async fn load_expression_runner(&self) -> Result<(), PluginError> {
        self.0.loader.expression_runner().await.map(drop)
    }

    /// Compiles the embedded components that are not cached yet, so that their first use does not have to wait.
    ///
    /// # Errors
    /// The first error that occurs.
    pub async fn compile_ahead(&self) -> Result<(), PluginError> {
        for (index, (name, ..)) in COMPONENTS.iter().enumerate() {
            if !COMPILED_ON_DEMAND.contains(name) {
                self.0.loader.precompile(name, self.0.built_in_wasm(index)?).await?;
            }
        }
        self.0.loader.precompile(SCRIPT_RUNNER_NAME, script_runner_source()).await
    }

    /// Compiles a plugin unless it is cached, detects its world, and links it. A script is also checked for errors.
    ///
    /// # Errors
    /// [`PluginError::Component`] with what the author has to change; [`PluginError::Fault`] if the gateway is
    /// stopping.
    pub async fn load(&self, id: PluginId, source: PluginSource<'_>) -> Result<Plugin, PluginError> {
        let plugin = self.load_unchecked(id, source, CompilePriority::Low).await?;
        if plugin.0.is_script() { self.check_script(plugin).await } else { Ok(plugin) }
    }

    /// Like [`Plugins::load`] for a plugin that was accepted before, so a script is not checked again.
    ///
    /// # Errors
    /// See [`Plugins::load`].
    pub fn reload<'a>(&'a self, id: PluginId, source: PluginSource<'a>) -> BoxFuture<'a, Result<Plugin, PluginError>> {
        self.load_unchecked(id, source, CompilePriority::Normal)
    }

    fn load_unchecked<'a>(
        &'a self,
        id: PluginId,
        source: PluginSource<'a>,
        priority: CompilePriority,
    ) -> BoxFuture<'a, Result<Plugin, PluginError>> {
        Box::pin(async move {
            let unusable = |reason| Err(PluginError::Component { plugin: id.clone(), reason });
            let limit = self.0.component_bytes;
            match source {
                PluginSource::Component(wasm) if wasm.len() as u64 > limit => {
                    unusable(format!("it is longer than {limit} bytes (plugins.max_bytes)"))
                }
                PluginSource::Component(wasm) => {
                    self.0.loader.load(id, WasmSource::External(wasm.to_vec()), priority).await
                }
                PluginSource::Script { text, .. } if text.len() > MAX_SCRIPT_BYTES => {
                    unusable(format!("the script is longer than {MAX_SCRIPT_BYTES} bytes"))
                }
                PluginSource::Script { world, text } => self.0.loader.load_script(id, world, text).await,
            }
        })
    }

    /// Loads a script for trials only, without checking it. Nothing of it is cached or counted, and the lines that it
    /// logs stay out of the gateway's log.
    pub async fn load_draft(&self, tenant: &Tenant, world: World, text: &str) -> Result<Plugin, PluginError> {
        // No upload has the version 0.
        let id = PluginId { tenant: Some(tenant.clone()), name: "draft".into(), version: 0 };
        self.0.loader.link_script(id, world, text, 0).await
    }

    /// Compiles a script without settings, so that errors are reported at upload and not at first use.
    pub async fn check_script(&self, plugin: Plugin) -> Result<Plugin, PluginError> {
        if plugin.misuses_lookup() {
            let reason = "only filters, transforms and processors can import `lookup`; put the rows in the settings";
            return Err(PluginError::Component { plugin: plugin.id().clone(), reason: reason.to_owned() });
        }
        let tenant = plugin.id().tenant.clone().unwrap_or_else(|| "edge".into());
        let reason = match self.run_trials(&tenant, &plugin, "", Vec::new()).await {
            Ok(_) => return Ok(plugin),
            Err(PluginError::Settings(text)) => text.into(),
            Err(PluginError::Fault { fault, .. }) if fault != PluginFault::Stopped => {
                format!("{fault} while the script was compiled")
            }
            Err(error) => return Err(error),
        };
        Err(PluginError::Component { plugin: plugin.id().clone(), reason })
    }

    /// Deletes the compiled code of a deleted plugin, unless a built-in plugin uses it too. `component` is its
    /// [digest](tidegate_base::digest::sha256_hex).
    pub async fn remove_compiled(&self, component: &str) {
        if !self.0.built_in_digests().any(|digest| digest == component) {
            self.0.loader.remove_cached(component.to_owned()).await;
        }
    }

    /// Deletes all compiled code except for built-in components and components whose [digest](tidegate_base::digest::sha256_hex) is in
    /// `registered`.
    pub async fn prune_compiled(&self, mut registered: HashSet<String>) {
        registered.extend(self.0.built_in_digests());
        self.0.loader.retain_cached(registered).await;
    }
}

impl PluginsInner {
    /// The digests of the embedded components, or of their replacements.
    fn built_in_digests(&self) -> impl Iterator<Item = String> {
        let components = (0..COMPONENTS.len()).filter_map(|index| self.built_in_wasm(index).ok());
        components.chain([script_runner_source()]).map(|wasm| wasm.digest())
    }

    /// The component of a built-in plugin, or its replacement.
    pub(super) fn built_in_wasm(&self, index: usize) -> Result<WasmSource, PluginError> {
        let (name, _, gzip) = COMPONENTS[index];
        let replaced =
            self.replacement_dir.as_deref().map_or(Ok(None), |dir| read_replacement(name, dir, self.component_bytes));
        let replaced =
            replaced.map_err(|reason| PluginError::Component { plugin: PluginId::built_in(name), reason })?;
        Ok(replaced.map_or(WasmSource::Embedded { name, gzip }, WasmSource::External))
    }
}
