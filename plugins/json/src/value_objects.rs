//! Recognizes objects such as `{"value":2.5,"unit":"kPa"}`.

use std::borrow::Cow;
use std::cell::OnceCell;

use readings::document::{Kind, Value};
use readings::notices::Notices;
use readings::text::{is_no_reading, is_one_of};

use crate::selectors::MAX_UNIT_BYTES;

const VALUE_KEYS: &[&str] = &["value"];
const UNIT_KEYS: &[&str] = &["unit", "units"];

/// The unit that an object gives to the numbers in one of its fields.
#[derive(Debug, Clone)]
pub(crate) enum ObjectUnit<'a> {
    Valid(Cow<'a, str>),
    NotText,
    TooLong,
}

impl<'a> ObjectUnit<'a> {
    /// Returns `None` if the field says that there is no unit.
    fn read(field: Value<'a>) -> Option<Self> {
        let text = field.text();
        let trimmed = text.trim_ascii();
        if is_no_reading(trimmed) {
            None
        } else if field.kind() != Kind::String || trimmed.contains(char::is_control) {
            Some(Self::NotText)
        } else if trimmed.len() > MAX_UNIT_BYTES {
            Some(Self::TooLong)
        } else {
            Some(Self::Valid(text))
        }
    }

    pub(crate) fn text(&self) -> Option<&str> {
        match self {
            Self::Valid(text) => Some(text.trim_ascii()),
            Self::NotText | Self::TooLong => None,
        }
    }

    /// Reports that the series `name` is stored without this unit, if it is invalid.
    pub(crate) fn report_lost(&self, name: &str, notices: &mut Notices<'_>) {
        match self {
            Self::Valid(_) => {}
            Self::NotText => notices.lost_unit(name, "is not printable text"),
            Self::TooLong => notices.lost_unit(name, &format!("has more than {MAX_UNIT_BYTES} bytes")),
        }
    }
}

/// What a field means to its object.
pub(crate) enum FieldRole<'a> {
    /// The object's value, with its unit.
    Value(Option<ObjectUnit<'a>>),
    /// It has the value's unit, or says that there is none.
    Unit,
    /// Any other field. That includes an invalid unit, which may be a number that the user wants.
    Other,
}

/// The first field of an object that is named like a value, and the first that is named like a unit.
struct ValueObject<'a> {
    value: Value<'a>,
    unit_field: Option<Value<'a>>,
    unit: Option<ObjectUnit<'a>>,
}

impl<'a> ValueObject<'a> {
    fn find(object: Value<'a>) -> Option<Self> {
        let find_field = |keys| object.fields().find(|(key, _)| is_one_of(key, keys)).map(|(_, field)| field);
        let value = find_field(VALUE_KEYS)?;
        let unit_field = find_field(UNIT_KEYS);
        Some(Self { value, unit_field, unit: unit_field.and_then(ObjectUnit::read) })
    }

    fn role_of(&self, field: Value<'a>) -> FieldRole<'a> {
        if self.value.is_same(field) {
            return FieldRole::Value(self.unit.clone());
        }
        let is_unit = self.unit_field.is_some_and(|unit_field| unit_field.is_same(field));
        let is_valid = self.unit.as_ref().is_none_or(|unit| unit.text().is_some());
        if is_unit && is_valid { FieldRole::Unit } else { FieldRole::Other }
    }
}

/// Finds the roles of one object's fields.
pub(crate) struct FieldRoles<'a> {
    object: Value<'a>,
    /// Most objects have no field with such a name, so they are never searched.
    found: OnceCell<Option<ValueObject<'a>>>,
}

impl<'a> FieldRoles<'a> {
    pub(crate) fn new(object: Value<'a>) -> Self {
        Self { object, found: OnceCell::new() }
    }

    pub(crate) fn get(&self, key: &str, field: Value<'a>) -> FieldRole<'a> {
        if !is_one_of(key, VALUE_KEYS) && !is_one_of(key, UNIT_KEYS) {
            return FieldRole::Other;
        }
        let found = self.found.get_or_init(|| ValueObject::find(self.object));
        found.as_ref().map_or(FieldRole::Other, |object| object.role_of(field))
    }
}
