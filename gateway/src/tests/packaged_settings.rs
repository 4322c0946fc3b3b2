//! Compares the configuration file of the Debian package with the settings.

#![allow(clippy::unwrap_used, reason = "tests")]

use std::collections::BTreeMap;
use std::fs;

use tidegate_base::config::{Config, Profile};
use tidegate_base::generated_docs::repository_root;

use crate::features::FEATURES;

/// Reads the packaged configuration. Returns its text with all settings uncommented, and those settings by key.
fn packaged_settings() -> (String, BTreeMap<String, String>) {
    let file = repository_root().join("gateway/packaging/tidegate.toml");
    let (mut section, mut previous_line) = (String::new(), "");
    let (mut active, mut settings) = (String::new(), BTreeMap::new());
    let text = fs::read_to_string(file).unwrap();
    for line in text.lines() {
        if let Some(name) = line.strip_prefix('[') {
            section = name.trim_end_matches(']').to_owned();
        }
        let setting = line.strip_prefix('#').filter(|rest| !rest.starts_with(' ') && !rest.is_empty());
        if let Some((key, value)) = setting.and_then(|setting| setting.split_once(" = ")) {
            assert!(previous_line.starts_with("# "), "{key} has no explanatory comment");
            assert!(settings.insert(format!("{section}.{key}"), value.to_owned()).is_none(), "{key} appears twice");
        }
        active.push_str(setting.unwrap_or(line));
        active.push('\n');
        previous_line = line;
    }
    (active, settings)
}

#[test]
fn packaged_config_lists_every_setting_with_its_default() {
    let defaults = Config::for_profile(&FEATURES.settings(), Profile::Standard).values();
    let (_, mut packaged) = packaged_settings();
    let mut mismatches = Vec::new();
    for (key, default) in defaults {
        let default = default.to_string();
        match packaged.remove(&key) {
            None => mismatches.push(format!("{key} is missing")),
            // A setting without a default shows an example value.
            Some(value) if default != "null" && value != default => {
                mismatches.push(format!("{key} is {value}, not {default}"));
            }
            Some(_) => {}
        }
    }
    mismatches.extend(packaged.into_keys().map(|key| format!("{key} is not a setting")));
    assert!(mismatches.is_empty(), "gateway/packaging/tidegate.toml: {mismatches:#?}");
}

#[test]
fn packaged_config_loads_with_all_settings_uncommented() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("tidegate.toml");
    fs::write(&file, packaged_settings().0).unwrap();
    let config = Config::load(&FEATURES.settings(), Some(&file), std::iter::empty()).unwrap();
    // These settings have no default, so their lines were really uncommented.
    assert!(config.http.tls_cert.is_some() && config.push.allowed_networks.is_some());
}
