//! Writes a variable's value into a longer string, so that it cannot change the expression, JSON or URL around it.

use std::fmt::Write as _;

use serde_json::Value;

use super::positions::TextPosition;

/// Returns the text for `value`, which follows the text `before`. An error continues "the variable NAME".
pub(super) fn escape(value: &Value, before: &str, position: TextPosition) -> Result<String, &'static str> {
    if matches!(position, TextPosition::Expression | TextPosition::SettingsJson) {
        return escape_for_code(value, before, position);
    }
    let text = if starts_as_json(before) {
        escape_for_code(value, before, position)?
    } else if let Some(address) = after_scheme(before) {
        escape_for_url(plain_text(value)?, address)?
    } else {
        plain_text(value)?
    };
    if position != TextPosition::Secret && text.contains(['{', '}']) {
        return Err("has a brace, which could become a placeholder; such a variable must be the whole value");
    }
    if position == TextPosition::Permission && text.contains(['+', '#']) {
        return Err("has a wildcard, which would widen the permission; such a variable must be the whole value");
    }
    Ok(text)
}

fn plain_text(value: &Value) -> Result<String, &'static str> {
    match value {
        Value::String(text) => Ok(text.clone()),
        Value::Array(_) => Err("is a list, which cannot be part of a text"),
        _ => Ok(value.to_string()),
    }
}

/// `{device} is hot` and `[north] Pump` are not JSON.
fn starts_as_json(text: &str) -> bool {
    let Some((start, _)) = text.trim_start().split_once('"') else { return false };
    let is_literal = |token: &str| token.is_empty() || token.parse::<Value>().is_ok();
    start.starts_with(['[', '{'])
        && start.trim_end().ends_with(['[', '{', ','])
        && start.split(['[', ']', '{', '}', ',']).map(str::trim).all(is_literal)
}

/// What follows `SCHEME://`, if the text is a URL so far.
fn after_scheme(text: &str) -> Option<&str> {
    let (scheme, address) = text.split_once("://")?;
    let is_scheme = scheme.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"+-.".contains(&byte));
    (is_scheme && !address.contains(char::is_whitespace)).then_some(address)
}

fn escape_for_url(text: String, address: &str) -> Result<String, &'static str> {
    if !address.contains(['/', '?']) {
        if text.contains(['/', '?', '#', '@']) {
            return Err("is used in the host of a URL, so it cannot have /, ?, # or @");
        }
        return Ok(text);
    }
    let encoded = form_urlencoded::byte_serialize(text.as_bytes()).collect::<String>().replace('+', "%20");
    Ok(if address.contains('?') { encoded } else { encoded.replace("%2F", "/") })
}

/// JSON is treated as the subset of JavaScript that it is.
fn escape_for_code(value: &Value, before: &str, position: TextPosition) -> Result<String, &'static str> {
    let Some(delimiter) = open_literal(before)? else {
        let literal = value.to_string();
        // `t-${offset}` must not become `t--2`.
        let needs_parentheses = position == TextPosition::Expression && literal.starts_with('-');
        return Ok(if needs_parentheses { format!("({literal})") } else { literal });
    };
    let is_pattern = matches!(delimiter, '/' | ']');
    let mut escaped = String::new();
    for char in plain_text(value)?.chars() {
        if char == delimiter || char == '\\' || char.is_control() || (is_pattern && char.is_ascii_punctuation()) {
            let _ = write!(escaped, "\\u{:04x}", u32::from(char));
        } else {
            escaped.push(char);
        }
    }
    Ok(escaped)
}

/// The character that would end the string, regular expression or character class that is open at the end of `code`.
/// Rules have no comments and no template literals.
pub(super) fn open_literal(code: &str) -> Result<Option<char>, &'static str> {
    let mut delimiter = None;
    // After an operand, a slash divides.
    let mut follows_operand = false;
    let mut chars = code.chars();
    while let Some(char) = chars.next() {
        match (delimiter, char) {
            (Some(_), '\\') => {
                chars.next().ok_or("cannot follow a backslash")?;
            }
            (Some('/'), '[') => delimiter = Some(']'),
            (Some(']'), ']') => delimiter = Some('/'),
            (Some(end), _) if char == end => {
                delimiter = None;
                follows_operand = true;
            }
            (None, '"' | '\'') => delimiter = Some(char),
            (None, '/') if !follows_operand => delimiter = Some(char),
            (None, _) if !char.is_whitespace() => follows_operand = char.is_alphanumeric() || "_$.)]}".contains(char),
            _ => {}
        }
    }
    Ok(delimiter)
}
