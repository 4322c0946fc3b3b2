//! The CA of a running gateway: its file, and the certificate that the listeners present.

use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fs, io};

use anyhow::{Context as _, anyhow, ensure};
use parking_lot::Mutex;
use rcgen::KeyPair;
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use tidegate_base::clock::Clock;
use tidegate_base::process::data_dir::{KEYS_DIR, write_private_file};
use tidegate_base::tls::pem;

use crate::certificate::CaCertificate;
use crate::hosts::{HostSettings, Machine};
use crate::rsa_key::RsaKey;
use crate::validity::Validity;

/// Handshakes fail without a usable CA, but the rest of the gateway runs, so that its rules protect the equipment.
#[derive(Debug)]
pub struct LocalCa {
    file: PathBuf,
    settings: HostSettings,
    clock: Clock,
    state: Mutex<CaState>,
    rsa_key: RsaKey,
}

#[derive(Debug, Default)]
struct CaState {
    ca: Option<Arc<CaCertificate>>,
    /// For the usual key, and for the RSA key.
    issued: [Option<(Validity, Arc<CertifiedKey>)>; 2],
    /// Why the last reload has failed.
    error: Option<String>,
}

impl LocalCa {
    /// There is no CA until [`LocalCa::reload`] has succeeded.
    #[must_use]
    pub fn new(data_dir: &Path, settings: HostSettings, clock: Clock) -> Self {
        let keys = data_dir.join(KEYS_DIR);
        let rsa_key = RsaKey::new(keys.join("server-rsa.key"));
        Self { file: keys.join("ca.key"), settings, clock, state: Mutex::default(), rsa_key }
    }

    /// Reads the file, or creates a new CA if it is missing. On failure, the previous CA stays active. It blocks,
    /// and calls must not overlap. Returns whether it has created a CA, or replaced the active one.
    pub fn reload(&self, machine: &Machine) -> bool {
        let stored = read(&self.file).transpose();
        let is_new = stored.is_none();
        let result = stored.unwrap_or_else(|| self.create(machine));
        let mut state = self.state.lock();
        match result {
            Ok(ca) => {
                let is_replaced = state.ca.as_ref().is_some_and(|active| active.fingerprint != ca.fingerprint);
                *state = CaState { ca: Some(Arc::new(ca)), ..CaState::default() };
                is_new || is_replaced
            }
            Err(error) => {
                let error = format!("{error:#}");
                if state.error.as_ref() != Some(&error) {
                    tracing::warn!(error, "cannot load or create the local CA");
                }
                state.error = Some(error);
                false
            }
        }
    }

    fn create(&self, machine: &Machine) -> anyhow::Result<CaCertificate> {
        let text = CaCertificate::generate(&self.settings.hosts_for_new_ca(machine)?)?;
        let ca = CaCertificate::parse(&text)?;
        // No client may come to trust a CA that a restart would lose.
        write_private_file(&self.file, text.as_bytes())
            .with_context(|| format!("cannot write {}", self.file.display()))?;
        tracing::info!(fingerprint = %ca.fingerprint, hosts = ca.hosts.join(", "), "created a local CA");
        Ok(ca)
    }

    /// Returns `None` until the CA has been loaded or created.
    pub fn current(&self) -> Option<Arc<CaCertificate>> {
        self.state.lock().ca.clone()
    }

    /// The machine's present names and addresses that the certificate is valid for, without loopback.
    pub fn reachable_hosts(&self, machine: &Machine) -> Vec<String> {
        let Some(ca) = self.current() else { return Vec::new() };
        self.settings.network_hosts(machine).into_iter().filter(|host| ca.hosts.contains(host)).collect()
    }

    /// Describes the CA for the status and the banner. The text is an error if something needs attention.
    pub fn status(&self, machine: &Machine) -> Result<String, String> {
        let state = self.state.lock();
        let Some(ca) = &state.ca else {
            return Err(format!(
                "TLS connections fail: {}",
                state.error.as_deref().unwrap_or("the gateway is starting")
            ));
        };
        let identity = format!("the CA's SHA-256 fingerprint is {}", ca.fingerprint);
        if let Some(error) = &state.error {
            return Err(format!("the CA was not reloaded: {error}; {identity}"));
        }
        match self.settings.describe(&ca.hosts, machine) {
            Ok(text) => Ok(format!("{text}; {identity}")),
            Err(text) => Err(format!(
                "{text}; for a new CA, which all clients must trust again, delete {} and restart; {identity}",
                self.file.display()
            )),
        }
    }

    /// The certificate for `rsa_key`, or else for the usual key.
    pub(crate) fn server_certificate(&self, rsa_key: Option<&KeyPair>) -> Option<Arc<CertifiedKey>> {
        let validity = Validity::around(self.clock.now_ms(), self.clock.unset_system_ms());
        let CaState { ca, issued, .. } = &mut *self.state.lock();
        let ca = ca.as_ref()?;
        let issued = &mut issued[usize::from(rsa_key.is_some())];
        if !issued.as_ref().is_some_and(|(issued, _)| issued.is_close_to(validity)) {
            match ca.issue(&ca.hosts, validity, rsa_key.unwrap_or(&ca.server_key)) {
                Ok(certificate) => *issued = Some((validity, Arc::new(certificate))),
                Err(error) => tracing::error!("cannot issue the gateway's certificate: {error:#}"),
            }
        }
        issued.as_ref().map(|(_, certificate)| certificate.clone())
    }
}

impl ResolvesServerCert for LocalCa {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        self.current()?;
        self.server_certificate(self.rsa_key.for_client(&hello))
    }
}

fn read(file: &Path) -> anyhow::Result<Option<CaCertificate>> {
    let name = file.display();
    let unreadable = || format!("cannot read the key file {name}");
    let mode = match fs::metadata(file) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        metadata => metadata.with_context(unreadable)?.permissions().mode() & 0o777,
    };
    ensure!(mode & 0o077 == 0, "the key file {name} is open to other users (mode {mode:03o}); run: chmod 600 {name}");
    let text = pem::read_text(file).with_context(unreadable)?;
    CaCertificate::parse(&text).map(Some).map_err(|error| {
        anyhow!(
            "the key file {name} is damaged: {error:#}; restore it, or delete it for a new CA, which all clients must \
             trust again"
        )
    })
}
