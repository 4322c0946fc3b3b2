//! The properties that managed objects are filtered and sorted by, and their values.

use std::borrow::Cow;
use std::cmp::Ordering;

use tidegate_base::json;
use tidegate_base::json::InvalidInput;
use tidegate_base::time::timestamps;

/// Longer strings are sorted by this many leading bytes.
const MAX_SORT_KEY_BYTES: usize = 256;
/// The path suffix that reads a property as a time.
const DATE_SUFFIX: &str = ".date";

/// A borrowed view of the object that a query is evaluated on.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ObjectView<'a> {
    /// The object id.
    pub(crate) id: u64,
    /// Creation time, in milliseconds since 1970.
    pub(crate) created_ms: i64,
    /// Time of the last change.
    pub(crate) updated_ms: i64,
    /// The client's fields, as a JSON object.
    pub(crate) text: &'a str,
}

/// A property of a managed object.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Property {
    /// `id`
    Id,
    /// `creationTime.date`
    Created,
    /// `lastUpdated.date`
    Updated,
    /// The value at a path, such as `c8y_Hardware.model`.
    Path(Box<str>),
}

/// The value of a property. The variants are in Cumulocity's sort order. Values of different types are never equal.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum PropertyValue<'a> {
    /// JSON null. When sorting, also a missing value.
    Null,
    /// A number.
    JsonNumber(JsonNumber<'a>),
    /// A string, ordered by code points.
    Text(Cow<'a, str>),
    /// A boolean.
    Boolean(bool),
    /// A time in milliseconds since 1970.
    Time(i64),
}

/// A number in its original text form, compared without loss of precision.
#[derive(Clone, Debug)]
pub(crate) struct JsonNumber<'a>(Cow<'a, str>);

impl<'a> JsonNumber<'a> {
    /// Parses a JSON number.
    #[must_use]
    pub(crate) fn parse(text: &'a str) -> Option<Self> {
        text.trim_start_matches('-').starts_with(|first: char| first.is_ascii_digit()).then_some(())?;
        text.parse::<f64>().ok().map(|_| Self(text.into()))
    }

    /// Converts the number to a database id, saturating if it is too large.
    #[must_use]
    pub(crate) fn to_id(&self) -> i64 {
        self.0.parse().unwrap_or(i64::MAX)
    }

    fn into_owned(self) -> JsonNumber<'static> {
        JsonNumber(self.0.into_owned().into())
    }

    /// Sorting keeps one key per object in memory, so very long numbers are rounded.
    fn into_sort_key(self) -> JsonNumber<'static> {
        if self.0.len() <= MAX_SORT_KEY_BYTES {
            return self.into_owned();
        }
        let rounded = self.0.parse::<f64>().unwrap_or_default().clamp(f64::MIN, f64::MAX);
        JsonNumber(format!("{rounded:e}").into())
    }
}

impl From<u64> for JsonNumber<'_> {
    fn from(number: u64) -> Self {
        Self(number.to_string().into())
    }
}

impl Ord for JsonNumber<'_> {
    fn cmp(&self, other: &Self) -> Ordering {
        json::compare_numbers(&self.0, &other.0)
    }
}

impl PartialOrd for JsonNumber<'_> {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for JsonNumber<'_> {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for JsonNumber<'_> {}

impl<'a> PropertyValue<'a> {
    /// Parses a JSON scalar. Returns `None` for objects and arrays.
    fn from_json(raw: &'a str) -> Option<Self> {
        match raw.as_bytes().first()? {
            b'"' => json::string(raw, "").ok().map(Self::Text),
            b'{' | b'[' => None,
            b'n' => Some(Self::Null),
            b't' => Some(Self::Boolean(true)),
            b'f' => Some(Self::Boolean(false)),
            _ => JsonNumber::parse(raw).map(Self::JsonNumber),
        }
    }

