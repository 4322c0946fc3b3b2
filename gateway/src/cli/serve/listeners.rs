//! Binds the HTTP and MQTT listeners, and loads and reloads their TLS certificate.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;

use anyhow::{anyhow, bail};
use rustls::server::danger::ClientCertVerifier;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio_util::sync::CancellationToken;

use super::systemd;
use crate::base::client_certificates::ClientCaVerifier;
use crate::base::config::{self, ListenAddr};
use crate::base::supervisor::supervised;
use crate::base::tls::{self, ServerCertificate};
use crate::dsh::access::endpoint::TlsPorts;
use crate::http::accept::ConnectionLimits;
use crate::http::listener::HttpListener;
use crate::http::response_budget::ResponseBudget;
use crate::http::router_bypass::HttpHandlers;
use crate::mqtt::MqttServer;
use crate::mqtt::listener::MqttListener;

/// Used if no MQTT address is configured and the port is free.
const DEFAULT_MQTT_ADDR: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 1883);

/// The bound listeners. At least one of `http` and `https` is set.
pub(super) struct Listeners {
    http: Option<HttpListener>,
    https: Option<HttpListener>,
    mqtt: Option<MqttListener>,
    mqtts: Option<MqttListener>,
    certificate: Option<Arc<ServerCertificate>>,
    client_cas: Option<Arc<ClientCaVerifier>>,
    /// Registered at startup, because an unhandled SIGHUP would terminate the process.
    hangup: Signal,
}

impl Listeners {
    pub(super) async fn bind(http: &config::HttpConfig, mqtt: &config::MqttConfig) -> anyhow::Result<Self> {
        let hangup = signal(SignalKind::hangup())?;
        let (https_addr, mqtts_addr) =
            (http.https_addr.socket_addr(), mqtt.mqtts_addr.and_then(ListenAddr::socket_addr));
        let certificate = match (https_addr, mqtts_addr) {
            (Some(addr), _) => Some(load_certificate(http, &format!("http.https_addr is {addr}"))?),
            (None, Some(addr)) => Some(load_certificate(http, &format!("mqtt.mqtts_addr is {addr}"))?),
            (None, None) => None,
        };
        // Only the MQTT TLS listener uses client certificates.
        let client_ca = mqtt.client_ca.as_deref().filter(|_| mqtts_addr.is_some());
        let client_cas = client_ca.map(ClientCaVerifier::load).transpose()?.map(Arc::new);
        let mut listeners = Self { http: None, https: None, mqtt: None, mqtts: None, certificate, client_cas, hangup };
        if let Some(addr) = http.addr.socket_addr() {
            let alternative = "serve HTTPS (http.https_addr, http.tls_cert and http.tls_key)";
            check_plaintext_allowed("http", addr, http.allow_plain, alternative)?;
            let bound = HttpListener::bind(addr, None).await;
            listeners.http = Some(bound.map_err(|error| listen_error(addr, "http.addr or serve --http", &error))?);
        }
        if let Some(addr) = https_addr {
            let bound = HttpListener::bind(addr, listeners.certificate.clone().map(tls::acceptor)).await;
            listeners.https = Some(bound.map_err(|error| listen_error(addr, "http.https_addr or --https", &error))?);
        }
        if let Some(addr) = mqtts_addr {
            let verifier = listeners.client_cas.clone().map(|verifier| verifier as Arc<dyn ClientCertVerifier>);
            let certificate = listeners.certificate.clone();
            let tls = certificate.map(|certificate| tls::mqtt_acceptor(certificate, verifier));
            let bound = MqttListener::bind(addr, tls).await;
            listeners.mqtts = Some(bound.map_err(|error| listen_error(addr, "mqtt.mqtts_addr or --mqtts", &error))?);
        }
        if mqtt.client_ca.is_some() && mqtts_addr.is_none() {
            tracing::warn!("mqtt.client_ca has no effect without mqtt.mqtts_addr: client certificates need TLS");
        }
        listeners.mqtt = bind_plain_mqtt(mqtt).await?;
        if listeners.http.is_none() && listeners.https.is_none() {
            bail!("http.addr and http.https_addr are both off: there is nothing to serve");
        }
        Ok(listeners)
    }

    /// The URL to show to the user. With only HTTPS, prefers the public URL, whose host name matches the certificate.
    pub(super) fn url(&self, public_url: Option<&str>) -> String {
        match (&self.http, &self.https, public_url) {
            (Some(http), ..) => format!("http://{}", to_connectable_addr(http.addr)),
            (None, _, Some(public_url)) => public_url.trim_end_matches('/').to_owned(),
            (None, https, None) => {
                https.as_ref().map_or_else(String::new, |https| format!("https://{}", to_connectable_addr(https.addr)))
            }
        }
    }

