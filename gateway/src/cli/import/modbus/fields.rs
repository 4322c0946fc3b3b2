//! Reads the fields of an entry in a YAML or TOML file. An error says why the entry is left out.

use anyhow::{Context as _, anyhow, bail};
use serde_json::Value;

/// Longer texts are cut, which keeps names within the driver's limits.
const MAX_TEXT_BYTES: usize = 100;

/// Returns the items of a list. A single value counts as a list of one.
pub(super) fn list(value: &Value) -> &[Value] {
    match value {
        Value::Null => &[],
        Value::Array(items) => items,
        single => std::slice::from_ref(single),
    }
}

pub(super) fn shorten(text: &str) -> String {
    text[..text.floor_char_boundary(MAX_TEXT_BYTES)].replace(char::is_control, " ").trim().to_owned()
}

pub(super) fn text(value: &Value) -> String {
    match value {
        Value::Null => String::new(),
        Value::String(text) => shorten(text),
        Value::Array(_) => "[...]".to_owned(),
        Value::Object(_) => "{...}".to_owned(),
        other => other.to_string(),
    }
}

/// Returns the first field of `names` that the entry has, or null.
pub(super) fn first_of<'a>(entry: &'a Value, names: &[&str]) -> &'a Value {
    names.iter().map(|name| &entry[name]).find(|value| !value.is_null()).unwrap_or(&Value::Null)
}

/// Refuses a field that is in none of the lists, which have spaces between their names.
pub(super) fn check_known(entry: &Value, known: &[&str]) -> anyhow::Result<()> {
    for name in entry.as_object().context("the entry has no fields")?.keys() {
        if !known.iter().flat_map(|names| names.split(' ')).any(|known| known == name) {
            bail!("`{}` is not supported, and may change the value; remove it to convert the rest", shorten(name));
        }
    }
    Ok(())
}

pub(super) fn unsupported(name: &str, value: &str) -> anyhow::Error {
    if value.is_empty() { anyhow!("`{name}` is missing") } else { anyhow!("`{name}: {value}` is not supported") }
}

pub(super) fn flag(entry: &Value, name: &str) -> anyhow::Result<bool> {
    match text(&entry[name]).to_ascii_lowercase().as_str() {
        "true" | "yes" | "on" | "1" => Ok(true),
        "false" | "no" | "off" | "0" | "" => Ok(false),
        other => Err(unsupported(name, other)),
    }
}

/// Parses a decimal, hexadecimal, octal or binary integer. Returns `None` for other text.
fn parse_integer(text: &str, name: &str) -> anyhow::Result<Option<i128>> {
    check_unambiguous(text, name)?;
    let text = text.replace('_', "").to_ascii_lowercase();
    let sign = if text.starts_with('-') { -1 } else { 1 };
    let unsigned = text.strip_prefix(['-', '+']).unwrap_or(&text);
    for (prefix, radix) in [("0x", 16), ("0o", 8), ("0b", 2)] {
        if let Some(digits) = unsigned.strip_prefix(prefix) {
            return Ok(u64::from_str_radix(digits, radix).ok().map(|number| sign * i128::from(number)));
        }
    }
    Ok(text.parse().ok())
}

/// Refuses a number such as `070`, which Home Assistant's YAML reads as octal, although its author may mean 70. With an
/// 8 or a 9 it can only be decimal, and below 8 both readings agree.
pub(super) fn check_unambiguous(text: &str, name: &str) -> anyhow::Result<()> {
    let digits = text.replace('_', "");
    if digits.trim_start_matches(['-', '+']).starts_with('0')
        && let (Ok(decimal), Ok(octal)) = (digits.parse::<i128>(), i128::from_str_radix(&digits, 8))
        && decimal != octal
    {
        bail!("`{name}: {text}` can be decimal or octal; write {decimal} or {octal}");
    }
    Ok(())
}

/// Converts the value of the field `name`, or an item of it.
pub(super) fn to_integer<T: TryFrom<i128>>(value: &Value, name: &str) -> anyhow::Result<T> {
    let text = text(value);
    let number = parse_integer(&text, name)?.ok_or_else(|| unsupported(name, &text))?;
    T::try_from(number).map_err(|_| anyhow!("`{name}: {text}` is out of range"))
}

pub(super) fn integer<T: TryFrom<i128>>(entry: &Value, name: &str) -> anyhow::Result<Option<T>> {
    if entry[name].is_null() { Ok(None) } else { to_integer(&entry[name], name).map(Some) }
}

/// Reads a list of 16-bit numbers.
pub(super) fn words(entry: &Value, name: &str) -> anyhow::Result<Vec<u16>> {
    list(&entry[name]).iter().map(|word| to_integer(word, name)).collect()
}

pub(super) fn number(entry: &Value, name: &str) -> anyhow::Result<Option<f64>> {
    if entry[name].is_null() {
        return Ok(None);
    }
    let text = text(&entry[name]);
    let number = parse_integer(&text, name)?.map(|number| number as f64).or_else(|| text.parse().ok());
    number.filter(|number| number.is_finite()).map(Some).ok_or_else(|| anyhow!("`{name}: {text}` is not a number"))
}
