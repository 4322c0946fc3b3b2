//! A reference to a plugin that a site file may still have to upload, and the form of references in a site file.

use std::cmp::Ordering;

use serde_json::{Value, json};
use tidegate_base::json::{compare_numbers, find_numbers, parse_tree};
use tidegate_base::message::Tenant;
use tidegate_core::subscriptions::filter_units::with_reported_unit;
use tidegate_engine::plugin_registry::{PluginVersion, RegistryError};
use tidegate_engine::subscription_extension::PluginRef;
use tidegate_feature::Gateway;
use tidegate_feature::site_file::field_errors::DocumentPath;
use tidegate_input::mask_settings;

/// A reference whose version may not be stored yet.
#[derive(Clone)]
pub(super) struct PlannedPluginRef {
    pub(super) named: PluginRef,
    /// `None` if the plugin is built in or unknown.
    pub(super) digest: Option<String>,
    pub(super) path: DocumentPath,
}

impl PlannedPluginRef {
    pub(super) fn canonical(&self) -> Value {
        // A version that does not exist must differ from every stored reference, so that it is checked.
        let missing_version = self.named.version.filter(|_| self.digest.is_none()).map(|version| version.to_string());
        json!([render_ref(&self.named.plugin, &self.named), self.digest.clone().or(missing_version)])
    }

    /// Returns a copy that has `***` for the secret settings `names`, like a stored reference.
    pub(super) fn masked(&self, names: &[String]) -> Self {
        let mut masked = self.clone();
        (masked.named.settings, _) = mask_settings(&self.named.settings, names);
        masked
    }

    /// Fills in the version, which an earlier step may have uploaded.
    pub(super) async fn resolve(&self, app: &Gateway, tenant: &Tenant) -> Result<PluginRef, RegistryError> {
        let named = self.to_loadable(&app.registry.versions_of(tenant, &self.named.plugin).await?);
        if self.digest.is_some() && named.version.is_none() {
            return Err(RegistryError::Missing { name: named.plugin, version: None });
        }
        Ok(named)
    }

    /// Like [`Self::with_version_from`], but keeps the loader from taking one of `versions` for a built-in plugin.
    pub(super) fn to_loadable(&self, versions: &[PluginVersion]) -> PluginRef {
        let mut named = self.with_version_from(versions);
        if self.digest.is_none() && !versions.is_empty() {
            named.version.get_or_insert(PluginRef::BUILT_IN);
        }
        named
    }

    pub(super) fn with_version_from(&self, versions: &[PluginVersion]) -> PluginRef {
        let with_same_content = versions.iter().rfind(|row| self.digest.as_ref() == Some(&row.digest));
        PluginRef { version: self.named.version.or(with_same_content.map(|row| row.version)), ..self.named.clone() }
    }
}

/// Settings with more values stay JSON text in an export, because a tree of them would take too much memory.
const MAX_SETTINGS_NODES: usize = 2_000;

/// Also writes a filter's default unit, so that references are equal with and without it.
pub(super) fn render_ref(label: &str, named: &PluginRef) -> Value {
    render_as_stored(label, with_reported_unit(named).as_ref().unwrap_or(named))
}

/// Settings that TOML cannot represent exactly are written as JSON text.
pub(super) fn render_as_stored(label: &str, named: &PluginRef) -> Value {
    let (mut rendered, text) = (json!({"plugin": label}), named.settings.as_str());
    let has_exact_numbers = find_numbers(text).iter().all(|number| is_exact(number.text));
    match parse_tree(text, MAX_SETTINGS_NODES) {
        Ok(Value::Object(settings)) if settings.is_empty() => {}
        Ok(settings) if has_exact_numbers && fits_toml(&settings) => rendered["settings"] = settings,
        _ => rendered["settingsJson"] = text.into(),
    }
    rendered
}

/// Whether a number keeps its value as a 64-bit integer or float.
fn is_exact(text: &str) -> bool {
    serde_json::from_str::<serde_json::Number>(text).is_ok_and(|number| {
        (number.is_i64() || number.is_f64()) && compare_numbers(text, &number.to_string()) == Ordering::Equal
    })
}

/// TOML has no null.
fn fits_toml(value: &Value) -> bool {
    match value {
        Value::Null => false,
        Value::Array(elements) => elements.iter().all(fits_toml),
        Value::Object(fields) => fields.values().all(fits_toml),
        _ => true,
    }
}
