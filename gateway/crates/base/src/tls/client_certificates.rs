//! Verification of TLS client certificates, and explanations of why one was rejected.

use std::io;
use std::path::Path;
use std::sync::Arc;

use rustls::client::danger::HandshakeSignatureValid;
use rustls::crypto::{verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{CertificateError, DigitallySignedStruct, DistinguishedName, Error, SignatureScheme};

use super::{WatchedFiles, is_ca_used_as_end_entity, is_version_1, provider, read_ca_file, signature_algorithms};

/// Verifies client certificates against the CAs in `mqtt.client_ca`, which can be reloaded at run time. A client
/// certificate is optional.
pub type ClientCaVerifier = WatchedFiles<TrustedCas>;

/// The content of `mqtt.client_ca`.
#[derive(Debug)]
pub struct TrustedCas {
    chain_verifier: Arc<dyn ClientCertVerifier>,
    /// The certificates in the file. A client may also present one of them as its own certificate.
    certificates: Vec<CertificateDer<'static>>,
}

impl ClientCaVerifier {
    /// Every certificate is refused until [`WatchedFiles::reload`] has succeeded.
    #[must_use]
    pub fn for_file(file: &Path) -> Self {
        Self::new(vec![file.to_owned()], |files| {
            let (roots, certificates) = read_ca_file("mqtt.client_ca", &files[0])?;
            let chain_verifier = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider()).build()?;
            Ok(TrustedCas { chain_verifier, certificates })
        })
    }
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
        let trusted = self.current().ok_or(CertificateError::UnknownIssuer)?;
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
        verify_tls12_signature(message, certificate, signature, &signature_algorithms())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, certificate, signature, &signature_algorithms())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        signature_algorithms().supported_schemes()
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
        _ if is_version_1(error) => "it is an X.509 version 1 certificate; add an extension to it, as shown in \
             docs/compatibility/cumulocity/mqtt.md"
            .to_owned(),
        _ if is_ca_used_as_end_entity(error) => {
            "it is marked as a CA, as self-signed certificates often are, and is not listed in mqtt.client_ca"
                .to_owned()
        }
        _ => reason.to_string(),
    })
}
