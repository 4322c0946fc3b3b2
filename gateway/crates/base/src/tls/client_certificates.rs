//! Verification of TLS client certificates, and explanations of why one was rejected.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::RwLock;
use rustls::client::danger::HandshakeSignatureValid;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{CertificateError, DigitallySignedStruct, DistinguishedName, Error, SignatureScheme};

use super::{is_ca_used_as_end_entity, provider, read_ca_file, webpki_error};

/// Verifies client certificates against the CAs in `mqtt.client_ca`, which can be reloaded at run time. A client
/// certificate is optional.
#[derive(Debug)]
pub struct ClientCaVerifier {
    file: PathBuf,
    current: RwLock<Arc<TrustedCas>>,
}

#[derive(Debug)]
struct TrustedCas {
    chain_verifier: Arc<dyn ClientCertVerifier>,
    /// The certificates in the file. A client may also present one of them as its own certificate.
    certificates: Vec<CertificateDer<'static>>,
}

impl ClientCaVerifier {
    /// Loads the CAs from a PEM file.
    ///
    /// # Errors
    /// If the file contains no CA certificate. The message is meant for the operator.
    pub fn load(file: &Path) -> anyhow::Result<Self> {
        Ok(Self { file: file.to_owned(), current: RwLock::new(read_trusted_cas(file)?) })
    }

    /// Reloads the file. The new CAs apply to new connections.
    ///
    /// # Errors
    /// As for [`ClientCaVerifier::load`]. The current CAs then stay active.
    pub fn reload(&self) -> anyhow::Result<()> {
        let trusted = read_trusted_cas(&self.file)?;
        *self.current.write() = trusted;
        Ok(())
    }

    fn current(&self) -> Arc<TrustedCas> {
        self.current.read().clone()
    }
}

fn read_trusted_cas(file: &Path) -> anyhow::Result<Arc<TrustedCas>> {
    let (roots, certificates) = read_ca_file("mqtt.client_ca", file)?;
    let chain_verifier = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider()).build()?;
    Ok(Arc::new(TrustedCas { chain_verifier, certificates }))
}

impl ClientCertVerifier for ClientCaVerifier {
    fn client_auth_mandatory(&self) -> bool {
        false
    }

    /// Empty, because the CAs can change. Without hints, clients present whichever certificate they have.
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
        match trusted.chain_verifier.verify_client_cert(certificate, intermediates, now) {
            // `tedge cert create` marks its self-signed certificate as a CA, which webpki refuses for a client. webpki
            // has checked the validity period before that, and the handshake proves that the client has the key.
            Err(error) if is_ca_used_as_end_entity(&error) && trusted.certificates.contains(certificate) => {
                Ok(ClientCertVerified::assertion())
            }
            result => result,
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.current().chain_verifier.verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.current().chain_verifier.verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.current().chain_verifier.supported_verify_schemes()
    }
}

/// Explains what is wrong with the client's certificate, if that is why the handshake failed.
#[must_use]
pub fn rejection_reason(error: &io::Error) -> Option<String> {
    let error = error.get_ref()?.downcast_ref::<Error>()?;
    let Error::InvalidCertificate(reason) = error else { return None };
    Some(match reason {
        CertificateError::UnknownIssuer | CertificateError::BadSignature => {
            "it was not issued by a CA in mqtt.client_ca".to_owned()
        }
        _ if matches!(webpki_error(error), Some(webpki::Error::UnsupportedCertVersion)) => {
            "it is an X.509 version 1 certificate; add an extension to it, as shown in \
             docs/compatibility/cumulocity/mqtt.md"
                .to_owned()
        }
        _ if is_ca_used_as_end_entity(error) => {
            "it is marked as a CA, as self-signed certificates often are, and is not listed in mqtt.client_ca"
                .to_owned()
        }
        _ => reason.to_string(),
    })
}
