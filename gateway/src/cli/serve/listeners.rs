//! Binds the HTTP and MQTT listeners.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;

use anyhow::{anyhow, bail};
use axum::Router;
use futures_util::FutureExt as _;
use futures_util::future::join_all;
use rustls::server::danger::ClientCertVerifier;
use tidegate_base::config::ListenAddr;
use tidegate_base::{config, tls};
use tidegate_feature::routes::OwnListeners;
use tidegate_feature::{BoundListeners, Features, Gateway};
use tidegate_server::http::accept::ConnectionLimits;
use tidegate_server::http::listener::HttpListener;
use tidegate_server::http::response_budget::ResponseBudget;
use tidegate_server::http::router_bypass::HttpHandlers;
use tidegate_server::mqtt::MqttServer;
use tidegate_server::mqtt::listener::MqttListener;

use super::errors::StartErrors;
use super::listener_tls::ListenerTls;
use super::network_banner;
use super::restart::Restart;

/// Used if no MQTT address is configured and the port is free.
const DEFAULT_MQTT_ADDR: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 1883);
const INFLUXDB_PORT: u16 = 8086;

/// The bound listeners. At least one of `http` and `https` is set.
pub(super) struct Listeners {
    http: Option<HttpListener>,
    https: Option<HttpListener>,
    own: Vec<OwnListener>,
    mqtt: Option<MqttListener>,
    mqtts: Option<MqttListener>,
    pub(super) tls: Arc<ListenerTls>,
}

/// A listener that serves only one feature.
struct OwnListener {
    name: String,
    listener: HttpListener,
    router: fn(&Gateway) -> Router,
}

