//! Validates the URI of an HTTP endpoint.

use hyper::Uri;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC};
use rustls::pki_types::ServerName;
use tidegate_base::json::InvalidInput;

use crate::endpoint::RemoteEndpoint;
use crate::field_checks::{MAX_URI_BYTES, check_bytes};

/// All but the unreserved characters of RFC 3986.
pub const URL_ESCAPES: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');

/// Accepts `http` and `https` URIs without a user or a fragment. Errors name the field `uri`.
pub fn parse_uri(text: &str) -> Result<Uri, InvalidInput> {
    let reject = |reason: &str| Err(InvalidInput::new("uri", reason));
    if text.split(['/', '?']).nth(2).is_some_and(|authority| authority.contains('{')) {
        return reject("can have placeholders only after the host");
    }
    let Ok(uri) = text.parse::<Uri>() else { return reject("is not a URI") };
    // Check the stored form, which gains a `/` if the path is empty.
    check_bytes("uri", &uri.to_string(), MAX_URI_BYTES)?;
    let Some(authority) = uri.authority().filter(|_| matches!(uri.scheme_str(), Some("http" | "https"))) else {
        return reject("must begin with https://, http://, mqtts:// or mqtt:// and a host");
    };
    if authority.as_str().contains('@') {
        return reject("must not contain a user; put credentials in headers, or in user and password");
    }
    if text.contains('#') {
        return reject("must not have a fragment");
    }
    if ServerName::try_from(RemoteEndpoint::from_uri(&uri).host).is_err() {
        return reject("must name a host that can be connected to");
    }
    let port = authority.as_str().rsplit_once(']').map_or(authority.as_str(), |(_, port)| port).rsplit_once(':');
    if port.is_some_and(|(_, digits)| !digits.is_empty() && !matches!(digits.parse::<u16>(), Ok(1..))) {
        return reject("must have a port from 1 to 65535, or none");
    }
    Ok(uri)
}
