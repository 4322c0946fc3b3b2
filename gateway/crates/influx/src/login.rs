//! Translates each way in which InfluxDB's clients log in to the `Authorization` header that the gateway verifies.

use axum::extract::FromRequestParts as _;
use base64::prelude::{BASE64_STANDARD, Engine as _};
use hyper::StatusCode;
use hyper::header::{AUTHORIZATION, HeaderValue};
use hyper::http::request::Parts;
use tidegate_server::http::caller::Caller;
use tidegate_server::http::problem::{Problem, ProblemKind};
use tidegate_server::http::request::{parameter, query};

use crate::error::InfluxError;
use crate::state::InfluxApp;

/// Returns the user of a request.
pub(crate) async fn authenticate(app: &InfluxApp, parts: &mut Parts) -> Result<Caller, InfluxError> {
    if let Some(credentials) = other_credentials(parts)? {
        let header = HeaderValue::try_from(format!("Basic {}", BASE64_STANDARD.encode(credentials)));
        parts.headers.insert(AUTHORIZATION, header.expect("invariant: Base64 is valid in a header"));
    }
    let mut result = Caller::from_request_parts(parts, app).await;
    // InfluxDB needs no login by default, so a client that has moved here may have none.
    if let Err(error) = &mut result
        && error.status == StatusCode::UNAUTHORIZED
        && !parts.headers.contains_key(AUTHORIZATION)
    {
        error.message = "login required: give this client the name and password of a gateway user".to_owned();
    }
    result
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
