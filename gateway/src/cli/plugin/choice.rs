//! The value of an option such as `--filter` or `--decoder`: a plugin of the gateway, or a file to upload.

use std::path::{Path, PathBuf};

use anyhow::ensure;
use serde_json::Value;
use serde_json::value::RawValue;
use tidegate_api::plugins::PLUGINS_PATH;
use tidegate_api::plugins::plugin_json::VersionSummary;
use tidegate_engine::plugin_registry::{PluginLanguage, script_world};
use tidegate_engine::subscription_extension::PluginSettings;
use tidegate_plugin::{World, is_reserved_name};

use super::arguments::{detect_language, parse_version, read_plugin_file, wait_until_loaded};
use super::new_project::is_valid_name;
use crate::cli::client::{GatewayClient, decode};
use crate::cli::terminal::eprint;

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum PluginChoice {
    /// A plugin of the gateway. Without a version, it is the latest.
    Named(String, Option<u32>),
    File(PathBuf),
}

pub(crate) fn parse_plugin_choice(text: &str) -> Result<PluginChoice, &'static str> {
    // Plugin names have no dots.
    let extension = Path::new(text).extension().map(|extension| extension.to_string_lossy().to_lowercase());
    match (extension.as_deref(), text.split_once('@')) {
        (Some("js" | "mjs" | "cjs" | "ts" | "wasm"), _) => Ok(PluginChoice::File(text.into())),
        (_, Some((name, version))) => Ok(PluginChoice::Named(name.to_owned(), parse_version(version)?.parse().ok())),
        (Some(_), None) => Err("the name of a plugin's file must end in .js or .wasm"),
        (None, None) => Ok(PluginChoice::Named(text.to_owned(), None)),
    }
}

/// Returns the plugin's name and version. A file is uploaded first, and tried with `settings`.
pub(crate) async fn resolve_choice(
    client: &GatewayClient,
    choice: &PluginChoice,
    world: World,
    settings: Option<&PluginSettings>,
) -> anyhow::Result<(String, Option<u32>)> {
    let file = match choice {
        PluginChoice::Named(name, version) => return Ok((name.clone(), *version)),
        PluginChoice::File(file) => file,
    };
    let settings = settings.map(|settings| RawValue::from_string(settings.as_str().to_owned())).transpose()?;
    // A processor stands among the transforms.
    let is_processor =
        world == World::Transform && script_world(None, &read_plugin_file(file)?) == Ok(World::Processor);
    let world = (detect_language(file) == PluginLanguage::JavaScript && !is_processor).then_some(world);
    let uploaded = upload(client, file, None, world, settings).await?;
    let VersionSummary { name, version, .. } = decode(&uploaded)?;
    eprint(&format!("uploaded {} as {name} {version}", file.display()));
    Ok((name, Some(version)))
}

pub(super) async fn upload(
    client: &GatewayClient,
    file: &Path,
    name: Option<String>,
    world: Option<World>,
    settings: Option<Box<RawValue>>,
) -> anyhow::Result<Value> {
    let body = read_plugin_file(file)?;
    let name = name.map_or_else(|| name_from_file(file), Ok)?;
    let world = world.map(|world| world.name().to_owned());
    let settings = settings.map(|settings| settings.get().to_owned());
    let query = [("name", Some(name)), ("world", world), ("settings", settings)];
    let query = query.into_iter().filter_map(|(name, value)| Some((name, value?)));
    let query = form_urlencoded::Serializer::new(String::new()).extend_pairs(query).finish();
    let path = format!("{PLUGINS_PATH}?{query}");
    Ok(wait_until_loaded(detect_language(file), client.upload(&path, detect_language(file).media_type(), body.into()))
        .await?)
}

fn name_from_file(file: &Path) -> anyhow::Result<String> {
    const REMEDY: &str = "rename the file, or upload it with `tidegate plugin upload --name NAME`";
    let name = file.file_stem().unwrap_or_default().to_string_lossy().replace('_', "-");
    ensure!(
        is_valid_name(&name),
        "the plugin would be named '{name}' after its file, but a name must have 1 to 64 lowercase letters, digits and \
         hyphens, and start with a letter; {REMEDY}"
    );
    ensure!(!is_reserved_name(&name), "the plugin would be named '{name}' after its file, which is reserved; {REMEDY}");
    Ok(name)
}
