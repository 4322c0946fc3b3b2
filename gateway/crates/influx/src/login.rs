//! Translates each way in which InfluxDB's clients log in to the `Authorization` header that the gateway verifies.

use axum::response::{IntoResponse as _, Response};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use hyper::StatusCode;
use hyper::header::{AUTHORIZATION, HeaderValue};
use hyper::http::request::Parts;
use tidegate_server::access::{ClientConnection, DEFAULT_TENANT, Principal};
use tidegate_server::http::problem::{Problem, ProblemKind};
use tidegate_server::http::request::{parameter, query};

use crate::error::InfluxError;

pub(crate) fn translate_credentials(parts: &mut Parts) -> Result<(), Problem> {
    if let Some(credentials) = other_credentials(parts)? {
        let header = HeaderValue::try_from(format!("Basic {}", BASE64_STANDARD.encode(credentials)));
        parts.headers.insert(AUTHORIZATION, header.expect("invariant: Base64 is valid in a header"));
    }
    Ok(())
}

/// The response to a request without a valid login, or to one whose `user` lacks the role.
pub(crate) fn refuse(parts: &Parts, user: Option<&Principal>, mut error: InfluxError) -> Response {
    let has_credentials = parts.headers.contains_key(AUTHORIZATION);
    // InfluxDB needs no login by default, so a client that has moved here may have none.
    if error.status == StatusCode::UNAUTHORIZED && !has_credentials {
        error.message = "login required: give this client the name and password of a gateway user".to_owned();
    }
    let path = parts.uri.path();
    if path.ends_with("/write") {
        match (user, parts.extensions.get::<ClientConnection>()) {
            (Some(user), _) => error.to_refusal(&user.tenant, &user.user).record(1),
            // A wrong password is recorded as a refused login, but a missing one is not.
            (None, Some(peer)) if !has_credentials => {
                error.to_refusal(&DEFAULT_TENANT.into(), &peer.address().to_string()).record_anonymous();
            }
            (None, _) => {}
        }
    }
    if path.ends_with("/api/v2/write") { error.into_v2_response() } else { error.into_response() }
}

/// Returns `USER:PASSWORD` from the URL or from a token. As in InfluxDB, the URL wins.
fn other_credentials(parts: &Parts) -> Result<Option<Vec<u8>>, Problem> {
    let query = query(&parts.uri);
    if let Some((user, password)) = parameter(&query, "u").zip(parameter(&query, "p")) {
        return Ok(Some(format!("{user}:{password}").into_bytes()));
    }
    let Some(header) = parts.headers.get(AUTHORIZATION) else { return Ok(None) };
    let mut words = header.as_bytes().splitn(2, |byte| *byte == b' ');
    let scheme = words.next().unwrap_or_default().to_ascii_lowercase();
    let token = words.next().unwrap_or_default();
    match scheme.as_slice() {
        b"token" | b"bearer" if token.contains(&b':') => Ok(Some(token.to_vec())),
        b"token" => Err(Problem::new(ProblemKind::Unauthorized, "the token must be USER:PASSWORD of a gateway user")),
        _ => Ok(None),
    }
}
