//! Converts between JSON, the engine's values and text.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use minijinja::Value;
use minijinja::value::{Enumerator, Object, ObjectRepr, ValueKind};
use readings::document::{self, Kind};
use readings::text::push_string;

use super::path::child;
use super::trace::{self, Field};

/// An object or an array of the payload.
#[derive(Debug)]
pub(super) struct Json {
    is_array: bool,
    /// By key, or by index.
    fields: BTreeMap<String, Field>,
    /// The keys of an object, in the order of the payload.
    keys: Vec<Value>,
    text: String,
    /// The fuel that it has cost to convert.
    pub(super) weight: u64,
}

impl Object for Json {
    fn repr(self: &Arc<Self>) -> ObjectRepr {
        if self.is_array { ObjectRepr::Seq } else { ObjectRepr::Map }
    }

    fn get_value(self: &Arc<Self>, key: &Value) -> Option<Value> {
        self.get_value_by_str(&key.to_string())
    }

    fn get_value_by_str(self: &Arc<Self>, key: &str) -> Option<Value> {
        trace::with(|trace| trace.read(self.fields.get(key)))
    }

    fn enumerate(self: &Arc<Self>) -> Enumerator {
        if self.is_array { Enumerator::Seq(self.fields.len()) } else { Enumerator::Values(self.keys.clone()) }
    }

    fn enumerator_len(self: &Arc<Self>) -> Option<usize> {
        Some(self.fields.len())
    }

    fn render(self: &Arc<Self>, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.text)
    }
}

/// Converts JSON until its fuel runs out.
pub(super) struct Converter {
    pub(super) fuel: u64,
}

impl Converter {
    /// Converts only what lies on or below one of `paths`, because many entities read the same large payload.
    pub(super) fn select(&mut self, json: document::Value<'_>, paths: &[&[String]]) -> Option<Field> {
        let is_scalar = !matches!(json.kind(), Kind::Array | Kind::Object);
        if paths.iter().any(|path| path.is_empty() || (is_scalar && can_follow(json, path))) {
            return self.convert(json);
        }
        let fuel = self.fuel;
        let mut fields = BTreeMap::new();
        for key in paths.iter().map(|path| &path[0]) {
            self.fuel = self.fuel.checked_sub(1)?;
            if fields.contains_key(key) {
                continue;
            }
            let rests: Vec<_> = paths.iter().filter(|path| path[0] == *key).map(|path| &path[1..]).collect();
            if let Some(found) = child(json, key).filter(|found| rests.iter().any(|rest| can_follow(*found, rest))) {
                fields.insert(key.clone(), self.select(found, &rests)?);
            }
        }
        let selection =
            Json { is_array: false, fields, keys: Vec::new(), text: String::new(), weight: fuel - self.fuel };
        Some(Field { value: Value::from_object(selection), spelling: None })
    }

    /// The parser has limited the depth.
    pub(super) fn convert(&mut self, json: document::Value<'_>) -> Option<Field> {
        let fuel = self.fuel;
        self.fuel = fuel.checked_sub(1 + json.raw().len() as u64 / 64)?;
        let mut fields = BTreeMap::new();
        let mut keys = Vec::new();
        match json.kind() {
            Kind::Array => {
                for (index, element) in json.children().enumerate() {
                    fields.insert(index.to_string(), self.convert(element)?);
                }
            }
            Kind::Object => {
                for (key, value) in json.fields() {
                    if !fields.contains_key(&*key) {
                        keys.push(Value::from(&*key));
                        fields.insert(key.into_owned(), self.convert(value)?);
                    }
                }
            }
            kind => return Some(scalar(kind, &json.text())),
        }
        let is_array = json.kind() == Kind::Array;
        let whole = Json { is_array, fields, keys, text: json.raw().to_owned(), weight: fuel - self.fuel };
        Some(Field { value: Value::from_object(whole), spelling: None })
    }
}

/// A path that leads into a number or into `null` names a missing field. A text has characters.
fn can_follow(json: document::Value<'_>, path: &[String]) -> bool {
    let Some(key) = path.first() else { return true };
    match json.kind() {
        Kind::Array | Kind::Object => true,
        Kind::String => key.parse::<usize>().is_ok(),
        _ => false,
    }
}

pub(super) fn scalar(kind: Kind, text: &str) -> Field {
    let value = match kind {
        Kind::Null => Value::from(()),
        Kind::Boolean => Value::from(text.eq_ignore_ascii_case("true")),
        Kind::Number => match text.parse::<i128>() {
            Ok(whole) => integer(whole),
            Err(_) => Value::from(text.parse().unwrap_or(f64::NAN)),
        },
        Kind::String => Value::from(text),
        Kind::Unquoted | Kind::Array | Kind::Object => Value::from_safe_string(text.to_owned()),
    };
    Field { value, spelling: (kind == Kind::Number).then(|| Value::from(text)) }
}

pub(super) fn integer(whole: i128) -> Value {
    i64::try_from(whole).map_or(Value::from(whole), Value::from)
}

pub(super) fn kind_of(value: &Value) -> Kind {
    match value.kind() {
        ValueKind::None => Kind::Null,
        ValueKind::Bool => Kind::Boolean,
        ValueKind::Number => Kind::Number,
        ValueKind::Seq | ValueKind::Iterable => Kind::Array,
        ValueKind::Map => Kind::Object,
        _ if value.is_safe() => Kind::Unquoted,
        _ => Kind::String,
    }
}

/// Returns what Jinja writes for a value, except that objects and arrays are JSON, and numbers keep their digits.
pub(super) fn to_text(value: &Value) -> String {
    match kind_of(value) {
        Kind::Number => {
            trace::with(|trace| trace.spelling(value)).unwrap_or_else(|| match f64::try_from(value.clone()) {
                Ok(number) if !value.is_integer() => format!("{number:?}"),
                _ => value.to_string(),
            })
        }
        Kind::Array | Kind::Object => to_json(value),
        _ => value.to_string(),
    }
}

pub(super) fn to_json(value: &Value) -> String {
    let mut json = String::new();
    push_json(value, &mut json);
    json
}

/// `limits::weigh` has limited the size and the depth.
fn push_json(value: &Value, out: &mut String) {
    if let Some(json) = value.downcast_object_ref::<Json>() {
        return out.push_str(&json.text);
    }
    match kind_of(value) {
        Kind::Null => out.push_str("null"),
        Kind::Boolean => out.push_str(if value.is_true() { "true" } else { "false" }),
        Kind::Number => out.push_str(&to_text(value)),
        Kind::String | Kind::Unquoted => push_string(&value.to_string(), out),
        kind @ (Kind::Array | Kind::Object) => {
            let is_array = kind == Kind::Array;
            out.push(if is_array { '[' } else { '{' });
            for (index, item) in value.try_iter().into_iter().flatten().enumerate() {
                if index > 0 {
                    out.push(',');
                }
                if is_array {
                    push_json(&item, out);
                } else {
                    push_string(&item.to_string(), out);
                    out.push(':');
                    push_json(&value.get_item(&item).unwrap_or_default(), out);
                }
            }
            out.push(if is_array { ']' } else { '}' });
        }
    }
}
