//! Stores the points of one request, in batches of a limited size.

use std::collections::BTreeMap;
use std::mem;
use std::time::Duration;

use futures_util::future::BoxFuture;
use tidegate_base::message::Tenant;
use tidegate_base::time::timestamps::format_ms;
use tidegate_core::devices::address::split_value_address;
use tidegate_core::devices::listing;
use tidegate_core::error::ApiError;
use tidegate_core::history::sealing::backfill::{PastMeasurement, Reconcile, backfill};
use tidegate_influxql::DatabaseChange;
use tidegate_server::access::Role;
use tidegate_server::http::caller::Caller;
use tidegate_server::http::problem::Problem;
use tidegate_store::chunk::MAX_ROW_BYTES;

use super::document::{FieldTypes, ImportedSeries, PointImport, PointImportResult, RefusedValues};
use super::merging::{reconcile_copies, reconcile_points};
use super::points::{self, ImportedPoint, to_measurement};
use crate::catalog::{CatalogLimits, check_name};
use crate::error::excerpt;
use crate::line_protocol::{Field, Line};
use crate::point::{self, POINT_TYPE};
use crate::settings::InfluxConfig;
use crate::state::InfluxApp;
use crate::write::Mapping;

/// The bodies that are in memory at once. They are many times larger than the request.
const MAX_BATCH_BYTES: usize = 6 << 20;
const MAX_WAIT: Duration = Duration::from_secs(30);
const MAX_VALUE_NAME_BYTES: usize = 256;

/// The types of the fields that a database has.
pub async fn stored_types(app: &InfluxApp, tenant: &Tenant, database: &str) -> Result<FieldTypes, ApiError> {
    let catalog = app.catalogs.get(tenant).await?;
    let mut types = FieldTypes::new();
    for (measurement, schema) in catalog.databases.get(database).into_iter().flatten() {
        let fields = schema.fields.iter().map(|(name, field_type)| (name.clone(), (*field_type).into()));
        types.insert(measurement.to_string(), fields.collect());
    }
    Ok(types)
}

/// How many series a tenant can have.
pub fn max_series(app: &InfluxApp, tenant: &Tenant) -> usize {
    CatalogLimits::of_tenant(app.core.config.section::<InfluxConfig>(), tenant).series
}

/// Stores a [`PointImport`]. After an error, a part of it may be stored. The future must run to completion.
pub fn import_points<'a>(
    app: &'a InfluxApp,
    caller: &'a Caller,
    body: &'a [u8],
) -> BoxFuture<'a, Result<PointImportResult, ApiError>> {
    Box::pin(async move {
        let lock = tokio::time::timeout(MAX_WAIT, app.import_lock.lock()).await;
        let _lock = lock.map_err(|_| Problem::unavailable("other imports are running; try again later"))?;
        let import: PointImport =
            serde_json::from_slice(body).map_err(|error| ApiError::unprocessable(excerpt(&error.to_string())))?;
        points::check(&import).map_err(ApiError::unprocessable)?;
        // The count of new values reveals which times have one.
        caller.require(Role::MeasurementRead)?;
        let mut mappings = Vec::new();
        for series in &import.series {
            mappings.push(load_mappings(app, caller, series).await?);
        }
        app.catalogs.change_database(caller, &DatabaseChange::create(import.database.clone())).await?;

        let result = PointImportResult::default();
        let mut importer = Importer { app, caller, import: &import, batch: BTreeMap::new(), batch_bytes: 0, result };
        for (index, mappings) in mappings.iter().enumerate() {
            importer.add_series(index, mappings).await?;
        }
        importer.store_batch().await?;
        Ok(importer.result)
    })
}

/// By the index of their field.
type FieldMappings = BTreeMap<usize, Mapping>;

async fn load_mappings(app: &InfluxApp, caller: &Caller, series: &ImportedSeries) -> Result<FieldMappings, ApiError> {
    let mut mappings = FieldMappings::new();
    for (index, field) in series.fields.iter().enumerate() {
        let Some(address) = &field.copy_to else { continue };
        // The setting `fromInflux` needs the same role.
        caller.require(Role::InventoryAdmin)?;
        let (device, name) = split_value_address(address)
            .filter(|(_, name)| (1..=MAX_VALUE_NAME_BYTES).contains(&name.len()))
            .ok_or_else(|| ApiError::unprocessable("copyTo must be DEVICE/VALUE"))?;
        let device = listing::resolve(&app.core, caller, Role::MeasurementAdmin, device).await?;
        mappings.insert(index, Mapping::load_all(&app.core, device, &[&name]).await?.remove(0));
    }
    Ok(mappings)
}

/// What a batch has of one series.
struct SeriesBatch {
    points: Vec<PastMeasurement>,
    /// Whether each field has a value. The others must not enter the catalog.
    is_used: Vec<bool>,
    /// By the index of their field.
    copies: BTreeMap<usize, Vec<PastMeasurement>>,
}

struct Importer<'a> {
    app: &'a InfluxApp,
    caller: &'a Caller,
    import: &'a PointImport,
    /// By the index of the series.
    batch: BTreeMap<usize, SeriesBatch>,
    batch_bytes: usize,
    result: PointImportResult,
}

