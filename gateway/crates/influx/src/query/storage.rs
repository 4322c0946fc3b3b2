//! What one user can query: the written series of the tenant, and its own values in `influx.own_database`.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;

use tidegate_core::current_values::{self, CurrentValue};
use tidegate_core::error::ApiError;
use tidegate_core::site;
use tidegate_engine::audit::Actor;
use tidegate_engine::output::formats::influx::names::measurement_name;
use tidegate_influxql::{
    BlockCursor, DatabaseChange, FieldKey, FieldType, PolicyNames, QueryError, ScanRequest, SeriesKey, Storage,
    TimeZone,
};
use tidegate_plugin::SourceDirectory as _;
use tidegate_server::http::caller::Caller;
use tokio::runtime::Handle;

use super::own::view::{OwnView, SeriesSources, required_role};
use super::reader::QueryReader;
use super::scan::source::{self, PointSource};
use super::scan::units::{DeviceUnits, OmittedFields, UnitsByDevice};
use crate::catalog::Catalog;
use crate::settings::InfluxConfig;
use crate::state::InfluxApp;

/// For how many series the current values are read together.
const SERIES_PER_UNIT_READ: usize = 16;

pub(super) struct UserStorage<'a> {
    app: &'a InfluxApp,
    caller: &'a Caller,
    actor: Actor,
    catalog: RefCell<Arc<Catalog>>,
    reader: &'a QueryReader<'a>,
    own: OwnView<'a>,
    /// The result of the last call of [`UserStorage::combined_series`].
    last_combined: RefCell<Option<(String, Rc<SeriesSources>)>>,
    /// The measurement that was scanned last, with the units of its last device and of some that follow.
    units: RefCell<(String, UnitsByDevice)>,
    omitted_fields: Rc<OmittedFields>,
}

impl<'a> UserStorage<'a> {
    pub(super) fn new(
        app: &'a InfluxApp,
        caller: &'a Caller,
        actor: Actor,
        catalog: Arc<Catalog>,
        reader: &'a QueryReader<'a>,
    ) -> Self {
        let own = OwnView::new(&app.core, &app.queries.own_indexes, &caller.principal.tenant, reader);
        Self {
            app,
            caller,
            actor,
            catalog: RefCell::new(catalog),
            reader,
            own,
            last_combined: RefCell::default(),
            units: RefCell::default(),
            omitted_fields: Rc::default(),
        }
    }

    /// Whether a measurement can have own values. Fails if the user may not read them.
    fn includes_own(&self, database: &str, measurement: &str) -> Result<bool, QueryError> {
        let is_own = database == self.app.core.config.section::<InfluxConfig>().own_database;
        let role = required_role(measurement);
        if is_own && !self.caller.principal.allows(role) {
            return Err(QueryError(format!("reading \"{measurement}\" needs {}", role.as_str())));
        }
        Ok(is_own)
    }

    fn written_series(&self, database: &str, measurement: &str) -> Vec<SeriesKey> {
        self.catalog.borrow().measurement(database, measurement).map(|schema| schema.series.clone()).unwrap_or_default()
    }

    /// The own and the written series of a measurement. A written source comes last, so that it wins at equal times.
    fn combined_series(&self, database: &str, measurement: &str) -> Result<Rc<SeriesSources>, QueryError> {
        if let Some((name, series)) = &*self.last_combined.borrow()
            && name == measurement
        {
            return Ok(series.clone());
        }
        let mut series = self.own.series(measurement)?;
        for written in self.written_series(database, measurement) {
            series.entry(written.tags).or_default().push((written.id, PointSource::Written));
        }
        let series = Rc::new(series);
        self.last_combined.replace(Some((measurement.to_owned(), series.clone())));
        Ok(series)
    }

    fn load_units(&self, measurement: &str, devices: BTreeSet<u64>) -> Result<(), QueryError> {
        let app = &self.app.core;
        let devices = Vec::from_iter(devices);
        let all_values = Handle::current().block_on(current_values::get(app, &devices)).map_err(to_query_error)?;
        let to_units = |(device, mut current): (u64, Vec<CurrentValue>)| {
            let settings = app.device_settings.of_device(&self.caller.principal.tenant, device).unwrap_or_default();
            // Each open cursor keeps them.
            current.retain(|value| measurement_name(&value.fragment) == measurement);
            current.shrink_to_fit();
            (device, Rc::new(DeviceUnits::new(device, settings, current, self.omitted_fields.clone())))
        };
        self.units.replace((measurement.to_owned(), devices.into_iter().zip(all_values).map(to_units).collect()));
        Ok(())
    }
}

