//! `tidegate chart`: the charts on the console's first page.

use clap::builder::NonEmptyStringValueParser;
use clap::{Args, Subcommand};
use serde::Deserialize as _;
use tidegate_admin::api::devices::{CHARTS_PATH, ChartFields, ChartList, PinnedChart};
use tidegate_server::http::request::encode_path_segment;

use super::client::{ClientArgs, GatewayClient};
use super::terminal::{print_table, table};

/// `tidegate chart`
#[derive(Args, Debug)]
pub(crate) struct ChartArgs {
    #[command(flatten)]
    gateway: ClientArgs,
    /// Print the pinned charts as JSON
    #[arg(long, global = true)]
    json: bool,
    #[command(subcommand)]
    command: ChartCommand,
}

#[derive(Subcommand, Debug)]
enum ChartCommand {
    /// List the pinned charts
    List,
    /// Pin a chart, or replace the one with this name
    Pin(Box<PinChartArgs>),
    /// Remove a pinned chart
    Unpin(ChartName),
}

#[derive(Args, Debug)]
struct ChartName {
    /// The title of the chart
    #[arg(value_parser = NonEmptyStringValueParser::new())]
    name: String,
}

#[derive(Args, Debug)]
struct PinChartArgs {
    #[command(flatten)]
    chart: ChartName,
    /// The values to draw, such as inside/temperature
    #[arg(value_name = "VALUE")]
    values: Vec<String>,
    /// A counter whose increase to draw as bars; can be repeated
    #[arg(long, value_name = "VALUE")]
    consumption: Vec<String>,
    /// The time that one bar covers: hour, day, week or month
    #[arg(long, value_name = "PERIOD")]
    per: Option<String>,
    /// The time up to now, such as 6h, 7d, 1y or all; by default, 24h
    #[arg(long)]
    range: Option<String>,
    /// Instead of a range, a fixed start, such as 2026-01-01T00:00:00Z
    #[arg(long, value_name = "TIME")]
    from: Option<String>,
    /// A fixed end; by default, now
    #[arg(long, value_name = "TIME")]
    to: Option<String>,
    /// Do not mark rule firings and alarms
    #[arg(long)]
    no_marks: bool,
}

impl ChartName {
    fn path(&self) -> String {
        format!("{CHARTS_PATH}/{}", encode_path_segment(&self.name))
    }
}

/// Runs `tidegate chart`.
///
/// # Errors
/// Fails if the gateway is unreachable or refuses the request.
pub(crate) async fn run(args: ChartArgs) -> anyhow::Result<()> {
    let client = args.gateway.client()?;
    match args.command {
        ChartCommand::List => {}
        ChartCommand::Pin(args) => pin(&client, &args).await?,
        ChartCommand::Unpin(chart) => client.delete(&chart.path()).await?,
    }
    let response = client.get(CHARTS_PATH).await?;
    let to_table = |list: &ChartList| table(&["NAME", "RANGE", "VALUES"], 3, list.charts.iter().map(row));
    print_table(args.json, response, to_table, "no chart is pinned")
}

async fn pin(client: &GatewayClient, args: &PinChartArgs) -> anyhow::Result<()> {
    let chart = ChartFields {
        values: args.values.clone(),
        consumption: args.consumption.clone(),
        per: args.per.clone(),
        range: args.range.clone(),
        from: args.from.clone(),
        to: args.to.clone(),
        marks: args.no_marks.then_some(false),
    };
    client.put(&args.chart.path(), &chart).await?;
    Ok(())
}

fn row(chart: &PinnedChart) -> Vec<String> {
    // A damaged chart is listed too, so that it can be unpinned.
    let fields = ChartFields::deserialize(&chart.fields).unwrap_or_default();
    let range = match fields.from {
        Some(from) => format!("{from} to {}", fields.to.as_deref().unwrap_or("now")),
        None => fields.range.unwrap_or_else(|| "24h".to_owned()),
    };
    let values = [fields.values, fields.consumption].concat();
    vec![chart.name.clone(), range, values.join(", ")]
}
