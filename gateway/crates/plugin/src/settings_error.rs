//! Adds the field name to a plugin's error about its settings.

use serde::de::IgnoredAny;
use tidegate_base::json::for_each_field;

/// Prefixes an error with the path of the field that it refers to. Plugins that parse their settings with serde only
/// report a position, as in `invalid type: string "80", expected f64 at line 1 column 29`.
pub(super) fn prefix_field_name(settings: &str, text: Box<str>) -> Box<str> {
    match parse_position(&text).and_then(|(line, column)| field_at_position(settings, line, column)) {
        Some(name) => format!("{name}: {text}").into(),
        None => text,
    }
}

/// Parses the line and column at the end of an error. Both start at 1.
fn parse_position(text: &str) -> Option<(usize, usize)> {
    let (_, position) = text.rsplit_once(" at line ")?;
    let (line, column) = position.split_once(" column ")?;
    Some((line.parse().ok()?, column.parse().ok()?))
}

fn field_at_position(settings: &str, line: usize, column: usize) -> Option<String> {
    serde_json::from_str::<IgnoredAny>(settings).ok()?;
    let before: usize = settings.split_inclusive('\n').take(line.checked_sub(1)?).map(str::len).sum();
    field_at_offset(settings, before + column.checked_sub(1)?)
}

/// The path of the field whose value contains the byte at `offset` in `object`.
fn field_at_offset(object: &str, offset: usize) -> Option<String> {
    let mut found = None;
    let result = for_each_field(object, |name, value| {
        let start = value.as_ptr().addr() - object.as_ptr().addr();
        if (start..start + value.len()).contains(&offset) {
            let inner = field_at_offset(value, offset - start).map(|inner| format!(".{inner}"));
            found = Some(format!("{name}{}", inner.unwrap_or_default()));
        }
        Ok(())
    });
    result.ok().and(found)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_the_field_at_the_error_position() {
        for (settings, text, name) in [
            (r#"{"value":"/T","above":"80"}"#, "invalid type at line 1 column 26", "above: "),
            ("{\"value\": \"/T\",\n  \"above\": true}", "invalid type at line 2 column 15", "above: "),
            (r#"{"circle":{"lat":"x"}}"#, "invalid type at line 1 column 20", "circle.lat: "),
            (r#"{"above":1}"#, "missing field `value` at line 1 column 11", ""),
            (r#"{"above":1}"#, "only one of them", ""),
            (r#"{"above":1}"#, "wrong at line 7 column 99999999999", ""),
            ("'a' or 'b'", "wrong at line 1 column 2", ""),
            ("", "wrong at line 0 column 0", ""),
        ] {
            assert_eq!(&*prefix_field_name(settings, text.into()), format!("{name}{text}"), "{settings}");
        }
    }
}
