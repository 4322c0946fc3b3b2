//! `tidegate import csv`: adds older readings to the history of existing values.
//!
//! The whole file is checked before anything is stored. A time at which a value already has a reading is skipped, so
//! an interrupted import can be repeated.

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::{Context as _, anyhow, bail, ensure};
use clap::Args;
use hyper::{Method, StatusCode};
use jiff::Timestamp;
use serde_json::{Value, json};
use tidegate_admin::api::devices::{DEVICES_PATH, Device};
use tidegate_admin::api::history_query::{HISTORY_PATH, HistoryResponse, ValueKind};
use tidegate_admin::api::rules::{SITE_SETTINGS_PATH, SiteTimeZone};
use tidegate_admin::api::storage::retention::{RETENTION_PATH, Retention};
use tidegate_base::text::shorten;
use tidegate_base::text::text_encoding::read_spreadsheet_text;
use tidegate_base::time::timestamps::{DAY_MS, format_ms};
use tidegate_base::time::{time_zones, timestamps};
use tidegate_core::csv_readings;
use tidegate_core::csv_readings::{ColumnSelection, CsvTable, Sample};
use tidegate_core::devices::address::split_value_address;
use tidegate_plugin::DeviceValue;
use tidegate_rules::spec::ValueRef;
use tidegate_server::http::request::encode_path_segment;

use crate::cli::client::{self, GatewayClient, decode};
use crate::cli::terminal::{eprint, print, show_progress};

/// The file is sorted in memory, possibly on the gateway's own small machine.
const MAX_FILE_BYTES: u64 = 64 << 20;
const MAX_READINGS: usize = 1_000_000;
const BATCH_READINGS: usize = 1_000;
/// A reading from the future would hide the current value until its time.
const MAX_AHEAD_MS: i64 = 600_000;
const MAX_ECHO_CHARS: usize = 200;
const REQUIRED_ROLES: &str =
    "ROLE_MEASUREMENT_ADMIN, ROLE_MEASUREMENT_READ, ROLE_INVENTORY_READ and ROLE_TIDEGATE_CONFIG_READ";

/// The value that a column is imported into.
struct Destination {
    object_id: String,
    fragment: String,
    series: String,
    unit: String,
    history_path: String,
}

impl Destination {
    /// Returns `None` for an on/off or text value.
    async fn find(client: &GatewayClient, name: &ValueRef) -> anyhow::Result<Option<Self>> {
        let history = client.get(&format!("{}&limit=1", history_path(&name.device, "", &name.value))).await?;
        let HistoryResponse { header, .. } = decode(&history)?;
        let Some(description) = header.values.into_iter().find(|value| value.kind == ValueKind::Number) else {
            return Ok(None);
        };
        let (fragment, series) = name.value.split_once('.').unwrap_or((&name.value, &name.value));
        let history_path = history_path(&name.device, fragment, series);
        // Fails if the dot is part of the fragment's name, so that the import does not create a second value.
        client.get(&format!("{history_path}&limit=1")).await?;
        let device = client.get(&format!("{DEVICES_PATH}/{}", encode_path_segment(&name.device))).await?;
        Ok(Some(Self {
            object_id: decode::<Device>(&device)?.object_id,
            fragment: fragment.to_owned(),
            series: series.to_owned(),
            unit: description.unit,
            history_path,
        }))
    }

    /// Removes the readings at whose times one is stored.
    async fn remove_stored(&self, client: &GatewayClient, readings: &mut BTreeMap<i64, Value>) -> anyhow::Result<()> {
        let Some((&last_ms, _)) = readings.last_key_value() else { return Ok(()) };
        let to = format_ms(last_ms + 1);
        let mut checked_ms = -1;
        while let Some((&from_ms, _)) = readings.range(checked_ms + 1..).next() {
            let path = format!("{}&from={}&to={to}&limit={BATCH_READINGS}", self.history_path, format_ms(from_ms));
            let page: HistoryResponse = decode(&client.get_unlimited(&path).await?)?;
            for row in &page.rows {
                checked_ms = timestamps::parse(&row.time).ok().context("the history has an invalid time")?;
                readings.remove(&checked_ms);
            }
            if !page.truncated {
                break;
            }
        }
        Ok(())
    }
}

fn history_path(device: &str, fragment: &str, value: &str) -> String {
    let parameters = [("device", device), ("fragment", fragment), ("value", value)];
    let query = form_urlencoded::Serializer::new(String::new()).extend_pairs(parameters).finish();
    format!("{HISTORY_PATH}?{query}")
}

#[derive(Args, Clone, Copy, Debug)]
pub(super) struct CsvImportOptions {
    /// Only show what would be imported
    #[arg(long)]
    dry_run: bool,
    /// If the file has different readings of a value with the same time, import the first one instead of failing
    #[arg(long)]
    keep_first: bool,
}

pub(super) async fn run(client: &GatewayClient, path: &Path, options: CsvImportOptions) -> anyhow::Result<()> {
    // The import uses several routes, whose errors would name the missing roles one at a time.
    import(client, path, options).await.map_err(|error| match error.downcast_ref().and_then(client::Error::status) {
        Some(StatusCode::FORBIDDEN) => anyhow!("the user lacks a role; an import needs {REQUIRED_ROLES}"),
        _ => error,
    })
}

