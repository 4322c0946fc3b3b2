//! `POST /tidegate/v1/import/readings`: adds past readings of one device to its history.
//!
//! A time at which a value already has a reading is skipped, so an interrupted import can be repeated. One pass over
//! the device's history in the request's period finds those times for all values. A client that sends its readings in
//! the order of time therefore has each stored reading read once.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use axum::extract::{Request, State};
use axum::response::Response;
use hyper::StatusCode;
use hyper::http::request::Parts;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Number, Value, json};
use tidegate_base::json::{InvalidInput, JsonFields};
use tidegate_base::message::Tenant;
use tidegate_base::time::timestamps::{END_MS, format_ms};
use tidegate_base::units::Conversion;
use tidegate_core::App;
use tidegate_core::device_data::ingest;
use tidegate_core::device_data::object::{NewObject, SERVER_FIELDS};
use tidegate_core::devices::address::candidates;
use tidegate_core::devices::address_rights::{Claimant, check_claim};
use tidegate_core::devices::creation::create_object;
use tidegate_core::devices::external_id::ExternalId;
use tidegate_core::devices::external_id_index::SERIAL_TYPE;
use tidegate_core::devices::listing;
use tidegate_core::devices::settings::ValueSettings;
use tidegate_core::error::ApiError;
use tidegate_core::history_query::page::EntryData;
use tidegate_core::history_query::reader::{HistoryReader, NumberNeeds, SNAPSHOT_TIME, StoredValue};
use tidegate_core::history_query::series_set::SeriesName;
use tidegate_core::measurements::measurement;
use tidegate_core::parameters::{parse_flag, reject_unknown_parameters};
use tidegate_core::processing_mode::ProcessingOptions;
use tidegate_engine::audit;
use tidegate_feature::{GatewayExtractor, GatewayRoute};
use tidegate_input::generated_device;
use tidegate_server::access::Role;
use tidegate_server::http::caller::Caller;
use tidegate_server::http::json_response::{ok, to_json};
use tidegate_server::http::openapi::{Operation, Parameter, schema};
use tidegate_server::http::problem::Problem;
use tidegate_server::http::request::{json_limits, query, read_body};
use tidegate_server::http::route_access::Access;
use tidegate_server::http::routes::HttpRoute;
use tidegate_store::Snapshot;

use crate::devices::TAG;

/// The path that takes past readings.
pub const READINGS_PATH: &str = "/tidegate/v1/import/readings";
/// The most readings in a request. It also limits the values.
pub const MAX_READINGS: usize = 5_000;
/// The most bytes in a value's name or unit. Both are repeated in each measurement.
const MAX_NAME_BYTES: usize = 256;
/// A value with such a name would replace that field of its measurement.
const MEASUREMENT_FIELDS: [&str; 3] = ["source", "type", "time"];

/// Past readings of one device.
#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ReadingImport {
    /// An external ID, or `id:` and the ID of the managed object.
    pub device: String,
    /// A value that does not exist is created.
    pub values: Vec<ImportedValue>,
}

/// The readings of one value.
#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(inline)]
pub struct ImportedValue {
    /// The name within the device.
    pub name: String,
    /// Stored with each reading.
    #[serde(default)]
    pub unit: String,
    /// Pairs of Unix milliseconds and a number.
    #[schemars(with = "Vec<Vec<f64>>")]
    pub readings: Vec<(i64, Number)>,
}

/// What an import of readings has done.
#[derive(Serialize, Deserialize, JsonSchema)]
pub struct ReadingImportResult {
    /// How many readings were new.
    pub added: usize,
}

/// The readings of a value by their time.
struct PendingValue {
    name: SeriesName,
    unit: String,
    readings: BTreeMap<i64, Number>,
}

impl PendingValue {
    /// Readers would take the numbers for others if they were stored with the unit that the device sends by mistake.
    fn avoid_ignored_unit(&mut self, settings: &ValueSettings) {
        let assumed = settings.unit_of(&self.unit);
        let conversion = Conversion::between(&self.unit, assumed);
        if !matches!(conversion, Conversion::Linear { .. }) {
            return;
        }
        for number in self.readings.values_mut() {
            if let Some(converted) = number.as_f64().and_then(|number| Number::from_f64(conversion.apply(number))) {
                *number = converted;
            }
        }
        self.unit = assumed.to_owned();
    }
}

pub(super) fn route() -> GatewayRoute {
    HttpRoute::new(READINGS_PATH).post(Access::Role(Role::MeasurementAdmin), create, describe_create)
}

