//! `tidegate plugin download`

use std::fs::File;
use std::io::Write as _;
use std::path::PathBuf;

use anyhow::{Context as _, bail};
use bytes::Bytes;
use hyper::Method;
use tidegate_api::plugins::plugin_json::VersionSummary;
use tidegate_engine::plugin_registry::PluginLanguage;

use super::arguments::plugin_path;
use crate::cli::client::{GatewayClient, decode};

/// Saves a version in a new file, and returns its path. `choose_path` gets the usual name of the file.
pub(super) async fn download(
    client: &GatewayClient,
    name: &str,
    version: &str,
    choose_path: impl FnOnce(PathBuf) -> PathBuf,
) -> anyhow::Result<PathBuf> {
    let version: VersionSummary = decode(&client.get(&plugin_path(name, Some(version))).await?)?;
    let extension = if version.language == PluginLanguage::JavaScript { "js" } else { "wasm" };
    let out = choose_path(format!("{name}.{extension}").into());
    if out.exists() {
        bail!("{} already exists; choose another file with --output", out.display());
    }
    let mut body = Vec::new();
    // Use the version number, because `latest` may have changed since the first request.
    let path = format!("{}/wasm", plugin_path(name, Some(&version.version.to_string())));
    client.download(Method::GET, &path, Bytes::new(), &mut body).await?;
    let result = File::create_new(&out).and_then(|mut file| file.write_all(&body));
    result.with_context(|| format!("cannot write {}", out.display()))?;
    Ok(out)
}
