//! Finds the requested values, with their kinds, units and columns.

use std::collections::{BTreeMap, BTreeSet};

use hyper::StatusCode;
use tidegate_base::message::Tenant;
use tidegate_base::reading::ValueName;
use tidegate_base::text::{join_with_or, suggestion};
use tidegate_core::App;
use tidegate_core::current_values::value_names;
use tidegate_core::devices::address::value_address;
use tidegate_core::devices::descriptions::ValueDescription;
use tidegate_core::devices::{descriptions, hardware_changes, listing};
use tidegate_core::discrete::history_sql;
use tidegate_core::error::ApiError;
use tidegate_core::history_query::aggregate::Aggregate;
use tidegate_core::history_query::aggregate::Aggregate::{Average, Count, First, Increase, Last, Max, Mean, Min};
use tidegate_core::history_query::average::Holding;
use tidegate_core::history_query::latest::LatestSearch;
use tidegate_core::history_query::reader::{HistoryReader, NumberNeeds, StoredValue};
use tidegate_core::history_query::series_set::{SeriesName, SeriesSet};
use tidegate_server::access::Role;
use tidegate_server::http::caller::Caller;
use tidegate_store::{Snapshot, StoreError};

use super::parameters::{HistoryRequest, RequestedValue};
use super::response::ValueKind;
use super::snapshots::read_to_end;

/// A state or an average fills every step, so the stored data does not limit the size of the response.
const MAX_FILLED_STEPS: i64 = 2_000_000;

pub(super) struct ResolvedValue {
    /// `DEVICE/VALUE`, with the device as the client has addressed it.
    pub(super) address: String,
    pub(super) stored: StoredValue,
    pub(super) kind: ValueKind,
    pub(super) unit: String,
    /// Empty unless the request may need the average of this value.
    pub(super) description: ValueDescription,
    /// The name and the aggregate of each column.
    pub(super) columns: Vec<(String, Option<Aggregate>)>,
}

/// What a device has stored under one name.
struct Candidates {
    device: u64,
    name: String,
    series: Vec<SeriesName>,
    /// The kind, and the time of the first change.
    discrete: Option<(ValueKind, i64)>,
}

/// Checks access to the devices. The results have the order of the request.
pub(super) async fn resolve(
    app: &App,
    caller: &Caller,
    request: &HistoryRequest,
    now_ms: i64,
) -> Result<Vec<ResolvedValue>, ApiError> {
    let all_candidates = find_candidates(app, caller, &request.values).await?;
    let tenant = &caller.principal.tenant;
    let averaged = request.values.iter().zip(&all_candidates).filter(|(value, _)| may_need_average(request, value));
    let averaged: Vec<u64> = averaged.map(|(_, candidates)| candidates.device).collect();
    let described =
        if averaged.is_empty() { BTreeMap::new() } else { descriptions::load(app, tenant, &averaged).await? };
    let mut values = Vec::new();
    let mut column_names = BTreeSet::new();
    for (requested, candidates) in request.values.iter().zip(all_candidates) {
        let address = value_address(&requested.device, &candidates.name);
        let description = described.get(&candidates.device).and_then(|device| device.values.get(&candidates.name));
        let description = description.cloned().unwrap_or_default();
        let max_age_ms = description.max_age_seconds.map(|seconds| i64::from(seconds) * 1000);
        let mut holding = None;
        if may_need_average(request, requested) {
            let learns_interval = max_age_ms.is_none()
                && !app.settable_names(tenant, candidates.device).await?.contains(&candidates.name);
            holding = Some(Holding { max_age_ms, learns_interval, now_ms });
        }
        let settings = app.device_settings.of_value(tenant, candidates.device, &candidates.name);
        let (mut stored, kind) = choose(app, request, requested, &address, candidates, holding).await?;
        if requested.aggregates.contains(&Increase) {
            add_increase(app, tenant, &mut stored).await?;
        }
        let mut unit = String::new();
        if let StoredValue::Number { needs, .. } = &mut stored {
            unit.push_str(settings.shown_unit(""));
            *needs.settings = settings;
        }
        let columns = match request.steps {
            Some(_) => aggregate_columns(&address, kind, &requested.aggregates)?,
            None => vec![(address.clone(), None)],
        };
        for (name, _) in &columns {
            if !column_names.insert(name.clone()) {
                return Err(ApiError::unprocessable(format!(
                    "value: {address} is given twice; name it once, with all its aggregates"
                )));
            }
        }
        values.push(ResolvedValue { address, stored, kind, unit, description, columns });
    }
    add_units(app, &mut values, request.period().end).await?;
    Ok(values)
}

