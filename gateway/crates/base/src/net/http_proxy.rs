//! Opens tunnels through an HTTP proxy with the CONNECT method (RFC 9110, section 9.3.6).

use std::net::SocketAddr;
use std::{fmt, io};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use hyper::StatusCode;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};

const MAX_RESPONSE_HEAD_BYTES: usize = 8 << 10;
const HTTP_VERSION_PREFIX: &[u8] = b"HTTP/1.";

/// The address of a proxy, and the login for it.
#[derive(Clone, PartialEq, Eq, Hash)]
pub struct HttpProxy {
    /// A host name or an IP address, without brackets.
    pub host: String,
    /// Where the proxy listens on `host`.
    pub port: u16,
    /// `USER:PASSWORD`, for Basic authentication.
    pub credentials: Option<String>,
}

/// Omits the credentials.
impl fmt::Debug for HttpProxy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("HttpProxy").field("host", &self.host).field("port", &self.port).finish_non_exhaustive()
    }
}

/// Why no tunnel could be opened.
#[derive(Debug, thiserror::Error)]
pub enum ProxyError {
    /// The address policy denies this address of the proxy itself.
    #[error("the proxy's address {0} may not be reached")]
    Forbidden(std::net::IpAddr),
    /// The connection to the proxy failed.
    #[error("the connection to the proxy failed: {0}")]
    Unreachable(io::Error),
    /// The answer to CONNECT is not HTTP.
    #[error("the proxy did not answer with a valid HTTP response")]
    InvalidResponse,
    /// `reason` is the standard phrase for the status, because the proxy's own may repeat the login in any form.
    #[error("the proxy answered CONNECT {target} with {status} {reason}")]
    Refused {
        /// The far end of the requested tunnel.
        target: SocketAddr,
        /// The HTTP status of the proxy's answer.
        status: u16,
        /// Such as `Forbidden`.
        reason: &'static str,
    },
}

impl HttpProxy {
    /// Asks the proxy at the other end of `stream` to connect it to `target`.
    pub(crate) async fn open_tunnel(
        &self,
        stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
        target: SocketAddr,
    ) -> Result<(), ProxyError> {
        let authorization = self.credentials.as_ref().map_or_else(String::new, |credentials| {
            format!("Proxy-Authorization: Basic {}\r\n", STANDARD.encode(credentials))
        });
        let request = format!("CONNECT {target} HTTP/1.1\r\nHost: {target}\r\n{authorization}\r\n");
        stream.write_all(request.as_bytes()).await.map_err(ProxyError::Unreachable)?;
        let head = read_response_head(stream).await?;
        let mut status_line = head.lines().next().unwrap_or_default().splitn(3, ' ').skip(1);
        let status = status_line.next().and_then(|status| status.parse().ok()).ok_or(ProxyError::InvalidResponse)?;
        if (200..300).contains(&status) {
            return Ok(());
        }
        let reason = StatusCode::from_u16(status).ok().and_then(|status| status.canonical_reason());
        Err(ProxyError::Refused { target, status, reason: reason.unwrap_or("(unknown status)") })
    }
}

/// Reads byte by byte, because everything after the empty line belongs to the tunnel.
async fn read_response_head(stream: &mut (impl AsyncRead + Unpin)) -> Result<String, ProxyError> {
    let mut head = Vec::new();
    while !head.ends_with(b"\n\r\n") && !head.ends_with(b"\n\n") {
        head.push(stream.read_u8().await.map_err(ProxyError::Unreachable)?);
        let may_be_http = head.starts_with(HTTP_VERSION_PREFIX) || HTTP_VERSION_PREFIX.starts_with(&head);
        if !may_be_http || head.len() > MAX_RESPONSE_HEAD_BYTES {
            return Err(ProxyError::InvalidResponse);
        }
    }
    Ok(String::from_utf8_lossy(&head).into_owned())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use tokio::io::join;

    use super::*;

    /// Returns the request, and either the unread rest of `response` or the error.
    async fn open(response: &str) -> (String, Result<String, String>) {
        let proxy = HttpProxy { host: "proxy".to_owned(), port: 1, credentials: Some("u:p".to_owned()) };
        let mut stream = join(response.as_bytes(), Vec::new());
        let result = proxy.open_tunnel(&mut stream, "[::1]:443".parse().unwrap()).await;
        let (rest, request) = stream.into_inner();
        let result = result.map(|()| String::from_utf8_lossy(rest).into_owned()).map_err(|error| error.to_string());
        (String::from_utf8(request).unwrap(), result)
    }

    #[tokio::test]
    async fn bytes_after_the_response_head_stay_in_the_tunnel() {
        let (request, rest) = open("HTTP/1.0 200 Connection established\r\nVia: x\r\n\r\nhello").await;
        assert_eq!(request, "CONNECT [::1]:443 HTTP/1.1\r\nHost: [::1]:443\r\nProxy-Authorization: Basic dTpw\r\n\r\n");
        assert_eq!(rest.unwrap(), "hello");
        assert_eq!(open("HTTP/1.1 200\n\n").await.1.unwrap(), "");
    }

    #[tokio::test]
    async fn responses_are_bounded_and_not_quoted() {
        let error = open(&format!("HTTP/1.1 403 \u{1b}{}\r\n\r\n", "x".repeat(500))).await.1.unwrap_err();
        assert_eq!(error, "the proxy answered CONNECT [::1]:443 with 403 Forbidden");
        let too_long = format!("HTTP/1.1 200 OK\r\nVia: {}\r\n\r\n", "x".repeat(MAX_RESPONSE_HEAD_BYTES));
        for response in [&*too_long, "SSH-2.0", "HTTP/1.1 OK\r\n\r\n"] {
            assert_eq!(open(response).await.1.unwrap_err(), ProxyError::InvalidResponse.to_string());
        }
    }
}
