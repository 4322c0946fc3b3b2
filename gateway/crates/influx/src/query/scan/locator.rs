//! Finds the requested fields in the body of a measurement.

use std::rc::Rc;

use memchr::memmem::Finder;
use tidegate_base::json;
use tidegate_base::reading::{ValueName, for_each_value};
use tidegate_base::units::Conversion;
use tidegate_engine::output::formats::influx::names::{field_name, measurement_name};
use tidegate_influxql::{Column, FieldKey, ScanRequest};
use tidegate_store::chunk::StoredValue;

use super::points::PointBuffer;
use super::units::{ConvertedFields, DeviceUnits};
use crate::point::{self, NANOSECONDS_FIELD, POINT_TYPE, STATE_FIELD};

/// With more fields, one pass over a body is faster than a search for each.
const MAX_SEARCHED_FIELDS: usize = 8;

pub(super) struct FieldLocator {
    pub(super) fields: Vec<FieldKey>,
    /// The indexes of `fields`, sorted by name.
    by_name: Vec<usize>,
    /// The fragment of written points, or the measurement of own values.
    name: String,
    /// The type of own measurements. `None` for written points.
    own_kind: Option<String>,
    /// Whether a field may be an aggregate of the `window` processor.
    pub(super) may_read_aggregates: bool,
    /// `None` for written points, which are returned as they were written.
    pub(super) units: Option<Rc<DeviceUnits>>,
    converted: ConvertedFields,
}

impl FieldLocator {
    pub(super) fn new(request: &ScanRequest<'_>, own_kind: Option<&str>, units: Option<Rc<DeviceUnits>>) -> Self {
        let fields = request.fields.to_vec();
        let mut by_name: Vec<usize> = (0..fields.len()).collect();
        by_name.sort_by_key(|index| &fields[*index].name);
        let name =
            if own_kind.is_some() { request.measurement.into() } else { point::fragment_name(request.measurement) };
        let has_suffix = |field: &FieldKey| matches!(field.name.rsplit_once('_'), Some((_, "min" | "max" | "count")));
        let may_read_aggregates = own_kind.is_some() && fields.iter().any(has_suffix);
        Self {
            fields,
            by_name,
            name: name.into_owned(),
            own_kind: own_kind.map(str::to_owned),
            may_read_aggregates,
            units,
            converted: ConvertedFields::default(),
        }
    }

    /// How to convert a reading with the unit `declared` to the unit of its field.
    pub(super) fn conversion(&self, value: ValueName<'_>, declared: &str) -> Conversion {
        self.units.as_ref().map_or(Conversion::Identity, |units| units.conversion(value, declared))
    }

    /// The index for [`FieldLocator::set`].
    fn to_index(&self, field: usize, conversion: Conversion) -> usize {
        match conversion {
            Conversion::Identity => field,
            _ => self.fields.len() + 1 + self.converted.index_of(field, conversion),
        }
    }

    /// Sets a value that [`FieldLocator::locate`] has found. The indexes after those of [`PointBuffer::set`] stand for
    /// numbers that need converting. One that cannot be converted is left out.
    #[inline]
    pub(super) fn set(&self, points: &mut PointBuffer, point: usize, index: usize, value: StoredValue<'_>) {
        let Some(converted) = index.checked_sub(self.fields.len() + 1) else { return points.set(point, index, value) };
        let (field, conversion) = self.converted.get(converted);
        if let (Conversion::Impossible, Some(units)) = (conversion, &self.units) {
            units.note_omission(&self.name, &self.fields[field].name);
        } else if let Column::Float(values) = &mut points.0.columns[field] {
            values[point] = value.to_f64().map(|number| conversion.apply(number));
        }
    }

    /// The type of the measurements that belong to the series.
    pub(super) fn kind(&self) -> &str {
        self.own_kind.as_deref().unwrap_or(POINT_TYPE)
    }

    /// The index of the field that has a value's numbers.
    pub(super) fn field_of(&self, value: ValueName<'_>) -> Option<usize> {
        match self.own_kind {
            Some(_) if measurement_name(value.fragment) == self.name => self.index_of(&field_name(value.series)),
            None if value.fragment == self.name => self.index_of(value.series),
            _ => None,
        }
    }

    fn index_of(&self, name: &str) -> Option<usize> {
        let rank = self.by_name.binary_search_by_key(&name, |index| &self.fields[*index].name).ok()?;
        Some(self.by_name[rank])
    }

