//! The properties that managed objects are filtered and sorted by, and their values.

use std::borrow::Cow;
use std::cmp::Ordering;

use crate::base::json::InvalidInput;
use crate::base::{json, timestamps};

/// Longer strings are sorted by this many leading bytes.
const SORTED_BYTES: usize = 256;
/// The path suffix that reads a property as a time.
const DATE: &str = ".date";

/// A borrowed view of the object that a query is evaluated on.
#[derive(Clone, Copy, Debug)]
pub struct Seen<'a> {
    /// The object id.
    pub id: u64,
    /// Creation time, in milliseconds since 1970.
    pub created_ms: i64,
    /// Time of the last change.
    pub updated_ms: i64,
    /// The client's fields, as a JSON object.
    pub text: &'a str,
}

/// A property of a managed object.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Property {
    /// `id`
    Id,
    /// `creationTime.date`
    Created,
    /// `lastUpdated.date`
    Updated,
    /// The value at a path, such as `c8y_Hardware.model`.
    At(Box<str>),
}

/// The value of a property. The variants are in Cumulocity's sort order. Values of different types are never equal.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Value<'a> {
    /// JSON null. When sorting, also a missing value.
    Null,
    /// A number.
    Number(Number<'a>),
    /// A string, ordered by code points.
    Text(Cow<'a, str>),
    /// A boolean.
    Boolean(bool),
    /// A time in milliseconds since 1970.
    Time(i64),
}

/// A number in its original text form, compared without loss of precision.
#[derive(Clone, Debug)]
pub struct Number<'a>(Cow<'a, str>);

impl<'a> Number<'a> {
    /// Parses a JSON number.
    #[must_use]
    pub fn parse(text: &'a str) -> Option<Self> {
        text.trim_start_matches('-').starts_with(|first: char| first.is_ascii_digit()).then_some(())?;
        text.parse::<f64>().ok().map(|_| Self(text.into()))
    }

    /// Converts the number to a database id, saturating if it is too large.
    #[must_use]
    pub fn id(&self) -> i64 {
        self.0.parse().unwrap_or(i64::MAX)
    }

    fn into_owned(self) -> Number<'static> {
        Number(self.0.into_owned().into())
    }

    /// Sorting keeps one key per object in memory, so very long numbers are rounded.
    fn sorted(self) -> Number<'static> {
        if self.0.len() <= SORTED_BYTES {
            return self.into_owned();
        }
        let rounded = self.0.parse::<f64>().unwrap_or_default().clamp(f64::MIN, f64::MAX);
        Number(format!("{rounded:e}").into())
    }
}

impl From<u64> for Number<'_> {
    fn from(number: u64) -> Self {
        Self(number.to_string().into())
    }
}

impl Ord for Number<'_> {
    fn cmp(&self, other: &Self) -> Ordering {
        json::compare_numbers(&self.0, &other.0)
    }
}

impl PartialOrd for Number<'_> {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Number<'_> {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Number<'_> {}

impl<'a> Value<'a> {
    /// Parses a JSON scalar. Returns `None` for objects and arrays.
    fn read(raw: &'a str) -> Option<Self> {
        match raw.as_bytes().first()? {
            b'"' => json::string(raw, "").ok().map(Self::Text),
            b'{' | b'[' => None,
            b'n' => Some(Self::Null),
            b't' => Some(Self::Boolean(true)),
            b'f' => Some(Self::Boolean(false)),
            _ => Number::parse(raw).map(Self::Number),
        }
    }

    /// Parses a JSON string as a time.
    fn read_time(raw: &'a str) -> Option<Self> {
        let text = json::string(raw, "").ok()?;
        timestamps::parse_partial(&text).ok().map(|(ms, _)| Self::Time(ms))
    }

    /// Whether both values have the same type.
    #[must_use]
    pub fn is_like(&self, other: &Self) -> bool {
        std::mem::discriminant(self) == std::mem::discriminant(other)
    }

    /// Returns an owned value, truncated to the length that sorting uses.
    fn sorted(self) -> Value<'static> {
        match self {
            Self::Null => Value::Null,
            Self::Number(number) => Value::Number(number.sorted()),
            Self::Text(text) => Value::Text(text[..text.floor_char_boundary(SORTED_BYTES)].to_owned().into()),
            Self::Boolean(boolean) => Value::Boolean(boolean),
            Self::Time(ms) => Value::Time(ms),
        }
    }
}