impl Listeners {
    /// Binds addresses that [`check_addresses`] has accepted. The error lists all that cannot be bound.
    pub(super) async fn bind(
        config: &config::Config,
        features: Features,
        previous: &Restart,
        tls: ListenerTls,
    ) -> anyhow::Result<Self> {
        let config::Config { http, mqtt, .. } = config;
        let tls = Arc::new(tls);
        let mut listeners = Self { http: None, https: None, own: Vec::new(), mqtt: None, mqtts: None, tls };
        let mut errors = StartErrors::default();
        if let Some(addr) = http.addr.socket_addr() {
            warn_if_exposed("HTTP", addr);
            let bound = HttpListener::bind(previous.keep_port("http", addr), None).await;
            listeners.http =
                errors.check(bound.map_err(|error| listen_error(addr, "http.addr or serve --http", &error)));
        }
        if let Some(addr) = http.https_addr.socket_addr() {
            let bound =
                HttpListener::bind(previous.keep_port("https", addr), listeners.tls.certificate().map(tls::acceptor))
                    .await;
            listeners.https =
                errors.check(bound.map_err(|error| listen_error(addr, "http.https_addr or --https", &error)));
        }
        for OwnListeners { name, addresses, router } in features.own_listeners() {
            let [plain, secure] = addresses(config).map(ListenAddr::socket_addr);
            if let Some(addr) = plain {
                warn_if_exposed("HTTP", addr);
            }
            let acceptor = listeners.tls.certificate().map(tls::acceptor);
            for (addr, suffix, key, acceptor) in [(plain, "", "addr", None), (secure, "s", "https_addr", acceptor)] {
                let Some(addr) = addr else { continue };
                let key = format!("{name}.{key}");
                let name = format!("{name}{suffix}");
                let bound = HttpListener::bind(previous.keep_port(&name, addr), acceptor).await;
                let listener = errors.check(bound.map_err(|error| listen_error(addr, &key, &error)));
                listeners.own.extend(listener.map(|listener| OwnListener { name, listener, router }));
            }
        }
        if let Some(addr) = mqtt.mqtts_addr.and_then(ListenAddr::socket_addr) {
            let verifier =
                listeners.tls.files.client_cas.clone().map(|verifier| verifier as Arc<dyn ClientCertVerifier>);
            let certificate = listeners.tls.certificate();
            let acceptor = certificate.map(|certificate| tls::mqtt_acceptor(certificate, verifier));
            let bound = MqttListener::bind(previous.keep_port("mqtts", addr), acceptor).await;
            listeners.mqtts =
                errors.check(bound.map_err(|error| listen_error(addr, "mqtt.mqtts_addr or --mqtts", &error)));
        } else if mqtt.client_ca.is_some() {
            tracing::warn!("mqtt.client_ca has no effect without mqtt.mqtts_addr: client certificates need TLS");
        }
        if let Some(addr) = mqtt.addr.and_then(ListenAddr::socket_addr) {
            warn_if_exposed("MQTT", addr);
            let bound = MqttListener::bind(previous.keep_port("mqtt", addr), None).await;
            listeners.mqtt =
                errors.check(bound.map_err(|error| listen_error(addr, "mqtt.addr or serve --mqtt", &error)));
        }
        errors.into_result()?;
        if mqtt.addr.is_none() {
            listeners.mqtt = bind_default_mqtt().await;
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

    /// The lines of the banner that say where clients connect.
    pub(super) fn banner_lines(&self, config: &config::Config) -> Vec<String> {
        let mut lines = vec![self.mqtt_banner_line(config.mqtt.addr)];
        // Without plain HTTP, the banner's first line has this URL.
        if let (Some(_), Some(https)) = (&self.http, &self.https) {
            lines.push(format!("HTTPS clients connect to https://{}", to_connectable_addr(https.addr)));
        }
        if config.console.enabled {
            lines.push(format!("The console is at {}/console/", self.url(config.http.public_url.as_deref())));
        }
        lines.extend(network_banner::lines(&self.addresses().collect::<Vec<_>>(), self.tls.local_ca.as_deref()));
        lines
    }

    /// The banner line that says where MQTT clients connect. `configured` is the `mqtt.addr` setting.
    fn mqtt_banner_line(&self, configured: Option<ListenAddr>) -> String {
        match (&self.mqtt, &self.mqtts, configured) {
            (Some(plain), Some(tls), _) => {
                format!(
                    "MQTT clients connect to {}, or to {} with TLS",
                    to_connectable_addr(plain.addr),
                    to_connectable_addr(tls.addr)
                )
            }
            (Some(plain), None, _) => format!("MQTT clients connect to {}", to_connectable_addr(plain.addr)),
            (None, Some(tls), _) => format!("MQTT clients connect to {} with TLS", to_connectable_addr(tls.addr)),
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
    fn summary(&self, configured: Option<ListenAddr>) -> String {
        let missing_mqtt_note =
            (self.mqtt.is_none() && configured.is_none()).then(|| format!("no mqtt: {DEFAULT_MQTT_ADDR} was in use"));
        self.addresses()
            .map(|(name, addr)| format!("{name} {addr}"))
            .chain(missing_mqtt_note)
            .collect::<Vec<_>>()
            .join(", ")
    }

    fn addresses(&self) -> impl Iterator<Item = (&str, SocketAddr)> {
        let addresses = [
            ("http", self.http.as_ref().map(|listener| listener.addr)),
            ("https", self.https.as_ref().map(|listener| listener.addr)),
            ("mqtt", self.mqtt.as_ref().map(|listener| listener.addr)),
            ("mqtts", self.mqtts.as_ref().map(|listener| listener.addr)),
        ];
        let own = self.own.iter().map(|own| (own.name.as_str(), own.listener.addr));
        addresses.into_iter().filter_map(|(name, addr)| Some((name, addr?))).chain(own)
    }

    /// What the gateway and its features know of the listeners.
    pub(super) fn describe(&self, config: &config::Config) -> BoundListeners {
        BoundListeners {
            summary: self.summary(config.mqtt.addr),
            https_port: self.https.as_ref().map(|listener| listener.addr.port()),
            mqtts_port: self.mqtts.as_ref().map(|listener| listener.addr.port()),
            local_ca: self.tls.local_ca.clone(),
            certificate_files: self.tls.files.clone(),
        }
    }

    /// Serves on all listeners until the gateway is closing and in-flight requests have completed.
    pub(super) async fn serve(
        self,
        app: Arc<Gateway>,
        handlers: HttpHandlers,
        mqtt: MqttServer,
        limits: ConnectionLimits,
        response_budget: ResponseBudget,
    ) {
        let mut http: Vec<_> =
            self.http.into_iter().chain(self.https).map(|listener| (listener, handlers.clone())).collect();
        for OwnListener { listener, router, .. } in self.own {
            http.push((listener, HttpHandlers { router: router(&app), fast_routes: Arc::default() }));
        }
        let mut serving = Vec::new();
        for (listener, handlers) in http {
            serving
                .push(listener.serve(handlers, limits.clone(), response_budget.clone(), app.closing.clone()).boxed());
        }
        for listener in self.mqtt.into_iter().chain(self.mqtts) {
            serving.push(listener.serve(mqtt.clone(), limits.clone(), app.closing.clone()).boxed());
        }
        join_all(serving).await;
    }
}

/// Describes a failure to bind `addr`. `settings` names the options that set the address.
fn listen_error(addr: SocketAddr, settings: &str, error: &io::Error) -> anyhow::Error {
    let hint = match error.kind() {
        io::ErrorKind::AddrInUse if addr.port() == DEFAULT_MQTT_ADDR.port() => {
            "; if Mosquitto has the port, stop it with 'sudo systemctl disable --now mosquitto', or choose another \
             port, such as 1884, to run both"
        }
        io::ErrorKind::AddrInUse if addr.port() == INFLUXDB_PORT => {
            "; if InfluxDB has the port, stop it with 'sudo systemctl disable --now influxdb' after the import"
        }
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

/// Nobody has asked for the default port, so failing to bind it is only a warning.
async fn bind_default_mqtt() -> Option<MqttListener> {
    let bound = MqttListener::bind(DEFAULT_MQTT_ADDR, None).await;
    if let Err(error) = &bound {
        tracing::warn!(%error, "MQTT is off: cannot bind {DEFAULT_MQTT_ADDR}; set mqtt.addr or use --mqtt");
    }
    bound.ok()
}

/// Applies `network.tls`, even if `http.addr` is left over from before or comes from the container image.
pub(super) fn close_plain_http(config: &mut config::Config, features: Features, errors: &mut StartErrors) {
    let exposed = |listener: ListenAddr| listener.socket_addr().filter(|addr| !addr.ip().to_canonical().is_loopback());
    if let Some(addr) = exposed(config.http.addr) {
        config.http.addr = ListenAddr::At((Ipv4Addr::LOCALHOST, addr.port()).into());
    }
    // If these listeners just moved, their writers would lose data unnoticed.
    for OwnListeners { name, addresses, .. } in features.own_listeners() {
        if let Some(addr) = exposed(addresses(config)[0]) {
            errors.add(anyhow!(
                "{name}.addr {addr} is plain HTTP, which --tls closes to the network: set {name}.https_addr instead, or \
                 let its clients use the path /{name} of the HTTPS port"
            ));
        }
    }
}

/// Checks that there is something to serve, and that nothing is exposed by accident.
pub(super) fn check_addresses(config: &config::Config, features: Features, errors: &mut StartErrors) {
    let config::Config { http, mqtt, .. } = config;
    if let Some(addr) = http.addr.socket_addr() {
        let alternative = "serve HTTPS (serve --lan --tls, or http.https_addr)";
        errors.check(check_plaintext_allowed("http.addr", "http", addr, http.allow_plain, alternative));
    } else if http.https_addr == ListenAddr::Off {
        errors.add(anyhow!("http.addr and http.https_addr are both off: there is nothing to serve"));
    }
    if let Some(addr) = mqtt.addr.and_then(ListenAddr::socket_addr) {
        let alternative = "serve MQTT over TLS (serve --lan --tls, or mqtt.mqtts_addr)";
        errors.check(check_plaintext_allowed("mqtt.addr", "mqtt", addr, mqtt.allow_plain, alternative));
    }
    // With `network.tls`, `close_plain_http` has refused these.
    for OwnListeners { name, addresses, .. } in features.own_listeners().filter(|_| !config.network.tls) {
        let Some(addr) = addresses(config)[0].socket_addr() else { continue };
        let alternative = format!("set {name}.https_addr, use the path /{name} of http.https_addr");
        errors.check(check_plaintext_allowed(&format!("{name}.addr"), "http", addr, http.allow_plain, &alternative));
    }
}

/// Fails if plaintext is served on a non-loopback address without an explicit opt-in, because it exposes passwords.
fn check_plaintext_allowed(
    key: &str,
    section: &str,
    addr: SocketAddr,
    allowed: bool,
    alternative: &str,
) -> anyhow::Result<()> {
    if allowed || addr.ip().to_canonical().is_loopback() {
        return Ok(());
    }
    let name = section.to_uppercase();
    bail!(
        "{key} {addr} is not on loopback, and plain {name} exposes passwords to the network: {alternative}, \
         or set {section}.allow_plain = true, which is the default with serve --lan"
    )
}

fn warn_if_exposed(protocol: &str, addr: SocketAddr) {
    if !addr.ip().to_canonical().is_loopback() {
        tracing::warn!(%addr, "plain {protocol} on a non-loopback address exposes passwords and tokens to the network");
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use super::*;
    use crate::features::FEATURES;

    #[test]
    fn wildcard_address_is_shown_as_loopback() {
        for (bound, local) in
            [("0.0.0.0:8080", "127.0.0.1:8080"), ("[::]:1", "[::1]:1"), ("192.0.2.7:8443", "192.0.2.7:8443")]
        {
            assert_eq!(to_connectable_addr(bound.parse().unwrap()).to_string(), local);
        }
    }

    #[test]
    fn taken_mqtt_port_says_how_to_stop_mosquitto() {
        let error = |addr: &str| listen_error(addr.parse().unwrap(), "", &io::ErrorKind::AddrInUse.into()).to_string();
        assert!(error("0.0.0.0:1883").contains("systemctl disable --now mosquitto"));
        assert!(!error("0.0.0.0:8080").contains("mosquitto"));
    }

    #[tokio::test]
    async fn summary_reports_missing_mqtt_unless_disabled() {
        let mut config = config::Config::for_profile(&FEATURES.settings(), config::Profile::Standard);
        (config.http.addr, config.mqtt.addr) = ("127.0.0.1:0".parse().unwrap(), Some(ListenAddr::Off));
        let listeners = Listeners::bind(&config, FEATURES, &Restart::default(), ListenerTls::default()).await.unwrap();
        let http = format!("http {}", listeners.http.as_ref().unwrap().addr);
        assert_eq!(listeners.summary(Some(ListenAddr::Off)), http);
        assert_eq!(listeners.summary(None), format!("{http}, no mqtt: 127.0.0.1:1883 was in use"));
    }

    #[test]
    fn tls_closes_plain_http_that_was_allowed() {
        let env = [("TIDEGATE_INFLUX__ADDR".to_owned(), "0.0.0.0:8086".to_owned())];
        let mut config = config::Config::load(&FEATURES.settings(), None, env.into_iter()).unwrap();
        config.http.allow_plain = true;
        config.http.addr = "0.0.0.0:81".parse().unwrap();
        let mut errors = StartErrors::default();
        close_plain_http(&mut config, FEATURES, &mut errors);
        assert_eq!(config.http.addr, "127.0.0.1:81".parse().unwrap());
        assert!(errors.into_result().unwrap_err().to_string().contains("use the path /influx"));
    }

    #[test]
    fn unusable_listener_settings_name_their_key() {
        let https = ("TIDEGATE_HTTP__HTTPS_ADDR", "127.0.0.1:0");
        let absent_files = [https, ("TIDEGATE_HTTP__TLS_CERT", "none.pem"), ("TIDEGATE_HTTP__TLS_KEY", "key.pem")];
        for (env, reason) in [
            (&absent_files[..], "http.tls_cert none.pem"),
            (&[https], "http.tls_cert must name a PEM file"),
            (&[("TIDEGATE_HTTP__ADDR", "off")], "http.addr and http.https_addr are both off"),
            (&[("TIDEGATE_INFLUX__ADDR", "0.0.0.0:8086")], "influx.addr 0.0.0.0:8086 is not on loopback"),
        ] {
            let env = env.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
            let config = config::Config::load(&FEATURES.settings(), None, env).unwrap();
            let mut errors = StartErrors::default();
            check_addresses(&config, FEATURES, &mut errors);
            ListenerTls::load(&config, FEATURES, false, &mut errors);
            let error = format!("{:#}", errors.into_result().unwrap_err());
            assert!(error.contains(reason), "{error}");
        }
    }
}
