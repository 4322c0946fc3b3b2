//! Turns `--decoder`, `--driver`, `--settings` and `--map` into the plugin of an input.

use std::path::Path;

use anyhow::{Context as _, bail};
use serde_json::{Value, json};
use tidegate_base::json::{JsonFields, JsonLimits, is_null, write_field};
use tidegate_base::text::text_encoding::{MAX_FILE_BYTES, TextEncoding, read_spreadsheet_text};
use tidegate_engine::subscription_extension::{PluginRef, PluginSettings};
use tidegate_input::{InputSpec, sources};
use tidegate_plugin::World;

use super::options::InputOptions;
use crate::cli::client::GatewayClient;
use crate::cli::plugin::choice::resolve_choice;
use crate::cli::secrets::read_secret_file;

/// Applies the options to the `current` plugin of an input, or else to the default for its `fields`.
pub(super) async fn resolve_plugin(
    client: &GatewayClient,
    options: &InputOptions,
    fields: &Value,
    current: Option<PluginRef>,
) -> anyhow::Result<PluginRef> {
    let world = sources::plugin_world(fields);
    let choice = options.plugin(world)?;
    let mut named = match (current, InputSpec::default_decoder_of(&fields.to_string())) {
        (Some(named), _) | (None, Ok(Some(named))) => named,
        // The gateway checks the fields, and may know more of them than this program.
        _ if choice.is_some() => PluginRef::default(),
        (None, Err(error)) => return Err(error.into()),
        (None, Ok(None)) => {
            let example = if world == World::Driver { "modbus" } else { "json" };
            bail!("--{0} is required, such as --{0} {example}; `tidegate plugin list` lists them", world.name());
        }
    };
    if let Some(changes) = &options.settings {
        named.settings = merge_settings(&named.settings, changes.get())?;
    }
    if let Some(file) = &options.driver_password_file {
        let password = json!({"password": read_secret_file(file)?});
        named.settings = merge_settings(&named.settings, &password.to_string())?;
    }
    for (name, file) in &options.maps {
        named.settings = add_map(&named.settings, name, file, options.encoding)?;
    }
    if let Some(choice) = choice {
        // An upload has the settings to try in its URL, where the maps of a driver would not fit.
        let settings = (world != World::Driver).then_some(&named.settings);
        (named.plugin, named.version) = resolve_choice(client, choice, world, settings).await?;
    }
    Ok(named)
}

/// Sets `maps.NAME` to the text of a file, and keeps the other maps.
fn add_map(
    settings: &PluginSettings,
    name: &str,
    file: &Path,
    encoding: Option<TextEncoding>,
) -> anyhow::Result<PluginSettings> {
    let map = read_spreadsheet_text(file, MAX_FILE_BYTES, encoding)
        .with_context(|| format!("cannot read {}", file.display()))?;
    let fields = JsonFields::parse(settings.as_str().as_bytes(), &JsonLimits::default()).context("--settings")?;
    let maps = PluginSettings::new(fields.get("maps").unwrap_or("{}"))?;
    let maps = merge_settings(&maps, &json!({name: map}).to_string())?;
    merge_settings(settings, &format!(r#"{{"maps":{}}}"#, maps.as_str()))
}

/// Replaces the top-level fields that `changes` has, and removes those that it sets to null. Settings that are not
/// objects are replaced as a whole.
fn merge_settings(before: &PluginSettings, changes: &str) -> anyhow::Result<PluginSettings> {
    let parse = |text| JsonFields::parse(str::as_bytes(text), &JsonLimits::default());
    let (Ok(before), Ok(changed)) = (parse(before.as_str()), parse(changes)) else {
        return Ok(PluginSettings::new(changes)?);
    };
    let kept = before.iter().filter(|field| changed.iter().all(|change| change.name != field.name));
    let mut merged = Vec::new();
    for field in kept.chain(changed.iter().filter(|change| !is_null(change.raw))) {
        write_field(&field.name, field.raw, &mut merged);
    }
    Ok(PluginSettings::new(&format!("{{{}}}", String::from_utf8(merged)?))?)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use super::*;

    #[test]
    fn changed_settings_keep_the_others() {
        let before = PluginSettings::new(r#"{"device":"{1}","root":"/a","n":1.10}"#).unwrap();
        let merged = merge_settings(&before, r#"{"root":null,"time":"/t"}"#).unwrap();
        assert_eq!(merged.as_str(), r#"{"device":"{1}","n":1.10,"time":"/t"}"#);
        assert_eq!(merge_settings(&before, "7").unwrap().as_str(), "7");
    }
}
