//! Connects to a server of whose CA only the fingerprint is known. The server must send that CA in its chain.

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{DigitallySignedStruct, Error, OtherError, RootCertStore, SignatureScheme};
use tokio_rustls::TlsConnector;

use super::fingerprint::Fingerprint;
use super::{connector_with_verifier, provider};

/// It does not quote the server's fingerprint, which would tempt users to copy it.
#[derive(Debug, thiserror::Error)]
#[error("the server's CA does not have this fingerprint; compare it with 'tidegate status' on the gateway")]
pub struct FingerprintMismatch;

/// Creates a connector that trusts only the CA with this fingerprint.
#[must_use]
pub fn connector(fingerprint: Fingerprint) -> TlsConnector {
    connector_with_verifier(PinnedCaVerifier { fingerprint, algorithms: provider().signature_verification_algorithms })
}

#[derive(Debug)]
struct PinnedCaVerifier {
    fingerprint: Fingerprint,
    algorithms: WebPkiSupportedAlgorithms,
}

impl ServerCertVerifier for PinnedCaVerifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        server: &ServerName<'_>,
        _: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let Some(ca) = chain.iter().find(|ca| Fingerprint::of(ca) == self.fingerprint) else {
            return Err(Error::Other(OtherError(std::sync::Arc::new(FingerprintMismatch))));
        };
        let mut roots = RootCertStore::empty();
        roots.add(ca.clone())?;
        let certificate = ParsedCertificate::try_from(certificate)?;
        verify_server_cert_signed_by_trust_anchor(&certificate, &roots, &[], now, self.algorithms.all)?;
        verify_server_name(&certificate, server)?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, certificate, signature, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, certificate, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
