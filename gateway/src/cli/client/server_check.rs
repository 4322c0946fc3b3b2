//! Checks that a server is a gateway before the client sends it a password.
//!
//! The password comes from the environment, so a slip such as `--url` in place of `--uri` would otherwise send it to an
//! output's endpoint. This check prevents only such mistakes. Against an impostor, only TLS helps.

use bytes::Bytes;
use hyper::Method;
use hyper::header::{HeaderName, HeaderValue, WWW_AUTHENTICATE};
use tidegate_monitoring::status::STATUS_PATH;
use tidegate_server::http::caller::{BASIC_CHALLENGE, PROBE_HEADER};

use super::{Error, GatewayClient, JSON, is_transient, read_response};

impl GatewayClient {
    /// Skips the check, for credentials that are meant for another kind of server.
    #[must_use]
    pub(crate) fn for_any_server(self) -> Self {
        Self { server_check: None, ..self }
    }

    /// Succeeds once the server has answered a request without credentials with the gateway's challenge.
    pub(super) async fn check_server(&self) -> Result<(), Error> {
        match &self.server_check {
            Some(check) => check.get_or_try_init(|| Box::pin(self.request_challenge())).await.copied(),
            None => Ok(()),
        }
    }

    async fn request_challenge(&self) -> Result<(), Error> {
        let anonymous = Self { authorization: None, ..self.clone() }
            .with_header(HeaderName::from_static(PROBE_HEADER), HeaderValue::from_static("1"));
        let mut connection = anonymous.open_unchecked().await?;
        let (request, response) = connection.request(&anonymous, Method::GET, STATUS_PATH, JSON, Bytes::new()).await?;
        if response.headers().get_all(WWW_AUTHENTICATE).iter().any(|challenge| challenge == BASIC_CHALLENGE) {
            return Ok(());
        }
        let status = response.status();
        if is_transient(status) {
            // A proxy answers like this while the gateway restarts, so callers must be able to retry.
            read_response(request, response).await?;
        }
        Err(Error::NotAGateway { server: format!("{}{}", self.authority, self.prefix), status })
    }
}
