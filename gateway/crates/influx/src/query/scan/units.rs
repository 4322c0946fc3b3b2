//! Converts own values to the units in which the devices show them, because a series has no place for a unit.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;

use tidegate_base::reading::ValueName;
use tidegate_base::units::Conversion;
use tidegate_core::current_values::CurrentValue;
use tidegate_core::devices::settings::DeviceSettings;

/// By the id of the device.
pub(crate) type UnitsByDevice = BTreeMap<u64, Rc<DeviceUnits>>;

/// The units of one device's series.
pub(crate) struct DeviceUnits {
    pub(crate) settings: Arc<DeviceSettings>,
    /// Unconverted. The whole history has the unit of the current value, so that it does not depend on the time range.
    pub(crate) current: Vec<CurrentValue>,
}

impl DeviceUnits {
    /// How to convert a reading with the unit `declared`.
    pub(super) fn conversion(&self, name: ValueName<'_>, declared: &str) -> Conversion {
        let current = self.current.iter().find(|value| value.name() == name).map_or(declared, |value| &value.unit);
        if self.settings.values.is_empty() {
            return Conversion::between(declared, current);
        }
        let settings = self.settings.value(&name.displayed());
        Conversion::between(settings.unit_of(declared), settings.shown_unit(current))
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
