//! `tidegate import csv`: adds older readings to the history.
//!
//! The whole file is checked before anything is stored. The gateway skips a time at which a value already has a
//! reading, so an interrupted import can be repeated.

mod report;
pub(super) mod targets;

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::{Context as _, anyhow, bail, ensure};
use clap::Args;
use hyper::{Method, StatusCode};
use jiff::Timestamp;
use serde_json::json;
use tidegate_api::import::readings::{
    ImportedValue, MAX_READINGS as BATCH_READINGS, READINGS_PATH, ReadingImport, ReadingImportResult,
};
use tidegate_api::rules::{SITE_SETTINGS_PATH, SiteTimeZone};
use tidegate_api::storage::retention::{RETENTION_PATH, Retention};
use tidegate_base::text::text_encoding::read_spreadsheet_text;
use tidegate_base::time::time_zones;
use tidegate_base::time::timestamps::{DAY_MS, format_ms};
use tidegate_base::units::Conversion;
use tidegate_csv::{CsvFile, CsvTable, Sample, Selection, Series, SeriesFormat, find_conversion};
use tidegate_plugin::DeviceValue;
use tidegate_rules::spec::ValueRef;

use self::targets::{Target, parse_address};
use crate::cli::client;
use crate::cli::client::{GatewayClient, decode, json_body};
use crate::cli::csv_options::CsvArgs;
use crate::cli::terminal::{eprint, print, show_progress};

/// The file is sorted in memory, possibly on the gateway's own small machine.
const MAX_FILE_BYTES: u64 = 64 << 20;
const MAX_READINGS: usize = 1_000_000;
/// A reading from the future would hide the current value until its time.
const MAX_AHEAD_MS: i64 = 600_000;
const REQUIRED_ROLES: &str = "ROLE_MEASUREMENT_ADMIN, ROLE_MEASUREMENT_READ, ROLE_INVENTORY_READ and \
                              ROLE_TIDEGATE_CONFIG_READ, and for a new device ROLE_INVENTORY_CREATE";

#[derive(Args, Debug)]
pub(super) struct CsvImportOptions {
    /// Only show what would be imported
    #[arg(long)]
    dry_run: bool,
    /// If the file has different readings of a value with the same time, import the first one instead of failing
    #[arg(long)]
    keep_first: bool,
    /// Create the devices and values that do not exist
    #[arg(long)]
    create: bool,
    /// The device of the series that have no DEVICE/VALUE
    #[arg(long)]
    device: Option<String>,
    /// Besides the series that --map or a header DEVICE/VALUE names, import the others under their proposed names
    #[arg(long)]
    all: bool,
    /// Send the readings to no output and no consumer
    #[arg(long)]
    skip_outputs: bool,
    #[command(flatten)]
    csv: CsvArgs,
}

/// The value that a series is imported into.
struct Destination {
    value: ValueRef,
    unit: String,
    conversion: Conversion,
}

pub(super) async fn run(client: &GatewayClient, path: &Path, options: &CsvImportOptions) -> anyhow::Result<()> {
    // The import uses several routes, whose errors would name the missing roles one at a time.
    import(client, path, options).await.map_err(|error| match error.downcast_ref().and_then(client::Error::status) {
        Some(StatusCode::FORBIDDEN) => anyhow!("the user lacks a role; an import needs {REQUIRED_ROLES}"),
        _ => error,
    })
}

async fn import(client: &GatewayClient, path: &Path, options: &CsvImportOptions) -> anyhow::Result<()> {
    let (destinations, mut samples, left_out_count) = prepare(client, path, options).await?;
    let repeated_count = remove_repetitions(&mut samples, &destinations, options.keep_first)?;
    if repeated_count > 0 {
        eprint(&format!("warning: skipping readings that repeat a time in their column: {repeated_count}"));
    }
    let (first, last) = samples.first().zip(samples.last()).context("the file has no numbers to import")?;
    let (first_ms, last_ms) = (first.time_ms, last.time_ms);
    check_period(client, first_ms, last_ms).await?;

    let result = send(client, &destinations, &mut samples, options).await;
    show_progress("");
    let new_count = result.context("the import is incomplete; a second run adds only what is missing")?;
    let verb = if options.dry_run { "would import" } else { "imported" };
    let present_count = samples.len() - new_count;
    print(&[
        format!("{verb} readings from {} to {}", format_ms(first_ms), format_ms(last_ms)),
        format!("{new_count} new, {present_count} already present, {left_out_count} left out as on/off or text"),
    ])
}

