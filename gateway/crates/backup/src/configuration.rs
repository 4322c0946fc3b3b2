//! Adapts the unpacked configuration to its new directory, and adds what the old machine had only in options and in its
//! environment. A file that needs no change keeps its bytes.

use std::fs;
use std::path::Path;

use anyhow::Context as _;
use tidegate_base::config::{Config, SettingsSection};
use tidegate_base::process::data_dir::write_private_file;
use tidegate_base::secret::REDACTED;
use tidegate_base::text::text_encoding::read_small_text;
use toml::{Table, Value};

use crate::contents::{COMPILED_DIR_KEY, ENVIRONMENT_FILE, normalize};
use crate::manifest::{CONFIG_NAME, Manifest};

/// These settings change the defaults of others, which then need no line of their own.
const LEADING_KEYS: [&str; 4] = ["network.lan", "network.tls", "limits.profile", "plugins.engine"];

/// `staged` has the files, which will be in the absolute directory `target`. Returns notes for the user.
pub(crate) fn adapt(
    manifest: &Manifest,
    sections: &[SettingsSection],
    staged: &Path,
    target: &Path,
) -> anyhow::Result<Vec<String>> {
    let mut notes = Vec::new();
    if let Err(error) = adapt_settings(manifest, sections, staged, target, &mut notes) {
        notes.push(format!("{CONFIG_NAME} has an error, so correct it and check its paths: {error:#}"));
    }
    if let Some(site_file) = &manifest.site_file {
        adapt_site_file(manifest, site_file, staged, target, &mut notes)?;
    }
    if manifest.needs_environment() {
        write_environment(manifest, staged, target)?;
    }
    Ok(notes)
}

fn adapt_settings(
    manifest: &Manifest,
    sections: &[SettingsSection],
    staged: &Path,
    target: &Path,
    notes: &mut Vec<String>,
) -> anyhow::Result<()> {
    let file = staged.join(CONFIG_NAME);
    if !file.exists() {
        write_private_file(&file, b"")?;
    }
    let original = fs::read(&file)?;
    let mut table: Table = read_small_text(&file)?.parse().ok().context("it is not valid TOML")?;
    let mut settings = manifest.settings.clone();
    settings.remove(COMPILED_DIR_KEY);
    for (key, relative) in &manifest.setting_paths {
        settings.insert(key.clone(), serde_json::to_string(&target.join(relative))?);
    }
    let mut changed = Vec::new();
    for is_leading in [true, false] {
        let present = Config::load_valid_keys(sections, Some(&file), std::iter::empty())?.0.changed_settings();
        for (key, json) in &settings {
            if LEADING_KEYS.contains(&key.as_str()) != is_leading || present.get(key) == Some(json) {
                continue;
            }
            match serde_json::from_str::<Value>(json) {
                Ok(value) if value.as_str() != Some(REDACTED) => {
                    set(&mut table, key, value).with_context(|| format!("cannot set {key}"))?;
                    changed.push(format!("  {key} = {json}"));
                }
                _ => notes.push(format!("{key} is not in the backup, because it may hold a secret. Set it again.")),
            }
        }
        if !changed.is_empty() {
            write_private_file(&file, table.to_string().as_bytes())?;
        }
    }
    if changed.is_empty() {
        return Ok(());
    }
    notes.push(format!("These settings were added to {CONFIG_NAME}, or changed:"));
    notes.append(&mut changed);
    if manifest.setting_paths.get("http.tls_cert").is_some_and(|relative| relative.starts_with("files/")) {
        notes.push("Let the certificate's renewal write to its new path, or change that setting back.".to_owned());
    }
    if !original.is_empty() {
        write_private_file(&file.with_added_extension("original"), &original)?;
        notes.push(format!("{CONFIG_NAME}.original is the file as it was, with its comments."));
    }
    Ok(())
}

fn set(table: &mut Table, key: &str, value: Value) -> Option<()> {
    let (section, name) = key.split_once('.')?;
    table.entry(section).or_insert_with(|| Table::new().into()).as_table_mut()?.insert(name.to_owned(), value);
    Some(())
}

/// Replaces the paths that would no longer lead to their files.
fn adapt_site_file(
    manifest: &Manifest,
    site_file: &str,
    staged: &Path,
    target: &Path,
    notes: &mut Vec<String>,
) -> anyhow::Result<()> {
    for (written, relative) in &manifest.site_paths {
        let new_path = target.join(relative);
        if normalize(&target.join(site_file).with_file_name(written)) == new_path {
            continue;
        }
        let quoted = serde_json::to_string(&new_path)?;
        let mut is_replaced = false;
        // The path may be the value of a variable.
        for file in std::iter::once(site_file).chain(manifest.variables_file.as_deref()) {
            let Ok(text) = fs::read_to_string(staged.join(file)) else { continue };
            let replaced = text.replace(&format!("\"{written}\""), &quoted).replace(&format!("'{written}'"), &quoted);
            is_replaced |= replaced != text;
            write_private_file(&staged.join(file), replaced.as_bytes())?;
        }
        if !is_replaced {
            notes.push(format!("In {site_file}, replace the path {written} with {quoted}."));
        }
    }
    Ok(())
}

/// Writes lines that both systemd and a shell read. They follow those of an existing file, and so override them.
fn write_environment(manifest: &Manifest, staged: &Path, target: &Path) -> anyhow::Result<()> {
    let mut variables = manifest.environment.clone();
    for (name, relative) in [("TIDEGATE_SITE", &manifest.site_file), ("TIDEGATE_VARIABLES", &manifest.variables_file)] {
        if let Some(relative) = relative {
            variables.insert(name.to_owned(), target.join(relative).display().to_string());
        }
    }
    let file = staged.join(ENVIRONMENT_FILE);
    let mut text = fs::read_to_string(&file).unwrap_or_default();
    for (name, value) in variables {
        let is_name = name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_');
        let escaped =
            ['\\', '"', '$', '`'].iter().fold(value.clone(), |value, it| value.replace(*it, &format!("\\{it}")));
        let line = format!("{name}=\"{escaped}\"");
        // systemd takes an unquoted value literally, but a shell would expand it.
        let unquoted = format!("{name}={value}");
        let is_plain = value.chars().all(|it| it.is_ascii_alphanumeric() || "/._-".contains(it));
        let kept: Vec<_> = text.lines().filter(|existing| is_plain || *existing != unquoted).collect();
        let last_line = kept.iter().rfind(|existing| existing.starts_with(&format!("{name}=")));
        if is_name && last_line.is_none_or(|last| *last != line && *last != unquoted) {
            text = kept.into_iter().chain([line.as_str(), ""]).collect::<Vec<_>>().join("\n");
        }
    }
    Ok(write_private_file(&file, text.as_bytes())?)
}
