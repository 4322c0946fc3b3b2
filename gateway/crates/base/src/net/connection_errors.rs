//! Classifies and explains the errors of outgoing connections.

use std::error::Error;
use std::io;

use rustls::{AlertDescription, CertificateError, InvalidMessage};
use tokio_tungstenite::tungstenite::error::ProtocolError;

use crate::tls::{is_ca_used_as_end_entity, is_version_1};

/// A common configuration mistake that makes a connection fail.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Misconfiguration {
    /// A TLS handshake was sent to a plain port.
    #[error("the port does not speak TLS; is it a plain HTTP port?")]
    NoTls,
    /// A plain request was sent to a TLS port.
    #[error("the port does not speak plain HTTP; is it an HTTPS port?")]
    NoPlainHttp,
    /// The server has signed its own certificate, which is not trusted.
    #[error("the server's certificate is self-signed, and is not among the trusted certificates")]
    SelfSigned,
    /// No trusted CA has signed the server's certificate.
    #[error("the CA of the server's certificate is not trusted (UnknownIssuer)")]
    UnknownIssuer,
    /// The server's certificate has no `subjectAltName`.
    #[error("the server's certificate names no host: it needs a subjectAltName")]
    NoHostName,
    /// `openssl x509 -req` creates such a certificate unless it gets an extension.
    #[error(
        "the server's certificate has X.509 version 1, which names no host: issue it again with a subjectAltName, as \
         docs/reference/tls.md shows"
    )]
    Version1,
    /// The two sides share no protocol version or cipher suite.
    #[error(
        "the server refused the TLS handshake: it must offer TLS 1.3, or TLS 1.2 with ECDHE and AES-GCM or ChaCha20, and \
         it may require a client certificate"
    )]
    IncompatibleTls,
}

impl Misconfiguration {
    /// Returns the misconfiguration that caused `error`, if it is a known one.
    pub fn detect(error: &(dyn Error + 'static)) -> Option<Self> {
        let Some(tls_error) = find_cause::<rustls::Error>(error) else {
            return is_not_http(error).then_some(Self::NoPlainHttp);
        };
        match tls_error {
            rustls::Error::InvalidMessage(InvalidMessage::InvalidContentType) => Some(Self::NoTls),
            rustls::Error::InvalidCertificate(CertificateError::UnknownIssuer) => Some(Self::UnknownIssuer),
            rustls::Error::InvalidCertificate(CertificateError::NotValidForNameContext { presented, .. }) => {
                presented.is_empty().then_some(Self::NoHostName)
            }
            rustls::Error::PeerIncompatible(_)
            | rustls::Error::AlertReceived(AlertDescription::HandshakeFailure | AlertDescription::ProtocolVersion) => {
                Some(Self::IncompatibleTls)
            }
            other if is_version_1(other) => Some(Self::Version1),
            other => is_ca_used_as_end_entity(other).then_some(Self::SelfSigned),
        }
    }
}

/// Whether the response to an HTTP request or a WebSocket handshake was not HTTP.
fn is_not_http(error: &(dyn Error + 'static)) -> bool {
    let is_unparsable =
        |error: &hyper::Error| error.is_parse() && !error.is_parse_status() && !error.is_parse_too_large();
    find_cause(error).is_some_and(is_unparsable) || matches!(find_cause(error), Some(ProtocolError::HttparseError(_)))
}

/// Whether `error` or any error in its chain has the type `E`.
pub fn is_caused_by<E: Error + 'static>(error: &(dyn Error + 'static)) -> bool {
    find_cause::<E>(error).is_some()
}

/// Describes the innermost cause of `error`, since the outer errors of an HTTP client only say that something failed.
pub fn root_cause(error: &(dyn Error + 'static)) -> String {
    match Misconfiguration::detect(error) {
        Some(misconfiguration) => misconfiguration.to_string(),
        None => causes(error).last().unwrap_or(error).to_string(),
    }
}

/// The outermost error of type `E` in the chain of `error`.
pub fn find_cause<'a, E: Error + 'static>(error: &'a (dyn Error + 'static)) -> Option<&'a E> {
    causes(error).find_map(<dyn Error>::downcast_ref)
}

/// `error` and its causes, from the outermost to the innermost.
fn causes<'a>(error: &'a (dyn Error + 'static)) -> impl Iterator<Item = &'a (dyn Error + 'static)> {
    // The `source` of an `io::Error` skips the error that it wraps.
    std::iter::successors(Some(error), |&error| match error.downcast_ref().and_then(io::Error::get_ref) {
        Some(wrapped) => Some(wrapped as &dyn Error),
        None => error.source(),
    })
}
