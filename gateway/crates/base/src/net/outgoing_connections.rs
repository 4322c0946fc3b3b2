//! Outgoing TCP and TLS connections, restricted by an address policy.
//!
//! The host name is resolved for every connection, and the policy is applied to exactly the addresses that are then
//! connected to. This defeats DNS rebinding. For the same reason, a proxy is given an address and not the name.

use std::io;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs as _};

use futures_util::future::BoxFuture;
use hyper_util::client::legacy::connect::{Connected, Connection};
use ipnet::IpNet;
use rustls::pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::sync::Semaphore;
use tokio_rustls::TlsConnector;

use super::connection_errors::find_cause;
use super::http_proxy::{HttpProxy, ProxyError};

/// Limits concurrent DNS lookups. Each may occupy a blocking thread for a long time, and other work needs those threads
/// too.
static DNS_LOOKUP_PERMITS: Semaphore = Semaphore::const_new(64);

/// An outgoing connection, plain or over TLS.
pub trait OutgoingStream: AsyncRead + AsyncWrite + Unpin + Send + Sync {}

impl<S: AsyncRead + AsyncWrite + Unpin + Send + Sync> OutgoingStream for S {}

impl Connection for Box<dyn OutgoingStream> {
    fn connected(&self) -> Connected {
        Connected::new()
    }
}

/// A list of IP networks, as in `push.allowed_networks`.
#[derive(Clone, Debug, Default)]
pub struct Networks(Vec<IpNet>);

impl Networks {
    /// Parses comma-separated networks (`10.0.0.0/8`) and addresses. Returns `None` if any item is invalid.
    #[must_use]
    pub fn parse(list: &str) -> Option<Self> {
        let parse_network =
            |text: &str| text.parse().ok().or_else(|| text.parse().map(|address: IpAddr| address.into()).ok());
        list.split(',').map(|text| parse_network(text.trim())).collect::<Option<_>>().map(Self)
    }

    fn contains(&self, address: IpAddr) -> bool {
        self.0.iter().any(|network| network.contains(&address))
    }
}

/// The addresses that the gateway may connect to.
#[derive(Clone, Debug)]
pub enum AddressPolicy {
    /// Any address.
    Anywhere,
    /// The public internet and these networks.
    Public(Networks),
    /// Only these networks.
    Within(Networks),
    /// Private addresses, and those that another policy allows.
    PrivateOr(Box<Self>),
}

/// The error for an address that the policy forbids.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("the address {0} may not be reached")]
pub struct ForbiddenAddress(pub IpAddr);

impl AddressPolicy {
    /// Checks that the policy allows `address`.
    ///
    /// # Errors
    /// [`ForbiddenAddress`] if it does not.
    pub fn check(&self, address: IpAddr) -> Result<(), ForbiddenAddress> {
        // An IPv4 address written as an IPv6 address counts as IPv4.
        let address = address.to_canonical();
        let allowed = match self {
            Self::Anywhere => true,
            Self::Public(networks) => is_public(address) || networks.contains(address),
            Self::Within(networks) => networks.contains(address),
            Self::PrivateOr(other) => is_private(address) || other.check(address).is_ok(),
        };
        if allowed { Ok(()) } else { Err(ForbiddenAddress(address)) }
    }

    /// Whether the policy allows no address at all.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        matches!(self, Self::Within(Networks(networks)) if networks.is_empty())
    }
}

/// Whether an address is on the public internet. For IPv4, this excludes the IANA special-purpose ranges (RFC 6890),
/// multicast and the reserved block. For IPv6, it is global unicast without the ranges that map to IPv4 or are for
/// documentation.
fn is_public(address: IpAddr) -> bool {
    match address {
        IpAddr::V4(address) => {
            let [a, b, c, _] = address.octets();
            !matches!(
                (a, b, c),
                (0 | 10 | 127 | 224.., ..)
                    | (100, 64..=127, _)
                    | (169, 254, _)
                    | (172, 16..=31, _)
                    | (192, 0, 0 | 2)
                    | (192, 88, 99)
                    | (192, 168, _)
                    | (198, 18 | 19, _)
                    | (198, 51, 100)
                    | (203, 0, 113)
            )
        }
        IpAddr::V6(address) => {
            let [a, b, ..] = address.segments();
            let is_special = matches!((a, b), (0x2001, 0..=0x1ff | 0xdb8) | (0x2002, _) | (0x3fff, 0..=0xfff));
            a >> 13 == 1 && !is_special
        }
    }
}