    /// Parses a JSON string as a time.
    fn from_json_time(raw: &'a str) -> Option<Self> {
        let text = json::string(raw, "").ok()?;
        timestamps::parse_partial(&text).ok().map(|(ms, _)| Self::Time(ms))
    }

    /// Whether both values have the same type.
    #[must_use]
    pub(crate) fn has_same_type(&self, other: &Self) -> bool {
        std::mem::discriminant(self) == std::mem::discriminant(other)
    }

    /// Returns an owned value, truncated to the length that sorting uses.
    fn into_sort_key(self) -> PropertyValue<'static> {
        match self {
            Self::Null => PropertyValue::Null,
            Self::JsonNumber(number) => PropertyValue::JsonNumber(number.into_sort_key()),
            Self::Text(text) => {
                PropertyValue::Text(text[..text.floor_char_boundary(MAX_SORT_KEY_BYTES)].to_owned().into())
            }
            Self::Boolean(boolean) => PropertyValue::Boolean(boolean),
            Self::Time(ms) => PropertyValue::Time(ms),
        }
    }
}

impl Property {
    /// Returns the property that a path in a query refers to.
    #[must_use]
    pub(crate) fn from_path(path: &str) -> Self {
        match path {
            // go-c8y-cli pages by `_id`, the name of the id in Cumulocity's database.
            "id" | "_id" => Self::Id,
            "creationTime.date" => Self::Created,
            "lastUpdated.date" => Self::Updated,
            path => Self::Path(path.into()),
        }
    }

    /// Whether the property is always a string.
    fn is_text(&self) -> bool {
        matches!(self, Self::Path(path) if matches!(&**path, "name" | "type" | "owner"))
    }

    /// Whether the property can be a time.
    fn is_time(&self) -> bool {
        match self {
            Self::Id => false,
            Self::Created | Self::Updated => true,
            Self::Path(path) => path.ends_with(DATE_SUFFIX),
        }
    }

    /// Parses the literal that a query compares this property with: a quoted string or a bare word.
    ///
    /// # Errors
    /// If the literal is an invalid date or time.
    pub(crate) fn parse_literal(&self, text: String, is_quoted: bool) -> Result<PropertyValue<'static>, InvalidInput> {
        if *self == Self::Id {
            return Ok(text
                .parse::<u64>()
                .map_or(PropertyValue::Text(text.into()), |id| PropertyValue::JsonNumber(id.into())));
        }
        if self.is_time() && is_date_and_time(&text) {
            // An unencoded `+` in the URL has become a space.
            let parsed = timestamps::parse_partial(&text.replace(' ', "+")).map(|(ms, _)| ms);
            return parsed
                .map(PropertyValue::Time)
                .map_err(|error| InvalidInput::new("query", format!("{text}: {error}")));
        }
        let word = match &*text {
            _ if is_quoted || self.is_text() => None,
            "null" => Some(PropertyValue::Null),
            "true" => Some(PropertyValue::Boolean(true)),
            "false" => Some(PropertyValue::Boolean(false)),
            // Numbers may have a type suffix, as in `2.5d` and `5f`.
            text => JsonNumber::parse(text.trim_end_matches(['d', 'f', 'l', 'D', 'F', 'L']))
                .map(|number| PropertyValue::JsonNumber(number.into_owned())),
        };
        Ok(word.unwrap_or_else(|| PropertyValue::Text(text.into())))
    }

    /// Calls `visit` with each value of the property. Arrays are flattened.
    pub(crate) fn for_each_value(&self, object: &ObjectView<'_>, visit: &mut dyn FnMut(PropertyValue<'_>)) {
        match self {
            Self::Id => visit(PropertyValue::JsonNumber(object.id.into())),
            Self::Created => visit(PropertyValue::Time(object.created_ms)),
            Self::Updated => visit(PropertyValue::Time(object.updated_ms)),
            Self::Path(path) => {
                visit_path(object.text, path, &mut |raw| {
                    let time = if self.is_time() { PropertyValue::from_json_time(raw) } else { None };
                    time.or_else(|| PropertyValue::from_json(raw)).into_iter().for_each(&mut *visit);
                });
                if let Some(path) = path.strip_suffix(DATE_SUFFIX) {
                    visit_path(object.text, path, &mut |raw| {
                        PropertyValue::from_json_time(raw).into_iter().for_each(&mut *visit);
                    });
                }
            }
        }
    }

    /// Returns the object's sort key. If the property has several values, this is the one that sorts first.
    #[must_use]
    pub(crate) fn sort_key(&self, object: &ObjectView<'_>, descending: bool) -> PropertyValue<'static> {
        let mut first = None;
        self.for_each_value(object, &mut |value| {
            let value = value.into_sort_key();
            if first.as_ref().is_none_or(|first| if descending { value > *first } else { value < *first }) {
                first = Some(value);
            }
        });
        first.unwrap_or(PropertyValue::Null)
    }
}

