//! Opens plain and TLS connections to push endpoints, enforces the allowed networks, and classifies connection errors.

use std::error::Error;
use std::sync::{Arc, OnceLock};
use std::{fmt, io};

use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use tokio_rustls::TlsConnector;

use super::endpoint::PushEndpoint;
use super::transport::{PushFailure, PushFailureKind};
use crate::base::connection_errors::{is_caused_by, root_cause};
use crate::base::json::InvalidInput;
use crate::base::outgoing_connections::{AddressPolicy, ForbiddenAddress, Networks, OutgoingStream, RemoteHost};
use crate::base::{config, tls};

/// Opens connections according to the `push` settings. Cheap to clone.
#[derive(Clone)]
pub(crate) struct PushConnector(Arc<ConnectorState>);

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
        Ok(Self(Arc::new(state)))
    }

    /// Rejects an endpoint that is certain to be forbidden. The addresses of a host name are checked when connecting.
    ///
    /// # Errors
    /// The error names the setting that would allow the endpoint.
    pub(super) fn check(&self, endpoint: &PushEndpoint) -> Result<(), InvalidInput> {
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
        reason.map_or(Ok(()), |reason| Err(InvalidInput::new("uri", reason)))
    }

    /// Connects to an endpoint, if its current address is allowed.
    pub(crate) async fn connect(&self, endpoint: &PushEndpoint) -> io::Result<Box<dyn OutgoingStream>> {
        let tls = if endpoint.is_secure() {
            let create = || tls::connector("push.ca", None).map_err(|error| format!("{error:#}"));
            let connector = self.0.tls_connector.get_or_init(create).clone().map_err(io::Error::other)?;
            let connector = if endpoint.scheme == "mqtts" { without_alpn(&connector) } else { connector };
            Some((connector, ServerName::try_from(endpoint.host.clone()).map_err(io::Error::other)?))
        } else {
            None
        };
        let peer = RemoteHost { host: endpoint.host.clone(), port: endpoint.port, tls };
        peer.connect(self.allowed_addresses(endpoint)).await
    }

    /// Classifies a failed or broken connection.
    pub(super) fn to_failure(&self, error: &(dyn Error + 'static), endpoint: &PushEndpoint) -> PushFailure {
        let cause = root_cause(error);
        if is_caused_by::<ForbiddenAddress>(error) {
            PushFailure::new(PushFailureKind::Forbidden, self.forbidden_reason(&cause, endpoint))
        } else {
            PushFailure::new(PushFailureKind::Unreachable, cause)
        }
    }

    fn allowed_addresses(&self, endpoint: &PushEndpoint) -> &AddressPolicy {
        if endpoint.is_secure() { &self.0.secure } else { &self.0.plain }
    }

    /// Adds the setting that would allow the address to the error text.
    fn forbidden_reason(&self, error: &impl fmt::Display, endpoint: &PushEndpoint) -> String {
        let plain = match self.allowed_addresses(endpoint) {
            AddressPolicy::Within(_) => format!(" over plain {}", endpoint.scheme),
            _ => String::new(),
        };
        format!("{error}{plain}; it is not in push.allowed_networks")
    }
}

/// Copies the connector without ALPN, because a broker may reject protocols that it does not know.
fn without_alpn(connector: &TlsConnector) -> TlsConnector {
    let mut config = ClientConfig::clone(connector.config());
    config.alpn_protocols.clear();
    TlsConnector::from(Arc::new(config))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;
    use crate::base::json::JsonLimits;
    use crate::engine::push::target_options::PushTarget;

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
