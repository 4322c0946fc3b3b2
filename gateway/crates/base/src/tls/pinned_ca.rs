//! Connects to a server of whose CA only the fingerprint is known. The server must send that CA in its chain.

use rustls::client::danger::ServerCertVerified;
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{Error, OtherError, RootCertStore};
use tokio_rustls::TlsConnector;

use super::fingerprint::Fingerprint;
use super::{ServerCaVerifier, connector_with_verifier, signature_algorithms};

/// It does not quote the server's fingerprint, which would tempt users to copy it.
#[derive(Debug, thiserror::Error)]
#[error("the server's CA does not have this fingerprint; compare it with 'tidegate status' on the gateway")]
pub struct FingerprintMismatch;

/// Creates a connector that trusts only the CA with this fingerprint.
#[must_use]
pub fn connector(fingerprint: Fingerprint) -> TlsConnector {
    connector_with_verifier(ServerCaVerifier::Pinned(fingerprint))
}

/// Verifies that the CA with this fingerprint has issued `certificate` for `server`.
pub(super) fn verify(
    fingerprint: &Fingerprint,
    certificate: &CertificateDer<'_>,
    chain: &[CertificateDer<'_>],
    server: &ServerName<'_>,
    now: UnixTime,
) -> Result<ServerCertVerified, Error> {
    let Some(ca) = chain.iter().find(|ca| Fingerprint::of(ca) == *fingerprint) else {
        return Err(Error::Other(OtherError(std::sync::Arc::new(FingerprintMismatch))));
    };
    let mut roots = RootCertStore::empty();
    roots.add(ca.clone())?;
    let certificate = ParsedCertificate::try_from(certificate)?;
    verify_server_cert_signed_by_trust_anchor(&certificate, &roots, &[], now, signature_algorithms().all)?;
    verify_server_name(&certificate, server)?;
    Ok(ServerCertVerified::assertion())
}
