//! Certificates of clients: which are taken, and why one is not.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, PoisonError, RwLock};

use rustls::client::danger::HandshakeSignatureValid;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{CertificateError, DigitallySignedStruct, DistinguishedName, Error, SignatureScheme};

use super::tls::{AUTHORITY_AS_SERVER, authorities, provider};

/// The authorities in `mqtt.client_ca`, which can be replaced while the gateway serves. Clients do not need a certificate of them.
#[derive(Debug)]
pub struct ClientAuthorities {
    file: PathBuf,
    current: RwLock<Arc<Trusted>>,
}

#[derive(Debug)]
struct Trusted {
    chains: Arc<dyn ClientCertVerifier>,
    /// The certificates in the file. A client may also present one of these itself.
    listed: Vec<CertificateDer<'static>>,
}

impl ClientAuthorities {
    /// Reads the file, which is in PEM form.
    ///
    /// # Errors
    /// For the operator, when there is no authority in it.
    pub fn load(file: &Path) -> anyhow::Result<Self> {
        Ok(Self { file: file.to_owned(), current: RwLock::new(read(file)?) })
    }

    /// Reads the file again, for new connections.
    ///
    /// # Errors
    /// Those of [`ClientAuthorities::load`]; the present authorities stay then.
    pub fn reload(&self) -> anyhow::Result<()> {
        let new = read(&self.file)?;
        *self.current.write().unwrap_or_else(PoisonError::into_inner) = new;
        Ok(())
    }

    fn current(&self) -> Arc<Trusted> {
        self.current.read().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

fn read(file: &Path) -> anyhow::Result<Arc<Trusted>> {
    let (roots, listed) = authorities("mqtt.client_ca", file)?;
    let chains = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider()).build()?;
    Ok(Arc::new(Trusted { chains, listed }))
}

impl ClientCertVerifier for ClientAuthorities {
    fn client_auth_mandatory(&self) -> bool {
        false
    }

    /// None, since they can change. Clients then show what they have.
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let trusted = self.current();
        match trusted.chains.verify_client_cert(certificate, intermediates, now) {
            // `tedge cert create` marks its self-signed certificate as a CA, which webpki refuses for a client. webpki has
            // checked the validity period before that, and the handshake proves that the client has the key.
            Err(error) if error.to_string().contains(AUTHORITY_AS_SERVER) && trusted.listed.contains(certificate) => {
                Ok(ClientCertVerified::assertion())
            }
            verified => verified,
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.current().chains.verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.current().chains.verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.current().chains.supported_verify_schemes()
    }
}

/// What is wrong with the certificate that a client has shown, if the handshake has failed for that.
#[must_use]
pub fn why_refused(error: &io::Error) -> Option<String> {
    let Some(Error::InvalidCertificate(reason)) = error.get_ref()?.downcast_ref::<Error>() else { return None };
    let text = reason.to_string();
    Some(match reason {
        CertificateError::UnknownIssuer | CertificateError::BadSignature => {
            "no authority in mqtt.client_ca has issued it".to_owned()
        }
        _ if text.contains("UnsupportedCertVersion") => {
            "it is of version 1 of X.509; give it an extension, as docs/mqtt.md does".to_owned()
        }
        _ if text.contains(AUTHORITY_AS_SERVER) => {
            "it is marked as a CA, as self-signed certificates often are, and is not listed in mqtt.client_ca"
                .to_owned()
        }
        _ => text,
    })
}
