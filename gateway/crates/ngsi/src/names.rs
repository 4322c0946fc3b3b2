//! Validation of URIs, and of type and attribute names.

use std::borrow::Cow;

use tidegate_base::json::InvalidInput;

use super::context::JsonLdContext;

/// Hangul fillers, which count as letters but are invisible.
const INVISIBLE: [char; 4] = ['\u{115f}', '\u{1160}', '\u{3164}', '\u{ffa0}'];

/// Whether `text` is a URI. Non-ASCII letters and digits are allowed (RFC 3987), but invisible characters are not.
pub(crate) fn is_uri(text: &str) -> bool {
    let Some((scheme, rest)) = text.split_once(':') else { return false };
    let is_allowed = |char: char| match char {
        _ if char.is_ascii() => char.is_ascii_alphanumeric() || "-._~:/?#[]@!$&'()*+,;=%".contains(char),
        _ => char.is_alphanumeric() && !INVISIBLE.contains(&char),
    };
    scheme.starts_with(|char: char| char.is_ascii_alphabetic())
        && scheme.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"+-.".contains(&byte))
        && !rest.is_empty()
        && rest.chars().all(is_allowed)
}

/// Whether `text` is a valid type or attribute name: a term, a prefixed name, or a URI.
pub(crate) fn is_name(text: &str) -> bool {
    if text.contains(':') {
        return is_uri(text);
    }
    let is_allowed = |char: char| char.is_alphanumeric() || matches!(char, '_' | '-');
    text.starts_with(char::is_alphabetic) && text.chars().all(is_allowed)
}

/// Whether `name` is a field of every entity rather than an attribute.
pub(crate) fn is_system_name(name: &str) -> bool {
    ["id", "type", "scope", "createdAt", "modifiedAt", "deletedAt"].contains(&name)
}

/// Validates and expands a type or attribute name.
///
/// # Errors
/// If the name is invalid. The error refers to `field`.
pub(crate) fn expand_name<'a>(
    context: &'a JsonLdContext,
    name: &'a str,
    field: &str,
) -> Result<Cow<'a, str>, InvalidInput> {
    if is_name(name) {
        Ok(context.expand(name))
    } else {
        Err(InvalidInput::new(field, format!("'{name}' is not a valid name")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn uris_allow_only_visible_characters() {
        for uri in ["urn:ngsi-ld:Room:1", "http://a.example/b?c=d#e", "urn:ngsi-ld:Ciudad:París", "a+b:c%20d"] {
            assert!(is_uri(uri), "{uri}");
        }
        for other in
            ["Room", "", ":a", "a:", "1a:b", "urn:a b", "urn:a<b", "urn:a\u{202e}b", "urn:a\u{3164}b", "urn:\u{a0}"]
        {
            assert!(!is_uri(other), "{other:?}");
        }
    }

    #[test]
    fn names_start_with_a_letter() {
        assert!(["Room", "výška_1", "c8y_Temperature", "ex:a", "https://a.example/b"].into_iter().all(is_name));
        assert!(!["", "9a", "my attr", "@a", "a.b", "a/b", "_a"].into_iter().any(is_name));
    }
}
