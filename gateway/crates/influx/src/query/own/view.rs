//! Lists a tenant's own measurements, fields and series for one query.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;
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
use super::sites::{is_of_sites, site_of, usage_by_site};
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
    /// The sites of which the current statement may have missed series.
    incomplete_sites: RefCell<BTreeSet<String>>,
}

impl<'a> OwnView<'a> {
    pub(in crate::query) fn new(
        app: &'a App,
        indexes: &'a OwnIndexes,
        tenant: &'a Tenant,
        reader: &'a QueryReader<'a>,
    ) -> Self {
        Self { app, indexes, tenant, reader, is_index_updated: Cell::new(false), incomplete_sites: RefCell::default() }
    }

    /// Names the sites that have been left out since the last call.
    pub(crate) fn take_warning(&self) -> Option<String> {
        let sites = Vec::from_iter(self.incomplete_sites.take());
        (!sites.is_empty()).then(|| {
            format!(
                "values of these sites are left out, because they have too many names or series: {}",
                sites.join(", ")
            )
        })
    }

    pub(crate) fn measurements(&self) -> Result<Vec<String>, QueryError> {
        let mut names = Vec::new();
        self.read_index(&mut |index| {
            let listed = index.measurements.iter().filter(|(_, measurement)| self.has_devices(measurement));
            names.extend(listed.map(|(name, _)| name.clone()));
        })?;
        if self.has_states()? {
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
        if name == STATES_MEASUREMENT && self.has_states()? {
            for (field, boolean) in ["true", "null", "\"\""].map(state_field) {
                fields.push((field.to_owned(), if boolean.is_some() { FieldType::Boolean } else { FieldType::String }));
            }
        }
        Ok(fields)
    }

    pub(crate) fn series(&self, name: &str) -> Result<SeriesSources, QueryError> {
        let max_series = self.reader.max_bytes / SERIES_BYTES;
        if let Some(series) = self.list_series(name, max_series, &BTreeSet::new())? {
            return Ok(series);
        }
        let omitted_sites = self.find_sites_to_omit(name, max_series)?;
        let series = self.list_series(name, max_series, &omitted_sites)?.ok_or_else(|| {
            QueryError(format!("\"{name}\" has more than {max_series} series; raise influx.query_bytes"))
        })?;
        self.incomplete_sites.borrow_mut().extend(omitted_sites);
        Ok(series)
    }

    /// The largest sites in a measurement, as many as must be left out for the other series to fit.
    fn find_sites_to_omit(&self, name: &str, max_series: usize) -> Result<BTreeSet<String>, QueryError> {
        let mut counts = BTreeMap::new();
        if name == STATES_MEASUREMENT {
            self.visit_states(&mut |device, names| {
                counts.insert(device, names.len());
                ControlFlow::Continue(())
            })?;
        }
        self.read_index(&mut |index| {
            for (&device, kinds) in index.measurements.get(name).into_iter().flat_map(|found| &found.devices) {
                let is_listed = !kinds.exceeds_limit() || site_of(self.app, device).is_none();
                if is_listed && self.app.inventory.exists(self.tenant, device) {
                    *counts.entry(device).or_default() += kinds.count() as usize;
                }
            }
        })?;
        let mut remaining: usize = counts.values().sum();
        let mut sites = BTreeSet::new();
        for (site, count) in usage_by_site(self.app, &counts) {
            if remaining <= max_series {
                break;
            }
            remaining -= count;
            sites.insert(site);
        }
        Ok(sites)
    }

    /// Returns `None` if there are more than `max_series`.
    fn list_series(
        &self,
        name: &str,
        max_series: usize,
        omitted_sites: &BTreeSet<String>,
    ) -> Result<Option<SeriesSources>, QueryError> {
        let mut series = SeriesSources::new();
        self.read_index(&mut |index| {
            let devices = index.measurements.get(name).into_iter().flat_map(|measurement| &measurement.devices);
            for (&device, kinds) in devices {
                if is_of_sites(self.app, device, omitted_sites) {
                    continue;
                }
                // An unreadable series would fail the queries that cover all sites.
                if kinds.exceeds_limit()
                    && let Some(site) = site_of(self.app, device)
                {
                    self.incomplete_sites.borrow_mut().insert(site);
                    continue;
                }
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
        if name == STATES_MEASUREMENT {
            self.add_states(&mut series, max_series, omitted_sites)?;
        }
        Ok((series.len() <= max_series).then_some(series))
    }

    /// Stops once there are more than `max_series`.
    fn add_states(
        &self,
        series: &mut SeriesSources,
        max_series: usize,
        omitted_sites: &BTreeSet<String>,
    ) -> Result<(), QueryError> {
        self.visit_states(&mut |device, names| {
            if !is_of_sites(self.app, device, omitted_sites) {
                for name in names {
                    self.add_series(series, device, &[(VALUE_NAME_TAG, &name)], PointSource::States(name.clone()));
                }
            }
            if series.len() > max_series { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        })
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
            if let Some(loaded) = shared.indexer.try_lock_for(STEP_TIME) {
                break loaded;
            }
        };
        let indexer = match &mut *loaded {
            Some(indexer) => indexer,
            None => loaded.insert(OwnIndexer::load(self.app, self.tenant, self.reader)?),
        };
        if !self.is_index_updated.get() {
            let result = indexer.update(self.app, self.reader);
            shared.omitted_sites.lock().clone_from(&indexer.index.omitted.names);
            result?;
            self.is_index_updated.set(true);
        }
        self.incomplete_sites.borrow_mut().extend(indexer.index.omitted.names.iter().cloned());
        read(&indexer.index);
        Ok(())
    }

    fn has_states(&self) -> Result<bool, QueryError> {
        let mut has_states = false;
        self.visit_states(&mut |_, _| {
            has_states = true;
            ControlFlow::Break(())
        })?;
        Ok(has_states)
    }

    /// Visits each device that has had a state or an outage, with the names of those values.
    fn visit_states(&self, visit: &mut dyn FnMut(u64, Vec<String>) -> ControlFlow<()>) -> Result<(), QueryError> {
        // An interrupted step is repeated, and must not visit a device again.
        let mut after_id = 0;
        let mut is_finished = false;
        while !is_finished {
            is_finished = self.reader.step(|snapshot| {
                let started = Instant::now();
                let mut names_query = snapshot.prepare_cached(STATE_NAMES)?;
                let mut query = snapshot.prepare_cached(DEVICES_WITH_STATES)?;
                let mut devices = query.query((self.tenant.as_str(), after_id))?;
                while let Some(row) = devices.next()? {
                    let (device, has_states): (i64, bool) = row.try_into()?;
                    let mut names = Vec::new();
                    if has_states {
                        names = names_query.query_map([device], |row| row.get(0))?.collect::<Result<_, _>>()?;
                    }
                    after_id = device;
                    if !names.is_empty() && visit(device.cast_unsigned(), names).is_break() {
                        return Ok(true);
                    }
                    if started.elapsed() > STEP_TIME {
                        return Ok(false);
                    }
                }
                Ok(true)
            })?;
        }
        Ok(())
    }
}
