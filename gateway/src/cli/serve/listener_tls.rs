//! Loads and reloads the certificates of the TLS listeners.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::anyhow;
use rustls::server::ResolvesServerCert;
use serde_json::json;
use tidegate_base::clock::Clock;
use tidegate_base::config::{self, ListenAddr};
use tidegate_base::tls::ServerCertificate;
use tidegate_base::tls::client_certificates::ClientCaVerifier;
use tidegate_ca::{HostSettings, LocalCa, Machine};
use tidegate_engine::audit::{self, Actor, AuditScope, View};
use tidegate_server::access::DEFAULT_TENANT;
use tidegate_server::http::shared_state::SharedState;
use tokio::signal::unix::Signal;
use tokio_util::sync::CancellationToken;

use super::errors::StartErrors;
use super::systemd;

/// How often to retry the local CA while the machine has no address, the disk is full or the file is unusable.
const CA_RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// The certificates of the TLS listeners. The gateway's own comes either from files or from the local CA.
#[derive(Default)]
pub(super) struct ListenerTls {
    files: Option<Arc<ServerCertificate>>,
    /// Becomes `local_ca` once the clock has been restored.
    ca_settings: Option<HostSettings>,
    pub(super) local_ca: Option<Arc<LocalCa>>,
    pub(super) client_cas: Option<Arc<ClientCaVerifier>>,
}

impl ListenerTls {
    /// The result is incomplete if an error was added.
    pub(super) fn load(config: &config::Config, errors: &mut StartErrors) -> Self {
        let config::Config { network, http, mqtt, .. } = config;
        let mut tls = Self::default();
        let mqtts_addr = mqtt.mqtts_addr.and_then(ListenAddr::socket_addr);
        let reason = match (http.https_addr.socket_addr(), mqtts_addr) {
            (Some(addr), _) => format!("http.https_addr is {addr}"),
            (None, Some(addr)) => format!("mqtt.mqtts_addr is {addr}"),
            (None, None) => return tls,
        };
        if network.tls && http.tls_cert.is_none() && http.tls_key.is_none() {
            tls.ca_settings = errors.check(HostSettings::new(config));
        } else {
            tls.files = load_certificate(http, &reason, errors).map(Arc::new);
        }
        // Only the MQTT TLS listener uses client certificates.
        let client_ca = mqtt.client_ca.as_deref().filter(|_| mqtts_addr.is_some());
        tls.client_cas = client_ca.and_then(|file| errors.check(ClientCaVerifier::load(file))).map(Arc::new);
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
            None => Some(self.files.clone()?),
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

    /// Reloads the certificates on SIGHUP, which must be handled even without TLS, and retries a missing local CA.
    pub(super) async fn maintain(self: Arc<Self>, mut hangup: Signal, app: Arc<SharedState>, stop: CancellationToken) {
        loop {
            tokio::select! {
                () = stop.cancelled() => return,
                () = tokio::time::sleep(CA_RETRY_INTERVAL), if self.lacks_ca() => self.load_ca(&app).await,
                Some(()) = hangup.recv() => {
                    systemd::notify_reloading();
                    let tls = self.clone();
                    run_blocking(move || tls.reload_files()).await;
                    self.load_ca(&app).await;
                    systemd::notify_reloaded();
                }
            }
        }
    }

    fn reload_files(&self) {
        if let Some(files) = &self.files {
            log_reload("the certificate", files.reload());
        } else if self.local_ca.is_none() {
            tracing::info!("SIGHUP has no effect without TLS: there is no certificate to reload");
        }
        if let Some(verifier) = &self.client_cas {
            log_reload("mqtt.client_ca", verifier.reload());
        }
    }
}

/// Loads the TLS certificate. `reason` says why it is needed, for the error message.
fn load_certificate(http: &config::HttpConfig, reason: &str, errors: &mut StartErrors) -> Option<ServerCertificate> {
    if let (Some(cert), Some(key)) = (&http.tls_cert, &http.tls_key) {
        return errors.check(ServerCertificate::load(cert, key));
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
