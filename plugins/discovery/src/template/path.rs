//! Templates that consist of `value`, or of one field of `value_json`.

use readings::document::{Kind, Value};
use readings::text::excerpt;

use super::datum::Datum;

pub(super) enum Path<'a> {
    Value,
    /// The keys on the way to the field.
    Field(Vec<&'a str>),
}

impl<'a> Path<'a> {
    pub(super) fn parse(source: &'a str) -> Option<Self> {
        let expression = source.strip_prefix("{{")?.strip_suffix("}}")?.trim_ascii();
        if expression == "value" {
            return Some(Self::Value);
        }
        let mut rest = expression.strip_prefix("value_json")?;
        let mut keys = Vec::new();
        while !rest.is_empty() {
            let (key, tail) = split_name(rest).or_else(|| split_quoted(rest))?;
            keys.push(key);
            rest = tail;
        }
        Some(Self::Field(keys))
    }

    pub(super) fn read(&self, text: &str, root: Value<'_>) -> Result<Option<Datum>, String> {
        let Self::Field(keys) = self else { return Ok(Some(Datum::new(Kind::Unquoted, text))) };
        require_json(root)?;
        Ok(keys.iter().try_fold(root, |parent, key| child(parent, key)).map(Datum::from_json))
    }
}

/// Returns a field of an object, or an element of an array.
pub(super) fn child<'a>(parent: Value<'a>, key: &str) -> Option<Value<'a>> {
    match parent.kind() {
        Kind::Array => parent.children().nth(key.parse().ok()?),
        _ => parent.field(key),
    }
}

/// Writes `value_json.1st.Zähler` as `value_json['1st']['Zähler']`, because the engine reads only ASCII identifiers.
pub(super) fn quote_keys(source: &str) -> String {
    let mut quoted = String::new();
    let mut rest = source;
    while let Some((before, after)) = rest.split_once("value_json") {
        quoted.extend([before, "value_json"]);
        rest = after;
        loop {
            if let Some((name, tail)) = split_name(rest).filter(|(_, tail)| !tail.starts_with('(')) {
                quoted.extend(["['", name, "']"]);
                rest = tail;
            } else if let Some(end) = rest.find(']').filter(|_| rest.starts_with('[')) {
                quoted.push_str(&rest[..=end]);
                rest = &rest[end + 1..];
            } else {
                break;
            }
        }
    }
    quoted + rest
}

/// Splits `.name` from the text after it.
fn split_name(text: &str) -> Option<(&str, &str)> {
    let text = text.strip_prefix('.')?;
    let tail = text.trim_start_matches(|char: char| char.is_alphanumeric() || char == '_');
    let name = &text[..text.len() - tail.len()];
    (!name.is_empty()).then_some((name, tail))
}

/// Splits `["key"]` from the text after it.
fn split_quoted(text: &str) -> Option<(&str, &str)> {
    let text = text.strip_prefix('[')?;
    let quote = text.chars().next().filter(|char| matches!(char, '"' | '\''))?;
    let (key, tail) = text[1..].split_once(quote).filter(|(key, _)| !key.contains('\\'))?;
    Some((key, tail.strip_prefix(']')?))
}

/// An empty payload only clears a retained state, so it is not an error.
pub(super) fn require_json(root: Value<'_>) -> Result<(), String> {
    if root.kind() == Kind::Unquoted && !root.raw().is_empty() {
        return Err(format!("the payload {} is not valid JSON", excerpt(root.raw())));
    }
    Ok(())
}
