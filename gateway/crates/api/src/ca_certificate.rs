//! `/ca.pem`: the certificate of the local CA. It needs no login, because every TLS handshake shows it anyway.

use axum::extract::State;
use axum::response::{IntoResponse as _, Response};
use hyper::header::CONTENT_TYPE;
use tidegate_core::error::ApiError;
use tidegate_feature::GatewayExtractor;

pub(crate) async fn get(State(app): GatewayExtractor) -> Result<Response, ApiError> {
    let missing = "The gateway has no local CA. 'serve --tls' creates one unless http.tls_cert is set; see the status.";
    let ca = app.listeners.local_ca.as_ref().and_then(|local_ca| local_ca.current());
    let ca = ca.ok_or_else(|| ApiError::not_found("general", missing))?;
    Ok(([(CONTENT_TYPE, "application/x-x509-ca-cert")], ca.pem.clone()).into_response())
}
