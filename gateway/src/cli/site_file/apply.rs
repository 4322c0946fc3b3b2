//! `tidegate apply`: sends a site file to a running gateway, and prints the changes.

use std::path::PathBuf;

use clap::Args;
use hyper::Method;
use serde_json::Value;
use tidegate_base::text::pluralize;
use tidegate_engine::audit::FieldChange;
use tidegate_feature::site_file::ItemKind;
use tidegate_feature::site_file::field_errors::{DocumentErrors, FieldError};
use tidegate_site_file::source::SiteFile;
use tidegate_site_file::{ReportedChange, SITE_FILE_PATH, SiteFileReport};

use super::print_errors;
use crate::cli::client;
use crate::cli::client::{ClientArgs, decode};
use crate::cli::input_commands::warn_of_shared_filters;
use crate::cli::rule_targets::ask_for_consent;
use crate::cli::terminal::{eprint, print};

/// `tidegate apply`
#[derive(Args, Debug)]
pub(crate) struct ApplyArgs {
    /// The site file (TOML); docs/reference/site-file.md describes it
    file: PathBuf,
    /// File (TOML) with this gateway's values for the site file's variables
    #[arg(long, value_name = "FILE")]
    variables: Option<PathBuf>,
    /// Only check the file and show what would change
    #[arg(long)]
    dry_run: bool,
    /// Also delete what is not in the file, with its waiting messages
    #[arg(long)]
    prune: bool,
    /// Keep the items that have left the file of `serve --site`, and stop reporting them
    #[arg(long, conflicts_with = "prune")]
    keep: bool,
    /// Apply it even if a rule loses a target whose device does not confirm that it is switched off
    #[arg(long)]
    ignore_unconfirmed: bool,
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
pub(crate) async fn run(args: ApplyArgs) -> anyhow::Result<()> {
    apply(args).await.map_err(print_errors)
}

async fn apply(args: ApplyArgs) -> anyhow::Result<()> {
    let ApplyArgs { file, variables, dry_run, prune, keep, ignore_unconfirmed, json, gateway } = args;
    let file = SiteFile::read(&file, variables.as_deref())?;
    if file.lacks_variables() {
        return Err(file.report_errors(Vec::new()));
    }
    // A failed `tidegate export > site.toml` leaves such a file.
    anyhow::ensure!(
        !prune || file.has_errors() || file.site != serde_json::json!({}),
        "the file is empty, so --prune would delete everything; if you want that, write an empty table such as [inputs] into it"
    );
    // A file with errors is only checked, so that one run shows the errors that the gateway finds too.
    let hash = file.hash.map(|hash| format!("&fileHash={hash}")).unwrap_or_default();
    let dry_run = dry_run || file.has_errors();
    let path = format!(
        "{SITE_FILE_PATH}?dryRun={dry_run}&prune={prune}&keep={keep}&ignoreUnconfirmed={ignore_unconfirmed}{hash}"
    );
    let request = async { gateway.client()?.send_unlimited(Method::PUT, &path, file.site.to_string().into()).await };
    let response: anyhow::Result<Value> = request.await;
    let gateway_errors = response.as_ref().err().and_then(field_errors).unwrap_or_default();
    if file.has_errors() || !gateway_errors.is_empty() {
        return Err(file.report_errors(gateway_errors));
    }
    let response = response.map_err(ask_for_consent)?;
    let report: SiteFileReport = decode(&response)?;
    for line in file.warning_lines(report.warnings.clone()) {
        eprint(&line);
    }
    if let Some(hash) = file.hash {
        eprint(&format!("the file's hash is {hash}"));
    }
    if !dry_run {
        warn_of_shared_filters(&gateway.client()?).await;
    }
    if json { print(&[response]) } else { print(&result_lines(&report, dry_run, prune)) }
}

/// The `errors` of the gateway's response to an invalid site file.
pub(in crate::cli) fn field_errors(error: &anyhow::Error) -> Option<Vec<FieldError>> {
    let client::Error::Refused { body, .. } = error.downcast_ref()? else { return None };
    serde_json::from_slice::<DocumentErrors>(body).ok()?.errors
}

fn result_lines(report: &SiteFileReport, dry_run: bool, prune: bool) -> Vec<String> {
    let mut lines = Vec::new();
    for (line, change) in change_lines(report).into_iter().zip(&report.changes) {
        lines.push(line);
        lines.extend(change.values.iter().filter_map(value_line));
    }
    let changes =
        if report.changes.is_empty() { "no changes".to_owned() } else { pluralize(report.changes.len(), "change") };
    let summary = format!("{changes}, {} unchanged", report.unchanged);
    let kept: Vec<_> = report.not_in_file.iter().map(|item| describe_item(item.kind, &item.name)).collect();
    if !kept.is_empty() {
        let reason =
            if prune { "because you may not delete them, or they are in use or shared" } else { "without --prune" };
        lines.push(format!("not in the file, and kept {reason}: {}", kept.join(", ")));
    }
    lines.push(if dry_run { format!("dry run: {summary}; nothing was applied") } else { summary });
    lines
}

/// One line for each change, such as `update output uplink: uri, password`.
pub(in crate::cli) fn change_lines(report: &SiteFileReport) -> Vec<String> {
    let describe = |ReportedChange { action, kind, name, fields, note, .. }: &ReportedChange| {
        let fields = if fields.is_empty() { String::new() } else { format!(": {}", fields.join(", ")) };
        let note = note.as_ref().map(|note| format!(" ({note})")).unwrap_or_default();
        format!("{action} {}{fields}{note}", describe_item(*kind, name))
    };
    report.changes.iter().map(describe).collect()
}

/// Such as `  when: "t < 5" -> "t < 8"`. A changed secret has no line.
fn value_line(FieldChange { field, old, new }: &FieldChange) -> Option<String> {
    let text = |value: &Option<Value>| value.as_ref().map_or("none".to_owned(), Value::to_string);
    (old != new).then(|| format!("  {field}: {} -> {}", text(old), text(new)))
}

fn describe_item(kind: ItemKind, name: &str) -> String {
    match kind {
        ItemKind::MqttPermissions => format!("MQTT permissions of {name}"),
        ItemKind::DeviceSettings => format!("settings of {name}"),
        _ => format!("{kind} {name}"),
    }
}
