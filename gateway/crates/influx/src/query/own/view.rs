//! Lists a tenant's own measurements, fields and series for one query.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Instant;

use tidegate_base::message::Tenant;
use tidegate_core::App;
use tidegate_core::discrete::history_sql::{DEVICES_WITH_STATES, STATE_NAMES};
use tidegate_engine::output::formats::influx::names::{
    ALARM_FIELDS, ALARMS, DEVICE_TAG, EVENT_FIELDS, EVENTS, PART_TAG, STATES_MEASUREMENT, TYPE_TAG, VALUE_NAME_TAG,
    state_field, tag_value,
};
use tidegate_influxql::{FieldType, QueryError};
use tidegate_plugin::SourceDirectory as _;
use tidegate_server::access::Role;

use super::index::{MAX_SERIES_PER_DEVICE, OwnIndex, OwnMeasurement};
use super::indexer::OwnIndexer;
use super::registry::OwnIndexes;
use crate::query::reader::{QueryReader, STEP_TIME};
use crate::query::scan::source::PointSource;

/// The estimated memory of an entry of [`SeriesSources`].
const SERIES_BYTES: usize = 400;

/// The sources of each set of tags, with their devices. Two devices can have the same external id.
pub(crate) type SeriesSources = BTreeMap<Arc<[(String, String)]>, Vec<(u64, PointSource)>>;

/// The role that reads a measurement of `influx.own_database`.
pub(crate) fn required_role(measurement: &str) -> Role {
    match measurement {
        EVENTS => Role::EventRead,
        ALARMS => Role::AlarmRead,
        _ => Role::MeasurementRead,
    }
}

pub(crate) struct OwnView<'a> {
    app: &'a App,
    indexes: &'a OwnIndexes,
    tenant: &'a Tenant,
    reader: &'a QueryReader<'a>,
    is_index_updated: Cell<bool>,
}

impl<'a> OwnView<'a> {
    pub(in crate::query) fn new(
        app: &'a App,
        indexes: &'a OwnIndexes,
        tenant: &'a Tenant,
        reader: &'a QueryReader<'a>,
    ) -> Self {
        Self { app, indexes, tenant, reader, is_index_updated: Cell::new(false) }
    }

    pub(crate) fn measurements(&self) -> Result<Vec<String>, QueryError> {
        let mut names = Vec::new();
        self.read_index(&mut |index| {
            let listed = index.measurements.iter().filter(|(_, measurement)| self.has_devices(measurement));
            names.extend(listed.map(|(name, _)| name.clone()));
        })?;
        if !self.states(1)?.is_empty() {
            names.push(STATES_MEASUREMENT.to_owned());
        }
        Ok(names)
    }

    pub(crate) fn fields(&self, name: &str) -> Result<Vec<(String, FieldType)>, QueryError> {
        let strings: &[&str] = match name {
            EVENTS => &EVENT_FIELDS,
            ALARMS => &ALARM_FIELDS,
            _ => &[],
        };
        let mut fields = Vec::new();
        self.read_index(&mut |index| {
            if let Some(measurement) = index.measurements.get(name).filter(|found| self.has_devices(found)) {
                fields.extend(measurement.fields.iter().map(|field| (field.clone(), FieldType::Float)));
                fields.extend(strings.iter().map(|field| ((*field).to_owned(), FieldType::String)));
            }
        })?;
        if name == STATES_MEASUREMENT && !self.states(1)?.is_empty() {
            for (field, boolean) in ["true", "null", "\"\""].map(state_field) {
                fields.push((field.to_owned(), if boolean.is_some() { FieldType::Boolean } else { FieldType::String }));
            }
        }
        Ok(fields)
    }

