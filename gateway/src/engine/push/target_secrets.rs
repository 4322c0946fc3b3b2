//! The secrets in the JSON form of a push target. Responses show `***` in their place, and an update can send that
//! back to keep them.

use serde_json::Value;

use crate::base::json::InvalidInput;

const REDACTED: &str = "***";
/// The secrets besides the header values and the password in an MQTT URI.
const SECRET_FIELDS: [&str; 4] = ["/password", "/sasKey", "/tls/key", "/proxy/password"];
/// Shorter texts are not removed from an endpoint's answer, because they would match parts of ordinary words.
const MIN_SEARCHED_BYTES: usize = 4;

/// The JSON pointers of the fields that hold a secret.
fn secret_pointers(target: &Value) -> Vec<String> {
    // A header name can contain `~`, but no `/`.
    let headers = target["headers"].as_object().into_iter().flatten();
    let headers = headers.map(|(name, _)| format!("/headers/{}", name.replace('~', "~0")));
    SECRET_FIELDS.into_iter().map(String::from).chain(headers).filter(|path| target.pointer(path).is_some()).collect()
}

/// Replaces the secrets, except for the password in an MQTT URI.
pub(super) fn redact(mut target: Value) -> Value {
    for pointer in secret_pointers(&target) {
        *target.pointer_mut(&pointer).expect("invariant: the field exists") = REDACTED.into();
    }
    target
}

/// The texts to remove from an endpoint's answer, longest first. Includes the token in `Bearer TOKEN`.
pub(super) fn secret_texts<'a>(target: &'a Value, authorization: Option<&'a str>) -> Vec<String> {
    let pointers = secret_pointers(target);
    let secrets = pointers.iter().filter_map(|pointer| target.pointer(pointer)?.as_str()).chain(authorization);
    let mut texts: Vec<_> = secrets.flat_map(|secret| [Some(secret), secret.rsplit(' ').next()]).flatten().collect();
    texts.retain(|text| text.len() >= MIN_SEARCHED_BYTES);
    let mut texts: Vec<_> = texts.into_iter().flat_map(escaped_forms).collect();
    texts.sort_by_key(|text| std::cmp::Reverse(text.len()));
    texts.dedup();
    texts
}

/// A text as it is, and as endpoints write it in JSON strings and URLs.
fn escaped_forms(text: &str) -> [String; 4] {
    let quoted = Value::from(text).to_string();
    let json = &quoted[1..quoted.len() - 1];
    let escape_unit = |unit: u16| match u8::try_from(unit) {
        Ok(byte) if byte.is_ascii() => char::from(byte).to_string(),
        _ => format!("\\u{unit:04x}"),
    };
    let url = form_urlencoded::byte_serialize(text.as_bytes()).collect();
    [text.to_owned(), json.to_owned(), json.encode_utf16().map(escape_unit).collect(), url]
}

/// Replaces each `***` in `update` with the secret in `stored`. Returns the name of a replaced field, if there is one.
///
/// # Errors
/// Fails if `stored` has no such secret.
pub(super) fn restore(update: &mut Value, stored: &Value) -> Result<Option<String>, InvalidInput> {
    let mut restored = None;
    for pointer in secret_pointers(update) {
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

/// Rejects a new target that was copied from a response. Header values are not checked, because released versions
/// accept `***` there.
pub(super) fn reject_redacted(target: &Value) -> Result<(), InvalidInput> {
    let redacted = SECRET_FIELDS.into_iter().find(|field| target.pointer(field).is_some_and(|value| value == REDACTED));
    redacted.map_or(Ok(()), |pointer| Err(no_stored_secret(&pointer[1..].replace('/', "."))))
}

fn no_stored_secret(field: &str) -> InvalidInput {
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secrets_are_also_searched_in_escaped_form() {
        let texts = secret_texts(&serde_json::json!({"password": "pä\"ss"}), None);
        for form in ["pä\"ss", r#"pä\"ss"#, r#"p\u00e4\"ss"#, "p%C3%A4%22ss"] {
            assert!(texts.iter().any(|text| text == form), "{form} is not in {texts:?}");
        }
    }
}
