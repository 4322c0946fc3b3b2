//! Reads the current numbers of devices: the saved ones, the unsaved ones, and if need be those in the history.

use std::collections::BTreeMap;

use futures_util::TryStreamExt as _;
use serde_json::Number;
use tidegate_base::process::fault_points;
use tidegate_base::process::supervisor::supervised;
use tidegate_base::reading::{MAX_AHEAD_MS, Quality};
use tidegate_engine::writer::Change;
use tidegate_store::current_numbers::NumberSource;
use tidegate_store::{Statement, Value, WriteEffect};

use super::search::{FoundNumber, HistorySearch, SeriesKey};
use super::value::{CurrentValue, ValueData};
use crate::App;
use crate::device_data::table_mapping::id_list;
use crate::error::ApiError;
use crate::paging::check_value_bytes;

/// A device shows its first numbers by fragment and series.
const MAX_VALUES_PER_DEVICE: usize = 1000;
/// Estimated memory of a value, without its text.
const VALUE_BYTES: usize = 160;

/// Which numbers of a device to read.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum NumberScope<'a> {
    All,
    /// The numbers with these names, except those that need a search of the history. The result may include other,
    /// outdated numbers, which the caller must filter out.
    Named(&'a [&'a str]),
}

impl NumberScope<'_> {
    /// Whether a measurement is worth parsing. JSON without escapes contains the last part of each name as it is.
    fn may_include(self, body: &[u8]) -> bool {
        let Self::Named(names) = self else { return true };
        let mut last_parts = names.iter().filter_map(|name| name.rsplit('.').next());
        body.contains(&b'\\') || last_parts.any(|part| memchr::memmem::find(body, part.as_bytes()).is_some())
    }
}

struct NumberEntry {
    number: Number,
    unit: String,
    time_ms: i64,
    /// The time that its source has given it.
    dated_ms: i64,
    measurement: u64,
    /// The column `since`.
    since: u64,
    is_doubtful: bool,
    /// The column `doubts`, if this is a saved number.
    saved_doubts: Option<i64>,
}

type DeviceNumbers = BTreeMap<SeriesKey, NumberEntry>;

/// Returns the numbers of those devices that have some.
pub(super) async fn read(
    app: &App,
    devices: &[u64],
    scope: NumberScope<'_>,
) -> Result<BTreeMap<u64, Vec<CurrentValue>>, ApiError> {
    let mut by_device = read_known(app, devices, scope).await?;
    if scope == NumberScope::All
        && let Some(results) = search_doubtful(app, &mut by_device).await?
    {
        // No reader waits for the disk. After an error, the next one searches again.
        let writer = app.writer.clone();
        let results = Change { defer_until: Some(writer.deferred_commit_at()), ..results };
        tokio::spawn(supervised("searched values", async move {
            let _ = writer.commit(results).await;
        }));
    }
    let to_value = |((fragment, series), entry): (SeriesKey, NumberEntry)| CurrentValue {
        fragment,
        series,
        data: ValueData::Number(entry.number),
        unit: entry.unit,
        time_ms: entry.time_ms,
        clock_error_ms: entry.dated_ms - entry.time_ms,
        is_retained: false,
        quality: Quality::Good,
    };
    let to_values = |(device, numbers): (u64, DeviceNumbers)| {
        let certain = numbers.into_iter().filter(|(_, entry)| !entry.is_doubtful);
        (device, certain.take(MAX_VALUES_PER_DEVICE).map(to_value).collect::<Vec<_>>())
    };
    let by_device: BTreeMap<_, _> = by_device.into_iter().map(to_values).collect();
    let values = by_device.values().flatten();
    check_value_bytes(values.map(|value| value_bytes(&value.fragment, &value.series, &value.unit)).sum())?;
    Ok(by_device)
}