/// Whether an address is on loopback or in a private network, including the shared range that VPNs use (RFC 6598).
/// Clouds hand out credentials at their metadata addresses. Most are link-local, and the known others are excluded.
pub fn is_private(address: IpAddr) -> bool {
    match address.to_canonical() {
        IpAddr::V4(address) => {
            let is_shared = matches!(address.octets(), [100, 64..=127, ..]);
            let is_metadata = address.octets() == [100, 100, 100, 200];
            (address.is_loopback() || address.is_private() || is_shared) && !is_metadata
        }
        IpAddr::V6(address) => {
            let is_metadata = matches!(
                address.segments(),
                [0xfd00, 0xec2 | 0xa9fe, ..]
                    | [0xfd20, 0xce, ..]
                    | [0xfd00, 0x42, 0, 0, 0, 0, 0, 0x42]
                    | [.., 0xa9fe, 0xa9fe]
            );
            (address.is_loopback() || address.is_unique_local()) && !is_metadata
        }
    }
}

/// The host, port and TLS settings of an outgoing connection.
#[derive(Clone)]
pub struct RemoteHost {
    /// A host name or an IP address, without brackets.
    pub host: String,
    /// The port.
    pub port: u16,
    /// For TLS: the connector, and the name that the server's certificate must have.
    pub tls: Option<(TlsConnector, ServerName<'static>)>,
}

impl RemoteHost {
    /// Connects to the first of the host's addresses that `policy` allows and that responds.
    ///
    /// # Errors
    /// The error wraps [`ForbiddenAddress`] if no address is allowed, and [`rustls::Error`] if TLS fails.
    pub fn connect<'a>(&'a self, policy: &'a AddressPolicy) -> BoxFuture<'a, io::Result<Box<dyn OutgoingStream>>> {
        Box::pin(async move {
            let addresses = lookup_allowed(&self.host, self.port, policy).await?;
            self.finish_connection(TcpStream::connect(&*addresses).await?).await
        })
    }

    /// Like [`RemoteHost::connect`], through a proxy whose own address `proxy_policy` must allow.
    ///
    /// # Errors
    /// The error may also wrap a [`ProxyError`].
    pub fn connect_through<'a>(
        &'a self,
        policy: &'a AddressPolicy,
        proxy: &'a HttpProxy,
        proxy_policy: &'a AddressPolicy,
    ) -> BoxFuture<'a, io::Result<Box<dyn OutgoingStream>>> {
        Box::pin(async move {
            let to_proxy_error = |error: io::Error| match find_cause(&error) {
                Some(&ForbiddenAddress(address)) => io::Error::other(ProxyError::Forbidden(address)),
                None => io::Error::other(ProxyError::Unreachable(error)),
            };
            let targets = lookup_allowed(&self.host, self.port, policy).await?;
            let proxy_addresses =
                lookup_allowed(&proxy.host, proxy.port, proxy_policy).await.map_err(to_proxy_error)?;
            let mut last_error = io::Error::new(io::ErrorKind::NotFound, "the host name has no address");
            for target in targets {
                let mut stream = TcpStream::connect(&*proxy_addresses).await.map_err(to_proxy_error)?;
                match proxy.open_tunnel(&mut stream, SocketAddr::new(target.ip().to_canonical(), target.port())).await {
                    Ok(()) => return self.finish_connection(stream).await,
                    // The proxy may be able to reach another address, such as one for IPv4.
                    Err(error @ ProxyError::Refused { status: 403 | 500.., .. }) => {
                        last_error = io::Error::other(error);
                    }
                    Err(error) => return Err(io::Error::other(error)),
                }
            }
            Err(last_error)
        })
    }

    /// Performs the TLS handshake, if the host needs one.
    async fn finish_connection(&self, stream: TcpStream) -> io::Result<Box<dyn OutgoingStream>> {
        stream.set_nodelay(true)?;
        match &self.tls {
            None => Ok(Box::new(stream)),
            Some((connector, name)) => Ok(Box::new(connector.connect(name.clone(), stream).await?)),
        }
    }
}

/// The addresses of `host` that `policy` allows. Fails with [`ForbiddenAddress`] if it allows none of them.
pub fn lookup_allowed<'a>(
    host: &'a str,
    port: u16,
    policy: &'a AddressPolicy,
) -> BoxFuture<'a, io::Result<Vec<SocketAddr>>> {
    Box::pin(async move {
        let mut addresses = lookup(host, port).await?;
        let mut forbidden = None;
        addresses.retain(|address| policy.check(address.ip()).map_err(|error| forbidden = Some(error)).is_ok());
        match forbidden {
            Some(forbidden) if addresses.is_empty() => Err(io::Error::other(forbidden)),
            _ => Ok(addresses),
        }
    })
}