impl Importer<'_> {
    async fn add_series(&mut self, index: usize, mappings: &FieldMappings) -> Result<(), ApiError> {
        let series = &self.import.series[index];
        let fragment = point::fragment_name(&series.measurement);
        let expired_ms = self.app.core.retention.get().expired_ranges(&self.app.core.clock);
        // The catalog would refuse the whole series for one such field.
        let name_errors = Vec::from_iter(series.fields.iter().map(|field| check_name("field key", &field.name).err()));
        for point in points::parse(series).map_err(ApiError::unprocessable)? {
            let mut point = point.map_err(ApiError::unprocessable)?;
            for position in (0..point.indexes.len()).rev() {
                if let Some(reason) = &name_errors[point.indexes[position]] {
                    self.refuse(index, 1, &|| reason.clone());
                    point.indexes.remove(position);
                    point.fields.remove(position);
                }
            }
            if point.fields.is_empty() {
                continue;
            }
            let measurement = to_measurement(point.time_ns, &fragment, &point.fields, "");
            let time = || format_ms(measurement.time_ms);
            if let Err(reason) = point::check_time(measurement.time_ms, &expired_ms) {
                self.refuse(index, point.fields.len(), &|| reason.clone());
            } else if measurement.body.len() > MAX_ROW_BYTES {
                let reason = || format!("the fields at {} take over {} KiB as JSON", time(), MAX_ROW_BYTES >> 10);
                self.refuse(index, point.fields.len(), &reason);
            } else {
                self.add_point(index, point, measurement, mappings);
            }
            if self.batch_bytes >= MAX_BATCH_BYTES {
                self.store_batch().await?;
            }
            // Other clients' tasks share this thread.
            tokio::task::coop::consume_budget().await;
        }
        Ok(())
    }

    fn add_point(&mut self, index: usize, point: ImportedPoint<'_>, new: PastMeasurement, mappings: &FieldMappings) {
        let batch = self.batch.entry(index).or_insert_with(|| SeriesBatch {
            points: Vec::new(),
            is_used: vec![false; self.import.series[index].fields.len()],
            copies: BTreeMap::new(),
        });
        self.batch_bytes += new.body.len();
        batch.points.push(new);
        for (field_index, field) in point.indexes.into_iter().zip(point.fields) {
            batch.is_used[field_index] = true;
            if let Some(Mapping { device, fragment, series, unit }) = mappings.get(&field_index) {
                let copy = to_measurement(point.time_ns, fragment, &[Field { key: series.into(), ..field }], unit);
                self.batch_bytes += copy.body.len();
                batch.copies.entry(field_index).or_default().push(PastMeasurement { source: *device, ..copy });
            }
        }
    }

    async fn store_batch(&mut self) -> Result<(), ApiError> {
        let PointImport { database, series } = self.import;
        let batch = mem::take(&mut self.batch);
        self.batch_bytes = 0;
        let lines = Vec::from_iter(batch.iter().map(|(index, batch)| to_line(&series[*index], &batch.is_used)));
        let devices = self.app.catalogs.resolve(self.caller, database, &lines).await?;
        let mut points = Vec::new();
        let mut copies = Vec::new();
        for ((index, batch), device) in batch.into_iter().zip(devices) {
            match device {
                Ok(source) => {
                    points.extend(batch.points.into_iter().map(|new| PastMeasurement { source, ..new }));
                    copies.extend(batch.copies.into_values());
                }
                Err(reason) => {
                    let count = batch.points.iter().map(|new| new.new_values).sum();
                    self.refuse(index, count, &|| reason.clone());
                }
            }
        }
        points.sort_by_key(|new| new.source);
        self.result.added += self.store(points, reconcile_points).await?;
        for of_field in copies {
            self.result.copied += self.store(of_field, reconcile_copies).await?;
        }
        Ok(())
    }

    async fn store(&self, points: Vec<PastMeasurement>, reconcile: Reconcile) -> Result<usize, ApiError> {
        let _locks = self.app.points.lock_for_import(points.iter().map(|new| new.source).collect()).await;
        backfill(&self.app.core, &self.caller.principal.tenant, POINT_TYPE, points, reconcile).await
    }

    fn refuse(&mut self, series: usize, count: usize, reason: &dyn Fn() -> String) {
        match self.result.refused.iter_mut().rfind(|refused| refused.series == series) {
            Some(refused) => refused.count += count,
            None => self.result.refused.push(RefusedValues { series, count, reason: reason() }),
        }
    }
}

/// A line without values, which stands for the series in the catalog.
fn to_line<'a>(series: &'a ImportedSeries, is_used: &[bool]) -> Line<'a> {
    let mut fields = Vec::new();
    for (field, _) in series.fields.iter().zip(is_used).filter(|(_, is_used)| **is_used) {
        fields.push(Field { key: field.name.as_str().into(), field_type: field.field_type.into(), value: "".into() });
    }
    let tags = series.tags.iter().map(|(key, value)| (key.into(), value.into())).collect();
    Line { measurement: series.measurement.as_str().into(), tags, fields, time_ns: None }
}
