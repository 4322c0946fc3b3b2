//! Lists how a configuration differs from the defaults, whichever source made the changes.

use std::collections::BTreeMap;
use std::path::PathBuf;

use serde_json::Value;

use super::allowed_values::ValueRule;
use super::complete::Config;
use super::section::Profile;
use crate::secret::{REDACTED, text};

impl Config {
    /// The keys that differ from the defaults of the profile, and the profile unless it is the standard one. Values are
    /// written as in a configuration file, without secrets.
    #[must_use]
    pub fn changed_settings(&self) -> BTreeMap<String, String> {
        let sections: Vec<_> = self.features.iter().map(|section| section.description).collect();
        let mut defaults = Self::for_profile(&sections, self.limits.profile);
        defaults.limits.profile = Profile::Standard;
        defaults.adapt_to_engine(self.plugins.engine);
        let values = self.values();
        defaults.adapt_to_plugin_limits(|key| values.get(key)?.as_u64()?.try_into().ok());
        let defaults = defaults.values();
        let changed = values.into_iter().filter(|(key, value)| defaults.get(key) != Some(value));
        changed.map(|(key, value)| (key, without_login(value).to_string())).collect()
    }

    /// The files and folders that settings name and the gateway reads, by key.
    #[must_use]
    pub fn named_files(&self) -> BTreeMap<String, PathBuf> {
        let paths = self.values().into_iter().filter(|(key, _)| matches!(self.rule_for(key), Some(ValueRule::Path)));
        let paths = paths.filter(|(key, _)| key != "backup.directory");
        paths.filter_map(|(key, value)| Some((key, value.as_str()?.into()))).collect()
    }
}

/// A URL can contain a password, or a token in place of the user.
fn without_login(value: Value) -> Value {
    let url = value.as_str().filter(|text| text.contains("://"));
    let has_login = url.is_some_and(|url| !url.starts_with(&text::split_origin(url).0) || !text::find(url).is_empty());
    if has_login { REDACTED.into() } else { value }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_changes_are_listed_and_secrets_are_not() {
        assert_eq!(Config::default().changed_settings(), BTreeMap::new());
        let mut config = Config::for_profile(&[], Profile::Small);
        config.http.public_url = Some("https://ann:hunter2@box".into());
        config.http.tls_key = Some("key.pem".into());
        let lines: Vec<_> = config.changed_settings().iter().map(|(key, value)| format!("{key} = {value}")).collect();
        let expected =
            [r#"http.public_url = "[redacted]""#, r#"http.tls_key = "key.pem""#, r#"limits.profile = "small""#];
        assert_eq!(lines, expected);
        assert_eq!(config.named_files(), [("http.tls_key".to_owned(), "key.pem".into())].into());
    }
}
