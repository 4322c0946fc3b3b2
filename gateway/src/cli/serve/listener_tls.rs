//! Loads and reloads the certificates of the TLS listeners.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::anyhow;
use rustls::server::ResolvesServerCert;
use serde_json::json;
use tidegate_base::clock::Clock;
use tidegate_base::config;
use tidegate_base::config::ListenAddr;
use tidegate_base::tls::client_certificates::ClientCaVerifier;
use tidegate_base::tls::{CertificateFiles, ServerCertificate, WatchedFiles};
use tidegate_ca::{HostSettings, LocalCa, Machine};
use tidegate_engine::audit;
use tidegate_engine::audit::{Actor, AuditScope, View};
use tidegate_feature::Features;
use tidegate_server::access::DEFAULT_TENANT;
use tidegate_server::http::shared_state::SharedState;
use tokio::signal::unix::Signal;
use tokio_util::sync::CancellationToken;

use super::errors::StartErrors;
use super::systemd;

/// How often to look for changed certificate files, and to retry a local CA that could not be read or created.
const POLL_INTERVAL: Duration = Duration::from_secs(5);

/// The certificates of the TLS listeners. The gateway's own comes either from files or from the local CA.
#[derive(Default)]
pub(super) struct ListenerTls {
    pub(super) files: CertificateFiles,
    /// Becomes `local_ca` once the clock has been restored.
    ca_settings: Option<HostSettings>,
    pub(super) local_ca: Option<Arc<LocalCa>>,
}

impl ListenerTls {
    /// The result is incomplete if an error was added. A gateway that `has_data` starts despite a damaged file.
    pub(super) fn load(config: &config::Config, features: Features, has_data: bool, errors: &mut StartErrors) -> Self {
        let config::Config { network, http, mqtt, .. } = config;
        let mut tls = Self::default();
        let mqtts_addr = mqtt.mqtts_addr.and_then(ListenAddr::socket_addr);
        let mut listeners = vec![
            ("http.https_addr".to_owned(), http.https_addr.socket_addr()),
            ("mqtt.mqtts_addr".to_owned(), mqtts_addr),
        ];
        for own in features.own_listeners() {
            listeners.push((format!("{}.https_addr", own.name), (own.addresses)(config)[1].socket_addr()));
        }
        let Some(reason) = listeners.into_iter().find_map(|(key, addr)| Some(format!("{key} is {}", addr?))) else {
            return tls;
        };
        if network.tls && http.tls_cert.is_none() && http.tls_key.is_none() {
            tls.ca_settings = errors.check(HostSettings::new(config));
        } else {
            let certificate = own_certificate(http, &reason, errors);
            tls.files.server = certificate.map(|certificate| load_first(certificate, has_data, errors));
        }
        // Only the MQTT TLS listener uses client certificates.
        let client_ca = mqtt.client_ca.as_deref().filter(|_| mqtts_addr.is_some());
        tls.files.client_cas = client_ca.map(|file| load_first(ClientCaVerifier::for_file(file), has_data, errors));
        tls
    }

    pub(super) fn with_local_ca(mut self, data_dir: &Path, clock: &Clock) -> Self {
        if let Some(settings) = self.ca_settings.take() {
            self.local_ca = Some(Arc::new(LocalCa::new(data_dir, settings, clock.clone())));
        }
        self
    }

    pub(super) fn certificate(&self) -> Option<Arc<dyn ResolvesServerCert>> {
        match &self.local_ca {
            Some(local_ca) => Some(local_ca.clone()),
            None => Some(self.files.server.clone()?),
        }
    }

    fn lacks_ca(&self) -> bool {
        self.local_ca.as_ref().is_some_and(|local_ca| local_ca.current().is_none())
    }

    /// Reads or creates the CA. The database must exist, because keys without it look like a lost database.
    pub(super) async fn load_ca(&self, app: &SharedState) {
        let Some(local_ca) = &self.local_ca else { return };
        let view = || {
            let ca = local_ca.current()?;
            Some(View::public(json!({"fingerprint": ca.fingerprint.to_string(), "hosts": ca.hosts})))
        };
        let before = view();
        let reloaded = local_ca.clone();
        if run_blocking(move || reloaded.reload(&Machine::detect())).await == Some(true) {
            let scope = AuditScope::new(Actor::gateway(&DEFAULT_TENANT.into()), &app.clock);
            scope.enter(async { audit::change("ca", "local", || (before, view())) }).await;
            scope.finish(&app.writer, true).await;
        }
    }

    /// Reloads changed certificates, and all of them on SIGHUP, which must be handled even without TLS.
    pub(super) async fn maintain(self: Arc<Self>, mut hangup: Signal, app: Arc<SharedState>, stop: CancellationToken) {
        self.files.errors().iter().for_each(|error| tracing::error!("{error}"));
        let has_files = self.files.server.is_some() || self.files.client_cas.is_some();
        loop {
            tokio::select! {
                () = stop.cancelled() => return,
                () = tokio::time::sleep(POLL_INTERVAL), if has_files || self.lacks_ca() => {
                    let tls = self.clone();
                    run_blocking(move || tls.reload_files(false)).await;
                    if self.lacks_ca() {
                        self.load_ca(&app).await;
                    }
                }
                Some(()) = hangup.recv() => {
                    systemd::notify_reloading();
                    let tls = self.clone();
                    run_blocking(move || tls.reload_files(true)).await;
                    self.load_ca(&app).await;
                    systemd::notify_reloaded();
                }
            }
        }
    }

    fn reload_files(&self, is_requested: bool) {
        if is_requested && self.certificate().is_none() {
            tracing::info!("SIGHUP has no effect without TLS: there is no certificate to reload");
        }
        if let Some(files) = self.files.server.as_ref().filter(|files| is_requested || files.has_changed()) {
            log_reload("the certificate", files.reload());
        }
        if let Some(file) = self.files.client_cas.as_ref().filter(|file| is_requested || file.has_changed()) {
            log_reload("mqtt.client_ca", file.reload());
        }
    }
}

/// A missing file, or any error at the first start, is a mistake that a person is there to correct.
fn load_first<T>(files: WatchedFiles<T>, has_data: bool, errors: &mut StartErrors) -> Arc<WatchedFiles<T>> {
    let loaded = files.reload();
    if !has_data || !files.exist() {
        errors.check(loaded);
    }
    Arc::new(files)
}

/// `reason` says why the certificate is needed, for the error message.
fn own_certificate(http: &config::HttpConfig, reason: &str, errors: &mut StartErrors) -> Option<ServerCertificate> {
    if let (Some(cert), Some(key)) = (&http.tls_cert, &http.tls_key) {
        return Some(ServerCertificate::for_files(cert, key));
    }
    for (key, file) in [("http.tls_cert", &http.tls_cert), ("http.tls_key", &http.tls_key)] {
        if file.is_none() {
            errors.add(anyhow!("{key} must name a PEM file, since {reason}; serve --tls needs neither file"));
        }
    }
    None
}

async fn run_blocking<T: Send + 'static>(reload: impl FnOnce() -> T + Send + 'static) -> Option<T> {
    let result = tokio::task::spawn_blocking(reload).await;
    result.inspect_err(|error| tracing::error!(%error, "cannot reload the certificates")).ok()
}

fn log_reload(subject: &str, result: anyhow::Result<()>) {
    match result {
        Ok(()) => tracing::info!("{subject} was reloaded"),
        Err(error) => tracing::error!("{subject} was not reloaded: {error:#}"),
    }
}