async fn read_known(
    app: &App,
    devices: &[u64],
    scope: NumberScope<'_>,
) -> Result<BTreeMap<u64, DeviceNumbers>, ApiError> {
    let unsaved = app.current_values.unsaved.of_devices(devices);
    let mut by_device = read_saved(app, devices, scope).await?;
    for source in unsaved.iter().filter(|source| scope.may_include(&source.body)) {
        apply(source, by_device.entry(source.device).or_default());
    }
    Ok(by_device)
}

fn value_bytes(fragment: &str, series: &str, unit: &str) -> usize {
    VALUE_BYTES + fragment.len() + series.len() + unit.len()
}

async fn read_saved(
    app: &App,
    devices: &[u64],
    scope: NumberScope<'_>,
) -> Result<BTreeMap<u64, DeviceNumbers>, ApiError> {
    let sql = "SELECT device, fragment, name, json, unit, time, dated, measurement, since, doubts FROM current_number
               WHERE device IN (SELECT value FROM json_each(?1))
                 AND (?2 IS NULL OR iif(fragment = name, name, fragment || '.' || name) IN (SELECT value FROM json_each(?2)))";
    let names = match scope {
        NumberScope::All => None,
        NumberScope::Named(names) => Some(serde_json::json!(names).to_string()),
    };
    type SavedRow = (u64, String, String, String, String, i64, i64, i64, i64, i64);
    let mut rows = sqlx::query_as::<_, SavedRow>(sql).bind(id_list(devices)).bind(names).fetch(&app.store);
    let mut by_device = BTreeMap::<u64, DeviceNumbers>::new();
    let mut bytes = 0;
    while let Some(row) = rows.try_next().await? {
        let (device, fragment, series, json, unit, time_ms, dated_ms, measurement, since, doubts) = row;
        // The next reading replaces a damaged row.
        let Ok(number) = json.parse() else { continue };
        let numbers = by_device.entry(device).or_default();
        if numbers.len() < MAX_VALUES_PER_DEVICE {
            bytes += value_bytes(&fragment, &series, &unit);
            check_value_bytes(bytes)?;
        }
        let [measurement, since] = [measurement, since].map(i64::cast_unsigned);
        let entry = NumberEntry {
            number,
            unit,
            time_ms,
            dated_ms,
            measurement,
            since,
            is_doubtful: doubts > 0,
            saved_doubts: Some(doubts),
        };
        numbers.insert((fragment, series), entry);
    }
    Ok(by_device)
}

fn apply(source: &NumberSource, numbers: &mut DeviceNumbers) {
    source.for_each_number(|value, number, unit| {
        let key = (value.name.fragment.to_owned(), value.name.series.to_owned());
        if numbers.get(&key).is_none_or(|known| source.supersedes(known.time_ms, known.measurement, known.since)) {
            let NumberSource { time_ms, position, is_doubtful, .. } = *source;
            let entry = NumberEntry {
                number,
                unit,
                time_ms,
                dated_ms: position.time_ms,
                measurement: position.id,
                since: position.id,
                is_doubtful,
                saved_doubts: None,
            };
            numbers.insert(key, entry);
        }
    });
}

