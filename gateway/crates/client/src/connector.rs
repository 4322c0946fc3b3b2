//! Opens plain and TLS connections to push endpoints, enforces the allowed networks, and classifies connection errors.

use std::error::Error;
use std::io;
use std::sync::{Arc, OnceLock};

use rustls::pki_types::ServerName;
use rustls::{AlertDescription, CertificateError, ClientConfig};
use tidegate_base::json::InvalidInput;
use tidegate_base::net::allowed_destinations::{AllowedDestinations, Destination, DestinationGrant};
use tidegate_base::net::connection_errors::{Misconfiguration, find_cause, root_cause};
use tidegate_base::net::http_proxy::{HttpProxy, ProxyError};
use tidegate_base::net::outgoing_connections::{
    AddressPolicy, ForbiddenAddress, Networks, OutgoingStream, RemoteHost, is_private,
};
use tidegate_base::{config, tls};
use tokio_rustls::TlsConnector;

use super::connection_options::{ConnectionOptions, TlsOptions};
use super::endpoint::RemoteEndpoint;
use super::failure::{ClientFailure, ClientFailureKind};

/// Opens connections according to the `push` settings and a target's own options. Cheap to clone.
#[derive(Clone)]
pub struct ClientConnector {
    state: Arc<ConnectorState>,
    options: ConnectionOptions,
}

struct ConnectorState {
    plain: AddressPolicy,
    secure: AddressPolicy,
    destinations: AllowedDestinations,
    /// With `push.lock_destinations`, the entries of `destinations` have no effect.
    is_locked: bool,
    /// Created on first use, because loading the system's CA certificates takes time and memory.
    tls_connector: OnceLock<Result<TlsConnector, String>>,
}

impl ClientConnector {
    /// # Errors
    /// Fails if `push.ca` cannot be loaded.
    pub fn new(settings: &config::OutgoingConfig) -> anyhow::Result<Self> {
        let networks = settings.allowed_networks.as_deref().and_then(Networks::parse).unwrap_or_default();
        let state = ConnectorState {
            plain: if settings.allow_plain {
                AddressPolicy::Public(networks.clone())
            } else {
                AddressPolicy::Within(networks.clone())
            },
            secure: AddressPolicy::Public(networks),
            destinations: AllowedDestinations::default(),
            is_locked: settings.lock_destinations,
            tls_connector: OnceLock::new(),
        };
        if let Some(ca) = &settings.ca {
            let _ = state.tls_connector.set(Ok(tls::connector("push.ca", Some(ca))?));
        }
        Ok(Self { state: Arc::new(state), options: ConnectionOptions::default() })
    }

    /// A connector with the same settings that uses the TLS options and the proxy of one target.
    pub fn with_options(&self, options: &ConnectionOptions) -> Self {
        Self { state: self.state.clone(), options: options.clone() }
    }

    /// The private hosts and ports that an operator has allowed at runtime.
    pub fn destinations(&self) -> &AllowedDestinations {
        &self.state.destinations
    }

    /// Rejects an endpoint or a proxy that is certain to be forbidden. The addresses of a host name are checked when
    /// connecting.
    ///
    /// # Errors
    /// The error names the setting that would allow the endpoint.
    pub fn check(&self, endpoint: &RemoteEndpoint) -> Result<(), InvalidInput> {
        self.check_host(endpoint, "uri")?;
        self.options.proxy.as_ref().map_or(Ok(()), |proxy| self.check_host(&proxy_endpoint(proxy), "proxy.url"))
    }

    fn check_host(&self, endpoint: &RemoteEndpoint, field: &str) -> Result<(), InvalidInput> {
        let (policy, _) = self.access_to(endpoint);
        let reason = match endpoint.host.parse() {
            Ok(address) => policy.check(address).err().map(|error| self.forbidden_reason(&error, endpoint)),
            Err(_) => policy.is_empty().then(|| {
                let scheme = endpoint.scheme;
                let remedy = how_to_allow(self.allowable(endpoint));
                format!(
                    "plain {scheme} is only for allowed destinations and push.allowed_networks: {remedy}; if the \
                     host is public, use TLS or set push.allow_plain"
                )
            }),
        };
        let Some(reason) = reason else { return Ok(()) };
        let allowable_destination = self.allowable(endpoint).map(Box::new);
        Err(InvalidInput { allowable_destination, ..InvalidInput::new(field, reason) })
    }

