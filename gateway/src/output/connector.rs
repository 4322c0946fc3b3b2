//! Opens plain and TLS connections to push endpoints, enforces the allowed networks, and classifies connection errors.

use std::error::Error;
use std::sync::{Arc, OnceLock};
use std::{fmt, io};

use rustls::pki_types::ServerName;
use rustls::{AlertDescription, CertificateError, ClientConfig};
use tokio_rustls::TlsConnector;

use super::connection_options::{ConnectionOptions, TlsOptions};
use super::endpoint::PushEndpoint;
use super::transport::{PushFailure, PushFailureKind};
use crate::base::connection_errors::{Misconfiguration, find_cause, is_caused_by, root_cause};
use crate::base::http_proxy::ProxyError;
use crate::base::json::InvalidInput;
use crate::base::outgoing_connections::{AddressPolicy, ForbiddenAddress, Networks, OutgoingStream, RemoteHost};
use crate::base::{config, tls};

/// Opens connections according to the `push` settings and a target's own options. Cheap to clone.
#[derive(Clone)]
pub(crate) struct PushConnector {
    state: Arc<ConnectorState>,
    options: ConnectionOptions,
}

struct ConnectorState {
    plain: AddressPolicy,
    secure: AddressPolicy,
    /// Created on first use, because loading the system's CA certificates takes time and memory.
    tls_connector: OnceLock<Result<TlsConnector, String>>,
}

impl PushConnector {
    /// # Errors
    /// Fails if `push.ca` cannot be loaded.
    pub(super) fn new(settings: &config::PushConfig) -> anyhow::Result<Self> {
        let networks = settings.allowed_networks.as_deref().and_then(Networks::parse).unwrap_or_default();
        let state = ConnectorState {
            plain: if settings.allow_plain {
                AddressPolicy::Public(networks.clone())
            } else {
                AddressPolicy::Within(networks.clone())
            },
            secure: AddressPolicy::Public(networks),
            tls_connector: OnceLock::new(),
        };
        if let Some(ca) = &settings.ca {
            let _ = state.tls_connector.set(Ok(tls::connector("push.ca", Some(ca))?));
        }
        Ok(Self { state: Arc::new(state), options: ConnectionOptions::default() })
    }

    /// A connector with the same settings that uses the TLS options and the proxy of one target.
    pub(crate) fn with_options(&self, options: &ConnectionOptions) -> Self {
        Self { state: self.state.clone(), options: options.clone() }
    }

    /// Rejects an endpoint or a proxy that is certain to be forbidden. The addresses of a host name are checked when
    /// connecting.
    ///
    /// # Errors
    /// The error names the setting that would allow the endpoint.
    pub(crate) fn check(&self, endpoint: &PushEndpoint) -> Result<(), InvalidInput> {
        self.check_host(endpoint, "uri")?;
        self.options.proxy.as_ref().map_or(Ok(()), |proxy| {
            self.check_host(&PushEndpoint { scheme: "http", host: proxy.host.clone(), port: proxy.port }, "proxy.url")
        })
    }

    fn check_host(&self, endpoint: &PushEndpoint, field: &str) -> Result<(), InvalidInput> {
        let policy = self.allowed_addresses(endpoint);
        let reason = match endpoint.host.parse() {
            Ok(address) => policy.check(address).err().map(|error| self.forbidden_reason(&error, endpoint)),
            Err(_) => policy.is_empty().then(|| {
                let (scheme, host) = (endpoint.scheme, &endpoint.host);
                format!(
                    "plain {scheme} is for push.allowed_networks only: add the address of {host} there, or set \
                     push.allow_plain if that address is public"
                )
            }),
        };
        reason.map_or(Ok(()), |reason| Err(InvalidInput::new(field, reason)))
    }

    /// Connects to an endpoint, if its current address is allowed.
    pub(crate) async fn connect(&self, endpoint: &PushEndpoint) -> io::Result<Box<dyn OutgoingStream>> {
        let tls = if endpoint.is_secure() {
            let connector = self.tls_connector(endpoint).map_err(|error| io::Error::other(format!("{error:#}")))?;
            Some((connector, ServerName::try_from(endpoint.host.clone()).map_err(io::Error::other)?))
        } else {
            None
        };
        let peer = RemoteHost { host: endpoint.host.clone(), port: endpoint.port, tls };
        let policy = self.allowed_addresses(endpoint);
        match &self.options.proxy {
            None => peer.connect(policy).await,
            // The proxy's login is sent without TLS, so the rules for plain connections apply to its address.
            Some(proxy) => peer.connect_through(policy, proxy, &self.state.plain).await,
        }
    }