/// Reads the file. Returns the numbers in the units of their destinations, and the count of other cells.
async fn prepare(
    client: &GatewayClient,
    path: &Path,
    options: &CsvImportOptions,
) -> anyhow::Result<(Vec<Destination>, Vec<Sample>, usize)> {
    let in_file = |reason: String| anyhow!("{}: {reason}", path.display());
    let text = read_spreadsheet_text(path, MAX_FILE_BYTES, options.csv.encoding)
        .with_context(|| format!("cannot read {}", path.display()))?;
    let csv_options = options.csv.to_options()?;
    let is_value = |header: &str| parse_address(header).is_some();
    let file = CsvFile::open(&text, &csv_options, &is_value).map_err(in_file)?;
    let targets =
        targets::find(client, &file, options.device.as_deref(), options.all || options.device.is_some()).await?;

    if options.create {
        targets::check_new(&file, &targets)?;
    }
    let mut chosen: BTreeMap<usize, (&ValueRef, Option<&str>)> = BTreeMap::new();
    for (index, target) in targets.iter().enumerate() {
        let value_and_unit = match target {
            Target::Existing { value, unit } => (value, Some(unit.as_str())),
            Target::Missing { value, .. } if options.create => (value, None),
            _ => continue,
        };
        chosen.insert(index, value_and_unit);
    }
    let left_out = report::left_out(&file, &targets, options.create);
    file.check_distinct(chosen.iter().map(|(index, (value, _))| (*index, *value))).map_err(in_file)?;
    let missing = targets.iter().find_map(Target::refusal).filter(|_| !options.create);
    if let Some(reason) = missing.or_else(|| chosen.is_empty().then(|| report::explain_empty_import(&left_out))) {
        if options.dry_run {
            // This is when the user most needs to see the series.
            let with_numbers =
                Vec::from_iter((0..targets.len()).filter(|index| file.series()[*index].number_count() > 0));
            match read(client, &file, &with_numbers, path).await {
                Ok(content) => print(&report::describe(&file, &targets, &with_numbers, &content))?,
                Err(error) => eprint(&format!("warning: {error}")),
            }
        }
        bail!("nothing was imported, because {reason}");
    }

    let selected = Vec::from_iter(chosen.keys().copied());
    let content = read(client, &file, &selected, path).await?;
    if options.dry_run {
        print(&report::describe(&file, &targets, &selected, &content))?;
    }
    let CsvTable { mut samples, formats, warnings, .. } = content;
    for warning in left_out.iter().map(|series| format!("ignoring {series}")).chain(warnings) {
        eprint(&format!("warning: {warning}"));
    }
    let mut destinations = Vec::new();
    for ((index, (value, unit)), format) in chosen.into_iter().zip(formats) {
        if unit.is_none() && !options.dry_run {
            eprint(&format!("new value: {value}"));
        }
        destinations.push(Destination::new(&file.series()[index], format, value, unit)?);
    }
    let cell_count = samples.len();
    samples.retain_mut(|sample| {
        let Some(DeviceValue::Number(number)) = &mut sample.value else { return false };
        *number = destinations[sample.series].conversion.apply(*number);
        true
    });
    let other_series = file.series().iter().zip(&targets).filter(|(_, target)| matches!(target, Target::NoNumber));
    let other_count: usize = other_series.map(|(series, _)| series.value_count()).sum();
    let left_out_count = cell_count - samples.len() + other_count;
    Ok((destinations, samples, left_out_count))
}

async fn read(client: &GatewayClient, file: &CsvFile<'_>, series: &[usize], path: &Path) -> anyhow::Result<CsvTable> {
    let site: SiteTimeZone = decode(&client.get(SITE_SETTINGS_PATH).await?)?;
    let zone_name = site.name();
    let zone = time_zones::find(zone_name.unwrap_or("UTC")).map_err(anyhow::Error::msg)?;
    let selection = Selection {
        series,
        default_zone: &zone,
        max_samples: MAX_READINGS,
        limit_origin: "per file",
        keeps_unavailable: false,
    };
    let content = file.read(&selection).map_err(|reason| anyhow!("{}: {reason}", path.display()))?;
    ensure!(
        zone_name.is_some() || !content.uses_default_zone,
        "nothing was imported, because the file's times have no offset and the site has no time zone; add --time-zone, \
         or set the zone under Settings in the console, or as site.timeZone in the site file"
    );
    Ok(content)
}

impl Destination {
    /// `stored_unit` is `None` for a new value.
    fn new(series: &Series, format: SeriesFormat, value: &ValueRef, stored_unit: Option<&str>) -> anyhow::Result<Self> {
        let name = &series.name;
        let file_unit = format.unit;
        let unit = stored_unit.unwrap_or(&file_unit).to_owned();
        if unit.is_empty() && !file_unit.is_empty() {
            eprint(&format!("warning: {value} has no unit, and gets the numbers of '{name}' in {file_unit}"));
        }
        let conversion = find_conversion(&file_unit, &unit).with_context(|| {
            format!(
                "nothing was imported, because '{name}' is in {file_unit} and {value} in {unit}; import it into \
                 another value with --map, or if both mean the same, add --unit '{name}={unit}'"
            )
        })?;
        Ok(Self { value: value.clone(), unit, conversion })
    }
}