async fn import(client: &GatewayClient, path: &Path, options: CsvImportOptions) -> anyhow::Result<()> {
    let CsvTable { series, mut samples, warnings, ignored_columns, .. } = read_table(client, path).await?;
    if !ignored_columns.is_empty() {
        let names = ignored_columns.join(", ");
        eprint(&format!("warning: ignoring columns that are not DEVICE/VALUE: {}", shorten(&names, MAX_ECHO_CHARS)));
    }
    let mut destinations = BTreeMap::new();
    for (column, name) in series.iter().enumerate() {
        let context = || format!("nothing was imported; each column needs a value that has reported, so check {name}");
        if let Some(destination) = Destination::find(client, name).await.with_context(context)? {
            destinations.insert(column, destination);
        } else {
            eprint(&format!("warning: {name} is left out, because it is an on/off or text value"));
        }
    }
    for warning in warnings {
        eprint(&format!("warning: {warning}"));
    }
    let cell_count = samples.len();
    samples
        .retain(|sample| matches!(sample.value, DeviceValue::Number(_)) && destinations.contains_key(&sample.series));
    let left_out_count = cell_count - samples.len();
    let repeated_count = remove_repetitions(&mut samples, &series, options.keep_first)?;
    if repeated_count > 0 {
        eprint(&format!("warning: skipping readings that repeat a time in their column: {repeated_count}"));
    }
    let (first, last) = samples.first().zip(samples.last()).context("the file has no numbers to import")?;
    check_period(client, first.time_ms, last.time_ms).await?;

    let mut new_count = 0;
    for (index, batch) in samples.chunks(BATCH_READINGS).enumerate() {
        show_progress(&format!("{} of {} readings", index * BATCH_READINGS, samples.len()));
        let result = import_batch(client, &destinations, batch, options.dry_run).await;
        show_progress("");
        new_count += result.context("the import is incomplete; a second run adds only what is missing")?;
    }
    let verb = if options.dry_run { "would import" } else { "imported" };
    let present_count = samples.len() - new_count;
    print(&[
        format!("{verb} readings from {} to {}", format_ms(first.time_ms), format_ms(last.time_ms)),
        format!("{new_count} new, {present_count} already present, {left_out_count} left out as on/off or text"),
    ])
}

async fn read_table(client: &GatewayClient, path: &Path) -> anyhow::Result<CsvTable<ValueRef>> {
    let content =
        read_spreadsheet_text(path, MAX_FILE_BYTES).with_context(|| format!("cannot read {}", path.display()))?;
    let site: SiteTimeZone = decode(&client.get(SITE_SETTINGS_PATH).await?)?;
    let zone_name = site.time_zone.as_deref();
    let zone = time_zones::find(zone_name.unwrap_or("UTC")).map_err(anyhow::Error::msg)?;
    let selection = ColumnSelection {
        series_named: &|name| split_value_address(name).map(|(device, value)| ValueRef::new(device, &value)),
        expected_header: "with DEVICE/VALUE, such as time,inside/temperature",
        max_samples: MAX_READINGS,
        limit_origin: "per file",
    };
    let table =
        csv_readings::parse(&content, &selection, &zone).map_err(|reason| anyhow!("{}: {reason}", path.display()))?;
    ensure!(
        zone_name.is_some() || !table.has_local_times,
        "nothing was imported, because the file's times have no offset and the site has no time zone; set the zone \
         under Settings in the console, or as site.timeZone in the site file"
    );
    Ok(table)
}

/// Removes readings that repeat a series and time, and returns their count. Unless `keeps_first` is set, it fails if
/// they differ, because the times have then probably been misread.
fn remove_repetitions(samples: &mut Vec<Sample>, series: &[ValueRef], keeps_first: bool) -> anyhow::Result<usize> {
    // The sort is stable, so the first reading in the file stays first.
    samples.sort_by_key(|sample| (sample.time_ms, sample.series));
    let is_repetition = |left: &Sample, right: &Sample| (left.time_ms, left.series) == (right.time_ms, right.series);
    let conflict = samples.windows(2).find(|pair| is_repetition(&pair[0], &pair[1]) && pair[0].value != pair[1].value);
    if let Some([first, second]) = conflict.filter(|_| !keeps_first) {
        bail!(
            "nothing was imported, because {} is both {} and {} at {}; check that one column has the date and the time, \
             and that each column has one sensor, or add --keep-first",
            series[first.series],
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
         rows, or run `tidegate retention set DAYS`",
        format_ms(first_ms)
    );
    Ok(())
}

/// Stores one measurement for each time and device, and returns the number of new readings.
async fn import_batch(
    client: &GatewayClient,
    destinations: &BTreeMap<usize, Destination>,
    batch: &[Sample],
    is_dry_run: bool,
) -> anyhow::Result<usize> {
    let mut measurements = BTreeMap::new();
    let mut new_count = 0;
    for (column, destination) in destinations {
        let mut readings = BTreeMap::new();
        for sample in batch.iter().filter(|sample| sample.series == *column) {
            readings.insert(sample.time_ms, json!({"value": sample.value}));
        }
        destination.remove_stored(client, &mut readings).await?;
        new_count += readings.len();
        let Destination { object_id, fragment, series, unit, .. } = destination;
        for (time_ms, mut reading) in readings {
            if !unit.is_empty() {
                reading["unit"] = json!(unit);
            }
            let create = || json!({"source": {"id": object_id}, "type": "import", "time": format_ms(time_ms)});
            let measurement: &mut Value = measurements.entry((time_ms, object_id)).or_insert_with(create);
            measurement[fragment][series] = reading;
        }
    }
    if new_count > 0 && !is_dry_run {
        let body = json!({"measurements": Value::from_iter(measurements.into_values())}).to_string();
        client.download(Method::POST, "/measurement/measurements", body.into(), &mut Vec::new()).await?;
    }
    Ok(new_count)
}