/// Makes the query read the increase of a number. Other values have none.
pub(super) async fn add_increase(app: &App, tenant: &Tenant, value: &mut StoredValue) -> Result<(), ApiError> {
    if let StoredValue::Number { device, needs, .. } = value {
        needs.increase = true;
        needs.hardware_changes = hardware_changes::load(app, tenant, *device).await?;
    }
    Ok(())
}

/// The default aggregates depend on the value's kind, and those of a number include the average.
fn may_need_average(request: &HistoryRequest, value: &RequestedValue) -> bool {
    value.aggregates.contains(&Average) || (request.steps.is_some() && value.aggregates.is_empty())
}

async fn find_candidates(app: &App, caller: &Caller, values: &[RequestedValue]) -> Result<Vec<Candidates>, ApiError> {
    let mut names = Vec::new();
    for value in values {
        let device = listing::resolve(app, caller, Role::MeasurementRead, &value.device).await.map_err(|error| {
            let message = format!("{}: {error}", value.device);
            error.with_message(message)
        })?;
        let name = ValueName { fragment: value.fragment.as_ref().unwrap_or(&value.name), series: &value.name };
        names.push((device, name.to_string()));
    }
    let load_all = |snapshot: &Snapshot| names.into_iter().map(|(device, name)| load(snapshot, device, name)).collect();
    Ok(app.long_reads.read_step(load_all).await?)
}

fn load(snapshot: &Snapshot, device: u64, name: String) -> Result<Candidates, StoreError> {
    let mut statement = snapshot.prepare_cached(history_sql::KIND_AND_START)?;
    let (is_text, first_ms): (Option<bool>, Option<i64>) =
        statement.query_row((device.cast_signed(), &name), |row| Ok((row.get(0)?, row.get(1)?)))?;
    let kind = is_text.map(|is_text| if is_text { ValueKind::Text } else { ValueKind::OnOff });
    Ok(Candidates { device, series: SeriesName::find(snapshot, device, &name)?, name, discrete: kind.zip(first_ms) })
}

/// Numbers take precedence, so that a sensor which reports `unavailable` keeps its chart.
async fn choose(
    app: &App,
    request: &HistoryRequest,
    requested: &RequestedValue,
    address: &str,
    Candidates { device, name, mut series, discrete }: Candidates,
    holding: Option<Holding>,
) -> Result<(StoredValue, ValueKind), ApiError> {
    if let Some(fragment) = &requested.fragment {
        series.retain(|series| series.fragment == *fragment);
    }
    if let Some((kind, first_ms)) = discrete
        && (series.is_empty()
            || value_names::announced_on_off(&app.store, &[device]).await?.contains(&(device, name.clone())))
    {
        check_filled_steps(request, address, first_ms, app.clock.now_ms())?;
        let holding = holding.filter(|_| requested.aggregates.contains(&Average));
        // Only the changes of a state are stored, so its age is unknown.
        let holding = holding.map(|holding| Holding { max_age_ms: None, ..holding });
        return Ok((StoredValue::Discrete { device, name, is_text: kind == ValueKind::Text, holding }, kind));
    }
    if let [SeriesName { fragment, series }, _, ..] = &series[..] {
        let message = format!(
            "{address} is the name of several values. Choose one by its fragment, as in value={}/{series}&fragment={fragment}.",
            requested.device
        );
        return Err(ApiError::new(StatusCode::CONFLICT, "value/Ambiguous", message));
    }
    if series.is_empty() {
        let known = value_names::of_device(&app.store, device).await?;
        // A value that is only known from a retained message exists, and has an empty history.
        if requested.fragment.is_some() || known.iter().all(|(other, _)| *other != name) {
            let mut hint = suggestion(&name, known.iter().map(|(other, _)| other.as_str()));
            if hint.is_empty() {
                hint.push_str("; `tidegate device list --values` shows the names.");
            }
            return Err(ApiError::not_found("value", format!("{address}: The device has no such value{hint}")));
        }
    }
    let name = series.pop().unwrap_or(SeriesName { fragment: name.clone(), series: name });
    let needs = NumberNeeds {
        readings: requested.aggregates != [Increase],
        previous: holding.is_some(),
        holding,
        // The default also has the minimum and the maximum, which a step without readings lacks.
        skips_empty_steps: requested.aggregates.is_empty(),
        unit: Some(String::new()),
        ..NumberNeeds::default()
    };
    if let Some(Holding { now_ms, .. }) = holding
        && !needs.skips_empty_steps
        && check_filled_steps(request, address, 0, now_ms).is_err()
        && let Some(first_ms) = find_first_reading(app, device, name.clone(), request.period().end).await?
    {
        check_filled_steps(request, address, first_ms, now_ms)?;
    }
    Ok((StoredValue::Number { device, name, needs }, ValueKind::Number))
}

