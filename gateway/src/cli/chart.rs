//! `tidegate chart`: the charts on the console's first page.

use clap::builder::NonEmptyStringValueParser;
use clap::{Args, Subcommand};
use serde::Deserialize as _;
use serde_json::Value;
use tidegate_api::devices::{CHARTS_PATH, ChartFields, ChartList, PinnedChart};

use super::client::{ClientArgs, GatewayClient, decode};
use super::item::{ItemKind, SaveMode};
use super::terminal::{labelled_lines, list_cell, optional_cell, print_response, print_table, table};

const CHARTS: ItemKind = ItemKind { noun: "chart", path: CHARTS_PATH };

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
    /// Show a chart's values and period
    Show(ChartName),
    /// Pin a new chart
    Create(Box<PinChartArgs>),
    /// Change the given options of a chart; a list of values replaces the stored one
    Update(Box<PinChartArgs>),
    /// Delete a chart; the history of its values stays
    Delete(ChartName),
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
    /// Mark rule firings and alarms, as a new chart does
    #[arg(long, conflicts_with = "no_marks")]
    marks: bool,
}

/// Runs `tidegate chart`.
///
/// # Errors
/// Fails if the gateway is unreachable or refuses the request.
pub(crate) async fn run(args: ChartArgs) -> anyhow::Result<()> {
    let client = args.gateway.client()?;
    match args.command {
        ChartCommand::List => {}
        ChartCommand::Show(ChartName { name }) => {
            let chart = fetch(&client, &name).await?.ok_or_else(|| CHARTS.not_found(&name))?;
            return print_response(args.json, &chart, chart_lines);
        }
        ChartCommand::Create(args) => save(&client, *args, SaveMode::Create).await?,
        ChartCommand::Update(args) => save(&client, *args, SaveMode::Update).await?,
        ChartCommand::Delete(chart) => client.delete(&CHARTS.item_path(&chart.name)).await?,
    }
    let response = client.get(CHARTS_PATH).await?;
    let to_table = |list: &ChartList| table(&["NAME", "RANGE", "VALUES"], 3, list.charts.iter().map(row));
    print_table(args.json, response, to_table, "no chart is pinned")
}

async fn fetch(client: &GatewayClient, name: &str) -> anyhow::Result<Option<Value>> {
    let list = client.get(CHARTS_PATH).await?;
    Ok(list["charts"].as_array().into_iter().flatten().find(|chart| chart["name"] == name).cloned())
}

async fn save(client: &GatewayClient, args: PinChartArgs, mode: SaveMode) -> anyhow::Result<()> {
    let current = fetch(client, &args.chart.name).await?;
    CHARTS.check(mode, &args.chart.name, current.is_some())?;
    let fields = match current {
        Some(chart) => fields_of(&decode(&chart)?),
        None => ChartFields::default(),
    };
    client.put(&CHARTS.item_path(&args.chart.name), &args.apply(fields)).await?;
    Ok(())
}

impl PinChartArgs {
    /// Changes the fields for which an option is given.
    fn apply(self, mut fields: ChartFields) -> ChartFields {
        if !self.values.is_empty() {
            fields.values = self.values;
        }
        if !self.consumption.is_empty() {
            fields.consumption = self.consumption;
        }
        // A chart has either a range or a fixed period.
        if self.range.is_some() {
            fields.from = None;
            fields.to = None;
        }
        if self.from.is_some() {
            fields.range = None;
        }
        fields.per = self.per.or(fields.per);
        fields.range = self.range.or(fields.range);
        fields.from = self.from.or(fields.from);
        fields.to = self.to.or(fields.to);
        if self.marks || self.no_marks {
            fields.marks = Some(self.marks);
        }
        fields
    }
}

/// A damaged chart has empty fields, so that it can still be listed and deleted.
fn fields_of(chart: &PinnedChart) -> ChartFields {
    ChartFields::deserialize(&chart.fields).unwrap_or_default()
}

fn range_cell(fields: &ChartFields) -> String {
    match &fields.from {
        Some(from) => format!("{from} to {}", fields.to.as_deref().unwrap_or("now")),
        None => fields.range.as_deref().unwrap_or("24h").to_owned(),
    }
}

fn row(chart: &PinnedChart) -> Vec<String> {
    let fields = fields_of(chart);
    vec![chart.name.clone(), range_cell(&fields), [fields.values, fields.consumption].concat().join(", ")]
}

fn chart_lines(chart: &PinnedChart) -> Vec<String> {
    let fields = fields_of(chart);
    let marks = if fields.marks == Some(false) { "no" } else { "yes" };
    labelled_lines([
        ("name", chart.name.clone()),
        ("range", range_cell(&fields)),
        ("values", list_cell(&fields.values, ", ")),
        ("consumption", list_cell(&fields.consumption, ", ")),
        ("per", optional_cell(fields.per)),
        ("marks", marks.to_owned()),
    ])
}
