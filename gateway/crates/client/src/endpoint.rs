//! The scheme, host and port that an output connects to.

use std::fmt;

use hyper::Uri;
use hyper::http::uri::Scheme;

/// The key by which consumers share connections. It has no secrets, so it can be logged.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct RemoteEndpoint {
    /// `http`, `https`, `mqtt` or `mqtts`. Destinations that need no connection of their own have other schemes.
    pub scheme: &'static str,
    /// A host name or an IP address, without brackets.
    pub host: String,
    /// 0 for a destination that needs no connection of its own, such as a stream or a Kafka topic.
    pub port: u16,
}

impl RemoteEndpoint {
    /// Extracts the endpoint of an HTTP URI.
    pub fn from_uri(uri: &Uri) -> Self {
        let (scheme, port) = if uri.scheme() == Some(&Scheme::HTTPS) { ("https", 443) } else { ("http", 80) };
        let host = uri.host().unwrap_or_default().trim_matches(['[', ']']).to_owned();
        Self { scheme, host, port: uri.port_u16().unwrap_or(port) }
    }

    /// Whether the endpoint uses TLS.
    pub(crate) fn is_secure(&self) -> bool {
        self.scheme.ends_with('s')
    }
}

impl fmt::Display for RemoteEndpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { scheme, host, port } = self;
        if *port == 0 {
            return write!(f, "{scheme}:{host}");
        }
        if host.contains(':') {
            return write!(f, "{scheme}://[{host}]:{port}");
        }
        write!(f, "{scheme}://{host}:{port}")
    }
}