    /// Connects to an endpoint, if its current address is allowed.
    pub(crate) async fn connect(&self, endpoint: &RemoteEndpoint) -> io::Result<Box<dyn OutgoingStream>> {
        let tls = if endpoint.is_secure() {
            let connector = self.tls_connector(endpoint).map_err(|error| io::Error::other(format!("{error:#}")))?;
            Some((connector, ServerName::try_from(endpoint.host.clone()).map_err(io::Error::other)?))
        } else {
            None
        };
        let peer = RemoteHost { host: endpoint.host.clone(), port: endpoint.port, tls };
        let (policy, grant) = self.access_to(endpoint);
        let (stream, proxy_grant) = match &self.options.proxy {
            None => (peer.connect(&policy).await?, None),
            Some(proxy) => {
                let (proxy_policy, proxy_grant) = self.access_to(&proxy_endpoint(proxy));
                (peer.connect_through(&policy, proxy, &proxy_policy).await?, proxy_grant)
            }
        };
        Ok(grant.into_iter().chain(proxy_grant).fold(stream, |stream, grant| grant.guard(stream)))
    }

    fn tls_connector(&self, endpoint: &RemoteEndpoint) -> anyhow::Result<TlsConnector> {
        let options = self.options.tls.as_deref();
        let connector = options.and_then(TlsOptions::own_connector).unwrap_or_else(|| {
            let create = || tls::connector("push.ca", None).map_err(|error| format!("{error:#}"));
            self.state.tls_connector.get_or_init(create).clone().map_err(anyhow::Error::msg)
        })?;
        let mut config = ClientConfig::clone(connector.config());
        if endpoint.scheme == "mqtts" {
            // A broker may reject protocols that it does not know.
            config.alpn_protocols.clear();
        }
        if let Some(options) = options {
            options.apply(&mut config)?;
        }
        Ok(TlsConnector::from(Arc::new(config)))
    }