async fn find_first_reading(app: &App, device: u64, name: SeriesName, end_ms: i64) -> Result<Option<i64>, ApiError> {
    let value = StoredValue::Number { device, name, needs: NumberNeeds { readings: true, ..NumberNeeds::default() } };
    let reader = HistoryReader::new(vec![value], &(0..end_ms), None);
    let mut reader = read_to_end(app, reader, HistoryReader::fill).await?;
    Ok(reader.pop().map(|(entry, _)| entry.position.time_ms))
}

fn check_filled_steps(request: &HistoryRequest, address: &str, first_ms: i64, now_ms: i64) -> Result<(), ApiError> {
    let period = request.period();
    let duration_ms = period.end.min(now_ms) - period.start.max(first_ms);
    if request.steps.as_ref().is_some_and(|steps| duration_ms / steps.typical_ms() > MAX_FILLED_STEPS) {
        return Err(ApiError::unprocessable(format!(
            "step: {address} would fill more than {MAX_FILLED_STEPS} steps; use a longer step or a shorter period"
        )));
    }
    Ok(())
}

pub(super) fn check_aggregates(address: &str, kind: ValueKind, chosen: &[Aggregate]) -> Result<(), ApiError> {
    let supported: &[Aggregate] = match kind {
        ValueKind::Number => &Aggregate::ALL,
        ValueKind::OnOff => &[Mean, Min, Max, Count, First, Last, Average],
        ValueKind::Text => &[Count, First, Last, Average],
    };
    if let Some(other) = chosen.iter().find(|aggregate| !supported.contains(aggregate)) {
        return Err(ApiError::unprocessable(format!(
            "aggregate: {address} is not a number, and has no {}; use {}",
            other.name(),
            join_with_or(supported.iter().map(|aggregate| aggregate.name()))
        )));
    }
    Ok(())
}

fn aggregate_columns(
    address: &str,
    kind: ValueKind,
    chosen: &[Aggregate],
) -> Result<Vec<(String, Option<Aggregate>)>, ApiError> {
    check_aggregates(address, kind, chosen)?;
    let default: &[Aggregate] = match kind {
        ValueKind::Number => &[Average, Min, Max],
        ValueKind::OnOff => &[Mean],
        ValueKind::Text => &[Last],
    };
    Ok(match if chosen.is_empty() { default } else { chosen } {
        [only] => vec![(address.to_owned(), Some(*only))],
        several => {
            several.iter().map(|aggregate| (format!("{address}:{}", aggregate.name()), Some(*aggregate))).collect()
        }
    })
}

/// Gives each number the unit in which its last reading before `end_ms` is shown.
async fn add_units(app: &App, values: &mut [ResolvedValue], end_ms: i64) -> Result<(), ApiError> {
    let mut all_series: BTreeMap<u64, SeriesSet> = BTreeMap::new();
    for (index, value) in values.iter().enumerate() {
        if let StoredValue::Number { device, name, .. } = &value.stored {
            all_series.entry(*device).or_default().insert(name.clone(), index);
        }
    }
    for (device, series) in all_series {
        let search = read_to_end(app, LatestSearch::new(device, series, end_ms), LatestSearch::advance).await?;
        for (index, reading) in search.found.by_value {
            let ResolvedValue { stored, unit, .. } = &mut values[index];
            if let StoredValue::Number { needs, .. } = stored {
                needs.settings.shown_unit(&reading.unit).clone_into(unit);
                needs.unit = Some(unit.clone());
            }
        }
    }
    Ok(())
}
