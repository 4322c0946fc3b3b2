//! `tidegate apply`: sends a site file to a running gateway, and prints the changes.

use std::path::PathBuf;

use clap::Args;
use hyper::Method;
use serde::Deserialize;
use serde_json::Value;
use tidegate_admin::site::FieldError;

use super::SITE_PATH;
use super::reader::SiteFile;
use crate::cli::client::{self, ClientArgs};
use crate::cli::input_commands::warn_of_shared_filters;
use crate::cli::terminal::{eprint, print, text};

/// `tidegate apply`
#[derive(Args, Debug)]
pub(crate) struct ApplyArgs {
    /// The site file (TOML); docs/reference/site-file.md describes it
    file: PathBuf,
    /// Only check the file and show what would change
    #[arg(long)]
    dry_run: bool,
    /// Also delete what is not in the file, with its waiting messages
    #[arg(long)]
    prune: bool,
    /// Print the gateway's response as JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    gateway: ClientArgs,
}

/// Runs `tidegate apply`.
///
/// # Errors
/// Fails if the file has errors, or if the gateway is unreachable or refuses the request.
pub(crate) async fn run(ApplyArgs { file, dry_run, prune, json, gateway }: ApplyArgs) -> anyhow::Result<()> {
    let file = SiteFile::read(&file)?;
    // A failed `tidegate export > site.toml` leaves such a file.
    anyhow::ensure!(
        !prune || file.has_errors() || file.site != serde_json::json!({}),
        "the file is empty, so --prune would delete everything; if you want that, write an empty table such as [inputs] into it"
    );
    // A file with errors is only checked, so that one run shows the errors that the gateway finds too.
    let path = format!("{SITE_PATH}?dryRun={}&prune={prune}", dry_run || file.has_errors());
    let request = async { gateway.client()?.send_unlimited(Method::PUT, &path, file.site.to_string().into()).await };
    let response: anyhow::Result<Value> = request.await;
    let gateway_errors = response.as_ref().err().and_then(field_errors).unwrap_or_default();
    if file.has_errors() || !gateway_errors.is_empty() {
        return Err(file.report_errors(gateway_errors));
    }
    let response = response?;
    for line in file.warning_lines(warnings(&response)) {
        eprint(&line);
    }
    if !dry_run {
        warn_of_shared_filters(&gateway.client()?).await;
    }
    if json { print(&[response]) } else { print(&result_lines(&response, dry_run, prune)) }
}

/// The `errors` of the gateway's response to an invalid site.
pub(in crate::cli) fn field_errors(error: &anyhow::Error) -> Option<Vec<FieldError>> {
    #[derive(Deserialize)]
    struct InvalidSite {
        errors: Vec<FieldError>,
    }

    let client::Error::Refused { body, .. } = error.downcast_ref()? else { return None };
    serde_json::from_slice(body).ok().map(|InvalidSite { errors }| errors)
}

pub(in crate::cli) fn warnings(response: &Value) -> Vec<FieldError> {
    Vec::deserialize(&response["warnings"]).unwrap_or_default()
}

fn result_lines(response: &Value, dry_run: bool, prune: bool) -> Vec<String> {
    let mut lines = change_lines(response);
    let mut summary = match lines.len() {
        0 => "no changes".to_owned(),
        1 => "1 change".to_owned(),
        count => format!("{count} changes"),
    };
    summary.push_str(&format!(", {} unchanged", response["unchanged"]));
    let kept: Vec<_> = items(&response["notInFile"]).map(describe_item).collect();
    if !kept.is_empty() {
        let reason = if prune { "because they are in use or shared" } else { "without --prune" };
        lines.push(format!("not in the file, and kept {reason}: {}", kept.join(", ")));
    }
    lines.push(if dry_run { format!("dry run: {summary}; nothing was applied") } else { summary });
    lines
}

/// One line for each change, such as `update output uplink: uri, password`.
pub(in crate::cli) fn change_lines(response: &Value) -> Vec<String> {
    let describe = |change: &Value| {
        let fields: Vec<_> = items(&change["fields"]).map(text).collect();
        let fields = if fields.is_empty() { String::new() } else { format!(": {}", fields.join(", ")) };
        let note = change["note"].as_str().map(|note| format!(" ({note})")).unwrap_or_default();
        format!("{} {}{fields}{note}", text(&change["action"]), describe_item(change))
    };
    items(&response["changes"]).map(describe).collect()
}

fn describe_item(item: &Value) -> String {
    let kind = match text(&item["kind"]) {
        "mqttPermissions" => "MQTT permissions of",
        kind => kind,
    };
    format!("{kind} {}", text(&item["name"]))
}

pub(in crate::cli) fn items(array: &Value) -> impl Iterator<Item = &Value> {
    array.as_array().into_iter().flatten()
}