    /// Classifies a failed or broken connection, and says what to change if that is known.
    pub(crate) fn to_failure(&self, error: &(dyn Error + 'static), endpoint: &RemoteEndpoint) -> ClientFailure {
        if let Some(error) = find_cause(error) {
            return proxy_failure(error);
        }
        if let Some(forbidden) = find_cause(error) {
            return ClientFailure::new(ClientFailureKind::Forbidden, self.forbidden_reason(forbidden, endpoint));
        }
        let cause = root_cause(error);
        let reason = match self.tls_advice(error) {
            Some(advice) => format!("{cause}; {advice}"),
            None => cause,
        };
        let is_certificate_invalid = matches!(find_cause(error), Some(rustls::Error::InvalidCertificate(_)));
        ClientFailure { is_certificate_invalid, ..ClientFailure::new(ClientFailureKind::Unreachable, reason) }
    }

    /// Most inputs and all NGSI-LD subscriptions have no field `tls`, so the advice says where it belongs.
    fn tls_advice(&self, error: &(dyn Error + 'static)) -> Option<&'static str> {
        use AlertDescription as Alert;
        if let Some(Misconfiguration::UnknownIssuer | Misconfiguration::SelfSigned) = Misconfiguration::detect(error) {
            return Some("put the CA into the setting push.ca, or into an output's tls.ca or an input's poll.tls.ca");
        }
        let alert = match find_cause(error)? {
            rustls::Error::AlertReceived(alert) => *alert,
            rustls::Error::InvalidCertificate(CertificateError::NotValidForNameContext { .. }) => {
                return Some("the host in the URI must be a name in the server's certificate");
            }
            rustls::Error::InvalidCertificate(
                CertificateError::NotValidYet | CertificateError::NotValidYetContext { .. },
            ) => {
                return Some("this machine's clock is probably behind; set it, or let it reach a time server");
            }
            rustls::Error::InvalidCertificate(CertificateError::Expired | CertificateError::ExpiredContext { .. }) => {
                return Some("renew the server's certificate, or correct this machine's clock if it is ahead");
            }
            _ => return None,
        };
        let is_about_certificate = matches!(
            alert,
            Alert::CertificateRequired
                | Alert::BadCertificate
                | Alert::UnsupportedCertificate
                | Alert::CertificateRevoked
                | Alert::CertificateUnknown
                | Alert::UnknownCA
                | Alert::AccessDenied
                | Alert::DecryptError
                // TLS 1.2 has no alert for a missing certificate.
                | Alert::HandshakeFailure
        );
        match alert {
            Alert::NoApplicationProtocol => Some("set tls.alpn to a protocol that the endpoint supports"),
            Alert::CertificateExpired => Some("renew tls.certificate"),
            _ if !is_about_certificate => None,
            _ if self.options.has_client_certificate() => {
                Some("check that tls.certificate, or its CA, is registered with the endpoint")
            }
            _ => Some("if the endpoint requires a client certificate, set an output's tls.certificate and tls.key"),
        }
    }

    fn configured_policy(&self, endpoint: &RemoteEndpoint) -> &AddressPolicy {
        if endpoint.is_secure() { &self.state.secure } else { &self.state.plain }
    }

    /// The addresses at which the endpoint may be reached, and the operator's grant if one adds to them.
    fn access_to(&self, endpoint: &RemoteEndpoint) -> (AddressPolicy, Option<DestinationGrant>) {
        let configured = self.configured_policy(endpoint).clone();
        match self.allowable(endpoint).and_then(|destination| self.state.destinations.get(&destination)) {
            Some(grant) => (AddressPolicy::PrivateOr(Box::new(configured)), Some(grant)),
            None => (configured, None),
        }
    }

    /// The endpoint's destination, if an operator can allow it.
    fn allowable(&self, endpoint: &RemoteEndpoint) -> Option<Destination> {
        let destination = Destination::new(&endpoint.host, endpoint.port);
        (!self.state.is_locked && destination.may_be_private()).then_some(destination)
    }

    /// Adds the way to allow the address to the error text.
    fn forbidden_reason(&self, error: &ForbiddenAddress, endpoint: &RemoteEndpoint) -> String {
        let plain = match self.configured_policy(endpoint) {
            AddressPolicy::Within(_) => format!(" over plain {}", endpoint.scheme),
            _ => String::new(),
        };
        let remedy = how_to_allow(self.allowable(endpoint).filter(|_| is_private(error.0)));
        format!("{error}{plain}; it is not in push.allowed_networks: {remedy}")
    }
}

fn how_to_allow(allowable: Option<Destination>) -> String {
    match allowable {
        Some(destination) => {
            format!("an operator can allow it in the console, or with 'tidegate destination create {destination}'")
        }
        None => "add the address to that setting in the configuration file or in TIDEGATE_PUSH__ALLOWED_NETWORKS, and \
                 restart the gateway"
            .to_owned(),
    }
}

/// The proxy's login is sent without TLS, so the rules for plain connections apply to its address.
fn proxy_endpoint(proxy: &HttpProxy) -> RemoteEndpoint {
    RemoteEndpoint { scheme: "http", host: proxy.host.clone(), port: proxy.port }
}

fn proxy_failure(error: &ProxyError) -> ClientFailure {
    let (kind, advice) = match error {
        ProxyError::Forbidden(_) => (ClientFailureKind::Forbidden, "it is not in push.allowed_networks"),
        ProxyError::Unreachable(_) | ProxyError::InvalidResponse => (ClientFailureKind::Unreachable, "check proxy.url"),
        ProxyError::Refused { status: 401 | 407, .. } => {
            (ClientFailureKind::Refused, "check proxy.user and proxy.password")
        }
        ProxyError::Refused { status: 408 | 429 | 500.., .. } => {
            (ClientFailureKind::Unreachable, "check that the proxy can reach this address")
        }
        ProxyError::Refused { .. } => {
            (ClientFailureKind::Refused, "the proxy must allow CONNECT to this IP address and port")
        }
    };
    ClientFailure::new(kind, format!("{error}; {advice}"))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    #[test]
    fn special_addresses_are_neither_offered_nor_opened_by_an_entry() {
        let connector = ClientConnector::new(&config::OutgoingConfig::default()).unwrap();
        for host in ["169.254.169.254", "::ffff:169.254.169.254", "fe80::1", "fd00:ec2::254", "0.0.0.0", "1.1.1.1"] {
            connector.destinations().insert(Destination::new(host, 80));
            let error = connector.check(&RemoteEndpoint { scheme: "http", host: host.into(), port: 80 }).unwrap_err();
            assert_eq!(error.allowable_destination, None, "{host}");
        }
    }
}