/// Whether the object has a value at this path.
#[must_use]
pub(crate) fn has_path(object: &ObjectView<'_>, path: &str) -> bool {
    let mut found = false;
    visit_path(object.text, path, &mut |_| found = true);
    found
}

/// Whether the text starts with the pattern of `2026-01-01T00:00`.
fn is_date_and_time(text: &str) -> bool {
    let pattern = "0000-00-00T00:00".bytes();
    text.len() >= pattern.len()
        && pattern
            .zip(text.bytes())
            .all(|(pattern, byte)| if pattern == b'0' { byte.is_ascii_digit() } else { byte == pattern })
}

/// Calls `visit` with every JSON value at `path`. The path descends into array elements, and field names may contain
/// dots.
fn visit_path<'a>(raw: &'a str, path: &str, visit: &mut dyn FnMut(&'a str)) {
    if path.is_empty() {
        visit(raw);
    }
    // Stored JSON was validated on arrival, so the iteration cannot fail.
    let _ = match raw.as_bytes().first() {
        Some(b'[') => json::for_each_element(raw, |raw| {
            visit_path(raw, path, visit);
            Ok(())
        }),
        Some(b'{') if !path.is_empty() => json::for_each_field(raw, |name, raw| {
            match path.strip_prefix(&*name) {
                Some("") => visit_path(raw, "", visit),
                Some(rest) if rest.starts_with('.') => visit_path(raw, &rest[1..], visit),
                _ => {}
            }
            Ok(())
        }),
        _ => Ok(()),
    };
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use proptest::prelude::*;

    use super::*;

    const OBJECT: &str = r#"{"name":"pump","c8y_Hardware":{"model":"P1","parts":[{"id":3},{"id":1},{"id":"x"}]},"a.b":{"c":true},
        "sizes":[2,5,[3]],"seen":"2026-01-01T01:00:00+01:00","gone":null,"empty":[],"at":{"date":"2026-01-01"}}"#;

    fn view(text: &str) -> ObjectView<'_> {
        ObjectView { id: 7, created_ms: 1000, updated_ms: 2000, text }
    }

    fn number(text: &str) -> PropertyValue<'static> {
        PropertyValue::JsonNumber(JsonNumber::parse(text).unwrap().into_owned())
    }

    #[test]
    fn paths_descend_into_objects_and_arrays() {
        let midnight = PropertyValue::Time(1_767_225_600_000);
        for (path, expected) in [
            ("id", vec![number("7")]),
            ("creationTime.date", vec![PropertyValue::Time(1000)]),
            ("lastUpdated.date", vec![PropertyValue::Time(2000)]),
            ("creationTime", vec![]),
            ("name", vec![PropertyValue::Text("pump".into())]),
            ("c8y_Hardware.model", vec![PropertyValue::Text("P1".into())]),
            ("c8y_Hardware.parts.id", vec![number("3"), number("1"), PropertyValue::Text("x".into())]),
            ("a.b.c", vec![PropertyValue::Boolean(true)]),
            ("a.b", vec![]),
            ("sizes", vec![number("2"), number("5"), number("3")]),
            ("seen.date", vec![midnight.clone()]),
            ("at.date", vec![midnight]),
            ("gone", vec![PropertyValue::Null]),
            ("nam", vec![]),
        ] {
            let mut values = Vec::new();
            Property::from_path(path).for_each_value(&view(OBJECT), &mut |value| values.push(value.into_sort_key()));
            assert_eq!(values, expected, "{path}");
        }
        for (path, exists) in [("c8y_Hardware", true), ("c8y_Hardware.parts.id", true), ("empty", true), ("id", false)]
        {
            assert_eq!(has_path(&view(OBJECT), path), exists, "{path}");
        }
    }

    #[test]
    fn arrays_are_sorted_by_their_smallest_or_largest_element() {
        let sorted = |path, descending| Property::from_path(path).sort_key(&view(OBJECT), descending);
        assert_eq!((sorted("sizes", false), sorted("sizes", true)), (number("2"), number("5")));
        assert_eq!((sorted("empty", false), sorted("none", true)), (PropertyValue::Null, PropertyValue::Null));
        let long = format!(r#"{{"name":"{}"}}"#, "é".repeat(1000));
        assert_eq!(
            Property::from_path("name").sort_key(&view(&long), false),
            PropertyValue::Text("é".repeat(128).into())
        );
        let long = format!(r#"{{"n":1.{}1}}"#, "0".repeat(1000));
        assert_eq!(Property::from_path("n").sort_key(&view(&long), false), number("1"));
    }

    #[test]
    fn literals_are_typed() {
        for (path, text, quoted, expected) in [
            ("a", "5", false, number("5")),
            ("a", "5", true, PropertyValue::Text("5".into())),
            ("a", "2.50d", false, number("2.5")),
            ("a", "-5f", false, number("-5.0")),
            ("a", "true", false, PropertyValue::Boolean(true)),
            ("a", "null", false, PropertyValue::Null),
            ("a", "half", false, PropertyValue::Text("half".into())),
            ("a", "inf", false, PropertyValue::Text("inf".into())),
            ("name", "5", false, PropertyValue::Text("5".into())),
            ("id", "12", true, number("12")),
            ("id", "x", true, PropertyValue::Text("x".into())),
            ("a.date", "1970-01-01T00:01:00Z", true, PropertyValue::Time(60_000)),
            ("creationTime.date", "1970-01-01T02:01 02:00", true, PropertyValue::Time(60_000)),
            ("creationTime.date", "1970-01-01", true, PropertyValue::Text("1970-01-01".into())),
        ] {
            assert_eq!(
                Property::from_path(path).parse_literal(text.into(), quoted).unwrap(),
                expected,
                "{path} {text}"
            );
        }
        assert!(Property::Created.parse_literal("2026-13-01T00:00:00Z".into(), true).is_err());
    }

    #[test]
    fn values_sort_by_type_first() {
        let sorted = [
            PropertyValue::Null,
            number("-1e9"),
            number("0"),
            number("9007199254740992.0"),
            number("9007199254740993"),
            PropertyValue::Text("B".into()),
            PropertyValue::Text("a".into()),
            PropertyValue::Boolean(false),
            PropertyValue::Boolean(true),
            PropertyValue::Time(-1),
        ];
        assert!(sorted.is_sorted_by(|a, b| a < b));
        assert_eq!(number("-0"), number("0.0"));
    }

    proptest! {
        #[test]
        fn integers_compare_numerically(a in any::<i128>(), b in any::<i64>()) {
            let [left, right] = [a.to_string(), b.to_string()].map(|text| number(&text));
            prop_assert_eq!(left.cmp(&right), a.cmp(&b.into()));
        }
    }
}
