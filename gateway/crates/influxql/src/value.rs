//! Single values, and their conversion from and to columns.

use std::cmp::Ordering;
use std::sync::Arc;

use crate::storage::{Column, FieldType, SeriesKey};

/// A cell of a result. A float may be infinite or NaN; responses show those as null.
#[derive(Clone, Debug, Default)]
pub(crate) enum Value {
    #[default]
    Null,
    Float(f64),
    Integer(i64),
    Unsigned(u64),
    Boolean(bool),
    String(Arc<str>),
}

impl Value {
    pub(crate) fn text(text: &str) -> Self {
        Self::String(text.into())
    }

    pub(crate) fn is_null(&self) -> bool {
        matches!(self, Self::Null)
    }

    pub(crate) fn field_type(&self) -> Option<FieldType> {
        match self {
            Self::Null => None,
            Self::Float(_) => Some(FieldType::Float),
            Self::Integer(_) => Some(FieldType::Integer),
            Self::Unsigned(_) => Some(FieldType::Unsigned),
            Self::Boolean(_) => Some(FieldType::Boolean),
            Self::String(_) => Some(FieldType::String),
        }
    }

    pub(crate) fn as_float(&self) -> Option<f64> {
        match *self {
            Self::Float(number) => Some(number),
            Self::Integer(number) => Some(number as f64),
            Self::Unsigned(number) => Some(number as f64),
            _ => None,
        }
    }

    /// Truncates a float.
    pub(crate) fn as_integer(&self) -> Option<i128> {
        match *self {
            Self::Float(number) if number.is_finite() => Some(number as i128),
            Self::Integer(number) => Some(number.into()),
            Self::Unsigned(number) => Some(number.into()),
            _ => None,
        }
    }

    /// Converts between the types of numbers. Any other conversion gives null.
    pub(crate) fn cast(&self, target: FieldType) -> Self {
        let converted = match target {
            FieldType::Float => self.as_float().filter(|number| !number.is_nan()).map(Self::Float),
            _ if self.field_type() == Some(target) => Some(self.clone()),
            FieldType::Integer => self.as_integer().and_then(|number| number.try_into().ok()).map(Self::Integer),
            FieldType::Unsigned => self.as_integer().and_then(|number| number.try_into().ok()).map(Self::Unsigned),
            FieldType::Boolean | FieldType::String => None,
        };
        converted.unwrap_or_default()
    }

    pub(crate) fn heap_bytes(&self) -> usize {
        if let Self::String(text) = self { text_bytes(text) } else { 0 }
    }
}

/// The size of an allocated text, with its header.
pub(crate) fn text_bytes(text: &str) -> usize {
    text.len() + size_of::<String>()
}

/// A total order, for sorting values of one type.
impl Ord for Value {
    fn cmp(&self, other: &Self) -> Ordering {
        let rank = |value: &Self| value.field_type().map(|field_type| field_type as u8);
        match (self, other) {
            (Self::Float(left), Self::Float(right)) => left.partial_cmp(right).unwrap_or_else(|| left.total_cmp(right)),
            (Self::Integer(left), Self::Integer(right)) => left.cmp(right),
            (Self::Unsigned(left), Self::Unsigned(right)) => left.cmp(right),
            (Self::Boolean(left), Self::Boolean(right)) => left.cmp(right),
            (Self::String(left), Self::String(right)) => left.cmp(right),
            _ => rank(self).cmp(&rank(other)),
        }
    }
}

impl PartialOrd for Value {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Value {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Value {}

impl FieldType {
    /// Whether the values are numbers.
    #[must_use]
    pub fn is_numeric(self) -> bool {
        matches!(self, Self::Float | Self::Integer | Self::Unsigned)
    }
}

impl SeriesKey {
    pub(crate) fn tag(&self, key: &str) -> Option<&str> {
        self.tags.iter().find(|tag| tag.0 == key).map(|tag| tag.1.as_str())
    }
}

/// Evaluates the same expression for the vector of any type of column.
macro_rules! with_values {
    ($column:expr, $values:ident => $body:expr) => {
        match $column {
            Column::Float($values) => $body,
            Column::Integer($values) => $body,
            Column::Unsigned($values) => $body,
            Column::Boolean($values) => $body,
            Column::String($values) => $body,
        }
    };
}
pub(crate) use with_values;

impl Column {
    /// A column without values.
    #[must_use]
    pub fn empty(field_type: FieldType) -> Self {
        match field_type {
            FieldType::Float => Self::Float(Vec::new()),
            FieldType::Integer => Self::Integer(Vec::new()),
            FieldType::Unsigned => Self::Unsigned(Vec::new()),
            FieldType::Boolean => Self::Boolean(Vec::new()),
            FieldType::String => Self::String(Vec::new()),
        }
    }

    #[inline]
    pub(crate) fn value(&self, index: usize) -> Value {
        match self {
            Self::Float(values) => values[index].map_or(Value::Null, Value::Float),
            Self::Integer(values) => values[index].map_or(Value::Null, Value::Integer),
            Self::Unsigned(values) => values[index].map_or(Value::Null, Value::Unsigned),
            Self::Boolean(values) => values[index].map_or(Value::Null, Value::Boolean),
            Self::String(values) => values[index].clone().map_or(Value::Null, Value::String),
        }
    }

    /// A value of another type is appended as null.
    pub(crate) fn push_value(&mut self, value: Value) {
        match (self, value) {
            (Self::Float(values), Value::Float(value)) => values.push(Some(value)),
            (Self::Integer(values), Value::Integer(value)) => values.push(Some(value)),
            (Self::Unsigned(values), Value::Unsigned(value)) => values.push(Some(value)),
            (Self::Boolean(values), Value::Boolean(value)) => values.push(Some(value)),
            (Self::String(values), Value::String(value)) => values.push(Some(value)),
            (column, _) => with_values!(column, values => values.push(None)),
        }
    }

    pub(crate) fn heap_bytes(&self) -> usize {
        let mut bytes = with_values!(self, values => size_of_val(values.as_slice()));
        if let Self::String(values) = self {
            bytes += values.iter().flatten().map(|text| text_bytes(text)).sum::<usize>();
        }
        bytes
    }
}
