//! Removes secrets from error texts. Endpoints and proxies often repeat the credentials that they refuse.

use std::cmp::Reverse;
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, STANDARD_NO_PAD, URL_SAFE_NO_PAD};
use percent_encoding::{NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};
use serde_json::Value;
use tidegate_base::secret::MASK;

use super::failure::ClientFailure;

/// Shorter texts are not removed, because they would match parts of ordinary words.
const MIN_SEARCHED_BYTES: usize = 4;
/// This much of a secret's beginning is removed even if nothing shows that a message has cut it off.
const LONG_PREFIX_BYTES: usize = 32;

/// The forms in which a peer may write some secrets, longest first. Cheap to clone.
#[derive(Clone, Default)]
pub struct SecretFilter(Arc<[String]>);

impl SecretFilter {
    /// Ignores secrets that are too short to search for.
    pub fn new(secrets: impl IntoIterator<Item = impl AsRef<str>>) -> Self {
        let mut forms = Vec::new();
        for secret in secrets {
            let secret = secret.as_ref();
            if secret.len() >= MIN_SEARCHED_BYTES {
                forms.extend(escaped_forms(secret));
                forms.extend(escaped_forms(&STANDARD.encode(secret)));
                forms.extend([STANDARD_NO_PAD.encode(secret), URL_SAFE_NO_PAD.encode(secret)]);
            }
        }
        forms.sort_by(|left, right| (Reverse(left.len()), left).cmp(&(Reverse(right.len()), right)));
        forms.dedup();
        Self(forms.into())
    }

    /// Replaces each secret in `text` with `***`, also if it is percent-encoded or cut off.
    pub fn redact(&self, text: &str) -> String {
        let text = self.0.iter().fold(text.to_owned(), |text, form| text.replace(form, MASK));
        let text = self.0.iter().fold(text, |text, form| remove_prefixes(&text, form));
        if !text.contains('%') {
            return text;
        }
        // Programs disagree on which characters to percent-encode, and on the case of the digits.
        let redact_word = |word: &str| {
            let decoded = percent_decode_str(word).decode_utf8_lossy();
            let has_secret = decoded != word && self.0.iter().any(|form| decoded.contains(form));
            if has_secret { MASK.to_owned() } else { word.to_owned() }
        };
        text.split(' ').map(redact_word).collect::<Vec<_>>().join(" ")
    }

    /// Overwrites each secret with as many `*`.
    pub fn redact_bytes(&self, bytes: &mut [u8]) {
        for form in self.0.iter() {
            for start in 0..bytes.len() {
                if bytes[start..].starts_with(form.as_bytes()) {
                    bytes[start..][..form.len()].fill(b'*');
                }
            }
        }
    }

    pub(crate) fn redact_failure(&self, mut failure: ClientFailure) -> ClientFailure {
        failure.reason = self.redact(&failure.reason);
        failure
    }
}

/// Error messages quote only the beginning of a long value, most of them followed by `…`.
fn remove_prefixes(mut text: &str, secret: &str) -> String {
    let first_chars = &secret[..secret.ceil_char_boundary(MIN_SEARCHED_BYTES)];
    let mut result = String::new();
    while let Some(start) = text.find(first_chars) {
        let common = text[start..].chars().zip(secret.chars()).take_while(|(left, right)| left == right);
        let length: usize = common.map(|(char, _)| char.len_utf8()).sum();
        let (prefix, rest) = text[start..].split_at(length);
        result += &text[..start];
        result += if length >= LONG_PREFIX_BYTES || rest.starts_with('…') { MASK } else { prefix };
        text = rest;
    }
    result + text
}

/// The secrets of a login: the password, and the text that Basic authentication encodes.
pub(crate) fn login_secrets(user: Option<&str>, password: Option<&str>) -> Vec<String> {
    let Some(password) = password.filter(|password| !password.is_empty()) else { return Vec::new() };
    vec![password.to_owned(), format!("{}:{password}", user.unwrap_or_default())]
}

/// A text as it is, and as peers write it in JSON strings, URLs and HTML.
fn escaped_forms(text: &str) -> [String; 10] {
    let quoted = Value::from(text).to_string();
    let json = &quoted[1..quoted.len() - 1];
    let escape_unit = |unit: u16| match u8::try_from(unit) {
        Ok(byte) if byte.is_ascii() => char::from(byte).to_string(),
        _ => format!("\\u{unit:04x}"),
    };
    let ascii_json: String = json.encode_utf16().map(escape_unit).collect();
    let html = text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;").replace('"', "&quot;");
    [
        text.to_owned(),
        json.to_owned(),
        // PHP escapes slashes, and Go the characters of HTML.
        ascii_json.replace('/', "\\/"),
        json.replace('&', "\\u0026").replace('<', "\\u003c").replace('>', "\\u003e"),
        ascii_json,
        form_urlencoded::byte_serialize(text.as_bytes()).collect(),
        utf8_percent_encode(text, NON_ALPHANUMERIC).to_string(),
        html.replace('\'', "&#39;"),
        html.replace('\'', "&#x27;"),
        html,
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn login_is_removed_in_every_form() {
        let filter = SecretFilter::new(login_secrets(Some("ann"), Some("pä\"s/s <1>")));
        for form in [
            "pä\"s/s <1>",
            r#"pä\"s/s <1>"#,
            r#"p\u00e4\"s/s <1>"#,
            r#"p\u00e4\"s\/s <1>"#,
            r#"pä\"s/s \u003c1\u003e"#,
            "p%C3%A4%22s%2Fs+%3C1%3E",
            "p%c3%a4%22s/s%20%3c1%3e",
            "pä&quot;s/s &lt;1&gt;",
            &STANDARD.encode("ann:pä\"s/s <1>"),
            &STANDARD_NO_PAD.encode("pä\"s/s <1>"),
        ] {
            assert_eq!(filter.redact(&format!("bad {form} at 50%")), "bad *** at 50%", "{form}");
        }
    }

    #[test]
    fn a_secret_that_is_cut_off_is_removed() {
        let secret = "s3cret-ä".repeat(11);
        let filter = SecretFilter::new([&secret]);
        let start = |chars: usize| secret.chars().take(chars).collect::<String>();
        let text = format!("'{}…', '{}', s3cr", start(8), start(64));
        assert_eq!(filter.redact(&text), "'***…', '***', s3cr");
    }

    #[test]
    fn short_password_is_removed_only_with_its_user() {
        let filter = SecretFilter::new(login_secrets(Some("ann"), Some("a")));
        assert_eq!(filter.redact("bad ann:a, YW5uOmE="), "bad ***, ***");
    }
}
