//! The authenticated user of a request, and the base URL for links in the response.
//!
//! `Forwarded` headers are ignored, because any client can send them. `http.public_url` replaces them.

use axum::extract::FromRequestParts;
use hyper::header::{AUTHORIZATION, HOST, HeaderValue, ORIGIN};
use hyper::http::Extensions;
use hyper::http::request::Parts;
use hyper::http::uri::Scheme;
use hyper::{HeaderMap, Method};
use tidegate_base::config::Config;
use tidegate_base::message::Tenant;
use tidegate_engine::audit;

use super::problem::{Problem, ProblemKind};
use super::shared_state::HandlerState;
use crate::access::limits::ConnectionOwner;
use crate::access::{AuthError, ClientConnection, LoginTokens, PasswordVersion, Principal, Role, Roles, decode_basic};

/// The default `WWW-Authenticate` challenge of a 401. The command line recognizes a gateway by it.
pub const BASIC_CHALLENGE: &str = "Basic realm=\"Tidegate\"";
/// Marks a request without credentials that only asks for the challenge, and so is not a refused login.
pub const PROBE_HEADER: &str = "tidegate-probe";
/// The challenge if the client sent a token (RFC 6750, section 3).
const BEARER_CHALLENGE: &str = "Bearer realm=\"Tidegate\", error=\"invalid_token\"";
/// Maximum length of the `Host` header: a name of 255 bytes and a port.
const MAX_HOST_BYTES: usize = 261;

/// The authenticated user of a request, and the URL at which that client reaches the gateway.
#[derive(Clone)]
pub struct Caller {
    /// The user's tenant, name and roles.
    pub principal: Principal,
    /// The prefix of `self` links.
    pub base_url: String,
}

impl Caller {
    /// The gateway itself, as the caller for objects that it creates on its own. Links start with `base_url`.
    pub fn internal(tenant: &Tenant, base_url: &str) -> Self {
        let principal = Principal {
            tenant: tenant.clone(),
            user: "tidegate".into(),
            roles: Roles::NONE,
            password_version: PasswordVersion::default(),
            uses_token: false,
        };
        Self { principal, base_url: base_url.to_owned() }
    }

    /// Returns the user, if they hold `role`.
    pub fn require(&self, role: Role) -> Result<&Principal, AuthError> {
        self.principal.require(role)?;
        Ok(&self.principal)
    }
}

impl<S: HandlerState> FromRequestParts<S> for Caller {
    type Rejection = S::Error;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self, S::Error> {
        // The router has authenticated the user, or another protocol has built this request for its client.
        if let Some(caller) = parts.extensions.remove() {
            return Ok(caller);
        }
        let app = state.shared();
        reject_cross_site_write(&app.config, parts)?;
        let header = parts.headers.get(AUTHORIZATION).map(HeaderValue::as_bytes);
        let peer = client_connection(&parts.extensions)?;
        let token = bearer_token(&parts.headers);
        let verified = match token {
            Some(token) => app.login_tokens.verify(token, &app.auth, app.clock.now_ms()),
            None => app.auth.verify_basic(header, peer).await,
        };
        match &verified {
            Ok(Principal { tenant, user, .. }) => {
                audit::identify(tenant, user);
                // Over the limit, the request is still served, and the listener then closes the connection.
                peer.log_in(|| ConnectionOwner::User(tenant.clone(), user.clone()), false);
                app.refused_logins.record_login(peer, Some((tenant.as_str(), user)), "");
            }
            Err(error) if error.is_wrong_credentials() => {
                let user = header
                    .and_then(decode_basic)
                    .map(|(login, password)| app.refused_logins.claimed_user(peer, &login, password.as_bytes()));
                app.refused_logins.count_user_and_delay(peer, error.reason(), user.unwrap_or_default()).await;
            }
            Err(AuthError::Missing) if parts.headers.contains_key(PROBE_HEADER) => {}
            Err(error) => app.refused_logins.count(peer, error.reason()),
        }
        let principal = verified.map_err(|error| {
            // Clients send this header to suppress the browser's login dialog.
            let omit_challenge =
                parts.headers.get("UseXBasic").is_some_and(|value| value.as_bytes().eq_ignore_ascii_case(b"true"));
            let error = Problem::from(error);
            let challenge = if token.is_some() { BEARER_CHALLENGE } else { BASIC_CHALLENGE };
            if omit_challenge { error } else { error.with_challenge(challenge) }
        })?;
        Ok(Self { principal, base_url: base_url(&app.config, parts)? })
    }
}

/// The connection that a request arrived on.
pub fn client_connection(extensions: &Extensions) -> Result<&ClientConnection, Problem> {
    extensions.get().ok_or_else(|| Problem::internal("The request has no client address."))
}

/// The token in `Authorization: Bearer`.
pub fn bearer_token(headers: &HeaderMap) -> Option<&[u8]> {
    LoginTokens::parse_bearer(headers.get(AUTHORIZATION)?.as_bytes())
}

/// Extracts the gateway's base URL for a request without authenticating it.
pub struct BaseUrl(pub String);

impl<S: HandlerState> FromRequestParts<S> for BaseUrl {
    type Rejection = S::Error;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self, S::Error> {
        Ok(Self(base_url(&state.shared().config, parts)?))
    }
}

/// CSRF protection: a page of another site must not change anything with the browser's stored credentials, unless the
/// operator has allowed its origin.
fn reject_cross_site_write(config: &Config, parts: &Parts) -> Result<(), Problem> {
    let Some(origin) = parts.headers.get(ORIGIN) else { return Ok(()) };
    let origin = origin.to_str().unwrap_or_default();
    let host = origin.split_once("://").map(|(_, host)| host.as_bytes());
    let own_host = parts.headers.get(HOST).map(HeaderValue::as_bytes);
    // A reverse proxy may replace the `Host` header, so the console's origin can differ from it.
    let public_path = config.http.public_url.as_deref().and_then(|url| url.strip_prefix(origin));
    if host == own_host
        || host.is_some() && public_path.is_some_and(|path| path.is_empty() || path.starts_with('/'))
        || matches!(parts.method, Method::GET | Method::HEAD | Method::OPTIONS)
        || config.http.allows_origin(origin)
    {
        return Ok(());
    }
    Err(Problem::new(ProblemKind::Forbidden, "Requests from other sites are refused."))
}

/// The URL at which the client reaches the gateway. Proxy headers are ignored, because anyone can send them.
///
/// Every object in a response repeats this URL, so its length is limited.
fn base_url(config: &Config, parts: &Parts) -> Result<String, Problem> {
    if let Some(url) = &config.http.public_url {
        return Ok(url.trim_end_matches('/').to_owned());
    }
    let host = parts.headers.get(HOST).map_or(&b"localhost"[..], HeaderValue::as_bytes);
    let is_host_byte = |byte: &u8| byte.is_ascii_alphanumeric() || b".-_:[]".contains(byte);
    let host = std::str::from_utf8(host)
        .ok()
        .filter(|host| host.len() <= MAX_HOST_BYTES && host.bytes().all(|byte| is_host_byte(&byte)));
    let host = host.ok_or_else(|| Problem::bad_request("The Host header must be a name or an address, and a port."))?;
    let scheme = parts.extensions.get().unwrap_or(&Scheme::HTTP);
    Ok([scheme.as_str(), "://", host].concat())
}
