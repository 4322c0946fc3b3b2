//! Argument parsers and helpers shared by the plugin commands.

use std::path::{Path, PathBuf};
use std::pin::pin;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use serde_json::Value;
use serde_json::value::RawValue;
use tidegate_api::inputs::INPUTS_PATH;
use tidegate_api::plugins::PLUGINS_PATH;
use tidegate_base::json;
use tidegate_base::json::InvalidInput;
use tidegate_base::text::text_encoding::{BYTE_ORDER_MARK, read_file};
use tidegate_engine::plugin_registry::PluginLanguage;
use tidegate_server::http::request::encode_path_segment;
use tokio::time::timeout;

use crate::cli::terminal::{cell, eprint};

/// How long a script may take to load before a notice is printed.
const SLOW_LOAD_NOTICE_DELAY: Duration = Duration::from_secs(2);

/// Selects the newest version of an uploaded plugin, or a built-in plugin.
pub(crate) const LATEST: &str = "latest";

/// Parses a version into its form in REST paths: a number, or [`LATEST`].
pub(crate) fn parse_version(text: &str) -> Result<String, &'static str> {
    match text.parse::<u32>() {
        Ok(number @ 1..) => Ok(number.to_string()),
        _ if text == LATEST => Ok(text.to_owned()),
        _ => Err("expected a version number starting at 1, or 'latest'"),
    }
}

/// Validates JSON but keeps its text, so that numbers keep their digits. Errors include line and column. Skips a byte
/// order mark, which `$(cat file)` may bring along.
pub(crate) fn parse_raw_json(text: &str) -> Result<Box<RawValue>, InvalidInput> {
    json::parse(text.strip_prefix(BYTE_ORDER_MARK).unwrap_or(text).as_bytes())
}

/// The REST path of a plugin, or of one of its versions.
pub(crate) fn plugin_path(name: &str, version: Option<&str>) -> String {
    let version = version.map(|version| format!("/versions/{version}")).unwrap_or_default();
    format!("{PLUGINS_PATH}/{}{version}", encode_path_segment(name))
}

/// Formats a plugin's name, followed by its version if it has one.
pub(crate) fn versioned_name(name: &str, version: Option<u32>) -> String {
    version.map_or_else(|| name.to_owned(), |version| format!("{name} {version}"))
}

/// The REST path of the subscription with this id or name.
pub(crate) fn subscription_path(id_or_name: &str) -> String {
    format!("/tidegate/v1/subscriptions/{}", encode_path_segment(id_or_name))
}

/// The REST path of an input.
pub(super) fn input_path(name: &str) -> String {
    format!("{INPUTS_PATH}/{}", encode_path_segment(name))
}

/// Infers the plugin's language from the file extension.
pub(crate) fn detect_language(file: &Path) -> PluginLanguage {
    match has_extension(file, &["js", "mjs"]) {
        true => PluginLanguage::JavaScript,
        false => PluginLanguage::Wasm,
    }
}

fn has_extension(file: &Path, extensions: &[&str]) -> bool {
    file.extension().is_some_and(|actual| extensions.iter().any(|extension| actual.eq_ignore_ascii_case(extension)))
}

/// Reads a component or a script. Refuses source files that need a build, which would be taken for broken components.
pub(super) fn read_plugin_file(file: &Path) -> anyhow::Result<Vec<u8>> {
    ensure!(
        !has_extension(file, &["ts", "mts", "cts"]),
        "{} is TypeScript: build it first, and pass the .js file; in a project from `tidegate plugin new --lang ts`, \
         run `npm run build`",
        file.display()
    );
    ensure!(
        !has_extension(file, &["cjs"]),
        "{} is a CommonJS module, but a script must be an ES module: use `export` and name the file .js, or convert it \
         with `esbuild --bundle --format=esm`",
        file.display()
    );
    read_local_file(file)
}

/// Reads a plugin, or a file for trying one.
pub(super) fn read_local_file(file: &Path) -> anyhow::Result<Vec<u8>> {
    /// Only keeps a wrong path from filling the memory. The gateway's limits apply later.
    const MAX_BYTES: u64 = 1 << 30;
    read_file(file, MAX_BYTES).with_context(|| format!("cannot read {}", file.display()))
}

/// Parses `NAME=FILE`.
pub(super) fn parse_table_file(text: &str) -> Result<(String, PathBuf), &'static str> {
    match text.split_once('=') {
        Some((name, file)) if !name.is_empty() && !file.is_empty() => Ok((name.to_owned(), file.into())),
        _ => Err("expected NAME=FILE, such as limits=limits.csv"),
    }
}

/// Awaits `loading`. The first script on a machine is slow to load, so a notice explains the delay.
pub(crate) async fn wait_until_loaded<T>(language: PluginLanguage, loading: impl Future<Output = T>) -> T {
    let mut loading = pin!(loading);
    if language == PluginLanguage::JavaScript {
        if let Ok(loaded) = timeout(SLOW_LOAD_NOTICE_DELAY, loading.as_mut()).await {
            return loaded;
        }
        eprint("compiling the JavaScript engine, which takes a few seconds the first time");
    }
    loading.await
}

/// Formats each field of a JSON object as a `name: value` line.
pub(crate) fn field_lines(response: &Value) -> Vec<String> {
    let fields = response.as_object().into_iter().flatten();
    fields.map(|(name, value)| format!("{name}: {}", cell(value))).collect()
}