/// Resolves `host` on a blocking thread, unless it is an IP address. Concurrent lookups are limited.
pub async fn lookup(host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
    if let Ok(address) = host.parse() {
        return Ok(vec![SocketAddr::new(address, port)]);
    }
    // The thread holds the permit, because the lookup continues even if this future is dropped.
    let permit = DNS_LOOKUP_PERMITS.acquire().await.map_err(io::Error::other)?;
    let host = host.to_owned();
    tokio::task::spawn_blocking(move || {
        let _permit = permit;
        (host, port).to_socket_addrs().map(Iterator::collect)
    })
    .await?
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;
    use crate::net::connection_errors::is_caused_by;

    fn is_allowed(policy: &AddressPolicy, address: &str) -> bool {
        policy.check(address.parse().unwrap()).is_ok()
    }

    #[test]
    fn public_policy_rejects_special_addresses() {
        let public = AddressPolicy::Public(Networks::default());
        for address in
            ["1.1.1.1", "100.63.255.255", "100.128.0.1", "172.15.0.1", "172.32.0.1", "192.0.1.1", "198.20.0.1"]
        {
            assert!(is_allowed(&public, address), "{address}");
        }
        for address in ["2606:4700::1111", "2001:4860:4860::8888", "2001:200::1", "::ffff:1.1.1.1"] {
            assert!(is_allowed(&public, address), "{address}");
        }
        for address in [
            "0.0.0.0",
            "0.1.2.3",
            "10.1.2.3",
            "100.64.0.1",
            "127.0.0.1",
            "127.255.255.255",
            "169.254.169.254",
            "172.16.0.1",
            "172.31.255.255",
            "192.0.0.8",
            "192.0.2.1",
            "192.88.99.1",
            "192.168.1.1",
            "198.18.0.1",
            "198.19.255.255",
            "198.51.100.1",
            "203.0.113.1",
            "224.0.0.1",
            "240.0.0.1",
            "255.255.255.255",
            "::",
            "::1",
            "::127.0.0.1",
            "::ffff:127.0.0.1",
            "::ffff:10.0.0.1",
            "64:ff9b::7f00:1",
            "64:ff9b:1::1",
            "100::1",
            "2001::1",
            "2001:db8::1",
            "2002:7f00:1::1",
            "3fff:fff::1",
            "5f00::1",
            "fc00::1",
            "fd12::1",
            "fe80::1",
            "fec0::1",
            "ff02::1",
        ] {
            assert!(!is_allowed(&public, address), "{address}");
        }
    }

    #[test]
    fn listed_networks_are_allowed() {
        let networks = Networks::parse("10.1.0.0/16, fd00::/8,127.0.0.1").unwrap();
        for (address, listed, public) in [
            ("10.1.2.3", true, false),
            ("::ffff:10.1.2.3", true, false),
            ("127.0.0.1", true, false),
            ("fd12::1", true, false),
            ("1.1.1.1", false, true),
            ("10.2.0.1", false, false),
            ("127.0.0.2", false, false),
            ("fc00::1", false, false),
        ] {
            assert_eq!(is_allowed(&AddressPolicy::Within(networks.clone()), address), listed, "{address}");
            assert_eq!(is_allowed(&AddressPolicy::Public(networks.clone()), address), listed || public, "{address}");
            assert!(is_allowed(&AddressPolicy::Anywhere, address));
        }
        for list in ["", "10.0.0.0/33", "localhost", "10.0.0.0/8,", "10.0.0.0/8 fd00::/8"] {
            assert!(Networks::parse(list).is_none(), "{list}");
        }
        assert!(AddressPolicy::Within(Networks::default()).is_empty());
        assert!(!AddressPolicy::Within(networks).is_empty() && !AddressPolicy::Public(Networks::default()).is_empty());
    }

    #[test]
    fn private_policy_excludes_link_local_and_metadata_addresses() {
        let policy = AddressPolicy::PrivateOr(Box::new(AddressPolicy::Within(Networks::parse("1.0.0.1").unwrap())));
        for address in ["127.0.0.1", "::1", "10.0.0.1", "172.31.0.1", "192.168.1.1", "100.64.0.1", "fd12::1", "1.0.0.1"]
        {
            assert!(is_allowed(&policy, address), "{address}");
        }
        let link_local = ["169.254.169.254", "::ffff:169.254.0.1", "64:ff9b::a9fe:a9fe", "fe80::1"];
        let metadata = ["100.100.100.200", "fd00:ec2::254", "fd20:ce::254", "fd00:42::42", "fd00:c1::a9fe:a9fe"];
        for address in link_local.into_iter().chain(metadata).chain(["0.0.0.0", "::", "224.0.0.1", "1.1.1.1"]) {
            assert!(!is_allowed(&policy, address), "{address}");
        }
    }

    // The policy checks the resolved address, regardless of how the host is written.
    #[tokio::test]
    async fn policy_applies_to_resolved_addresses() {
        for host in ["localhost", "127.0.0.1", "::1", "2130706433", "0x7f.1"] {
            let peer = RemoteHost { host: host.to_owned(), port: 1, tls: None };
            let error = peer.connect(&AddressPolicy::Public(Networks::default())).await.err().unwrap();
            assert!(is_caused_by::<ForbiddenAddress>(&error), "{host}: {error}");
        }
    }
}
