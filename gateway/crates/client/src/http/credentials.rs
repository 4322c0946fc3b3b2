//! Puts the fields `token`, `user` and `password` of an HTTP output or a polling input into a request.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use hyper::Uri;
use hyper::header::{AUTHORIZATION, HeaderValue};
use tidegate_base::json::InvalidInput;

use super::uri::parse_uri;
use crate::field_checks::MAX_HEADER_BYTES;

/// Marks where in a URI the field `token` is inserted.
pub const TOKEN_PLACEHOLDER: &str = "{token}";

/// Parses `uri` with `token` in place of [`TOKEN_PLACEHOLDER`].
pub fn uri_with_token(uri: &str, token: Option<&str>) -> Result<Uri, InvalidInput> {
    let Some(token) = token else { return parse_uri(uri) };
    let reason = if !uri.contains(TOKEN_PLACEHOLDER) {
        "needs {token} in the uri; for a bearer token, use the header Authorization"
    } else if token.contains("://") {
        "must be only the secret part of the URL, without the host"
    } else if !token.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._~:/@=+*%".contains(&byte)) {
        "must have only letters, digits and -._~:/@=+*; percent-encode other characters"
    } else {
        return parse_uri(&uri.replace(TOKEN_PLACEHOLDER, token));
    };
    Err(InvalidInput::new("token", reason))
}

/// The value of `Authorization`, if there is a user.
pub fn basic_auth(
    user: Option<&str>,
    password: Option<&str>,
    headers: &BTreeMap<String, String>,
) -> Result<Option<HeaderValue>, InvalidInput> {
    let (user, password) = match (user, password) {
        (None, None) => return Ok(None),
        (None, Some(_)) => return Err(InvalidInput::new("user", "is required with a password")),
        (Some(user), password) => (user, password.unwrap_or_default()),
    };
    if user.is_empty() || user.contains(':') {
        return Err(InvalidInput::new("user", "must not be empty or contain a colon"));
    }
    if user.len() + password.len() > MAX_HEADER_BYTES {
        let reason = format!("must have at most {MAX_HEADER_BYTES} bytes with the user");
        return Err(InvalidInput::new("password", reason));
    }
    if headers.keys().any(|name| name.eq_ignore_ascii_case(AUTHORIZATION.as_str())) {
        let reason = "cannot be combined with the header Authorization; remove one of them";
        return Err(InvalidInput::new("user", reason));
    }
    let value = format!("Basic {}", STANDARD.encode(format!("{user}:{password}")));
    let mut value = HeaderValue::try_from(value).expect("invariant: Base64 is visible ASCII");
    value.set_sensitive(true);
    Ok(Some(value))
}
