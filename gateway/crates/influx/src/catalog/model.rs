//! One tenant's catalog in memory.

use std::collections::BTreeMap;
use std::sync::Arc;

use tidegate_influxql::{FieldType, PolicyNames, SeriesKey};

use crate::line_protocol::Line;

/// InfluxDB ignores a field of this name. It is stored with its point, but queries do not list it.
pub(super) const TIME_KEY: &str = "time";
/// The estimated memory of a name without its text, and of a measurement without its names.
const NAME_BYTES: usize = 32;
const MEASUREMENT_BYTES: usize = 400;

pub(super) type Tags = Arc<[(String, String)]>;

/// A copy shares its measurements with the original until they change.
#[derive(Clone, Default)]
pub(crate) struct Catalog {
    /// The measurements of each database.
    pub(crate) databases: BTreeMap<String, BTreeMap<Arc<str>, Arc<MeasurementSchema>>>,
    /// By database. One without an entry has the default name.
    pub(super) policies: BTreeMap<String, PolicyNames>,
    pub(super) series_count: usize,
    /// The estimated memory.
    pub(super) bytes: usize,
}

#[derive(Clone, Default)]
pub(crate) struct MeasurementSchema {
    pub(crate) fields: BTreeMap<String, FieldType>,
    /// Sorted by tags. The id of a series is that of its device.
    pub(crate) series: Vec<SeriesKey>,
}

impl MeasurementSchema {
    /// The index of the series with these tags, or where it would be.
    pub(super) fn find(&self, tags: &[(impl AsRef<str>, impl AsRef<str>)]) -> Result<usize, usize> {
        self.series.binary_search_by(|series| {
            let stored = series.tags.iter().map(|(key, value)| (key.as_str(), value.as_str()));
            stored.cmp(tags.iter().map(|(key, value)| (key.as_ref(), value.as_ref())))
        })
    }

    /// Returns whether all fields of the line are known. Fails if one has another type.
    pub(super) fn check_fields(&self, line: &Line<'_>) -> Result<bool, String> {
        let mut are_known = true;
        for field in &line.fields {
            match self.fields.get(&*field.key) {
                None => are_known &= field.key == TIME_KEY && line.fields.len() > 1,
                Some(stored) if *stored == field.field_type => {}
                Some(stored) => {
                    return Err(format!(
                        "field type conflict: input field \"{}\" on measurement \"{}\" is type {}, already exists as \
                         type {}",
                        field.key,
                        line.measurement,
                        field.field_type.name(),
                        stored.name()
                    ));
                }
            }
        }
        Ok(are_known)
    }
}

impl Catalog {
    pub(crate) fn measurement(&self, database: &str, name: &str) -> Option<&MeasurementSchema> {
        self.databases.get(database)?.get(name).map(Arc::as_ref)
    }

    /// The names of a database's retention policy, or `None` if the database does not exist.
    pub(crate) fn policy_names(&self, database: &str) -> Option<PolicyNames> {
        self.databases.contains_key(database).then(|| self.policies.get(database).cloned().unwrap_or_default())
    }

    /// Adds a database, or replaces the names of its retention policy.
    pub(super) fn set_database(&mut self, name: &str, policy_names: PolicyNames) {
        self.databases.entry(name.to_owned()).or_default();
        self.policies.insert(name.to_owned(), policy_names);
    }

    /// The devices of all series.
    pub(crate) fn devices(&self) -> impl Iterator<Item = u64> {
        let schemas = self.databases.values().flat_map(BTreeMap::values);
        schemas.flat_map(|schema| &schema.series).map(|series| series.id)
    }

    /// The device of a line, or why the line is refused. `None` if the line has a new series or field.
    pub(super) fn resolve(&self, database: &str, line: &Line<'_>) -> Option<Result<u64, String>> {
        let schema = self.measurement(database, &line.measurement)?;
        match schema.check_fields(line) {
            Ok(true) => Some(Ok(schema.series[schema.find(&line.tags).ok()?].id)),
            Ok(false) => None,
            Err(conflict) => Some(Err(conflict)),
        }
    }

    /// Adds a series, or replaces its device.
    pub(super) fn set_series(&mut self, database: &str, measurement: &str, series: SeriesKey) {
        let tag_bytes: usize = series.tags.iter().map(|(key, value)| 2 * NAME_BYTES + key.len() + value.len()).sum();
        let schema = self.schema_mut(database, measurement);
        match schema.find(&series.tags) {
            Ok(index) => schema.series[index] = series,
            Err(index) => {
                schema.series.insert(index, series);
                self.series_count += 1;
                self.bytes += NAME_BYTES + tag_bytes;
            }
        }
    }

    pub(super) fn add_field(&mut self, database: &str, measurement: &str, name: &str, field_type: FieldType) {
        self.schema_mut(database, measurement).fields.insert(name.to_owned(), field_type);
        self.bytes += 2 * NAME_BYTES + name.len();
    }

    fn schema_mut(&mut self, database: &str, measurement: &str) -> &mut MeasurementSchema {
        let measurements = self.databases.entry(database.to_owned()).or_default();
        if !measurements.contains_key(measurement) {
            self.bytes += MEASUREMENT_BYTES + measurement.len();
        }
        Arc::make_mut(measurements.entry(measurement.into()).or_default())
    }
}
