//! The user's own certificate, from `http.tls_cert` and `http.tls_key`.

use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

use anyhow::{Context as _, bail};
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use x509_cert::Certificate;
use x509_cert::der::Decode as _;
use x509_cert::time::Time;

use super::watched_files::WatchedFiles;
use super::{is_ca, pem, position_of_key, provider, reject_damaged};

/// The certificate with its key. Handshakes fail until the files could be read.
pub type ServerCertificate = WatchedFiles<CertifiedKey>;

impl ServerCertificate {
    /// Nothing is read before [`WatchedFiles::reload`].
    #[must_use]
    pub fn for_files(cert: &Path, key: &Path) -> Self {
        Self::new(vec![cert.to_owned(), key.to_owned()], |files| load(&files[0], &files[1]))
    }

    /// When the certificate is valid, in ms since the epoch.
    pub(super) fn validity(&self) -> Option<Range<i64>> {
        let certificate = Certificate::from_der(self.current()?.cert.first()?).ok()?;
        let validity = certificate.tbs_certificate().validity();
        let to_ms = |time: Time| i64::try_from(time.to_unix_duration().as_millis()).ok();
        Some(to_ms(validity.not_before)?..to_ms(validity.not_after)?)
    }
}

impl ResolvesServerCert for ServerCertificate {
    fn resolve(&self, _: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        self.current()
    }
}

fn load(cert: &Path, key: &Path) -> anyhow::Result<CertifiedKey> {
    let cert_name = format!("http.tls_cert {}", cert.display());
    let key_name = format!("http.tls_key {}", key.display());
    let chain = pem::read_certificates(cert).context(cert_name.clone())?;
    let private_key = pem::read_private_key(key).context(key_name.clone())?;
    reject_damaged(&chain).context(cert_name.clone())?;
    let signing_key = provider().key_provider.load_private_key(private_key);
    let signing_key = signing_key.with_context(|| format!("{cert_name} and {key_name} cannot be used"))?;
    match position_of_key(&chain, &*signing_key) {
        Some(0) => {}
        Some(index) => bail!(
            "{cert_name}: the certificates are in the wrong order: the gateway's certificate, in line {}, must come \
             first, followed by its CAs",
            chain[index].line
        ),
        None => bail!("{key_name} is not the key of the certificate in {cert_name}"),
    }
    if is_ca(&chain[0].der) {
        tracing::warn!(
            "{cert_name} is marked as a CA, so clients that use rustls refuse it (CaUsedAsEndEntity); create it with \
             -addext basicConstraints=critical,CA:FALSE"
        );
    }
    Ok(CertifiedKey::new(chain.into_iter().map(|entry| entry.der).collect(), signing_key))
}