    /// The banner line that says where MQTT clients connect. `configured` is the `mqtt.addr` setting.
    pub(super) fn mqtt_banner_line(&self, configured: Option<ListenAddr>) -> String {
        match (&self.mqtt, &self.mqtts, configured) {
            (Some(plain), Some(tls), _) => {
                format!("MQTT clients connect to {}, or to {} with TLS", plain.addr, tls.addr)
            }
            (Some(plain), None, _) => format!("MQTT clients connect to {}", plain.addr),
            (None, Some(tls), _) => format!("MQTT clients connect to {} with TLS", tls.addr),
            (None, None, Some(_)) => "MQTT is off, except over WebSocket".to_owned(),
            (None, None, None) => {
                format!(
                    "MQTT IS OFF: {DEFAULT_MQTT_ADDR} is in use by another program. Choose another port: serve --mqtt \
                     127.0.0.1:1884"
                )
            }
        }
    }

    /// The contents of the ready file.
    pub(super) fn ready_json(&self) -> serde_json::Value {
        self.addresses().map(|(name, addr)| (name, addr.to_string())).collect()
    }

    /// Lists the listeners as in `http 127.0.0.1:8080`, and notes if the default MQTT port was taken.
    pub(super) fn summary(&self, configured: Option<ListenAddr>) -> String {
        let missing_mqtt_note =
            (self.mqtt.is_none() && configured.is_none()).then(|| format!("no mqtt: {DEFAULT_MQTT_ADDR} was in use"));
        self.addresses()
            .map(|(name, addr)| format!("{name} {addr}"))
            .chain(missing_mqtt_note)
            .collect::<Vec<_>>()
            .join(", ")
    }

    fn addresses(&self) -> impl Iterator<Item = (&'static str, SocketAddr)> {
        let addresses = [
            ("http", self.http.as_ref().map(|listener| listener.addr)),
            ("https", self.https.as_ref().map(|listener| listener.addr)),
            ("mqtt", self.mqtt.as_ref().map(|listener| listener.addr)),
            ("mqtts", self.mqtts.as_ref().map(|listener| listener.addr)),
        ];
        addresses.into_iter().filter_map(|(name, addr)| Some((name, addr?)))
    }

    /// The TLS ports to advertise to clients. A non-zero `mqtts` overrides the bound MQTT port.
    pub(super) fn tls_ports(&self, mqtts_port: u16) -> TlsPorts {
        let bound_port = self.mqtts.as_ref().map(|listener| listener.addr.port());
        let mqtts_port = if mqtts_port == 0 { bound_port } else { Some(mqtts_port) };
        TlsPorts { https: self.https.as_ref().map(|listener| listener.addr.port()), mqtts: mqtts_port }
    }

    /// Serves on all listeners until `stop` is cancelled and in-flight requests have completed.
    pub(super) async fn serve(
        self,
        handlers: HttpHandlers,
        mqtt: MqttServer,
        limits: ConnectionLimits,
        response_budget: ResponseBudget,
        stop: CancellationToken,
    ) {
        tokio::spawn(supervised(
            "certificate reload",
            reload_on_hangup(self.hangup, self.certificate, self.client_cas, stop.clone()),
        ));
        let serve = async |listener: Option<HttpListener>| {
            if let Some(listener) = listener {
                listener.serve(handlers.clone(), limits.clone(), response_budget.clone(), stop.clone()).await;
            }
        };
        let serve_mqtt = async |listener: Option<MqttListener>| {
            if let Some(listener) = listener {
                listener.serve(mqtt.clone(), limits.clone(), stop.clone()).await;
            }
        };
        tokio::join!(serve(self.http), serve(self.https), serve_mqtt(self.mqtt), serve_mqtt(self.mqtts));
    }
}

/// Describes a failure to bind `addr`. `settings` names the options that set the address.
fn listen_error(addr: SocketAddr, settings: &str, error: &io::Error) -> anyhow::Error {
    let hint = match error.kind() {
        io::ErrorKind::AddrInUse => {
            "; choose another port, or check with 'tidegate status' whether a gateway is already running"
        }
        io::ErrorKind::AddrNotAvailable => "; choose an address of this machine",
        io::ErrorKind::PermissionDenied => "; choose a port of 1024 or above, or grant CAP_NET_BIND_SERVICE",
        _ => "",
    };
    anyhow!("cannot listen on {addr} ({settings}): {error}{hint}")
}

/// The address at which clients on this machine reach a listener.
fn to_connectable_addr(addr: SocketAddr) -> SocketAddr {
    let ip = match addr.ip() {
        IpAddr::V4(Ipv4Addr::UNSPECIFIED) => Ipv4Addr::LOCALHOST.into(),
        IpAddr::V6(Ipv6Addr::UNSPECIFIED) => Ipv6Addr::LOCALHOST.into(),
        ip => ip,
    };
    SocketAddr::new(ip, addr.port())
}

