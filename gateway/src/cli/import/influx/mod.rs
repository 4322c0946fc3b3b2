//! `tidegate import influx`: copies the history of a running InfluxDB 1, or of an export.
//!
//! ```text
//! source (list the series) ─▶ plan (types, policy, --map) ─▶ capacity (retention, size) ─▶ upload (with a journal)
//! ```

mod capacity;
mod journal;
pub(super) mod options;
mod plan;
mod points;
mod policy;
mod source;
mod upload;

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context as _, anyhow, bail, ensure};
use hyper::StatusCode;
use jiff::Timestamp;
use tidegate_base::text::format_bytes;
use tidegate_base::time::timestamps::{DAY_MS, format_ms};
use tidegate_influx::import::document::MAX_COPIES;
use tidegate_influx::import::handlers::{POINTS_PATH, PointImportLimits};

use self::journal::Journal;
use self::options::{InfluxImportOptions, NS_PER_MS};
use self::plan::SeriesPlan;
use self::policy::TargetDatabase;
use self::source::ImportSource;
use self::source::survey::{ErrorTally, SourcePolicy, SourceSeries, Survey};
use self::upload::{PointUploader, UploadTotals};
use super::csv::targets::{Target, look_up, parse_address};
use super::login;
use crate::cli::client::{ClientArgs, GatewayClient, decode, has_status};
use crate::cli::terminal::{eprint, print, table};

const REQUIRED_ROLES: &str = "ROLE_MEASUREMENT_ADMIN, ROLE_MEASUREMENT_READ and ROLE_INVENTORY_CREATE, and with --map \
                              ROLE_INVENTORY_ADMIN";
const NOTHING_IMPORTED: &str = "nothing was imported";

pub(super) async fn run(gateway: ClientArgs, options: &InfluxImportOptions) -> anyhow::Result<()> {
    match import(&gateway, options).await {
        Err(error) if has_status(&error, StatusCode::FORBIDDEN) => {
            bail!("the user lacks a role; an import needs {REQUIRED_ROLES}")
        }
        result => result,
    }
}

fn open_journal(gateway: &ClientArgs, options: &InfluxImportOptions, checksum: u32) -> anyhow::Result<Journal> {
    let InfluxImportOptions {
        source, databases, retention_policy, into, measurements, from, to, maps, precision, ..
    } = options;
    let selection = (source, databases, retention_policy, into, measurements, from, to, maps, format!("{precision:?}"));
    Ok(Journal::new(&options.create_work_dir()?, &(&gateway.url, gateway.tenant(), selection, checksum)))
}

async fn import(gateway: &ClientArgs, options: &InfluxImportOptions) -> anyhow::Result<()> {
    let client = &login::client(gateway.clone())?;
    let mut survey = Survey::new(get_limits(client, "").await?.series);
    let source = ImportSource::open(options, &mut survey).await.context(NOTHING_IMPORTED)?;
    check_survey(&survey, options).context(NOTHING_IMPORTED)?;
    let ImportPlan { series: mut plans, statements } =
        plan_all(client, survey.series, &survey.policies, options).await.context(NOTHING_IMPORTED)?;
    print(&describe(&plans))?;
    for warning in BTreeSet::from_iter(plans.iter().flat_map(SeriesPlan::type_warnings)) {
        eprint(&format!("warning: {warning}"));
    }
    apply_maps(client, &mut plans, &options.maps).await.context(NOTHING_IMPORTED)?;
    let journal = &open_journal(gateway, options, survey.checksum)?;
    let limits = get_limits(client, "").await?;
    check_capacity(&source, &plans, &limits, options, journal).await.context(NOTHING_IMPORTED)?;
    if options.dry_run {
        return Ok(());
    }
    policy::run_statements(client, &statements).await.context(NOTHING_IMPORTED)?;
    let totals = PointUploader::new(client, journal, limits.request_bytes).run(&source, &plans).await;
    report(&totals.context("the import is incomplete; the same command continues it")?, &survey.bad_lines)
}

async fn get_limits(client: &GatewayClient, database: &str) -> anyhow::Result<PointImportLimits> {
    let database = String::from_iter(form_urlencoded::byte_serialize(database.as_bytes()));
    decode(&client.get_unlimited(&format!("{POINTS_PATH}?db={database}")).await?)
}

/// Warns of what is left out, and fails if an option selects nothing.
fn check_survey(survey: &Survey, options: &InfluxImportOptions) -> anyhow::Result<()> {
    if let ErrorTally { count, first: Some(first) } = &survey.bad_lines {
        eprint(&format!("warning: skipping bad lines: {count}; the first is {first}"));
    }
    if let ErrorTally { count, first: Some(first) } = &survey.skipped_statements {
        eprint(&format!("warning: skipping statements: {count}; the first is {first}"));
    }
    for (database, policy) in &survey.other_policies {
        eprint(&format!(
            "warning: leaving out a retention policy; import it with --database '{database}' --retention-policy \
             '{policy}' --into '{database}_{policy}'"
        ));
    }
    for name in &options.databases {
        ensure!(
            survey.series.iter().any(|series| series.database == *name),
            "--database {name} has no selected points"
        );
    }
    for name in &options.measurements {
        let is_found = survey.series.iter().any(|series| series.measurement == *name);
        ensure!(is_found, "--measurement {name} has no selected points");
    }
    ensure!(!survey.series.is_empty(), "the source has no points, or the options select none");
    Ok(())
}