fn describe_create() -> Operation {
    Operation::new(TAG, "Import past readings of a device")
        .description(
            "Stores up to 5,000 readings as measurements of the type `import`, except those at whose time the value \
             has one. Rules do not see them. Also needs `ROLE_MEASUREMENT_READ`.",
        )
        .parameter(Parameter::flag("dryRun", "Counts the new readings without storing them."))
        .parameter(Parameter::flag("skipOutputs", "Sends the readings to no output and no consumer."))
        .parameter(Parameter::flag(
            "createDevice",
            "Creates a missing device. Needs `ROLE_INVENTORY_CREATE` or `ROLE_INVENTORY_ADMIN`.",
        ))
        .body(schema::<ReadingImport>())
        .response(200, "The number of new readings.", schema::<ReadingImportResult>())
        .errors(&[404, 409, 507])
}

async fn create(State(app): GatewayExtractor, caller: Caller, request: Request) -> Result<Response, ApiError> {
    let tenant = &caller.principal.tenant;
    let (Parts { headers, uri, .. }, body) = request.into_parts();
    let query = query(&uri);
    reject_unknown_parameters(&query, &["dryRun", "skipOutputs", "createDevice"])?;
    let is_dry_run = parse_flag(&query, "dryRun")?;
    let skips_outputs = parse_flag(&query, "skipOutputs")?;
    let creates_device = parse_flag(&query, "createDevice")?;
    let body = read_body(&app, &headers, body, app.bulk_limit()).await?;
    let body = app.json_trees.admit(body).await?;
    let import: ReadingImport =
        serde_json::from_slice(&body).map_err(|error| InvalidInput::new("", error.to_string()))?;
    check(&import)?;
    if is_dry_run {
        audit::skip();
    } else {
        audit::action("import", "history", &import.device, || json!({"readings": import.reading_count()}));
    }

    let is_new = creates_device && candidates(&app, tenant, &import.device).await?.is_empty();
    let device = if is_new && !import.device.starts_with("id:") {
        caller.require(Role::InventoryAdmin).or_else(|_| caller.require(Role::InventoryCreate))?;
        let serial = ExternalId::new(SERIAL_TYPE, &import.device)?;
        check_claim(&app, &caller.principal, &serial, Claimant::Other).await?;
        let new = generated_device(&serial, &caller, &app.config)?;
        if is_dry_run {
            return Ok(ok(&ReadingImportResult { added: import.reading_count() }));
        }
        create_object(&app, &caller, ProcessingOptions::skipping_full_topics(), new, |_| Vec::new()).await?.0.id
    } else {
        // The count of new readings reveals which times have one.
        listing::resolve(&app, &caller, Role::MeasurementRead, &import.device).await?
    };

    let mut values = find_values(&app, tenant, device, import.values).await?;
    remove_stored(&app, device, &mut values).await?;
    let added = values.iter().map(|value| value.readings.len()).sum();
    if added > 0 && !is_dry_run {
        let measurements = to_measurements(&app, device, values)?;
        ingest::import(&app, &caller, measurements, !skips_outputs).await?;
    }
    Ok(ok(&ReadingImportResult { added }))
}

impl ReadingImport {
    fn reading_count(&self) -> usize {
        self.values.iter().map(|value| value.readings.len()).sum()
    }
}

fn check(import: &ReadingImport) -> Result<(), InvalidInput> {
    let invalid = |reason: String| Err(InvalidInput::new("values", reason));
    if import.reading_count().max(import.values.len()) > MAX_READINGS {
        return invalid(format!("a request can have {MAX_READINGS} readings; send the rest in another"));
    }
    let mut names = BTreeSet::new();
    for ImportedValue { name, unit, readings } in &import.values {
        check_value_name(name).map_err(|reason| InvalidInput::new("values", reason))?;
        let times_ms = BTreeSet::from_iter(readings.iter().map(|(time_ms, _)| *time_ms));
        if unit.len() > MAX_NAME_BYTES {
            return invalid(format!("the unit of {name} has more than {MAX_NAME_BYTES} bytes"));
        }
        if !names.insert(new_series_name(name)) || times_ms.len() < readings.len() {
            return invalid(format!("{name} occurs twice, or has two readings with one time"));
        }
        if !times_ms.iter().all(|time_ms| (0..END_MS).contains(time_ms)) {
            return invalid(format!("the times of {name} must be Unix milliseconds in the years 1970 to 2261"));
        }
    }
    Ok(())
}

