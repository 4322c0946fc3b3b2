//! Mosquitto's listeners, and the settings with which the gateway listens on the same ports.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};

use super::source::Findings;

pub(super) const DEFAULT_PORT: u16 = 1883;

/// A file that the configuration names.
#[derive(Clone)]
pub(super) struct NamedFile {
    pub(super) origin: String,
    pub(super) path: PathBuf,
}

/// The access options of the whole broker, of a listener or of a plugin.
#[derive(Default)]
pub(super) struct AccessOptions {
    pub(super) password_file: Option<NamedFile>,
    pub(super) acl_file: Option<NamedFile>,
    pub(super) allows_anonymous: Option<bool>,
    /// Indexes into the configuration's plugins.
    pub(super) plugins: Vec<usize>,
    /// Set if a restriction cannot be carried over, so that nobody may be imported.
    pub(super) is_unsupported: bool,
}

#[derive(Default)]
pub(super) struct MosquittoListener {
    pub(super) origin: String,
    /// 0 for a Unix socket.
    pub(super) port: u16,
    pub(super) host: Option<String>,
    pub(super) interface: Option<String>,
    /// Whether no line opens it. Mosquitto 2 then listens on loopback only.
    pub(super) is_implicit: bool,
    pub(super) is_http: bool,
    pub(super) certificate: Option<PathBuf>,
    pub(super) key: Option<PathBuf>,
    pub(super) uses_name_as_client_id: bool,
    pub(super) access: AccessOptions,
}

impl MosquittoListener {
    /// `None` if only a host name or an interface is known.
    fn address(&self) -> Option<IpAddr> {
        match (self.host.as_deref(), self.interface.as_deref()) {
            _ if self.is_implicit || self.port == 0 => Some(Ipv4Addr::LOCALHOST.into()),
            (Some("localhost"), _) | (_, Some("lo")) => Some(Ipv4Addr::LOCALHOST.into()),
            (_, Some(_)) => None,
            (Some(host), None) => host.parse().ok(),
            (None, None) => Some(Ipv4Addr::UNSPECIFIED.into()),
        }
    }

    pub(super) fn is_local(&self) -> bool {
        self.address().is_some_and(|address| address.is_loopback())
    }

    pub(super) fn is_on_all_interfaces(&self) -> bool {
        self.address().is_some_and(|address| address.is_unspecified())
    }
}

/// Returns lines of TOML. The gateway has one plain and one TLS listener, and those on the network get them first.
pub(super) fn gateway_settings(listeners: &[MosquittoListener], findings: &mut Findings) -> Vec<String> {
    let mut listeners: Vec<_> = listeners.iter().collect();
    listeners.sort_by_key(|listener| listener.is_local());
    let mut settings = BTreeMap::new();
    for listener in listeners {
        if let Err(reason) = add_settings(listener, &mut settings) {
            findings.note(&listener.origin, reason);
        }
    }
    if settings.get("mqtt.addr").and_then(toml::Value::as_str) == Some("0.0.0.0:1883") {
        settings.remove("mqtt.addr");
        settings.remove("mqtt.allow_plain");
        findings
            .note("port 1883", "needs no setting if the gateway runs with --lan; with --tls, add --mqtt 0.0.0.0:1883");
    }
    settings.iter().map(|(key, value)| format!("{key} = {value}")).collect()
}

fn add_settings(listener: &MosquittoListener, settings: &mut BTreeMap<&str, toml::Value>) -> Result<(), String> {
    let port = listener.port;
    if port == 0 {
        return Err("the gateway has no Unix socket; connect these clients to 127.0.0.1".to_owned());
    }
    if listener.is_http {
        return Err(format!("WebSocket clients of port {port} must use the gateway's HTTP port, and the path /mqtt"));
    }
    let key = if listener.certificate.is_some() { "mqtt.mqtts_addr" } else { "mqtt.addr" };
    if let Some(taken) = settings.get(key) {
        return Err(format!("the gateway has one listener of this kind; connect these clients to {taken}"));
    }
    let address = listener.address().ok_or_else(|| format!("set {key} to this listener's IP address and port"))?;
    settings.insert(key, SocketAddr::new(address, port).to_string().into());
    let to_value = |path: &Path| toml::Value::from(path.display().to_string());
    if let (Some(certificate), Some(key)) = (&listener.certificate, &listener.key) {
        settings.insert("http.tls_cert", to_value(certificate));
        settings.insert("http.tls_key", to_value(key));
    } else if !listener.is_local() {
        settings.insert("mqtt.allow_plain", true.into());
    }
    Ok(())
}