    /// Each value in a JSON object, with its index for [`FieldLocator::set`].
    pub(super) fn locate<'o>(&self, object: &'o str) -> Vec<(usize, &'o str)> {
        let mut found = Vec::new();
        // Stored bodies are valid, so this fails only on a fragment that is not an object, and that has no fields.
        let _ = match self.own_kind {
            Some(_) => self.locate_own(object, &mut found),
            None => self.locate_written(object, &mut found),
        };
        found
    }

    fn locate_written<'o>(&self, object: &'o str, found: &mut Vec<(usize, &'o str)>) -> Result<(), json::InvalidInput> {
        json::for_each_field(object, |name, raw| {
            if name == NANOSECONDS_FIELD {
                found.push((self.fields.len(), raw));
            }
            if name != self.name {
                return Ok(());
            }
            json::for_each_object(raw, |name, entries| {
                if let Some(index) = self.index_of(&name)
                    && let Some(entry) = entries.next_field()?
                    && entry.name == value_key(&self.fields[index])
                {
                    found.push((index, entry.raw));
                }
                Ok(())
            })
        })
    }

    fn locate_own<'o>(&self, object: &'o str, found: &mut Vec<(usize, &'o str)>) -> Result<(), json::InvalidInput> {
        // The parser ties a value's text to the lifetime of its decoded name.
        let in_object = |text: &str| &object[text.as_ptr().addr() - object.as_ptr().addr()..][..text.len()];
        let mut fields = Vec::new();
        let mut aggregates = Vec::new();
        for_each_value(object, |value| {
            let conversion = || self.conversion(value.name, &value.unit);
            if let Some(field) = self.field_of(value.name) {
                if self.may_read_aggregates {
                    fields.push(field);
                }
                found.push((self.to_index(field, conversion()), in_object(value.text)));
            }
            if self.may_read_aggregates && measurement_name(value.name.fragment) == self.name {
                for (suffix, text) in value.aggregates() {
                    if let Some(field) = self.index_of(&format!("{}_{suffix}", field_name(value.name.series))) {
                        let conversion = if suffix == "count" { Conversion::Identity } else { conversion() };
                        aggregates.push((field, conversion, in_object(text)));
                    }
                }
            }
            Ok(())
        })?;
        // A series that is itself called `T_min` wins over the minimum of `T`.
        for (field, conversion, text) in aggregates.into_iter().filter(|(field, ..)| !fields.contains(field)) {
            found.push((self.to_index(field, conversion), text));
        }
        Ok(())
    }
}

fn value_key(field: &FieldKey) -> &'static str {
    if field.field_type.is_numeric() { "value" } else { STATE_FIELD }
}

/// Adds unsealed rows to a buffer.
pub(super) struct RowDecoder<'a> {
    locator: &'a FieldLocator,
    /// Written points have one spelling, so `"NAME":{"value":` finds a field without parsing. Empty if it does not apply.
    finders: Vec<Finder<'static>>,
    object: String,
}

impl<'a> RowDecoder<'a> {
    pub(super) fn new(locator: &'a FieldLocator) -> Self {
        let mut finders = Vec::new();
        if locator.own_kind.is_none() && locator.fields.len() <= MAX_SEARCHED_FIELDS {
            for field in &locator.fields {
                let mut prefix = Vec::new();
                json::write_string(&field.name, &mut prefix);
                prefix.extend(format!(":{{\"{}\":", value_key(field)).bytes());
                finders.push(Finder::new(&prefix).into_owned());
            }
        }
        Self { locator, finders, object: String::new() }
    }

    /// Returns the length of the values' texts.
    pub(super) fn add(&mut self, time_ms: i64, body: &str, points: &mut PointBuffer) -> usize {
        let point = points.add_times(&[time_ms]);
        let locator = self.locator;
        let mut bytes = 0;
        let mut set = |field, raw: &str| {
            bytes += raw.len();
            locator.set(points, point, field, StoredValue::from_json(raw));
        };
        if self.finders.is_empty() {
            self.object.clear();
            self.object.extend(["{", body, "}"]);
            for (field, raw) in self.locator.locate(&self.object) {
                set(field, raw);
            }
        } else {
            for (field, finder) in self.finders.iter().enumerate() {
                if let Some(raw) = search(finder, body) {
                    set(field, raw);
                }
            }
            points.0.times[point] = point::time_ns(time_ms, body.as_bytes());
        }
        bytes
    }
}

fn search<'b>(finder: &Finder<'_>, body: &'b str) -> Option<&'b str> {
    let bytes = body.as_bytes();
    let mut from = 1;
    loop {
        let start = from + finder.find(bytes.get(from..)?)?;
        let end = start + finder.needle().len();
        from = start + 1;
        let length = match (bytes[start - 1], bytes.get(end)?) {
            // The end of a name that contains a quote, or a fragment whose first field is called `value`.
            (b'\\', _) | (_, b'{') => continue,
            (_, b'"') => json::literal_len(&bytes[end..]),
            _ => json::scalar_len(&bytes[end..]),
        };
        return body.get(end..end + length);
    }
}