    pub(crate) fn series(&self, name: &str) -> Result<SeriesSources, QueryError> {
        let max_series = self.reader.max_bytes / SERIES_BYTES;
        let mut series = SeriesSources::new();
        self.read_index(&mut |index| {
            let devices = index.measurements.get(name).into_iter().flat_map(|measurement| &measurement.devices);
            for (&device, kinds) in devices {
                for (kind, part) in kinds.0.iter().flat_map(|(kind, parts)| (1..=*parts).map(move |part| (kind, part)))
                {
                    let source = match name {
                        _ if kinds.exceeds_limit() => PointSource::Unreadable(format!(
                            "device id:{device} has more than {MAX_SERIES_PER_DEVICE} series in this measurement; \
                             exclude it by the tag \"{DEVICE_TAG}\""
                        )),
                        EVENTS => PointSource::Events(kind.clone(), part),
                        ALARMS => PointSource::Alarms(kind.clone(), part),
                        _ => PointSource::Measurements(kind.clone()),
                    };
                    let part = if part > 1 { part.to_string() } else { String::new() };
                    self.add_series(&mut series, device, &[(PART_TAG, &part), (TYPE_TAG, kind)], source);
                }
                if series.len() > max_series {
                    return;
                }
            }
        })?;
        let states = if name == STATES_MEASUREMENT { self.states(max_series + 1)? } else { Vec::new() };
        if series.len() + states.len() > max_series {
            return Err(QueryError(format!("\"{name}\" has more than {max_series} series; raise influx.query_bytes")));
        }
        for (device, value) in states {
            self.add_series(&mut series, device, &[(VALUE_NAME_TAG, &value)], PointSource::States(value.clone()));
        }
        Ok(series)
    }

    /// `tags` must be sorted, and follow that of the device.
    fn add_series(&self, series: &mut SeriesSources, device: u64, tags: &[(&str, &str)], source: PointSource) {
        if !self.app.inventory.exists(self.tenant, device) {
            return;
        }
        let id = device.to_string();
        let address = self.app.inventory.external_id(self.tenant, &id).unwrap_or(id);
        let all = [(DEVICE_TAG, address.as_str())].into_iter().chain(tags.iter().copied());
        let present = all.filter(|(_, value)| !value.is_empty());
        let tags = present.map(|(key, value)| (key.to_owned(), tag_value(value).into_owned())).collect();
        series.entry(tags).or_insert_with(|| Vec::with_capacity(1)).push((device, source));
    }

    fn has_devices(&self, measurement: &OwnMeasurement) -> bool {
        measurement.devices.keys().any(|device| self.app.inventory.exists(self.tenant, *device))
    }

    fn read_index(&self, read: &mut dyn FnMut(&OwnIndex)) -> Result<(), QueryError> {
        let shared = self.indexes.get(self.tenant);
        let mut loaded = loop {
            (self.reader.check)()?;
            if let Some(loaded) = shared.try_lock_for(STEP_TIME) {
                break loaded;
            }
        };
        let indexer = match &mut *loaded {
            Some(indexer) => indexer,
            None => loaded.insert(OwnIndexer::load(self.app, self.tenant, self.reader)?),
        };
        if !self.is_index_updated.get() {
            indexer.update(self.app, self.reader)?;
            self.is_index_updated.set(true);
        }
        read(&indexer.index);
        Ok(())
    }

    /// The device and the name of values that have had a state or an outage. It stops once it has `enough`.
    fn states(&self, enough: usize) -> Result<Vec<(u64, String)>, QueryError> {
        let mut states = Vec::new();
        let mut next = Some(0);
        while let Some(after_id) = next.filter(|_| states.len() < enough) {
            next = self.reader.step(|snapshot| {
                let started = Instant::now();
                let mut names = snapshot.prepare_cached(STATE_NAMES)?;
                let mut query = snapshot.prepare_cached(DEVICES_WITH_STATES)?;
                let mut devices = query.query((self.tenant.as_str(), after_id))?;
                while let Some(row) = devices.next()? {
                    let (device, has_states): (i64, bool) = row.try_into()?;
                    if has_states {
                        for name in names.query_map([device], |row| row.get(0))? {
                            states.push((device.cast_unsigned(), name?));
                        }
                    }
                    if states.len() >= enough || started.elapsed() > STEP_TIME {
                        return Ok(Some(device));
                    }
                }
                Ok(None)
            })?;
        }
        Ok(states)
    }
}
