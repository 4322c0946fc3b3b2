//! Recognizes fields with the unit of a neighbour, as in `{"temp":68,"temp_unit":"°F"}` or `{"p":2,"unit":"bar"}`.

use std::borrow::Cow;

use readings::document::{Kind, Value};
use readings::text::{fold, is_one_of};
use readings::units;

use crate::values::{describes_device, is_duration, last_word};

/// Each field of an object is compared with all of them.
const MAX_UNIT_FIELDS: usize = 32;
const TIME_UNITS: [&str; 5] = ["ms", "s", "min", "h", "d"];

/// The units that an object gives to its fields, each with the key of that field.
#[derive(Default)]
pub(crate) struct UnitFields<'a>(Vec<(Cow<'a, str>, Cow<'a, str>)>);

impl<'a> UnitFields<'a> {
    pub(crate) fn find(object: Value<'a>) -> Self {
        let is_unit = |(key, field): &(Cow<'_, str>, Value<'_>)| {
            field.kind() == Kind::String && is_one_of(last_word(key), &["unit", "units"])
        };
        let candidates = object.fields().filter(is_unit).take(MAX_UNIT_FIELDS);
        let with_owner = |(key, field): (Cow<'_, str>, Value<'a>)| {
            let unit = Some(field.text()).filter(|unit| units::is_common(unit))?;
            match key.strip_suffix(last_word(&key))? {
                "" => Some((only_reading(object, &unit)?, unit)),
                name => Some((name.to_owned().into(), unit)),
            }
        };
        Self(candidates.filter_map(with_owner).collect())
    }

    pub(crate) fn get(&self, key: &str) -> Option<Cow<'a, str>> {
        self.0.iter().find(|(name, _)| fold(name).eq(fold(key))).map(|(_, unit)| unit.clone())
    }
}

/// Returns the key of the field that `unit` must mean, because the others are ids, times and the like.
fn only_reading<'a>(object: Value<'a>, unit: &str) -> Option<Cow<'a, str>> {
    let may_be_duration = TIME_UNITS.contains(&unit);
    let is_reading = |(key, field): &(Cow<'_, str>, Value<'_>)| {
        !describes_device(key) || (may_be_duration && is_duration(key, &field.text()))
    };
    let mut readings = object.fields().filter(is_reading);
    let (key, field) = readings.next()?;
    (field.kind() != Kind::Object && readings.next().is_none()).then_some(key)
}
