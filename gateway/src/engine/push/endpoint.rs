//! The scheme, host and port that a push consumer connects to.

use std::fmt;

use hyper::Uri;
use hyper::http::uri::Scheme;

/// The key by which consumers share connections. It has no secrets, so it can be logged.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct PushEndpoint {
    /// `http`, `https`, `mqtt` or `mqtts`. Destinations inside the gateway have other schemes.
    pub scheme: &'static str,
    /// A host name or an IP address, without brackets.
    pub host: String,
    /// 0 for a destination inside the gateway.
    pub port: u16,
}

impl PushEndpoint {
    /// Extracts the endpoint of an HTTP URI.
    pub(crate) fn from_uri(uri: &Uri) -> Self {
        let (scheme, port) = if uri.scheme() == Some(&Scheme::HTTPS) { ("https", 443) } else { ("http", 80) };
        let host = uri.host().unwrap_or_default().trim_matches(['[', ']']).to_owned();
        Self { scheme, host, port: uri.port_u16().unwrap_or(port) }
    }

    /// Whether the endpoint uses TLS.
    pub(super) fn is_secure(&self) -> bool {
        self.scheme.ends_with('s')
    }
}

impl fmt::Display for PushEndpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { scheme, host, port } = self;
        if *port == 0 {
            return write!(f, "{scheme}:{host}");
        }
        write!(f, "{scheme}://{host}:{port}")
    }
}