/// Removes readings that repeat a series and time, and returns their count. Unless `keeps_first` is set, it fails if
/// they differ, because the times or the sensors have then probably been misread.
fn remove_repetitions(
    samples: &mut Vec<Sample>,
    destinations: &[Destination],
    keeps_first: bool,
) -> anyhow::Result<usize> {
    // The sort is stable, so the first reading in the file stays first.
    samples.sort_by_key(|sample| (sample.time_ms, sample.series));
    let is_repetition = |left: &Sample, right: &Sample| (left.time_ms, left.series) == (right.time_ms, right.series);
    let conflict = samples.windows(2).find(|pair| is_repetition(&pair[0], &pair[1]) && pair[0].value != pair[1].value);
    if let Some([first, second]) = conflict.filter(|_| !keeps_first) {
        bail!(
            "nothing was imported, because {} is both {} and {} at {}; check the times with --dry-run, name the column \
             that tells sensors apart with --group-by, or add --keep-first",
            destinations[first.series].value,
            json!(first.value),
            json!(second.value),
            format_ms(first.time_ms)
        );
    }
    let count = samples.len();
    samples.dedup_by(|later, earlier| is_repetition(later, earlier));
    Ok(count - samples.len())
}

async fn check_period(client: &GatewayClient, first_ms: i64, last_ms: i64) -> anyhow::Result<()> {
    let now_ms = Timestamp::now().as_millisecond();
    ensure!(
        last_ms <= now_ms + MAX_AHEAD_MS,
        "nothing was imported, because {} is in the future; check the file and the site's time zone",
        format_ms(last_ms)
    );
    let retention = match client.get(RETENTION_PATH).await {
        // Only operators may read the retention time, so other users skip this check.
        Err(error) if error.status() == Some(StatusCode::FORBIDDEN) => return Ok(()),
        result => result.context("nothing was imported, because the retention time cannot be read")?,
    };
    let days = decode::<Retention>(&retention)?.measurements_days.cast_signed();
    ensure!(
        first_ms >= now_ms - (days + 1) * DAY_MS,
        "nothing was imported, because the file starts at {}, and history is kept for {days} days; remove the older \
         rows, or run `tidegate retention update DAYS`",
        format_ms(first_ms)
    );
    Ok(())
}

/// Sends the samples device by device, oldest first, and returns how many were new.
async fn send(
    client: &GatewayClient,
    destinations: &[Destination],
    samples: &mut [Sample],
    options: &CsvImportOptions,
) -> anyhow::Result<usize> {
    let CsvImportOptions { dry_run, skip_outputs, create, .. } = options;
    let path = format!("{READINGS_PATH}?dryRun={dry_run}&skipOutputs={skip_outputs}&createDevice={create}");
    let device_of = |sample: &Sample| &destinations[sample.series].value.device;
    samples.sort_by(|left, right| device_of(left).cmp(device_of(right)));
    let mut sent_count = 0;
    let mut new_count = 0;
    for mut rest in samples.chunk_by(|left, right| device_of(left) == device_of(right)) {
        while !rest.is_empty() {
            show_progress(&format!("importing: {} %", sent_count * 100 / samples.len()));
            let batch;
            (batch, rest) = rest.split_at(batch_len(rest));
            let body = json_body(&to_request(destinations, batch)?);
            let result: ReadingImportResult = client.send_unlimited(Method::POST, &path, body).await?;
            new_count += result.added;
            sent_count += batch.len();
        }
    }
    Ok(new_count)
}

/// A batch ends between two times if it can, because the readings of one time become one measurement.
fn batch_len(samples: &[Sample]) -> usize {
    let Some(next) = samples.get(BATCH_READINGS) else { return samples.len() };
    match samples.partition_point(|sample| sample.time_ms < next.time_ms) {
        0 => BATCH_READINGS,
        len => len,
    }
}

/// The batch has the samples of one device, and is not empty.
fn to_request(destinations: &[Destination], batch: &[Sample]) -> anyhow::Result<ReadingImport> {
    let mut values = BTreeMap::new();
    for sample in batch {
        let Destination { value, unit, .. } = &destinations[sample.series];
        let create = || ImportedValue { name: value.value.to_string(), unit: unit.clone(), readings: Vec::new() };
        let number = serde_json::from_value(json!(sample.value))?;
        values.entry(sample.series).or_insert_with(create).readings.push((sample.time_ms, number));
    }
    let device = destinations[batch[0].series].value.device.to_string();
    Ok(ReadingImport { device, values: values.into_values().collect() })
}
