//! References to plugins, in the inputs, rules and subscriptions of a site file.
//!
//! Version numbers differ between gateways, so a site file identifies a version by its content.

use std::collections::BTreeMap;

use serde::de::IgnoredAny;
use serde_json::{Value, json};
use tidegate_base::json;
use tidegate_core::error::ApiError;
use tidegate_engine::plugin_registry::PluginVersion;
use tidegate_engine::subscription_extension::{PluginRef, PluginSettings};
use tidegate_engine::subscription_plugin_loader::{LoadMode, PluginLoadError, SubscriptionPluginLoader};
use tidegate_plugin::{Plugin, TrialRunner, World};

use super::document::ItemKind;
use super::field_errors::{DocumentPath, to_text};
use super::plan::Planner;
use super::planned_plugin::{PlannedPluginRef, render_as_stored, render_ref};

/// The plugins that a site file can refer to, besides the built-in ones.
pub(super) struct PluginCatalog {
    /// The stored versions by name, oldest first.
    pub(super) stored: BTreeMap<String, Vec<PluginVersion>>,
    /// By the name of the table. `None` if the plugin is invalid.
    pub(super) files: BTreeMap<String, Option<PluginFile>>,
}

/// A plugin of the site file.
pub(super) struct PluginFile {
    pub(super) name: String,
    pub(super) digest: String,
    /// The loaded plugin, if no stored version has this content.
    pub(super) candidate: Option<Plugin>,
}

impl PluginCatalog {
    /// Parses `{plugin, version, settings | settingsJson}`.
    pub(super) fn parse_ref(
        &self,
        planner: &mut Planner<'_>,
        path: DocumentPath,
        value: Value,
    ) -> Option<PlannedPluginRef> {
        let errors = &mut planner.errors;
        let Value::Object(mut fields) = value else {
            errors.add(&path, r#"must be a table, such as { plugin = "NAME" }"#);
            return None;
        };
        let settings_text = errors.take_string(&path, &mut fields, "settingsJson");
        if settings_text.is_some() && fields.contains_key("settings") {
            errors.add(&path.join("settingsJson"), "cannot be combined with 'settings'");
        }
        let mut named = errors.parse(&path, fields, |fields| PluginRef::parse(&to_text(fields)))?;
        if let Some(text) = settings_text {
            let settings = json::parse::<IgnoredAny>(text.as_bytes()).and_then(|_| PluginSettings::new(&text));
            named.settings = settings.map_err(|error| errors.add(&path.join("settingsJson"), error.reason)).ok()?;
        }
        let digest = match (self.files.get(&named.plugin), named.version) {
            (Some(file), None) => {
                let file = file.as_ref()?;
                named.plugin.clone_from(&file.name);
                Some(file.digest.clone())
            }
            _ => self.digest_of(&named).map(str::to_owned),
        };
        planner.used.insert((ItemKind::Plugin, named.plugin.clone()));
        Some(PlannedPluginRef { named, digest, path })
    }

    /// Checks that the plugin exists, fits `world` and accepts its settings. If it does, returns its own world and an
    /// instance with its declarations.
    pub(super) async fn check_ref(
        &self,
        planner: &mut Planner<'_>,
        world: World,
        planned: &PlannedPluginRef,
    ) -> Result<Option<(World, TrialRunner)>, ApiError> {
        const FIELD: &str = "plugin";
        let is_named =
            |file: &&PluginFile| file.name == planned.named.plugin && planned.digest.as_ref() == Some(&file.digest);
        let candidate = self.files.values().flatten().find(is_named).and_then(|file| file.candidate.clone());
        let named = planned.with_version_from(self.stored.get(&planned.named.plugin).map_or(&[], Vec::as_slice));
        let loader = SubscriptionPluginLoader {
            registry: &planner.app.registry,
            tenant: planner.tenant,
            mode: LoadMode::Strict,
        };
        match loader.check(world, &named, candidate, FIELD).await {
            Ok((world, instance)) => {
                planner.commands.add_plugin(world, &instance);
                return Ok(Some((world, instance)));
            }
            Err(PluginLoadError::Invalid(mut error)) => {
                error.field = error.field.strip_prefix(FIELD).unwrap_or_default().to_owned();
                planner.errors.add_invalid(&planned.path, error);
            }
            Err(error) => return Err(error.into()),
        }
        Ok(None)
    }

    /// The form in which a stored reference is compared with [`PlannedPluginRef::canonical`].
    pub(super) fn canonical(&self, named: &PluginRef) -> Value {
        // A stored reference without a version is to a built-in plugin, even if an upload has the same name.
        json!([render_ref(&named.plugin, named), named.version.and(self.digest_of(named))])
    }

    fn digest_of(&self, named: &PluginRef) -> Option<&str> {
        let versions = self.stored.get(&named.plugin)?;
        let version = versions.iter().rfind(|row| named.version.is_none_or(|version| version == row.version))?;
        Some(&version.digest)
    }
}

/// Writes the references to plugins in an export.
pub(super) struct PluginLabels {
    /// The name of the table for each plugin name and version.
    pub(super) by_version: BTreeMap<(String, u32), String>,
}

impl PluginLabels {
    pub(super) fn render(&self, named: &PluginRef) -> Value {
        let label = named.version.and_then(|version| self.by_version.get(&(named.plugin.clone(), version)));
        render_as_stored(label.unwrap_or(&named.plugin), named)
    }

    /// Like [`Self::render`], but keeps the site file's reader from taking a setting for a reference to a file.
    pub(super) fn render_driver(&self, named: &PluginRef) -> Value {
        let rendered = self.render(named);
        if resembles_file_reference(&rendered["settings"]) {
            return json!({"plugin": rendered["plugin"], "settingsJson": named.settings.as_str()});
        }
        rendered
    }
}

fn resembles_file_reference(value: &Value) -> bool {
    match value {
        Value::Object(fields) if fields.len() == 1 && value["file"].is_string() => true,
        Value::Object(fields) => fields.values().any(resembles_file_reference),
        Value::Array(elements) => elements.iter().any(resembles_file_reference),
        _ => false,
    }
}
