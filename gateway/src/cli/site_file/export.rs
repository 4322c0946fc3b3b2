//! `tidegate export`: writes the state of a running gateway as a site file, with its plugins and tables.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use clap::Args;
use serde_json::Value;
use tidegate_base::telemetry::escape_controls;
use tidegate_site_file::toml_writer::{format_site_file, secret_variables};
use tidegate_site_file::{FILE_SECTIONS, PLUGIN_CONTENT, SITE_FILE_PATH};

use crate::cli::client::ClientArgs;
use crate::cli::terminal::{eprint, print, text};

/// `tidegate export`
#[derive(Args, Debug)]
pub(crate) struct ExportArgs {
    /// Write the site file here, and the plugins and tables beside it (default: print it without their files)
    #[arg(long, value_name = "FILE")]
    output: Option<PathBuf>,
    /// Replace existing files that have other content
    #[arg(long, requires = "output")]
    force: bool,
    #[command(flatten)]
    gateway: ClientArgs,
}

/// Runs `tidegate export`.
///
/// # Errors
/// Fails if the gateway is unreachable or refuses the request, or if a file cannot be written.
pub(crate) async fn run(ExportArgs { output, force, gateway }: ExportArgs) -> anyhow::Result<()> {
    let mut site = gateway.client()?.get_unlimited(SITE_FILE_PATH).await?;
    let included = take_files(&mut site)?;
    let toml = format_site_file(&site)?;
    if let Some(output) = output {
        let mut files: Vec<_> =
            included.into_iter().map(|(name, content)| (output.with_file_name(name), content)).collect();
        // The site file comes last, so that it never refers to a plugin that was not written.
        files.push((output, toml.into_bytes()));
        write_files(&files, force)?;
    } else {
        print(&toml.lines().collect::<Vec<_>>())?;
        if !included.is_empty() {
            let names = included.iter().map(|(name, _)| escape_controls(name)).collect::<Vec<_>>().join(", ");
            eprint(&format!("the site file needs these files, which only --output FILE writes: {names}"));
        }
    }
    let variables: Vec<_> = secret_variables(&site).into_iter().map(escape_controls).collect();
    if !variables.is_empty() {
        eprint(&format!(
            "secrets are not exported; to apply the site file, set these environment variables: {}",
            variables.join(" ")
        ));
    }
    for field in ["gatewayId", "clientId"].into_iter().filter(|field| has_connection_field(&site, field)) {
        eprint(&format!(
            "each gateway needs its own {field}; change it before you apply the site file to a second one"
        ));
    }
    Ok(())
}

/// Whether an output, or the broker of an input, has `field`.
fn has_connection_field(site: &Value, field: &str) -> bool {
    let items = |section: &str| site[section].as_object().into_iter().flat_map(serde_json::Map::values);
    let outputs =
        items("outputs").flat_map(|output| output.as_array().map_or(std::slice::from_ref(output), Vec::as_slice));
    outputs.chain(items("inputs").map(|input| &input["broker"])).any(|item| item.get(field).is_some())
}

/// Removes the content of each plugin and table from the site file, and returns it with its file name.
fn take_files(site: &mut Value) -> anyhow::Result<Vec<(String, Vec<u8>)>> {
    let sections = site.as_object_mut().into_iter().flatten();
    let sections = sections.filter(|(name, _)| FILE_SECTIONS.contains(&name.as_str()));
    let items = sections.filter_map(|(_, section)| section.as_object_mut()).flatten();
    let take_file = |(_, item): (&String, &mut Value)| {
        let name = text(&item["file"]).to_owned();
        // The response must not be able to choose another directory or a hidden file.
        ensure!(!name.is_empty() && !name.starts_with('.') && !name.contains('/'), "{name:?} is not a file name");
        let content = item.as_object_mut().and_then(|fields| fields.remove(PLUGIN_CONTENT));
        let content = content.and_then(|content| STANDARD.decode(content.as_str()?).ok());
        let content = content.with_context(|| format!("the gateway's response lacks the content of {name:?}"))?;
        Ok((name, content))
    };
    items.map(take_file).collect()
}

/// Checks all files before it writes one, because the directory may have the user's own site file and plugin sources.
fn write_files(files: &[(PathBuf, Vec<u8>)], force: bool) -> anyhow::Result<()> {
    for (index, (path, content)) in files.iter().enumerate() {
        let name = path.display();
        ensure!(!path.is_dir(), "{name} is a directory; --output takes a file, such as site/site.toml");
        ensure!(files[..index].iter().all(|(other, _)| other != path), "{name} is the file of a plugin too");
        let is_safe = force || !path.is_file() || has_content(path, content);
        ensure!(is_safe, "{name} exists with other content; choose another directory, or replace it with --force");
    }
    for (path, content) in files {
        path.parent()
            .map_or(Ok(()), fs::create_dir_all)
            .and_then(|()| fs::write(path, content))
            .with_context(|| format!("cannot write {}", path.display()))?;
        eprint(&escape_controls(&format!("wrote {}", path.display())));
    }
    Ok(())
}

fn has_content(path: &Path, content: &[u8]) -> bool {
    path.metadata().is_ok_and(|metadata| metadata.len() == content.len() as u64)
        && fs::read(path).is_ok_and(|stored| stored == content)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn ids_of_connections_are_found() {
        assert!(has_connection_field(&json!({"outputs": {"a": {"gatewayId": "box1"}}}), "gatewayId"));
        assert!(has_connection_field(&json!({"outputs": {"a": [{}, {"clientId": "box1"}]}}), "clientId"));
        assert!(has_connection_field(&json!({"inputs": {"a": {"broker": {"clientId": "box1"}}}}), "clientId"));
        assert!(!has_connection_field(&json!({"outputs": {"clientId": {}}, "inputs": {"a": {}}}), "clientId"));
    }

    #[test]
    fn plugin_files_stay_in_the_directory() {
        for (name, is_valid) in [("a.js", true), ("../a.js", false), ("/a.js", false), (".profile", false), ("", false)]
        {
            let mut site = json!({"plugins": {"a": {"file": name, "contentBase64": "YQ=="}}});
            assert_eq!(take_files(&mut site).is_ok(), is_valid, "{name}");
        }
    }
}