/// Checks that a value can have this name.
pub fn check_value_name(name: &str) -> Result<(), String> {
    if name.is_empty() || name.len() > MAX_NAME_BYTES {
        return Err(format!("a value's name must have 1 to {MAX_NAME_BYTES} bytes"));
    }
    let SeriesName { fragment, .. } = new_series_name(name);
    if MEASUREMENT_FIELDS.contains(&fragment.as_str()) || SERVER_FIELDS.contains(&fragment.as_str()) {
        return Err(format!("'{fragment}' is a field of every measurement; choose another name for the value"));
    }
    Ok(())
}

/// Stores `ENERGY.Total` as decoders do, so that the device's own readings will continue the value.
fn new_series_name(name: &str) -> SeriesName {
    let halves = name.split_once('.').filter(|(fragment, series)| !fragment.is_empty() && !series.is_empty());
    let (fragment, series) = halves.unwrap_or((name, name));
    SeriesName { fragment: fragment.to_owned(), series: series.to_owned() }
}

async fn find_values(
    app: &App,
    tenant: &Tenant,
    device: u64,
    values: Vec<ImportedValue>,
) -> Result<Vec<PendingValue>, ApiError> {
    let names = Vec::from_iter(values.iter().map(|value| value.name.clone()));
    let find_all =
        move |snapshot: &Snapshot| names.iter().map(|name| SeriesName::find(snapshot, device, name)).collect();
    let all_stored: Vec<Vec<SeriesName>> = app.long_reads.read_step(find_all).await?;
    let mut pending = Vec::new();
    for (ImportedValue { name, unit, readings }, mut stored) in values.into_iter().zip(all_stored) {
        if stored.len() > 1 {
            let message = format!("{name} is the name of several values of the device, so it cannot be imported.");
            return Err(ApiError::new(StatusCode::CONFLICT, "value/Ambiguous", message));
        }
        let settings = app.device_settings.of_value(tenant, device, &name);
        let name = stored.pop().unwrap_or_else(|| new_series_name(&name));
        let mut value = PendingValue { name, unit, readings: readings.into_iter().collect() };
        value.avoid_ignored_unit(&settings);
        pending.push(value);
    }
    Ok(pending)
}

/// Removes the readings at whose times one is stored.
async fn remove_stored(app: &App, device: u64, values: &mut [PendingValue]) -> Result<(), ApiError> {
    let times_ms = || values.iter().flat_map(|value| value.readings.keys().copied());
    let Some((first_ms, last_ms)) = times_ms().min().zip(times_ms().max()) else { return Ok(()) };
    let needs = NumberNeeds { readings: true, ..NumberNeeds::default() };
    let stored =
        values.iter().map(|value| StoredValue::Number { device, name: value.name.clone(), needs: needs.clone() });
    let mut reader = HistoryReader::new(stored.collect(), &(first_ms..last_ms + 1), None);
    let mut has_more = true;
    while has_more {
        let read = move |snapshot: &Snapshot| {
            let deadline = Instant::now() + SNAPSHOT_TIME;
            let mut entries = Vec::new();
            while entries.len() < MAX_READINGS && reader.fill(snapshot, deadline)? {
                let Some((entry, _)) = reader.pop() else { return Ok((reader, entries, false)) };
                entries.push(entry);
            }
            Ok((reader, entries, true))
        };
        let entries;
        (reader, entries, has_more) = app.long_reads.read_step(read).await?;
        for entry in entries {
            if let EntryData::Damaged { first_ms, last_ms } = entry.data {
                let [from, to] = [first_ms, last_ms].map(format_ms);
                let message = format!("The history from {from} to {to} is damaged; run `tidegate recover` first.");
                return Err(Problem::internal(message).into());
            }
            values[entry.value].readings.remove(&entry.position.time_ms);
        }
    }
    Ok(())
}

/// Returns one measurement for each time, oldest first.
fn to_measurements(app: &App, device: u64, values: Vec<PendingValue>) -> Result<Vec<NewObject>, InvalidInput> {
    let mut bodies: BTreeMap<i64, Value> = BTreeMap::new();
    for PendingValue { name, unit, readings } in values {
        for (time_ms, number) in readings {
            let mut reading = json!({"value": number});
            if !unit.is_empty() {
                reading["unit"] = json!(unit);
            }
            let create = || json!({"source": {"id": device}, "type": "import", "time": format_ms(time_ms)});
            bodies.entry(time_ms).or_insert_with(create)[&name.fragment][&name.series] = reading;
        }
    }
    let limits = json_limits(&app.config);
    bodies.values().map(|body| measurement::parse(&JsonFields::parse(&to_json(body), &limits)?)).collect()
}
