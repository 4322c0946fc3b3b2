//! The secrets in the JSON form of an output or bridge. Responses show `***` in their place, and an update can send
//! that back to keep them. A secret is a field with `writeOnly` in the schema of its kind, or the password in a URI.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::Value;
use tidegate_base::json::InvalidInput;

use super::secret_filter::{SecretFilter, login_secrets};

/// What responses show in place of a secret.
pub const REDACTED: &str = "***";
/// The parameters in which InfluxDB 1, webhooks and others expect a secret.
const SECRET_PARAMETERS: [&str; 7] = ["p", "password", "secret", "token", "access_token", "key", "api_key"];

/// The JSON pointers of the fields that hold a secret.
fn secret_pointers(object: &Value, schema: &Value) -> Vec<String> {
    let mut pointers = Vec::new();
    for (name, value) in object.as_object().into_iter().flatten() {
        let field_schema = schema["properties"].get(name).unwrap_or(&schema["additionalProperties"]);
        let pointer = format!("/{}", name.replace('~', "~0").replace('/', "~1"));
        if field_schema["writeOnly"] == true {
            pointers.push(pointer);
        } else {
            pointers.extend(secret_pointers(value, field_schema).iter().map(|inner| format!("{pointer}{inner}")));
        }
    }
    pointers
}

/// Replaces the secrets, except for the password in a URI.
pub fn redact(mut target: Value, schema: &Value) -> Value {
    for pointer in secret_pointers(&target, schema) {
        *target.pointer_mut(&pointer).expect("invariant: the field exists") = REDACTED.into();
    }
    target
}

/// The secrets that an endpoint or its proxy gets to see, and could repeat in an error.
pub fn sent_secrets(target: &Value, schema: &Value) -> SecretFilter {
    // A private key is never sent.
    let pointers = secret_pointers(target, schema).into_iter().filter(|pointer| !pointer.starts_with("/tls/"));
    let mut secrets: Vec<_> =
        pointers.filter_map(|pointer| target.pointer(&pointer)?.as_str()).map(String::from).collect();
    for login in [target, &target["proxy"]] {
        secrets.extend(login_secrets(login["user"].as_str(), login["password"].as_str()));
    }
    for value in target["headers"].as_object().into_iter().flatten().filter_map(|(_, value)| value.as_str()) {
        // As in `Bearer TOKEN`.
        let token = value.rsplit(' ').next().unwrap_or_default();
        secrets.push(token.to_owned());
        // The token is a login in `Basic BASE64`, and in InfluxDB's `Token USER:PASSWORD`.
        let decoded = STANDARD.decode(token).ok().and_then(|bytes| String::from_utf8(bytes).ok());
        if let Some((user, password)) = decoded.as_deref().unwrap_or(token).split_once(':') {
            secrets.extend(login_secrets(Some(user), Some(password)));
        }
    }
    let query = target["uri"].as_str().and_then(|uri| uri.split_once('?')).map_or("", |(_, query)| query);
    let parameters = form_urlencoded::parse(query.as_bytes()).filter(|(name, _)| SECRET_PARAMETERS.contains(&&**name));
    secrets.extend(parameters.map(|(_, value)| value.into_owned()));
    SecretFilter::new(secrets)
}

/// Replaces each `***` in `update` with the secret in `stored`. Returns the name of a replaced field, if there is one.
///
/// # Errors
/// Fails if `stored` has no such secret.
pub fn restore(update: &mut Value, stored: &Value, schema: &Value) -> Result<Option<String>, InvalidInput> {
    let mut restored = None;
    for pointer in secret_pointers(update, schema) {
        let Some(value) = update.pointer_mut(&pointer).filter(|value| **value == REDACTED) else { continue };
        let field = pointer[1..].replace('/', ".");
        // The names of HTTP headers are stored in lower case.
        let secret = stored.pointer(&pointer).or_else(|| stored.pointer(&pointer.to_ascii_lowercase()));
        *value = secret.ok_or_else(|| no_stored_secret(&field))?.clone();
        restored = Some(field);
    }
    if let Some((before, REDACTED, after)) = update["uri"].as_str().and_then(split_at_password) {
        let (_, password, _) =
            stored["uri"].as_str().and_then(split_at_password).ok_or_else(|| no_stored_secret("uri"))?;
        update["uri"] = format!("{before}{password}{after}").into();
        restored = Some("uri".to_owned());
    }
    Ok(restored)
}

/// Rejects a secret that [`restore`] has kept for another peer. Otherwise a user could read it by sending it to a
/// server of their own.
pub fn check_same_peer(
    restored_field: Option<&str>,
    has_same_endpoint: bool,
    update: &Value,
    stored: &Value,
) -> Result<(), InvalidInput> {
    let has_same_peer = has_same_endpoint
        && ["/proxy/url", "/tls/ca"].iter().all(|field| update.pointer(field) == stored.pointer(field));
    let Some(field) = restored_field.filter(|_| !has_same_peer) else { return Ok(()) };
    let reason = "cannot keep its secret when the host, the proxy or the CA changes; give the secret again";
    Err(InvalidInput::new(field, reason))
}

/// Rejects a new target that was copied from a response. Header values are not checked, because released versions
/// accept `***` there.
pub fn reject_redacted(target: &Value, schema: &Value) -> Result<(), InvalidInput> {
    let mut pointers = secret_pointers(target, schema).into_iter().filter(|pointer| !pointer.starts_with("/headers/"));
    let redacted = pointers.find(|pointer| target.pointer(pointer).is_some_and(|value| value == REDACTED));
    redacted.map_or(Ok(()), |pointer| Err(no_stored_secret(&pointer[1..].replace('/', "."))))
}

/// The error for a `***` that stands for nothing.
pub fn no_stored_secret(field: &str) -> InvalidInput {
    InvalidInput::new(field, format!("has {REDACTED}, but there is no stored secret to keep; give the secret itself"))
}

/// Splits `scheme://user:password@host/…` into the text before the password, the password, and the rest.
fn split_at_password(uri: &str) -> Option<(&str, &str, &str)> {
    let (scheme, rest) = uri.split_once("://")?;
    let (login, _) = rest.split('/').next()?.rsplit_once('@')?;
    let (user, password) = login.split_once(':')?;
    let start = scheme.len() + "://".len() + user.len() + ":".len();
    Some((&uri[..start], password, &uri[start + password.len()..]))
}
