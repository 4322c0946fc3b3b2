//! The private destinations that an operator has allowed while the gateway runs.
//!
//! A password is easier to steal than access to the configuration file, so an entry grants less than
//! `push.allowed_networks` can: one host and port, and only at the addresses that [`is_private`] accepts. The host is
//! kept as the URI names it, so that a name still works after DHCP has changed its address. Removing an entry also ends
//! its connections, because an MQTT connection can stay open for months.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::pin::Pin;
use std::str::FromStr;
use std::task::{Context, Poll};
use std::{fmt, io};

use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_util::sync::CancellationToken;

use super::outgoing_connections::{OutgoingStream, is_private};

const MAX_HOST_BYTES: usize = 253;

/// A host and a port. All spellings of an address, or of a name in upper and lower case, are equal.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Destination {
    /// A name in lower case, or an IP address in its canonical form.
    pub host: String,
    /// The TCP port on `host`.
    pub port: u16,
}

impl Destination {
    /// `host` is a name, or an IP address without brackets.
    pub fn new(host: &str, port: u16) -> Self {
        let host = match host.parse::<IpAddr>() {
            Ok(address) => address.to_canonical().to_string(),
            Err(_) => host.to_ascii_lowercase(),
        };
        Self { host, port }
    }

    /// Whether the host is a private address, or a name that could resolve to one.
    pub fn may_be_private(&self) -> bool {
        self.host.parse().map_or_else(|_| is_host_name(&self.host), is_private)
    }
}

fn is_host_name(text: &str) -> bool {
    text.len() <= MAX_HOST_BYTES
        && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-_".contains(&byte))
        && text.bytes().any(|byte| byte.is_ascii_alphabetic())
}

impl FromStr for Destination {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        const EXPECTED: &str = "must be HOST:PORT, as in 192.168.1.20:8086, nas.local:1883 or [fd00::7]:80";
        let destination = if let Ok(address) = text.parse::<SocketAddr>() {
            Self::new(&address.ip().to_string(), address.port())
        } else {
            let (host, port) = text.split_once(':').filter(|(host, _)| is_host_name(host)).ok_or(EXPECTED)?;
            Self::new(host, port.parse().map_err(|_| EXPECTED)?)
        };
        if destination.port == 0 { Err(EXPECTED) } else { Ok(destination) }
    }
}

impl fmt::Display for Destination {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { host, port } = self;
        if host.contains(':') { write!(f, "[{host}]:{port}") } else { write!(f, "{host}:{port}") }
    }
}

/// The allowed destinations of all tenants.
#[derive(Default)]
pub struct AllowedDestinations {
    grants: Mutex<BTreeMap<Destination, DestinationGrant>>,
    /// Keeps concurrent changes in the same order on disk and in memory.
    pub update_lock: tokio::sync::Mutex<()>,
}

impl AllowedDestinations {
    /// Returns `None` unless an operator has allowed `destination`.
    pub fn get(&self, destination: &Destination) -> Option<DestinationGrant> {
        self.grants.lock().get(destination).cloned()
    }

    /// All entries, sorted by host and port.
    pub fn list(&self) -> Vec<Destination> {
        self.grants.lock().keys().cloned().collect()
    }

    /// The number of entries.
    pub fn count(&self) -> usize {
        self.grants.lock().len()
    }

    /// Allows `destination`, in memory only. Does nothing if it is already allowed.
    pub fn insert(&self, destination: Destination) {
        self.grants.lock().entry(destination).or_default();
    }

    /// Revokes `destination`, in memory only, and ends its connections.
    pub fn remove(&self, destination: &Destination) {
        if let Some(grant) = self.grants.lock().remove(destination) {
            grant.revoked.cancel();
        }
    }
}

/// The permission to connect to one destination.
#[derive(Clone, Default)]
pub struct DestinationGrant {
    revoked: CancellationToken,
}

impl DestinationGrant {
    /// Makes every read and write of `stream` fail once the destination is removed.
    pub fn guard(self, stream: Box<dyn OutgoingStream>) -> Box<dyn OutgoingStream> {
        Box::new(RevocableStream { stream, grant: self })
    }

    fn check(&self) -> io::Result<()> {
        if self.revoked.is_cancelled() { Err(io::Error::other("the destination is no longer allowed")) } else { Ok(()) }
    }
}

struct RevocableStream {
    stream: Box<dyn OutgoingStream>,
    grant: DestinationGrant,
}

impl AsyncRead for RevocableStream {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        self.grant.check()?;
        Pin::new(&mut self.stream).poll_read(cx, buffer)
    }
}

impl AsyncWrite for RevocableStream {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.grant.check()?;
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;

    #[test]
    fn destinations_have_one_spelling() {
        for (text, canonical) in [
            ("NAS.local:8086", "nas.local:8086"),
            ("[::ffff:10.0.0.1]:80", "10.0.0.1:80"),
            ("[FD00:0::7]:1", "[fd00::7]:1"),
        ] {
            assert_eq!(text.parse::<Destination>().unwrap().to_string(), canonical);
        }
        let long = format!("{}:1", "a".repeat(MAX_HOST_BYTES + 1));
        for text in ["", "nas", ":1", "a:0", "a:65536", "http://a:1", "10.0.0.0/8", "10.0.0.256:1", "a\n:1", &long] {
            assert!(text.parse::<Destination>().is_err(), "{text}");
        }
    }

    #[tokio::test]
    async fn removal_ends_open_connections() {
        let allowed = AllowedDestinations::default();
        let destination = Destination::new("nas", 1883);
        allowed.insert(destination.clone());
        let (near, mut far) = tokio::io::duplex(8);
        let mut stream = allowed.get(&destination).unwrap().guard(Box::new(near));
        far.write_all(b"ab").await.unwrap();
        assert_eq!(stream.read_u8().await.unwrap(), b'a');
        // Allowing it again must not replace the grant that the connection has.
        allowed.insert(destination.clone());
        allowed.remove(&destination);
        assert!(stream.read_u8().await.is_err());
        assert!(stream.write_all(b"c").await.is_err());
    }
}
