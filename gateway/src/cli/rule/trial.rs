//! `tidegate rule try`

use std::path::PathBuf;

use anyhow::{Context as _, bail};
use clap::Args;
use hyper::Method;
use serde_json::Value;
use tidegate_api::rules::{NewRuleTrial, RuleTrial, TRIALS_PATH, TrialProgress};
use tidegate_base::text::text_encoding::read_spreadsheet_text;
use tidegate_base::text::{pluralize, suggestion};
use tidegate_site_file::source::SiteFile;

use super::display::{LocalTimes, firing_table, print_warnings};
use crate::cli::client::lines::ResponseLines;
use crate::cli::client::{GatewayClient, decode, json_body};
use crate::cli::csv_options::CsvArgs;
use crate::cli::site_file::apply::field_errors;
use crate::cli::site_file::print_errors;
use crate::cli::terminal::{eprint, print_response, show_progress, text};

/// Keeps a wrong path from filling the memory. The gateway has its own limit.
const MAX_CSV_BYTES: u64 = 256 << 20;

/// `tidegate rule try`
#[derive(Args, Debug)]
pub(super) struct TrialArgs {
    /// Rule name
    name: String,
    /// Take the rule, and the time zone and location, from this site file instead of the gateway
    #[arg(long, value_name = "FILE")]
    site: Option<PathBuf>,
    /// File (TOML) with the values for the site file's variables
    #[arg(long, value_name = "FILE", requires = "site")]
    variables: Option<PathBuf>,
    /// Take the values from this CSV file, with a header such as time,t, instead of the stored history
    #[arg(long, value_name = "FILE")]
    csv: Option<PathBuf>,
    /// The start: a local date or time such as 2026-07-01, or how long ago, such as 30d [default: 7d, or
    /// the first time in the CSV file]
    #[arg(long, value_name = "TIME")]
    from: Option<String>,
    /// The end, in the same form [default: now, or the last time in the CSV file]
    #[arg(long, value_name = "TIME")]
    to: Option<String>,
    #[command(flatten)]
    csv_options: CsvArgs,
}

pub(super) async fn run(client: &GatewayClient, args: &TrialArgs, json: bool) -> anyhow::Result<()> {
    let mut request = NewRuleTrial {
        name: Some(args.name.clone()),
        from: args.from.clone(),
        to: args.to.clone(),
        ..NewRuleTrial::default()
    };
    let site_file = args
        .site
        .as_deref()
        .map(|path| SiteFile::read(path, args.variables.as_deref()))
        .transpose()
        .map_err(print_errors)?;
    if let Some(file) = &site_file {
        // The secrets of inputs and outputs need not be available.
        file.require_readable(&["site"]).map_err(print_errors)?;
        file.require_readable(&["rules", &args.name]).map_err(print_errors)?;
        request.rule = Some(find_rule(&file.site, &args.name)?);
        request.site = file.site.get("site").cloned();
    }
    if let Some(path) = &args.csv {
        let csv = read_spreadsheet_text(path, MAX_CSV_BYTES, args.csv_options.encoding)
            .with_context(|| format!("cannot read {}", path.display()))?;
        request.csv = Some(csv);
        request.csv_options = Some(args.csv_options.to_options()?);
    }
    let report = send(client, &request).await.map_err(|error| locate_errors(error, site_file.as_ref(), &args.name))?;
    print_warnings(&report);
    print_response(json, &report, timeline)
}

fn find_rule(site: &Value, name: &str) -> anyhow::Result<Value> {
    let Some(mut rule) = site["rules"].get(name).cloned() else {
        let names = site["rules"].as_object().into_iter().flatten().map(|(name, _)| name.as_str());
        bail!("the site file has no table [rules.{name}]{}", suggestion(name, names));
    };
    let plugin = text(&rule["plugin"]["plugin"]);
    if site["plugins"].get(plugin).is_some() {
        eprint(&format!("the trial runs the uploaded version of {plugin}; `tidegate plugin upload` adds a new one"));
    }
    if let Some(Value::Object(reference)) = rule.get_mut("plugin")
        && let Some(settings) = reference.remove("settingsJson")
    {
        reference.insert("settings".to_owned(), text(&settings).parse().context("settingsJson is not JSON")?);
    }
    Ok(rule)
}

/// Reports the errors of a site file with their lines.
fn locate_errors(error: anyhow::Error, file: Option<&SiteFile>, name: &str) -> anyhow::Error {
    let (Some(file), Some(mut errors)) = (file, field_errors(&error)) else { return error };
    for field_error in &mut errors {
        match field_error.path.first().map(String::as_str) {
            Some("rule" | "name") => {
                field_error.path[0] = name.to_owned();
                field_error.path.insert(0, "rules".to_owned());
            }
            Some("site") => {}
            _ => return error,
        }
    }
    print_errors(file.report_errors(errors))
}

async fn send(client: &GatewayClient, request: &NewRuleTrial) -> anyhow::Result<Value> {
    let last_line = follow(client, request).await;
    show_progress("");
    let report = last_line?;
    if report.get("firings").is_none() {
        let message = decode::<TrialProgress>(&report).ok().and_then(|progress| progress.message);
        bail!("the trial did not finish: {}", message.as_deref().unwrap_or("the response ended early"));
    }
    Ok(report)
}

/// Receives lines of JSON: the progress, and then the report. Returns the last one.
async fn follow(client: &GatewayClient, request: &NewRuleTrial) -> anyhow::Result<Value> {
    let path = format!("{TRIALS_PATH}?progress=true");
    let mut lines = ResponseLines::new(client.open_download(Method::POST, &path, json_body(request)).await?);
    let mut last_line = Value::Null;
    while let Some(line) = lines.next_line(usize::MAX).await? {
        last_line = serde_json::from_slice(&line)?;
        if let Ok(TrialProgress { percent: Some(percent), .. }) = decode(&last_line) {
            show_progress(&format!("trying: {percent} %"));
        }
    }
    Ok(last_line)
}

fn timeline(RuleTrial { findings, .. }: &RuleTrial) -> Vec<String> {
    let times = LocalTimes::new(Some(&findings.time_zone));
    let shown = findings.firings.len() as u64;
    let mut lines = if shown == 0 { Vec::new() } else { firing_table(&findings.firings, &times) };
    if findings.firing_count != shown {
        lines.push(format!("only the first {shown} firings are shown; choose a later start with --from"));
    }
    lines.push(format!(
        "{} on {} from {} to {}; nothing was sent",
        pluralize(findings.firing_count, "firing"),
        pluralize(findings.value_count, "value"),
        times.format(&findings.from),
        times.format(&findings.to),
    ));
    lines
}
