//! Finds the secrets inside a text: the password of a URI, the parameters of a URI or a form, the fields of a JSON body,
//! and private keys in PEM text.
//!
//! The text is stored and sent as the user wrote it, so items of earlier versions need no migration. Masking keeps
//! everything around a secret, so that [`find`] recognizes the `***` in a text that a client sends back.

use std::borrow::Cow;
use std::ops::Range;

use super::MASK;
use super::names::{is_secret_parameter, is_secret_setting};

/// The end of the first and the last line of every kind of private key.
const KEY_LABEL_END: &str = "PRIVATE KEY-----";

/// What a secret in a text is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SecretKind<'a> {
    /// The password in `scheme://user:password@host`.
    Password,
    /// A parameter or a JSON field of this name.
    Named(&'a str),
    /// What stands between the first and the last line of a private key.
    PrivateKey,
}

/// A secret in a text.
#[derive(Debug)]
pub struct FoundSecret<'a> {
    /// What it is.
    pub kind: SecretKind<'a>,
    /// Its bytes in the text.
    pub range: Range<usize>,
}

/// Returns the secrets in their order. They do not overlap.
pub fn find(text: &str) -> Vec<FoundSecret<'_>> {
    let mut found = Vec::new();
    let mut end = 0;
    for (index, byte) in text.bytes().enumerate() {
        let secret = match byte {
            _ if index < end => None,
            b':' => password_at(text, index).or_else(|| field_at(text, index)),
            b'=' => parameter_at(text, index),
            b'P' => private_key_at(text, index),
            _ => None,
        };
        if let Some(secret) = secret.filter(|secret| !is_placeholder(&text[secret.range.clone()])) {
            end = secret.range.end;
            found.push(secret);
        }
    }
    found
}

/// Replaces each secret with `***`.
pub fn mask(text: &str) -> Cow<'_, str> {
    let found = find(text);
    if found.is_empty() {
        return text.into();
    }
    replace_ranges(text, found.into_iter().map(|secret| (secret.range, MASK))).into()
}

/// Whether `***` stands in the place of a secret.
pub fn is_masked(text: &str) -> bool {
    text.contains(MASK) && find(text).into_iter().any(|secret| text[secret.range] == *MASK)
}

/// Undoes [`mask`] in an edited text. Returns `None` if `stored` has no secret for a `***`.
pub fn unmask(edited: &str, stored: &str) -> Option<String> {
    if edited == mask(stored) {
        return Some(stored.to_owned());
    }
    let mut known = find(stored);
    let mut kept = Vec::new();
    for FoundSecret { kind, range } in find(edited) {
        let counterpart = known.iter().position(|secret| secret.kind == kind).map(|index| known.remove(index));
        if edited[range.clone()] == *MASK {
            kept.push((range, &stored[counterpart?.range]));
        }
    }
    Some(replace_ranges(edited, kept))
}

/// Splits a URI into its scheme, host and port, which hold no secret, and what follows them. The login is dropped.
pub fn split_origin(uri: &str) -> (String, &str) {
    let (scheme, rest) = uri.split_at(uri.find("://").map_or(0, |index| index + "://".len()));
    let (authority, path) = rest.split_at(rest.find(['/', '?', '#']).unwrap_or(rest.len()));
    (format!("{scheme}{}", authority.rsplit('@').next().unwrap_or_default()), path)
}

/// The ranges must be in order.
pub(super) fn replace_ranges(
    text: &str,
    replacements: impl IntoIterator<Item = (Range<usize>, impl AsRef<str>)>,
) -> String {
    let mut result = String::new();
    let mut end = 0;
    for (range, replacement) in replacements {
        result += &text[end..range.start];
        result += replacement.as_ref();
        end = range.end;
    }
    result + &text[end..]
}

/// Whether a value is empty, or only a placeholder such as `{token}` or `{device}`.
fn is_placeholder(value: &str) -> bool {
    let name = value.strip_prefix('{').and_then(|rest| rest.strip_suffix('}'));
    value.is_empty() || name.is_some_and(|name| name.chars().all(is_name_char))
}

fn is_name_char(char: char) -> bool {
    char.is_ascii_alphanumeric() || "_-.".contains(char)
}

/// Splits off the name at the end of a text.
fn split_name(text: &str) -> (&str, &str) {
    text.split_at(text.trim_end_matches(is_name_char).len())
}

fn range_until(text: &str, start: usize, is_end: impl FnMut(char) -> bool) -> Range<usize> {
    start..text[start..].find(is_end).map_or(text.len(), |length| start + length)
}

/// `index` may be that of the colon after a scheme.
fn password_at(text: &str, index: usize) -> Option<FoundSecret<'_>> {
    text[index..].strip_prefix("://")?;
    // A password can have a quote, unless the URI itself stands in quotes.
    let is_quoted = split_name(&text[..index]).0.ends_with('"');
    let is_end = |char: char| char.is_whitespace() || "/?#".contains(char) || (is_quoted && char == '"');
    let authority = range_until(text, index + "://".len(), is_end);
    let (login, _) = text[authority.clone()].rsplit_once('@')?;
    let start = authority.start + login.find(':')? + 1;
    Some(FoundSecret { kind: SecretKind::Password, range: start..authority.start + login.len() })
}

/// `index` is that of an equals sign.
fn parameter_at(text: &str, index: usize) -> Option<FoundSecret<'_>> {
    let (before, name) = split_name(&text[..index]);
    if !before.is_empty() && !before.ends_with(['?', '&']) {
        return None;
    }
    let is_end = |char: char| char.is_whitespace() || "&#\"".contains(char);
    // The start is enough for the decision, and keeps the search linear.
    let start = range_until(text, index + 1, |char| is_end(char) || char == '=');
    is_secret_parameter(name, &text[start])
        .then(|| FoundSecret { kind: SecretKind::Named(name), range: range_until(text, index + 1, is_end) })
}

/// `index` may be that of the colon in `"name": "value"`.
fn field_at(text: &str, index: usize) -> Option<FoundSecret<'_>> {
    let (before, name) = split_name(text[..index].trim_end().strip_suffix('"')?);
    let value = text[index + 1..].trim_start().strip_prefix('"').filter(|_| before.ends_with('"'))?;
    let mut is_escaped = false;
    let range = range_until(text, text.len() - value.len(), |char| {
        let is_end = char == '"' && !is_escaped;
        is_escaped = char == '\\' && !is_escaped;
        is_end
    });
    is_secret_setting(name, &text[range.clone()]).then_some(FoundSecret { kind: SecretKind::Named(name), range })
}

/// `index` may be that of `PRIVATE` in the first line of a key. A key without a last line goes on to the end.
fn private_key_at(text: &str, index: usize) -> Option<FoundSecret<'_>> {
    let body = text[index..].strip_prefix(KEY_LABEL_END)?;
    let (_, label) = text[..index].rsplit_once('-')?;
    label.strip_prefix("BEGIN ")?;
    let start = text.len() - body.len();
    Some(FoundSecret {
        kind: SecretKind::PrivateKey,
        range: start..start + body.find("-----END").unwrap_or(body.len()),
    })
}