/// Replaces the doubtful numbers with the newest ones in the history. Returns the change that saves them, if there is one.
async fn search_doubtful(app: &App, by_device: &mut BTreeMap<u64, DeviceNumbers>) -> Result<Option<Change>, ApiError> {
    let has_doubts = |numbers: &DeviceNumbers| numbers.values().any(|entry| entry.is_doubtful);
    let devices: Vec<u64> = by_device.iter().filter(|(_, numbers)| has_doubts(numbers)).map(|(id, _)| *id).collect();
    if devices.is_empty() {
        return Ok(None);
    }
    // With a clock that may be behind, the whole history could look like a forecast.
    let until_ms = if app.clock.is_trusted() { app.clock.now_ms() + MAX_AHEAD_MS } else { i64::MAX };
    let mut search = HistorySearch::new(devices);
    let mut statements = Vec::new();
    for (&device, numbers) in by_device.iter_mut().filter(|(_, numbers)| has_doubts(numbers)) {
        let doubtful: Vec<_> = numbers.extract_if(.., |_, entry| entry.is_doubtful).collect();
        let all_found;
        let ahead_ms = app.current_values.clocks.ahead_ms(device).max(0);
        let series = doubtful.iter().map(|(key, _)| key.clone());
        (search, all_found) = search.run(&app.long_reads, device, until_ms.saturating_add(ahead_ms), series).await?;
        for ((key, entry), found) in doubtful.into_iter().zip(all_found) {
            let dated_ms = found.as_ref().map_or(0, |found| found.position.time_ms);
            let time_ms = if dated_ms > until_ms { dated_ms - ahead_ms } else { dated_ms };
            let result = found.as_ref().map(|found| (found, time_ms));
            statements.extend(entry.saved_doubts.map(|doubts| result_statement(device, &key, doubts, result)));
            if let Some(FoundNumber { position, number, unit }) = found {
                numbers.insert(
                    key,
                    NumberEntry {
                        number,
                        unit,
                        time_ms,
                        dated_ms,
                        measurement: position.id,
                        is_doubtful: false,
                        ..entry
                    },
                );
            }
        }
    }
    let can_save = !statements.is_empty() && !app.writer.is_rejecting();
    Ok(can_save.then(|| Change { effect: WriteEffect::Bookkeeping, statements, ..Change::default() }))
}

/// `found` comes with its time by the gateway's clock. The statement has no effect if the device's history has changed
/// during the search.
fn result_statement(
    device: u64,
    (fragment, series): &SeriesKey,
    doubts: i64,
    found: Option<(&FoundNumber, i64)>,
) -> Statement {
    let mut values = vec![
        Value::Int(device.cast_signed()),
        Value::Text(fragment.clone()),
        Value::Text(series.clone()),
        Value::Int(doubts),
    ];
    let Some((FoundNumber { position, number, unit }, time_ms)) = found else {
        let sql = "DELETE FROM current_number WHERE (device, fragment, name, doubts) = (?, ?, ?, ?)";
        return Statement { sql, values };
    };
    values.extend([Value::Text(number.to_string()), Value::Text(unit.clone())]);
    values.extend([position.time_ms, position.id.cast_signed(), time_ms].map(Value::Int));
    let sql = "UPDATE current_number SET json = ?5, unit = ?6, time = ?9, dated = ?7, measurement = ?8, doubts = 0,
                 since = max(?8, ifnull((SELECT max(id) FROM measurement), 0))
               WHERE (device, fragment, name, doubts) = (?1, ?2, ?3, ?4)";
    Statement { sql, values }
}

/// Searches and saves all doubtful numbers. Call this before history expires, so that they outlast it even if nobody
/// has read them.
///
/// # Errors
/// Fails if the database cannot be read or written.
pub async fn resolve_doubts(app: &App) -> Result<(), ApiError> {
    const DEVICES_PER_READ: i64 = 16;
    let sql = "SELECT DISTINCT device FROM current_number INDEXED BY current_number_doubtful
               WHERE doubts > 0 AND device > ? ORDER BY device LIMIT ?";
    let mut after = 0;
    while !app.writer.is_rejecting() {
        let devices: Vec<u64> =
            sqlx::query_scalar(sql).bind(after).bind(DEVICES_PER_READ).fetch_all(&app.store).await?;
        let Some(last) = devices.last() else { break };
        after = last.cast_signed();
        fault_points::async_point("value-search").await;
        if let Some(results) = search_doubtful(app, &mut read_known(app, &devices, NumberScope::All).await?).await? {
            app.writer.commit(results).await?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_measurement_is_skipped_only_if_it_cannot_have_the_name() {
        let scope = NumberScope::Named(&["online", "valve.level"]);
        assert!(scope.may_include(br#""valve":{"level":{"value":1}}"#));
        assert!(scope.may_include(br#""valve":{"\u006cevel":{"value":1}}"#));
        assert!(!scope.may_include(br#""valve":{"flow":{"value":1}}"#));
    }
}