impl Property {
    /// Returns the property that a path in a query refers to.
    #[must_use]
    pub fn named(path: &str) -> Self {
        match path {
            // go-c8y-cli pages by `_id`, the name of the id in Cumulocity's database.
            "id" | "_id" => Self::Id,
            "creationTime.date" => Self::Created,
            "lastUpdated.date" => Self::Updated,
            path => Self::At(path.into()),
        }
    }

    /// Whether the property is always a string.
    fn is_text(&self) -> bool {
        matches!(self, Self::At(path) if matches!(&**path, "name" | "type" | "owner"))
    }

    /// Whether the property can be a time.
    fn is_time(&self) -> bool {
        match self {
            Self::Id => false,
            Self::Created | Self::Updated => true,
            Self::At(path) => path.ends_with(DATE),
        }
    }

    /// Parses the literal that a query compares this property with: a quoted string or a bare word.
    ///
    /// # Errors
    /// If the literal is an invalid date or time.
    pub fn literal(&self, text: String, is_quoted: bool) -> Result<Value<'static>, InvalidInput> {
        if *self == Self::Id {
            return Ok(text.parse::<u64>().map_or(Value::Text(text.into()), |id| Value::Number(id.into())));
        }
        if self.is_time() && is_date_and_time(&text) {
            // An unencoded `+` in the URL has become a space.
            let told = timestamps::parse_partial(&text.replace(' ', "+")).map(|(ms, _)| ms);
            return told.map(Value::Time).map_err(|error| InvalidInput::new("query", format!("{text}: {error}")));
        }
        let word = match &*text {
            _ if is_quoted || self.is_text() => None,
            "null" => Some(Value::Null),
            "true" => Some(Value::Boolean(true)),
            "false" => Some(Value::Boolean(false)),
            // Numbers may have a type suffix, as in `2.5d` and `5f`.
            text => Number::parse(text.trim_end_matches(['d', 'f', 'l', 'D', 'F', 'L']))
                .map(|number| Value::Number(number.into_owned())),
        };
        Ok(word.unwrap_or_else(|| Value::Text(text.into())))
    }

    /// Calls `visit` with each value of the property. Arrays are flattened.
    pub fn each_value(&self, object: &Seen<'_>, each: &mut dyn FnMut(Value<'_>)) {
        match self {
            Self::Id => each(Value::Number(object.id.into())),
            Self::Created => each(Value::Time(object.created_ms)),
            Self::Updated => each(Value::Time(object.updated_ms)),
            Self::At(path) => {
                reach(object.text, path, &mut |raw| {
                    let time = if self.is_time() { Value::read_time(raw) } else { None };
                    time.or_else(|| Value::read(raw)).into_iter().for_each(&mut *each);
                });
                if let Some(path) = path.strip_suffix(DATE) {
                    reach(object.text, path, &mut |raw| Value::read_time(raw).into_iter().for_each(&mut *each));
                }
            }
        }
    }

    /// Returns the object's sort key. If the property has several values, this is the one that sorts first.
    #[must_use]
    pub fn sorted(&self, object: &Seen<'_>, descending: bool) -> Value<'static> {
        let mut first = None;
        self.each_value(object, &mut |value| {
            let value = value.sorted();
            if first.as_ref().is_none_or(|first| if descending { value > *first } else { value < *first }) {
                first = Some(value);
            }
        });
        first.unwrap_or(Value::Null)
    }
}

/// Whether the object has a value at this path.
#[must_use]
pub fn has(object: &Seen<'_>, path: &str) -> bool {
    let mut found = false;
    reach(object.text, path, &mut |_| found = true);
    found
}

/// Whether the text starts with the pattern of `2026-01-01T00:00`.
fn is_date_and_time(text: &str) -> bool {
    let form = "0000-00-00T00:00".bytes();
    text.len() >= form.len()
        && form.zip(text.bytes()).all(|(form, byte)| if form == b'0' { byte.is_ascii_digit() } else { byte == form })
}

