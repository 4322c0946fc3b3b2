//! Converts own values to the units in which the devices show them, because a series has no place for a unit.
//!
//! The whole history of a value has one unit, which does not depend on the time range: that of the current value, or
//! else of the latest reading that has one. Most values without a unit have never had one, so the search for that
//! reading starts only once a scan has met a unit.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Instant;

use tidegate_base::reading::ValueName;
use tidegate_base::units::Conversion;
use tidegate_core::current_values::CurrentValue;
use tidegate_core::devices::settings::DeviceSettings;
use tidegate_core::history_query::latest::LatestSearch;
use tidegate_core::history_query::series_set::SeriesName;
use tidegate_influxql::QueryError;

use crate::query::reader::{QueryReader, STEP_TIME};

/// How many fields a warning names.
const MAX_OMITTED_FIELDS: usize = 10;

/// By the id of the device.
pub(crate) type UnitsByDevice = BTreeMap<u64, Rc<DeviceUnits>>;

/// The units of one device's series.
pub(crate) struct DeviceUnits {
    device: u64,
    settings: Arc<DeviceSettings>,
    /// Unconverted.
    current: Vec<CurrentValue>,
    /// For the series whose current value has no unit, the unit of the latest reading that has one. It is `None` until
    /// [`DeviceUnits::search_missing`] has run.
    searched: RefCell<Vec<(SeriesName, Option<String>)>>,
    omitted: Rc<OmittedFields>,
}

impl DeviceUnits {
    pub(crate) fn new(
        device: u64,
        settings: Arc<DeviceSettings>,
        current: Vec<CurrentValue>,
        omitted: Rc<OmittedFields>,
    ) -> Self {
        Self { device, settings, current, searched: RefCell::default(), omitted }
    }

    /// How to convert a reading with the unit `declared`. The result is void if [`DeviceUnits::search_missing`] then
    /// returns `true`.
    pub(super) fn conversion(&self, name: ValueName<'_>, declared: &str) -> Conversion {
        // Most devices have no settings, and the displayed name can cost an allocation.
        let settings = (!self.settings.values.is_empty()).then(|| self.settings.value(&name.displayed()));
        let unit = settings.map_or(declared, |settings| settings.unit_of(declared));
        if unit.is_empty() {
            return Conversion::Identity;
        }
        let convert_like = |latest: &str| {
            let shown = settings.map_or(latest, |settings| settings.shown_unit(latest));
            (!shown.is_empty()).then(|| Conversion::between(unit, shown))
        };
        let current = self.current.iter().find(|value| value.name() == name);
        if let Some(conversion) = current.and_then(|value| convert_like(&value.unit)) {
            return conversion;
        }
        let mut searched = self.searched.borrow_mut();
        if let Some((_, latest)) = searched.iter().find(|(series, _)| series.borrowed() == name) {
            return latest.as_deref().and_then(convert_like).unwrap_or_default();
        }
        searched.push((SeriesName { fragment: name.fragment.to_owned(), series: name.series.to_owned() }, None));
        Conversion::Identity
    }

    /// Finds the units that [`DeviceUnits::conversion`] has lacked. Returns whether there were any.
    pub(super) fn search_missing(&self, reader: &QueryReader<'_>) -> Result<bool, QueryError> {
        let mut has_searched = false;
        for (name, latest) in self.searched.borrow_mut().iter_mut().filter(|(_, latest)| latest.is_none()) {
            let settings = self.settings.value(&name.borrowed().displayed()).clone();
            let mut search = LatestSearch::for_unit(self.device, name.clone(), settings);
            while !reader.step(|snapshot| Ok(search.advance(snapshot, Instant::now() + STEP_TIME)?))? {}
            *latest = Some(search.found.by_value.into_values().next().map(|reading| reading.unit).unwrap_or_default());
            has_searched = true;
        }
        Ok(has_searched)
    }

    /// Notes that a reading of this field is left out.
    pub(super) fn note_omission(&self, measurement: &str, field: &str) {
        let mut fields = self.omitted.0.borrow_mut();
        let is_known = |(device, known_measurement, known_field): &(u64, String, String)| {
            *device == self.device && known_measurement == measurement && known_field == field
        };
        if fields.len() <= MAX_OMITTED_FIELDS && !fields.iter().any(is_known) {
            fields.insert((self.device, measurement.to_owned(), field.to_owned()));
        }
    }
}

/// The devices, measurements and fields of the readings that a statement could not convert.
#[derive(Default)]
pub(crate) struct OmittedFields(RefCell<BTreeSet<(u64, String, String)>>);

impl OmittedFields {
    /// Names the fields that have been noted since the last call.
    pub(crate) fn take_warning(&self, address_of: impl Fn(u64) -> String) -> Option<String> {
        let fields = self.0.take();
        let describe = |(device, measurement, field): &(u64, String, String)| {
            format!("\"{measurement}\".\"{field}\" of {}", address_of(*device))
        };
        let names = Vec::from_iter(fields.iter().take(MAX_OMITTED_FIELDS).map(describe)).join(", ");
        let more = if fields.len() > MAX_OMITTED_FIELDS { ", and more" } else { "" };
        (!fields.is_empty()).then(|| {
            format!(
                "readings are left out, because their unit cannot be converted to that of their field: {names}{more}; \
                 if a device has sent a wrong unit, set the value's ignoredUnit"
            )
        })
    }
}

/// Numbers the pairs of a field and a conversion, because a chunk reports each number with nothing but an index.
#[derive(Default)]
pub(super) struct ConvertedFields(RefCell<Vec<(usize, Conversion)>>);

impl ConvertedFields {
    pub(super) fn index_of(&self, field: usize, conversion: Conversion) -> usize {
        let mut pairs = self.0.borrow_mut();
        pairs.iter().position(|pair| *pair == (field, conversion)).unwrap_or_else(|| {
            pairs.push((field, conversion));
            pairs.len() - 1
        })
    }

    pub(super) fn get(&self, index: usize) -> (usize, Conversion) {
        self.0.borrow()[index]
    }
}
