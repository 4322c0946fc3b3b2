//! The secrets in a plugin's settings. Responses show `***` in their place, and an edit can send that back to keep them.

use std::collections::BTreeMap;

use serde_json::Value;
use tidegate_base::json::InvalidInput;
use tidegate_base::secret::settings;
use tidegate_client::target_secrets::no_stored_secret;

use crate::subscription_extension::{PluginRef, PluginSettings, SubscriptionExtension};

impl PluginSettings {
    /// The settings as responses show them.
    #[must_use]
    pub fn masked(&self) -> Self {
        Self::new(&settings::mask(self.as_str())).expect("invariant: only strings were replaced")
    }

    /// Replaces each `***` with the secret that `stored` has at the same path.
    ///
    /// # Errors
    /// Names the first `***` that stands for nothing. The others are replaced all the same.
    pub fn keep_secrets(&mut self, stored: Option<&Self>) -> Result<(), InvalidInput> {
        let stored = settings::texts(stored.map_or("{}", Self::as_str));
        let known: BTreeMap<_, _> = stored.iter().map(|setting| (setting.path.as_str(), setting)).collect();
        let mut unknown = None;
        let text = settings::replace_texts(self.as_str(), |setting| {
            let kept = known.get(setting.path.as_str()).and_then(|stored| setting.unmasked(stored));
            if kept.is_none() && setting.is_masked() {
                unknown.get_or_insert_with(|| format!("settings.{}", setting.path.replace('/', ".")));
            }
            kept
        });
        *self = Self::new(&text)?;
        unknown.map_or(Ok(()), |field| Err(no_stored_secret(&field)))
    }
}

impl PluginRef {
    /// The reference as responses show it.
    #[must_use]
    pub fn masked(&self) -> Self {
        Self { settings: self.settings.masked(), ..self.clone() }
    }

    /// See [`PluginSettings::keep_secrets`]. `field` is the reference's path in errors.
    pub fn keep_secrets(&mut self, stored: Option<&Self>, field: &str) -> Result<(), InvalidInput> {
        self.settings.keep_secrets(stored.map(|stored| &stored.settings)).map_err(|error| error.within(field))
    }
}

impl SubscriptionExtension {
    /// Keeps the secrets of all plugins. `stored` is `None` for a new subscription.
    pub fn keep_secrets(&mut self, stored: Option<&Self>) -> Result<(), InvalidInput> {
        let empty = Self::default();
        let stored = stored.unwrap_or(&empty);
        keep_in_list(&mut self.filters, &stored.filters, "tidegate.filters")?;
        keep_in_list(&mut self.transforms, &stored.transforms, "tidegate.transforms")?;
        let Some(metadata) = &mut self.metadata else { return Ok(()) };
        metadata.keep_secrets(stored.metadata.as_ref(), "tidegate.metadata")
    }
}

/// Keeps the secrets of a list of plugins, which the edit may have shortened or reordered.
pub fn keep_in_list(edited: &mut [PluginRef], stored: &[PluginRef], field: &str) -> Result<(), InvalidInput> {
    let has_same_length = edited.len() == stored.len();
    for (index, named) in edited.iter_mut().enumerate() {
        let mut candidates: Vec<_> = (0..stored.len()).filter(|at| stored[*at].plugin == named.plugin).collect();
        let is_unchanged = |at: &usize| tree(&stored[*at].settings.masked()) == tree(&named.settings);
        if candidates.iter().any(is_unchanged) {
            candidates.retain(is_unchanged);
        }
        // A guess could give one use the secret of another.
        let counterpart = match candidates[..] {
            [only] => Some(only),
            _ => (has_same_length && candidates.contains(&index)).then_some(index),
        };
        named.keep_secrets(counterpart.map(|at| &stored[at]), &format!("{field}[{index}]"))?;
    }
    Ok(())
}

/// A client may have changed the layout of the text.
fn tree(settings: &PluginSettings) -> Option<Value> {
    serde_json::from_str(settings.as_str()).ok()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    fn uses(settings: &[(u32, &str)]) -> Vec<PluginRef> {
        let to_use = |(limit, token): &(u32, &str)| {
            let settings = PluginSettings::new(&format!(r#"{{"limit":{limit}.50,"token":"{token}"}}"#)).unwrap();
            PluginRef { plugin: "sign".to_owned(), version: None, settings }
        };
        settings.iter().map(to_use).collect()
    }

    #[test]
    fn each_use_keeps_its_own_secret() {
        let stored = uses(&[(1, "a"), (2, "b")]);
        let edit = |settings: &[(u32, &str)]| {
            let mut edited = uses(settings);
            keep_in_list(&mut edited, &stored, "filters").map(|()| edited).map_err(|error| error.field.to_string())
        };
        assert_eq!(edit(&[(2, "***"), (1, "***")]), Ok(uses(&[(2, "b"), (1, "a")])));
        assert_eq!(edit(&[(2, "***")]), Ok(uses(&[(2, "b")])));
        assert_eq!(edit(&[(1, "new"), (3, "***")]), Ok(uses(&[(1, "new"), (3, "b")])));
        assert_eq!(edit(&[(3, "***")]), Err("filters[0].settings.token".to_owned()));
    }
}