/// The devices whose own measurements are among `sources`.
fn own_devices(sources: &[(u64, PointSource)]) -> impl Iterator<Item = u64> {
    sources.iter().filter(|(_, source)| matches!(source, PointSource::Measurements(_))).map(|(device, _)| *device)
}

impl Storage for UserStorage<'_> {
    fn databases(&self) -> Result<Vec<String>, QueryError> {
        Ok(self.catalog.borrow().databases.keys().cloned().collect())
    }

    fn policy_names(&self, database: &str) -> Option<PolicyNames> {
        self.catalog.borrow().policy_names(database)
    }

    fn change_database(&self, change: &DatabaseChange) -> Result<(), QueryError> {
        let catalog = Handle::current().block_on(async {
            let change = self.app.catalogs.change_database(self.caller, change);
            self.app.core.audited(self.actor.clone(), change).await?;
            self.app.catalogs.get(&self.caller.principal.tenant).await
        });
        self.catalog.replace(catalog.map_err(to_query_error)?);
        Ok(())
    }

    fn retention_days(&self) -> u64 {
        self.app.core.retention.get().days
    }

    fn local_zone(&self) -> Result<TimeZone, QueryError> {
        Handle::current()
            .block_on(site::time_zone(&self.app.core, &self.caller.principal.tenant))
            .map_err(to_query_error)
    }

    fn measurements(&self, database: &str) -> Result<Vec<String>, QueryError> {
        let catalog = self.catalog.borrow();
        let written = catalog.databases.get(database).into_iter().flat_map(BTreeMap::keys);
        let mut names: BTreeSet<String> = written.map(ToString::to_string).collect();
        if database == self.app.core.config.section::<InfluxConfig>().own_database {
            names.extend(self.own.measurements()?);
            names.retain(|name| self.caller.principal.allows(required_role(name)));
        }
        Ok(names.into_iter().collect())
    }

    fn fields(&self, database: &str, measurement: &str) -> Result<Vec<FieldKey>, QueryError> {
        let catalog = self.catalog.borrow();
        let mut fields: BTreeMap<String, FieldType> =
            catalog.measurement(database, measurement).map(|schema| schema.fields.clone()).unwrap_or_default();
        if self.includes_own(database, measurement)? {
            fields.extend(self.own.fields(measurement)?);
        }
        Ok(fields.into_iter().map(|(name, field_type)| FieldKey { name, field_type }).collect())
    }

    fn series(&self, database: &str, measurement: &str) -> Result<Vec<SeriesKey>, QueryError> {
        if !self.includes_own(database, measurement)? {
            return Ok(self.written_series(database, measurement));
        }
        let series = self.combined_series(database, measurement)?;
        Ok((0..).zip(series.keys()).map(|(id, tags)| SeriesKey { id, tags: tags.clone() }).collect())
    }

    fn scan<'s>(&'s self, request: &ScanRequest<'_>) -> Result<Box<dyn BlockCursor + 's>, QueryError> {
        if !self.includes_own(request.database, request.measurement)? {
            return source::open(
                self.reader,
                &[(request.series.id, PointSource::Written)],
                &UnitsByDevice::new(),
                request,
            );
        }
        let series = self.combined_series(request.database, request.measurement)?;
        let sources = series.get(&request.series.tags).map_or(&[][..], Vec::as_slice);
        let is_loaded = |device| {
            let (measurement, units) = &*self.units.borrow();
            measurement == request.measurement && units.contains_key(&device)
        };
        if !own_devices(sources).all(is_loaded) {
            // A query over many series usually scans them in order.
            let following = series.range(request.series.tags.clone()..).take(SERIES_PER_UNIT_READ);
            self.load_units(request.measurement, following.flat_map(|(_, sources)| own_devices(sources)).collect())?;
        }
        source::open(self.reader, sources, &self.units.borrow().1, request)
    }

    fn take_warnings(&self) -> Vec<String> {
        let omitted_sites = self.own.take_warning();
        if omitted_sites.is_some() {
            // The next statement must list the series again, to get the warning too.
            self.last_combined.take();
        }
        let address_of = |device: u64| {
            let external_id = self.app.core.inventory.external_id(&self.caller.principal.tenant, &device.to_string());
            external_id.unwrap_or_else(|| format!("id:{device}"))
        };
        omitted_sites.into_iter().chain(self.omitted_fields.take_warning(address_of)).collect()
    }

    fn check(&self) -> Result<(), QueryError> {
        (self.reader.check)()
    }
}

fn to_query_error(error: impl Into<ApiError>) -> QueryError {
    QueryError(error.into().message.to_string())
}
