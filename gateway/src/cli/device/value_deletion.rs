//! `tidegate device delete-readings` and `delete-value`

use anyhow::{Context as _, bail, ensure};
use bytes::Bytes;
use clap::{ArgGroup, Args};
use hyper::Method;
use serde_json::{Value, json};
use tidegate_api::devices::DeletionReport;
use tidegate_base::text::pluralize;
use tidegate_server::http::request::encode_path_segment;

use super::manage::TargetArgs;
use super::values::device_path;
use crate::cli::client::lines::ResponseLines;
use crate::cli::client::{GatewayClient, MAX_RESPONSE_BYTES, decode};
use crate::cli::terminal::{cell, eprint, print, show_progress, table};

const UNREADABLE: &str = "cannot read the gateway's response: check TIDEGATE_URL";

/// `tidegate device delete-value`
#[derive(Args, Debug)]
pub(super) struct DeleteValueArgs {
    #[command(flatten)]
    target: TargetArgs,
    /// The name of the value, such as temperature
    #[arg(value_parser = clap::builder::NonEmptyStringValueParser::new())]
    value: String,
    /// Fragment of a value with an ambiguous name; VALUE is then its series
    #[arg(long)]
    fragment: Option<String>,
    /// Delete for good; without it, the command only shows what it would delete
    #[arg(long)]
    yes: bool,
}

/// `tidegate device delete-readings`
#[derive(Args, Debug)]
#[command(group(ArgGroup::new("filter").required(true).multiple(true)))]
pub(super) struct DeleteReadingsArgs {
    #[command(flatten)]
    value: DeleteValueArgs,
    /// Time of a single reading, to the millisecond, as `tidegate history` prints it
    #[arg(long, value_name = "TIME", group = "filter", conflicts_with_all = ["from", "to"])]
    at: Option<String>,
    /// Start of the period: a date, a time, or a duration before now such as 7d (default: the first reading)
    #[arg(long, value_name = "TIME", group = "filter", allow_hyphen_values = true)]
    from: Option<String>,
    /// End of the period, which is not included (default: no end)
    #[arg(long, value_name = "TIME", group = "filter", allow_hyphen_values = true)]
    to: Option<String>,
    /// Only numbers above this, in the unit that `tidegate device show` prints
    #[arg(long, value_name = "NUMBER", group = "filter", allow_hyphen_values = true)]
    above: Option<String>,
    /// Only numbers below this; with --above, those between the two, or else those outside them
    #[arg(long, value_name = "NUMBER", group = "filter", allow_hyphen_values = true)]
    below: Option<String>,
}

pub(super) async fn delete_readings(client: &GatewayClient, args: &DeleteReadingsArgs) -> anyhow::Result<()> {
    let DeleteReadingsArgs { value, at, from, to, above, below } = args;
    let filters = [("at", at), ("from", from), ("to", to), ("above", above), ("below", below)];
    let (report, response) = send(client, value, "/readings", &filters).await?;
    let is_empty = report.readings + report.changes == 0;
    let result = match is_empty {
        true if at.is_some() => "no reading has exactly this time; use --from and --to".to_owned(),
        true => "no reading matches".to_owned(),
        false => format!("deleted {}", amount(&report)),
    };
    finish(value, &report, &response, (value.yes || is_empty).then_some(result))?;
    ensure!(value.yes || is_empty, "this would delete {}; add --yes to confirm", extent(&report));
    Ok(())
}

pub(super) async fn delete_value(client: &GatewayClient, args: &DeleteValueArgs) -> anyhow::Result<()> {
    let (report, response) = send(client, args, "", &[]).await?;
    let name = &args.value;
    finish(args, &report, &response, args.yes.then(|| format!("removed {name} with {}", amount(&report))))?;
    ensure!(args.yes, "this would remove {name} with {}; add --yes to confirm", extent(&report));
    Ok(())
}

/// Prints the response, or the result, or without one the examples of a preview. Fails if there is damage.
fn finish(
    args: &DeleteValueArgs,
    report: &DeletionReport,
    response: &Value,
    result: Option<String>,
) -> anyhow::Result<()> {
    if args.target.json {
        print(&[response])?;
    } else if let Some(result) = result {
        print(&[result])?;
    } else if !report.examples.is_empty() {
        let examples = report.examples.iter();
        let rows = examples.map(|it| vec![it.time.clone(), format!("{} {}", cell(&json!(it.value)), it.unit)]);
        print(&table(&["TIME", "VALUE"], 2, rows))?;
    }
    if report.damaged_chunks > 0 {
        let warning = "damaged history in this period stays as it is; run `tidegate recover`, and then this command";
        ensure!(!args.yes, warning);
        eprint(warning);
    }
    Ok(())
}

fn amount(report: &DeletionReport) -> String {
    match (report.readings, report.changes) {
        (readings, 0) => pluralize(readings, "reading"),
        (0, changes) => pluralize(changes, "change"),
        (readings, changes) => format!("{} and {}", pluralize(readings, "reading"), pluralize(changes, "change")),
    }
}

/// Says where the readings end, unless the examples show them all.
fn extent(report: &DeletionReport) -> String {
    match &report.last_time {
        Some(time) if report.readings + report.changes > report.examples.len() as u64 => {
            format!("{}, up to {time}", amount(report))
        }
        _ => amount(report),
    }
}

/// Shows the progress, and returns the final report, also as JSON.
async fn send(
    client: &GatewayClient,
    args: &DeleteValueArgs,
    suffix: &str,
    filters: &[(&str, &Option<String>)],
) -> anyhow::Result<(DeletionReport, Value)> {
    let parameters = filters.iter().copied().chain([("fragment", &args.fragment)]);
    let query = form_urlencoded::Serializer::new(String::new())
        .extend_pairs(parameters.filter_map(|(name, text)| Some((name, text.as_ref()?))))
        .append_pair("dryRun", &(!args.yes).to_string())
        .finish();
    let path =
        format!("{}/values/{}{suffix}?{query}", device_path(&args.target.device), encode_path_segment(&args.value));
    let mut lines = ResponseLines::new(client.open_download(Method::DELETE, &path, Bytes::new()).await?);
    let verb = if args.yes { "deleted" } else { "found" };
    let mut progress = format!("{verb} nothing");
    let mut error = None;
    while let Ok(Some(line)) = lines.next_line(MAX_RESPONSE_BYTES).await {
        ensure!(line.len() <= MAX_RESPONSE_BYTES, UNREADABLE);
        let response: Value = serde_json::from_slice(&line).context(UNREADABLE)?;
        let report: DeletionReport = decode(&response)?;
        show_progress(&" ".repeat(progress.len()));
        if report.done {
            return Ok((report, response));
        }
        progress = format!("{verb} {}", extent(&report));
        show_progress(&progress);
        error = report.error;
    }
    show_progress(&" ".repeat(progress.len()));
    let reason = error.as_deref().unwrap_or("The connection was lost.");
    bail!("{reason} At the last report, the gateway had {progress}; run the command again to continue")
}
