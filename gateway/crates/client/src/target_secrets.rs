//! The secrets in the JSON form of an output or bridge. Responses show `***` in their place, and an update can send
//! that back to keep them. A secret is a field with `writeOnly` in the schema of its kind, or what
//! [`tidegate_base::secret::text`] finds in another field, such as the password in a URI.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use percent_encoding::percent_decode_str;
use serde_json::Value;
use tidegate_base::json::InvalidInput;
use tidegate_base::secret::{MASK, text};

use super::secret_filter::{SecretFilter, login_secrets};

/// A string in a target.
struct TextField<'a> {
    /// Its JSON pointer.
    pointer: String,
    text: &'a str,
    /// Whether the whole string is a secret.
    is_secret: bool,
}

impl TextField<'_> {
    fn name(&self) -> String {
        self.pointer[1..].replace('/', ".")
    }

    fn is_masked(&self) -> bool {
        if self.is_secret { self.text == MASK } else { text::is_masked(self.text) }
    }

    fn set_in(&self, target: &mut Value, text: &str) {
        *target.pointer_mut(&self.pointer).expect("invariant: the field exists") = text.into();
    }
}

fn text_fields<'a>(value: &'a Value, schema: &Value, pointer: String) -> Vec<TextField<'a>> {
    match value {
        Value::String(text) => vec![TextField { pointer, text, is_secret: schema["writeOnly"] == true }],
        Value::Object(fields) => {
            let within = |(name, value): (&String, &'a Value)| {
                let field_schema = schema["properties"].get(name).unwrap_or(&schema["additionalProperties"]);
                let schema = if schema["writeOnly"] == true { schema } else { field_schema };
                text_fields(value, schema, format!("{pointer}/{}", name.replace('~', "~0").replace('/', "~1")))
            };
            fields.iter().flat_map(within).collect()
        }
        Value::Array(elements) => {
            let within =
                |(index, value): (usize, &'a Value)| text_fields(value, &schema["items"], format!("{pointer}/{index}"));
            elements.iter().enumerate().flat_map(within).collect()
        }
        _ => Vec::new(),
    }
}

/// Returns a copy with `***` in place of each secret.
pub fn redact(target: &Value, schema: &Value) -> Value {
    let mut shown = target.clone();
    for field in text_fields(target, schema, String::new()) {
        field.set_in(&mut shown, &if field.is_secret { MASK.into() } else { text::mask(field.text) });
    }
    shown
}

/// The secrets that an endpoint or its proxy gets to see, and could repeat in an error.
pub fn sent_secrets(target: &Value, schema: &Value) -> SecretFilter {
    let mut secrets = Vec::new();
    // A private key is never sent.
    for field in text_fields(target, schema, String::new()).iter().filter(|field| !field.pointer.starts_with("/tls/")) {
        if field.is_secret {
            secrets.push(field.text.to_owned());
        }
        for found in text::find(field.text) {
            let written = &field.text[found.range];
            let decode = |text: &str| percent_decode_str(text).decode_utf8_lossy().into_owned();
            // A plus sign in a parameter stands for a space.
            secrets.extend([written.to_owned(), decode(written), decode(&written.replace('+', " "))]);
        }
    }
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
    SecretFilter::new(secrets)
}

/// Replaces each `***` in `update` with the secret in `stored`. Returns the name of a replaced field, if there is one.
///
/// # Errors
/// Fails if `stored` has no such secret.
pub fn restore(update: &mut Value, stored: &Value, schema: &Value) -> Result<Option<String>, InvalidInput> {
    let mut restored = None;
    let sent = update.clone();
    for field in text_fields(&sent, schema, String::new()).into_iter().filter(TextField::is_masked) {
        // The names of HTTP headers are stored in lower case.
        let known = stored.pointer(&field.pointer).or_else(|| stored.pointer(&field.pointer.to_ascii_lowercase()));
        let kept = known
            .and_then(Value::as_str)
            .and_then(|known| if field.is_secret { Some(known.to_owned()) } else { text::unmask(field.text, known) });
        field.set_in(update, &kept.ok_or_else(|| no_stored_secret(&field.name()))?);
        restored = Some(field.name());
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

/// Rejects a new target that was copied from a response.
pub fn reject_redacted(target: &Value, schema: &Value) -> Result<(), InvalidInput> {
    let fields = text_fields(target, schema, String::new());
    let masked = fields.iter().find(|field| field.is_masked());
    masked.map_or(Ok(()), |field| Err(no_stored_secret(&field.name())))
}

/// The error for a `***` that stands for nothing.
pub fn no_stored_secret(field: &str) -> InvalidInput {
    InvalidInput::new(field, format!("has {MASK}, but there is no stored secret to keep; give the secret itself"))
}
