//! References to plugins, in the inputs, rules and subscriptions of a site file.
//!
//! Version numbers differ between gateways, so a site file identifies a version by its content.
//!
//! A start and a revision act with all rights, and nobody reviews what they change. So they never let an upload change
//! what a name means, or the role for uploads would be enough to take over any item.

use std::collections::{BTreeMap, BTreeSet};

use serde::de::IgnoredAny;
use serde_json::{Value, json};
use tidegate_base::json;
use tidegate_core::error::ApiError;
use tidegate_engine::plugin_registry::PluginVersion;
use tidegate_engine::subscription_extension::{PluginRef, PluginSettings};
use tidegate_engine::subscription_plugin_loader::{LoadMode, PluginLoadError, SubscriptionPluginLoader};
use tidegate_feature::site_file::ItemKind;
use tidegate_feature::site_file::field_errors::{DocumentPath, to_text};
use tidegate_plugin::{Plugin, TrialRunner, World, built_ins};

use super::occasion::Occasion;
use super::plan::Planner;
use super::planned_plugin::{PlannedPluginRef, render_as_stored, render_ref};
use super::plugin_secrets::find_overwritten;

/// The field that selects the built-in plugin, even if an upload has its name.
pub(super) const BUILT_IN_FIELD: &str = "builtIn";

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
    /// Parses `{plugin, version | builtIn, settings | settingsJson}`. `stored` are the plugins that the item has now.
    pub(super) fn parse_ref(
        &self,
        planner: &mut Planner<'_>,
        path: DocumentPath,
        value: Value,
        stored: &[&PluginRef],
    ) -> Option<PlannedPluginRef> {
        let errors = &mut planner.errors;
        let Value::Object(mut fields) = value else {
            errors.add(&path, r#"must be a table, such as { plugin = "NAME" }"#);
            return None;
        };
        let is_built_in = errors.take_flag(&path, &mut fields, BUILT_IN_FIELD);
        if is_built_in && fields.contains_key("version") {
            errors.add(&path.join(BUILT_IN_FIELD), "cannot be combined with 'version'");
        }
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
            _ if is_built_in => None,
            (Some(file), None) => {
                let file = file.as_ref()?;
                named.plugin.clone_from(&file.name);
                Some(file.digest.clone())
            }
            (None, None) => self.choose_upload(planner, &named, stored).map(str::to_owned),
            (_, Some(_)) => self.digest_of(&named).map(str::to_owned),
        };
        if digest.is_some() {
            planner.used.insert((ItemKind::Plugin, named.plugin.clone()));
        }
        Some(PlannedPluginRef { named, digest, path })
    }

    /// The digest for a name that has neither a version nor a table in the site file. `None` means the built-in plugin.
    fn choose_upload(&self, planner: &Planner<'_>, named: &PluginRef, stored: &[&PluginRef]) -> Option<&str> {
        let with_name = || stored.iter().filter(|stored| stored.plugin == named.plugin);
        let current = with_name().find(|stored| stored.settings == named.settings).or_else(|| with_name().next());
        let is_unattended = matches!(planner.occasion, Occasion::Startup | Occasion::Revision);
        let has_built_in = built_ins().any(|(name, _)| name == named.plugin);
        let is_dropped = planner.occasion == Occasion::Revision && planner.prunes(ItemKind::Plugin, &named.plugin);
        match current {
            Some(current) if current.version.is_none() => None,
            _ if has_built_in && is_dropped => None,
            Some(current) if is_unattended => self.digest_of(current),
            None if has_built_in && is_unattended => None,
            _ => self.digest_of(named),
        }
    }

    /// Checks that the plugin exists, fits `world`, accepts its settings and fits the memory budget. If it does,
    /// returns its own world and an instance with its declarations. `replaced` is what the item uses so far.
    pub(super) async fn check_ref(
        &self,
        planner: &mut Planner<'_>,
        world: World,
        planned: &PlannedPluginRef,
        replaced: Option<&PluginRef>,
    ) -> Result<Option<(World, TrialRunner)>, ApiError> {
        const FIELD: &str = "plugin";
        if let Some(replaced) = replaced
            && let Some(setting) = find_overwritten(planned.named.settings.as_str(), replaced.settings.as_str())
        {
            let reason = format!("has *** in place of the stored secret '{setting}'; give the secret in 'secrets'");
            planner.errors.add(&planned.path, reason);
        }
        let is_named =
            |file: &&PluginFile| file.name == planned.named.plugin && planned.digest.as_ref() == Some(&file.digest);
        let file = self.files.values().flatten().find(is_named);
        let candidate = file.and_then(|file| file.candidate.clone());
        let named = planned.to_loadable(self.stored.get(&planned.named.plugin).map_or(&[], Vec::as_slice));
        let loader = SubscriptionPluginLoader {
            registry: &planner.app.registry,
            tenant: planner.tenant,
            mode: LoadMode::Strict,
        };
        match loader.check(world, &named, candidate, FIELD).await {
            Ok((world, instance)) => {
                let is_replacement = replaced.is_some_and(|replaced| replaced.plugin == named.plugin);
                if let Err(refusal) = instance.add_to_plan(&mut planner.plugin_memory, is_replacement) {
                    planner.is_blocked_by_upload = true;
                    planner.errors.add(&planned.path, refusal.to_string());
                }
                if instance.keeps_state() {
                    planner.stateful_uses.add_new(&planned.path);
                }
                planner.commands.add_plugin(world, &instance);
                return Ok(Some((world, instance)));
            }
            Err(PluginLoadError::Invalid(mut error)) => {
                let is_any_upload = file.is_none() && planned.digest.is_some() && planned.named.version.is_none();
                planner.is_blocked_by_upload |= is_any_upload;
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
    /// The names that would mean an upload, unless the reference says otherwise.
    pub(super) uploaded_names: BTreeSet<String>,
}

impl PluginLabels {
    pub(super) fn render(&self, named: &PluginRef) -> Value {
        let label = named.version.and_then(|version| self.by_version.get(&(named.plugin.clone(), version)));
        let mut rendered = render_as_stored(label.unwrap_or(&named.plugin), named);
        if named.version.is_none() && self.uploaded_names.contains(&named.plugin) {
            rendered[BUILT_IN_FIELD] = true.into();
        }
        rendered
    }

    /// Like [`Self::render`], but keeps the site file's reader from taking a setting for a reference to a file.
    pub(super) fn render_driver(&self, named: &PluginRef) -> Value {
        let mut rendered = self.render(named);
        if resembles_file_reference(&rendered["settings"])
            && let Some(fields) = rendered.as_object_mut()
        {
            fields.remove("settings");
            fields.insert("settingsJson".to_owned(), named.settings.as_str().into());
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