/// Calls `visit` with every JSON value at `path`. The path descends into array elements, and field names may contain
/// dots.
fn reach<'a>(raw: &'a str, path: &str, each: &mut dyn FnMut(&'a str)) {
    if path.is_empty() {
        each(raw);
    }
    // Stored JSON was validated on arrival, so the iteration cannot fail.
    let _ = match raw.as_bytes().first() {
        Some(b'[') => json::for_each_element(raw, |raw| {
            reach(raw, path, each);
            Ok(())
        }),
        Some(b'{') if !path.is_empty() => json::for_each_field(raw, |name, raw| {
            match path.strip_prefix(&*name) {
                Some("") => reach(raw, "", each),
                Some(rest) if rest.starts_with('.') => reach(raw, &rest[1..], each),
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

    fn seen(text: &str) -> Seen<'_> {
        Seen { id: 7, created_ms: 1000, updated_ms: 2000, text }
    }

    fn number(text: &str) -> Value<'static> {
        Value::Number(Number::parse(text).unwrap().into_owned())
    }

    #[test]
    fn paths_lead_through_objects_and_arrays() {
        let midnight = Value::Time(1_767_225_600_000);
        for (path, expected) in [
            ("id", vec![number("7")]),
            ("creationTime.date", vec![Value::Time(1000)]),
            ("lastUpdated.date", vec![Value::Time(2000)]),
            ("creationTime", vec![]),
            ("name", vec![Value::Text("pump".into())]),
            ("c8y_Hardware.model", vec![Value::Text("P1".into())]),
            ("c8y_Hardware.parts.id", vec![number("3"), number("1"), Value::Text("x".into())]),
            ("a.b.c", vec![Value::Boolean(true)]),
            ("a.b", vec![]),
            ("sizes", vec![number("2"), number("5"), number("3")]),
            ("seen.date", vec![midnight.clone()]),
            ("at.date", vec![midnight]),
            ("gone", vec![Value::Null]),
            ("nam", vec![]),
        ] {
            let mut values = Vec::new();
            Property::named(path).each_value(&seen(OBJECT), &mut |value| values.push(value.sorted()));
            assert_eq!(values, expected, "{path}");
        }
        for (path, there) in [("c8y_Hardware", true), ("c8y_Hardware.parts.id", true), ("empty", true), ("id", false)] {
            assert_eq!(has(&seen(OBJECT), path), there, "{path}");
        }
    }

    #[test]
    fn arrays_are_sorted_by_their_smallest_or_largest_element() {
        let sorted = |path, descending| Property::named(path).sorted(&seen(OBJECT), descending);
        assert_eq!((sorted("sizes", false), sorted("sizes", true)), (number("2"), number("5")));
        assert_eq!((sorted("empty", false), sorted("none", true)), (Value::Null, Value::Null));
        let long = format!(r#"{{"name":"{}"}}"#, "é".repeat(1000));
        assert_eq!(Property::named("name").sorted(&seen(&long), false), Value::Text("é".repeat(128).into()));
        let long = format!(r#"{{"n":1.{}1}}"#, "0".repeat(1000));
        assert_eq!(Property::named("n").sorted(&seen(&long), false), number("1"));
    }

    #[test]
    fn words_have_types() {
        for (path, text, quoted, expected) in [
            ("a", "5", false, number("5")),
            ("a", "5", true, Value::Text("5".into())),
            ("a", "2.50d", false, number("2.5")),
            ("a", "-5f", false, number("-5.0")),
            ("a", "true", false, Value::Boolean(true)),
            ("a", "null", false, Value::Null),
            ("a", "half", false, Value::Text("half".into())),
            ("a", "inf", false, Value::Text("inf".into())),
            ("name", "5", false, Value::Text("5".into())),
            ("id", "12", true, number("12")),
            ("id", "x", true, Value::Text("x".into())),
            ("a.date", "1970-01-01T00:01:00Z", true, Value::Time(60_000)),
            ("creationTime.date", "1970-01-01T02:01 02:00", true, Value::Time(60_000)),
            ("creationTime.date", "1970-01-01", true, Value::Text("1970-01-01".into())),
        ] {
            assert_eq!(Property::named(path).literal(text.into(), quoted).unwrap(), expected, "{path} {text}");
        }
        assert!(Property::Created.literal("2026-13-01T00:00:00Z".into(), true).is_err());
    }

    #[test]
    fn values_are_sorted_by_their_kind_first() {
        let sorted = [
            Value::Null,
            number("-1e9"),
            number("0"),
            number("9007199254740992.0"),
            number("9007199254740993"),
            Value::Text("B".into()),
            Value::Text("a".into()),
            Value::Boolean(false),
            Value::Boolean(true),
            Value::Time(-1),
        ];
        assert!(sorted.is_sorted_by(|a, b| a < b));
        assert_eq!(number("-0"), number("0.0"));
    }

    proptest! {
        #[test]
        fn whole_numbers_are_in_their_order(a in any::<i128>(), b in any::<i64>()) {
            let [left, right] = [a.to_string(), b.to_string()].map(|text| number(&text));
            prop_assert_eq!(left.cmp(&right), a.cmp(&b.into()));
        }
    }
}