#[derive(Default)]
struct ImportPlan {
    series: Vec<SeriesPlan>,
    /// The InfluxQL that names the retention policies.
    statements: Vec<String>,
}

async fn plan_all(
    client: &GatewayClient,
    all: Vec<SourceSeries>,
    policies: &BTreeMap<String, SourcePolicy>,
    options: &InfluxImportOptions,
) -> anyhow::Result<ImportPlan> {
    let mut databases: BTreeMap<String, Vec<SourceSeries>> = BTreeMap::new();
    for series in all {
        databases.entry(series.database.clone()).or_default().push(series);
    }
    ensure!(options.into.is_none() || databases.len() == 1, "--into renames one database; choose it with --database");
    let mut import = ImportPlan::default();
    for (name, series) in databases {
        let database = options.into.as_ref().unwrap_or(&name);
        let limits = get_limits(client, database).await?;
        if let Some(policy) = policies.get(&name) {
            let target = TargetDatabase::read(client, database, !limits.field_types.is_empty()).await?;
            import.statements.extend(target.plan(&name, policy, options)?);
            policy::describe(database, policy, limits.retention_days)?;
        }
        import.series.extend(plan::plan_database(series, database, limits.field_types));
    }
    Ok(import)
}

fn describe(plans: &[SeriesPlan]) -> Vec<String> {
    const MAX_LISTED_FIELDS: usize = 4;
    let rows = plans.iter().map(|plan| {
        let names = BTreeSet::from_iter(plan.source.columns.iter().map(|column| column.field.as_str()));
        let mut fields = Vec::from_iter(names.iter().copied().take(MAX_LISTED_FIELDS)).join(", ");
        if names.len() > MAX_LISTED_FIELDS {
            fields += &format!(" and {} more", names.len() - MAX_LISTED_FIELDS);
        }
        let [first, last] = [plan.source.first_ns, plan.source.last_ns].map(|ns| format_ms(ns.div_euclid(NS_PER_MS)));
        vec![plan.name(), fields, first, last, plan.source.value_count.to_string()]
    });
    table(&["SERIES", "FIELDS", "FIRST", "LAST", "VALUES"], 4, rows)
}

async fn apply_maps(client: &GatewayClient, plans: &mut [SeriesPlan], maps: &[String]) -> anyhow::Result<()> {
    for map in maps {
        let (source, target) = plan::apply_map(plans, map)?;
        let value = parse_address(target).with_context(|| format!("--map: '{target}' is not DEVICE/VALUE"))?;
        match look_up(client, value).await? {
            Target::Existing { .. } => {}
            Target::Missing { refusal, .. } => bail!("--map: {target} does not exist. {}", refusal.unwrap_or_default()),
            _ => bail!("--map: {target} is not a number"),
        }
        print(&[format!("{target} gets a copy of {source}; for new points, give it the setting fromInflux")])?;
    }
    let copies = plans.iter().flat_map(|plan| &plan.fields).filter(|field| field.copy_to.is_some());
    ensure!(copies.count() <= MAX_COPIES, "--map can name {MAX_COPIES} fields; use a second run");
    Ok(())
}

async fn check_capacity(
    source: &ImportSource,
    plans: &[SeriesPlan],
    limits: &PointImportLimits,
    options: &InfluxImportOptions,
    journal: &Journal,
) -> anyhow::Result<()> {
    let bytes = capacity::estimate_bytes(source, plans).await?;
    let value_count: u64 = plans.iter().map(|plan| plan.source.value_count).sum();
    print(&[format!(
        "{} series with {value_count} values, about {} in the store; history is kept for {} days",
        plans.len(),
        format_bytes(bytes),
        limits.retention_days
    )])?;
    let now_ms = Timestamp::now().as_millisecond();
    if let Some(plan) = plans.iter().find(|plan| plan.source.last_ns / NS_PER_MS > now_ms + DAY_MS) {
        let name = plan.name();
        eprint(&format!("warning: future points of {name} hide its current values; --to now leaves them out"));
    }
    let first_ms = plans.iter().map(|plan| plan.source.first_ns.div_euclid(NS_PER_MS)).min().unwrap_or(now_ms);
    capacity::check_retention(limits, first_ms, now_ms)?;
    let Some(space) = limits.space else {
        eprint("warning: only an operator can see whether the store has that much space; ask one first");
        return Ok(());
    };
    let done_count: u64 = journal.read().series.values().map(|done| done.value_count).sum();
    let missing_share = value_count.saturating_sub(done_count) as f64 / value_count as f64;
    match capacity::check_space(limits, space, (bytes as f64 * missing_share) as u64) {
        Err(error) if options.ignore_size => eprint(&format!("warning: {error}")),
        result => result.map_err(|error| anyhow!("{error}. If most points are already imported, add --ignore-size"))?,
    }
    Ok(())
}

fn report(totals: &UploadTotals, bad_lines: &ErrorTally) -> anyhow::Result<()> {
    let UploadTotals { handled, added, copied, refused } = totals;
    if *copied > 0 {
        print(&[format!("{copied} new readings of mapped values")])?;
    }
    let present = handled.saturating_sub(added + refused.count);
    print(&[format!(
        "{added} new values, {present} already present, {} refused, {} bad lines",
        refused.count, bad_lines.count
    )])?;
    match refused.first.as_ref().or(bad_lines.first.as_ref()) {
        Some(first) => bail!("not everything was imported, starting with {first}"),
        None => Ok(()),
    }
}