/// Loads the TLS certificate. `reason` says why it is needed, for the error message.
fn load_certificate(settings: &config::HttpConfig, reason: &str) -> anyhow::Result<Arc<ServerCertificate>> {
    let (Some(cert), Some(key)) = (&settings.tls_cert, &settings.tls_key) else {
        let key = if settings.tls_cert.is_none() { "http.tls_cert" } else { "http.tls_key" };
        bail!("{key} must name a PEM file, since {reason}");
    };
    Ok(Arc::new(ServerCertificate::load(cert, key)?))
}

/// Binds the plain MQTT listener. If no address is configured, failing to bind the default port is only a warning.
async fn bind_plain_mqtt(settings: &config::MqttConfig) -> anyhow::Result<Option<MqttListener>> {
    let Some(configured) = settings.addr else {
        return Ok(match MqttListener::bind(DEFAULT_MQTT_ADDR, None).await {
            Ok(listener) => Some(listener),
            Err(error) => {
                tracing::warn!(%error, "MQTT is off: cannot bind {DEFAULT_MQTT_ADDR}; set mqtt.addr or use --mqtt");
                None
            }
        });
    };
    let Some(addr) = configured.socket_addr() else { return Ok(None) };
    let alternative = "serve MQTT over TLS (mqtt.mqtts_addr, http.tls_cert and http.tls_key)";
    check_plaintext_allowed("mqtt", addr, settings.allow_plain, alternative)?;
    let bound = MqttListener::bind(addr, None).await;
    Ok(Some(bound.map_err(|error| listen_error(addr, "mqtt.addr or serve --mqtt", &error))?))
}

/// Fails if plaintext is served on a non-loopback address without an explicit opt-in, because it exposes passwords.
fn check_plaintext_allowed(section: &str, addr: SocketAddr, allowed: bool, alternative: &str) -> anyhow::Result<()> {
    if addr.ip().to_canonical().is_loopback() {
        return Ok(());
    }
    let name = section.to_uppercase();
    if !allowed {
        bail!(
            "{section}.addr {addr} is not on loopback, and plain {name} exposes passwords to the network: \
             {alternative}, or set {section}.allow_plain = true"
        );
    }
    tracing::warn!(%addr, "plain {name} on a non-loopback address exposes passwords and tokens to the network");
    Ok(())
}

/// Reloads the certificates on SIGHUP. Without TLS there is nothing to reload, but the signal must still be handled.
async fn reload_on_hangup(
    mut hangup: Signal,
    certificate: Option<Arc<ServerCertificate>>,
    client_cas: Option<Arc<ClientCaVerifier>>,
    stop: CancellationToken,
) {
    while let Some(Some(())) = stop.run_until_cancelled(hangup.recv()).await {
        systemd::notify_reloading();
        match certificate.clone() {
            Some(certificate) => reload_certificates(certificate, client_cas.clone()).await,
            None => tracing::info!("SIGHUP has no effect without TLS: there is no certificate to reload"),
        }
        systemd::notify_reloaded();
    }
}

async fn reload_certificates(certificate: Arc<ServerCertificate>, client_cas: Option<Arc<ClientCaVerifier>>) {
    let reload_task = tokio::task::spawn_blocking(move || {
        log_reload("the certificate", certificate.reload());
        if let Some(verifier) = client_cas {
            log_reload("mqtt.client_ca", verifier.reload());
        }
    });
    if let Err(error) = reload_task.await {
        tracing::error!(%error, "cannot reload the certificates");
    }
}

fn log_reload(subject: &str, result: anyhow::Result<()>) {
    match result {
        Ok(()) => tracing::info!("{subject} was reloaded"),
        Err(error) => tracing::error!("{subject} was not reloaded: {error:#}"),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use super::*;

    #[test]
    fn wildcard_address_is_shown_as_loopback() {
        for (bound, local) in
            [("0.0.0.0:8080", "127.0.0.1:8080"), ("[::]:1", "[::1]:1"), ("192.0.2.7:8443", "192.0.2.7:8443")]
        {
            assert_eq!(to_connectable_addr(bound.parse().unwrap()).to_string(), local);
        }
    }

    #[tokio::test]
    async fn summary_reports_missing_mqtt_unless_disabled() {
        let mut config = config::Config::default();
        (config.http.addr, config.mqtt.addr) = ("127.0.0.1:0".parse().unwrap(), Some(ListenAddr::Off));
        let listeners = Listeners::bind(&config.http, &config.mqtt).await.unwrap();
        let http = format!("http {}", listeners.http.as_ref().unwrap().addr);
        assert_eq!(listeners.summary(Some(ListenAddr::Off)), http);
        assert_eq!(listeners.summary(None), format!("{http}, no mqtt: 127.0.0.1:1883 was in use"));
    }
}