    fn tls_connector(&self, endpoint: &PushEndpoint) -> anyhow::Result<TlsConnector> {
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
    pub(crate) fn to_failure(&self, error: &(dyn Error + 'static), endpoint: &PushEndpoint) -> PushFailure {
        if let Some(error) = find_cause(error) {
            return proxy_failure(error);
        }
        let cause = root_cause(error);
        if is_caused_by::<ForbiddenAddress>(error) {
            return PushFailure::new(PushFailureKind::Forbidden, self.forbidden_reason(&cause, endpoint));
        }
        match self.tls_advice(error) {
            Some(advice) => PushFailure::new(PushFailureKind::Unreachable, format!("{cause}; {advice}")),
            None => PushFailure::new(PushFailureKind::Unreachable, cause),
        }
    }

    /// Inputs and NGSI-LD subscriptions have no field `tls`, so the advice says that it belongs to push consumers.
    fn tls_advice(&self, error: &(dyn Error + 'static)) -> Option<&'static str> {
        use AlertDescription as Alert;
        if let Some(Misconfiguration::UnknownIssuer | Misconfiguration::SelfSigned) = Misconfiguration::detect(error) {
            return Some("put the CA into the setting push.ca, or into a push consumer's tls.ca");
        }
        let alert = match find_cause(error)? {
            rustls::Error::AlertReceived(alert) => *alert,
            rustls::Error::InvalidCertificate(CertificateError::NotValidForNameContext { .. }) => {
                return Some("the host in the URI must be a name in the server's certificate");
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
            _ => {
                Some("if the endpoint requires a client certificate, set a push consumer's tls.certificate and tls.key")
            }
        }
    }

    fn allowed_addresses(&self, endpoint: &PushEndpoint) -> &AddressPolicy {
        if endpoint.is_secure() { &self.state.secure } else { &self.state.plain }
    }

    /// Adds the setting that would allow the address to the error text.
    fn forbidden_reason(&self, error: &impl fmt::Display, endpoint: &PushEndpoint) -> String {
        let plain = match self.allowed_addresses(endpoint) {
            AddressPolicy::Within(_) => format!(" over plain {}", endpoint.scheme),
            _ => String::new(),
        };
        format!(
            "{error}{plain}; it is not in push.allowed_networks: add it to that setting in the configuration file or \
             in TIDEGATE_PUSH__ALLOWED_NETWORKS, and restart the gateway"
        )
    }
}

fn proxy_failure(error: &ProxyError) -> PushFailure {
    let (kind, advice) = match error {
        ProxyError::Forbidden(_) => (PushFailureKind::Forbidden, "it is not in push.allowed_networks"),
        ProxyError::Unreachable(_) | ProxyError::InvalidResponse => (PushFailureKind::Unreachable, "check proxy.url"),
        ProxyError::Refused { status: 401 | 407, .. } => {
            (PushFailureKind::Refused, "check proxy.user and proxy.password")
        }
        ProxyError::Refused { status: 408 | 429 | 500.., .. } => {
            (PushFailureKind::Unreachable, "check that the proxy can reach this address")
        }
        ProxyError::Refused { .. } => {
            (PushFailureKind::Refused, "the proxy must allow CONNECT to this IP address and port")
        }
    };
    PushFailure::new(kind, format!("{error}; {advice}"))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;
    use crate::base::json::JsonLimits;
    use crate::output::target_options::PushTarget;

    #[test]
    fn forbidden_endpoints_name_the_setting() {
        let check = |settings: config::PushConfig, uri: &str| {
            let target = PushTarget::parse(&format!(r#"{{"uri":"{uri}"}}"#), &JsonLimits::default()).unwrap();
            PushConnector::new(&settings).unwrap().check(&target.endpoint()).err().map(|error| error.to_string())
        };
        let networks = |list: &str| config::PushConfig {
            allowed_networks: Some(list.to_owned()),
            ..config::PushConfig::default()
        };
        let plain = config::PushConfig { allow_plain: true, ..config::PushConfig::default() };
        for (settings, uri) in [
            (config::PushConfig::default(), "https://a.example"),
            (config::PushConfig::default(), "https://1.1.1.1"),
            (config::PushConfig::default(), "https://localhost"),
            (plain.clone(), "http://1.1.1.1"),
            (networks("127.0.0.0/8"), "http://127.0.0.1:1"),
            (networks("127.0.0.0/8"), "http://a.example"),
            (networks("fd00::/8"), "https://[fd00::1]"),
            (networks("127.0.0.1"), "mqtt://127.0.0.1/t"),
            (plain.clone(), "mqtt://a.example/t"),
            (config::PushConfig::default(), "mqtts://a.example/t"),
        ] {
            assert_eq!(check(settings, uri), None, "{uri}");
        }
        for (settings, uri, key) in [
            (config::PushConfig::default(), "https://127.0.0.1", "push.allowed_networks"),
            (config::PushConfig::default(), "https://[::ffff:10.0.0.1]", "10.0.0.1 may not be reached"),
            (config::PushConfig::default(), "http://a.example", "push.allow_plain"),
            (
                config::PushConfig::default(),
                "mqtt://127.0.0.1/t",
                "127.0.0.1 may not be reached over plain mqtt; it is not in",
            ),
            (plain, "http://10.0.0.1", "push.allowed_networks"),
            (config::PushConfig::default(), "mqtt://a.example/t", "plain mqtt is for push.allowed_networks only"),
            (config::PushConfig::default(), "mqtts://u:p@[::1]:1/t", "push.allowed_networks"),
            (networks("10.0.0.0/8"), "http://1.1.1.1", "push.allowed_networks"),
            (networks("10.0.0.0/8"), "https://192.168.0.1", "push.allowed_networks"),
        ] {
            assert!(check(settings, uri).unwrap().contains(key), "{uri}");
        }
    }
}
