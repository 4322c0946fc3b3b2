//! TLS configuration: the gateway's own certificate, its client certificates, and the certificates that the gateway and
//! its client commands trust.
//!
//! aws-lc-rs is the only crypto provider. It is passed explicitly, so no process-wide default has to be installed.

pub mod client_certificates;
pub mod common_name;
pub mod fingerprint;
pub mod pem;
pub mod pinned_ca;
mod server_certificate;
mod watched_files;

use std::path::Path;
use std::sync::Arc;

use anyhow::{Context as _, bail};
use memchr::memmem;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{WebPkiServerVerifier, verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::aws_lc_rs::default_provider;
use rustls::crypto::{CryptoProvider, WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{NoServerSessionStorage, ParsedCertificate, ResolvesServerCert, WebPkiClientVerifier};
use rustls::sign::{CertifiedKey, SigningKey};
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, Error, RootCertStore, ServerConfig, SignatureScheme,
};
use tokio_rustls::{TlsAcceptor, TlsConnector};

use self::fingerprint::Fingerprint;
pub use self::server_certificate::ServerCertificate;
pub use self::watched_files::{CertificateFiles, WatchedFiles};
use super::json::InvalidInput;

/// What errors call PEM text that was given in a field.
const PEM_FIELD_SUBJECT: &str = "the text";

/// Creates an acceptor for HTTP/1.1 over TLS 1.2 and 1.3.
#[must_use]
pub fn acceptor(certificate: Arc<dyn ResolvesServerCert>) -> TlsAcceptor {
    let mut config = server_config(certificate, WebPkiClientVerifier::no_client_auth());
    config.alpn_protocols = alpn();
    TlsAcceptor::from(Arc::new(config))
}

/// Creates an acceptor for MQTT over TLS. It does not use ALPN, because clients send all kinds of protocol names. If
/// `clients` is given, it verifies optional client certificates.
#[must_use]
pub fn mqtt_acceptor(
    certificate: Arc<dyn ResolvesServerCert>,
    client_verifier: Option<Arc<dyn ClientCertVerifier>>,
) -> TlsAcceptor {
    let Some(client_verifier) = client_verifier else {
        return TlsAcceptor::from(Arc::new(server_config(certificate, WebPkiClientVerifier::no_client_auth())));
    };
    let mut config = server_config(certificate, client_verifier);
    // A resumed session skips the verifier, so it would outlive both the client's certificate and its CA.
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
    TlsAcceptor::from(Arc::new(config))
}

fn server_config(
    certificate: Arc<dyn ResolvesServerCert>,
    client_verifier: Arc<dyn ClientCertVerifier>,
) -> ServerConfig {
    ServerConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()
        .expect("invariant: the provider knows the default versions")
        .with_client_cert_verifier(client_verifier)
        .with_cert_resolver(certificate)
}

/// Creates a connector for outgoing TLS. The server's certificate must be one of those in the PEM file `ca`, or chain
/// to one. Without `ca`, the system's CAs are used (`SSL_CERT_FILE` and `SSL_CERT_DIR` are honoured). `option` is the
/// name of the setting for `ca`, for error messages.
///
/// # Errors
/// If no certificate could be read.
pub fn connector(option: &str, ca: Option<&Path>) -> anyhow::Result<TlsConnector> {
    Ok(connector_with_verifier(server_verifier(option, ca)?))
}

/// Like [`connector`], with the trusted certificates given as PEM text.
pub fn connector_trusting(ca: &str) -> anyhow::Result<TlsConnector> {
    let (roots, certificates) = to_roots(pem::parse_certificates(ca, PEM_FIELD_SUBJECT)?)?;
    Ok(connector_with_verifier(ServerCaVerifier::new(roots, certificates)?))
}

/// Reads a client certificate with its chain, and its private key, from PEM text.
///
/// # Errors
/// The error names the field `certificate` or `key`, and never quotes the key.
pub fn client_identity(certificate: &str, key: &str) -> Result<CertifiedKey, InvalidInput> {
    let invalid_certificate = |reason: String| InvalidInput::new("certificate", reason);
    let chain = pem::parse_certificates(certificate, PEM_FIELD_SUBJECT)
        .and_then(|chain| reject_damaged(&chain).map(|()| chain))
        .map_err(|error| invalid_certificate(error.to_string()))?;
    let key =
        pem::parse_private_key(key, PEM_FIELD_SUBJECT).map_err(|error| InvalidInput::new("key", error.to_string()))?;
    let key = provider().key_provider.load_private_key(key).map_err(|_| {
        InvalidInput::new("key", "must be an undamaged RSA (2048 bits or more), ECDSA (P-256 to P-521) or Ed25519 key")
    })?;
    match position_of_key(&chain, &*key) {
        Some(0) => Ok(CertifiedKey::new(chain.into_iter().map(|entry| entry.der).collect(), key)),
        Some(index) => Err(invalid_certificate(format!(
            "the certificates are in the wrong order: the one in line {} must come first, followed by its CAs",
            chain[index].line
        ))),
        None => Err(InvalidInput::new("key", "is not the key of the certificate")),
    }
}

/// The position of the key's certificate in a chain. rustls can only compare keys with version 3 certificates, but
/// `openssl x509 -req` often creates version 1.
fn position_of_key(chain: &[pem::PemCertificate], key: &dyn SigningKey) -> Option<usize> {
    let public_key = key.public_key();
    chain.iter().position(|entry| public_key.as_ref().is_none_or(|key| memmem::find(&entry.der, key).is_some()))
}

fn connector_with_verifier(verifier: ServerCaVerifier) -> TlsConnector {
    let mut config = ClientConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()
        .expect("invariant: the provider knows the default versions")
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(verifier))
        .with_no_client_auth();
    config.alpn_protocols = alpn();
    TlsConnector::from(Arc::new(config))
}

fn server_verifier(option: &str, ca: Option<&Path>) -> anyhow::Result<ServerCaVerifier> {
    let (roots, certificates) = match ca {
        Some(file) => read_ca_file(option, file)?,
        None => {
            let mut roots = RootCertStore::empty();
            let (added_count, _) = roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
            if added_count == 0 {
                bail!("this system has no list of trusted certificates; use {option} or set SSL_CERT_FILE");
            }
            (roots, Vec::new())
        }
    };
    ServerCaVerifier::new(roots, certificates)
}

/// Reads the certificates in a PEM file, both as a root store and as a list.
pub(super) fn read_ca_file(option: &str, file: &Path) -> anyhow::Result<(RootCertStore, Vec<CertificateDer<'static>>)> {
    pem::read_certificates(file).and_then(to_roots).with_context(|| format!("{option} {}", file.display()))
}

fn to_roots(entries: Vec<pem::PemCertificate>) -> anyhow::Result<(RootCertStore, Vec<CertificateDer<'static>>)> {
    let (mut roots, mut certificates) = (RootCertStore::empty(), Vec::new());
    for pem::PemCertificate { line, der } in entries {
        roots.add(der.clone()).with_context(|| format!("line {line}: the certificate cannot be used as a CA"))?;
        certificates.push(der);
    }
    Ok((roots, certificates))
}

/// Verifies server certificates.
#[derive(Debug)]
enum ServerCaVerifier {
    /// `openssl req -x509` marks its certificate as a CA, and webpki rejects a CA as a server certificate. Like curl,
    /// this verifier accepts such a certificate if it is itself listed as trusted.
    Listed {
        chain_verifier: Arc<WebPkiServerVerifier>,
        /// The certificates in the `ca` file.
        certificates: Vec<CertificateDer<'static>>,
    },
    /// Trusts only the CA with this fingerprint.
    Pinned(Fingerprint),
}

impl ServerCaVerifier {
    fn new(roots: RootCertStore, certificates: Vec<CertificateDer<'static>>) -> anyhow::Result<Self> {
        let chain_verifier = WebPkiServerVerifier::builder_with_provider(Arc::new(roots), provider()).build()?;
        Ok(Self::Listed { chain_verifier, certificates })
    }
}

impl ServerCertVerifier for ServerCaVerifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let (chain_verifier, listed) = match self {
            Self::Listed { chain_verifier, certificates } => (chain_verifier, certificates),
            Self::Pinned(fingerprint) => {
                return pinned_ca::verify(fingerprint, certificate, intermediates, server, now);
            }
        };
        match chain_verifier.verify_server_cert(certificate, intermediates, server, ocsp, now) {
            // The certificate has not expired, because webpki checks that first.
            Err(error) if is_ca_used_as_end_entity(&error) && listed.contains(certificate) => {
                verify_server_name(&ParsedCertificate::try_from(certificate)?, server)?;
                Ok(ServerCertVerified::assertion())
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

/// The webpki error behind a certificate error for which rustls has no variant.
pub(super) fn webpki_error(error: &Error) -> Option<&webpki::Error> {
    let Error::InvalidCertificate(CertificateError::Other(other)) = error else { return None };
    other.0.downcast_ref()
}

/// Whether a peer's certificate was refused because it is marked as a CA.
pub(super) fn is_ca_used_as_end_entity(error: &Error) -> bool {
    matches!(webpki_error(error), Some(webpki::Error::CaUsedAsEndEntity))
}

/// Whether a peer's certificate was refused because it has X.509 version 1.
pub(super) fn is_version_1(error: &Error) -> bool {
    matches!(webpki_error(error), Some(webpki::Error::UnsupportedCertVersion))
}

pub(super) fn provider() -> Arc<CryptoProvider> {
    Arc::new(default_provider())
}

fn signature_algorithms() -> WebPkiSupportedAlgorithms {
    provider().signature_verification_algorithms
}

fn alpn() -> Vec<Vec<u8>> {
    vec![b"http/1.1".to_vec()]
}

/// Whether webpki refuses a server that presents this certificate because it is marked as a CA.
fn is_ca(certificate: &CertificateDer<'_>) -> bool {
    let algorithms = signature_algorithms().all;
    // webpki checks the certificate itself before it looks for an issuer, so no roots are needed.
    let result = ParsedCertificate::try_from(certificate).and_then(|parsed| {
        verify_server_cert_signed_by_trust_anchor(&parsed, &RootCertStore::empty(), &[], UnixTime::now(), algorithms)
    });
    result.is_err_and(|error| is_ca_used_as_end_entity(&error))
}

/// Detects damaged certificates early, instead of letting every handshake fail on them.
fn reject_damaged(chain: &[pem::PemCertificate]) -> anyhow::Result<()> {
    let is_damaged = |entry: &&pem::PemCertificate| {
        matches!(ParsedCertificate::try_from(&entry.der), Err(Error::InvalidCertificate(CertificateError::BadEncoding)))
    };
    match chain.iter().find(is_damaged) {
        Some(pem::PemCertificate { line, .. }) => bail!("line {line}: the certificate that begins here is damaged"),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use std::fs;

    use rcgen::{
        BasicConstraints, CertificateParams, CertifiedKey as Generated, IsCa, KeyPair, date_time_ymd,
        generate_simple_self_signed,
    };

    use super::*;

    /// Creates a directory with `cert.pem` and `key.pem`.
    fn cert_dir() -> tempfile::TempDir {
        let dir = tempfile::tempdir().unwrap();
        let Generated { cert, signing_key } = generate_simple_self_signed(["localhost".to_owned()]).unwrap();
        fs::write(dir.path().join("cert.pem"), cert.pem()).unwrap();
        fs::write(dir.path().join("key.pem"), signing_key.serialize_pem()).unwrap();
        dir
    }

    fn load(dir: &Path) -> anyhow::Result<ServerCertificate> {
        let certificate = ServerCertificate::for_files(&dir.join("cert.pem"), &dir.join("key.pem"));
        certificate.reload().map(|()| certificate)
    }

    fn load_error(dir: &Path) -> String {
        format!("{:#}", load(dir).unwrap_err())
    }

    #[test]
    fn errors_name_the_file_and_the_cause() {
        let (dir, other_dir) = (cert_dir(), cert_dir());
        assert!(load(dir.path()).is_ok());
        fs::copy(other_dir.path().join("key.pem"), dir.path().join("key.pem")).unwrap();
        let message = load_error(dir.path());
        assert!(
            message.starts_with("http.tls_key ") && message.contains("is not the key of the certificate"),
            "{message}"
        );

        for encrypted in ["-----BEGIN ENCRYPTED PRIVATE KEY-----", "Proc-Type: 4,ENCRYPTED"] {
            fs::write(dir.path().join("key.pem"), encrypted).unwrap();
            assert!(load_error(dir.path()).contains("key.pem: the key is encrypted; "));
        }

        fs::copy(other_dir.path().join("cert.pem"), dir.path().join("key.pem")).unwrap();
        assert!(load_error(dir.path()).ends_with("key.pem: the file contains no PEM private key"));
        fs::write(dir.path().join("key.pem"), vec![b'x'; 1024 * 1024 + 1]).unwrap();
        assert!(load_error(dir.path()).ends_with("key.pem: the file is larger than 1 MiB"));
        fs::write(dir.path().join("cert.pem"), "hello").unwrap();
        assert!(load_error(dir.path()).ends_with("cert.pem: the file contains no PEM certificate"));
        fs::write(dir.path().join("cert.pem"), "-----BEGIN CERTIFICATE-----\n!\n-----END CERTIFICATE-----\n").unwrap();
        assert!(load_error(dir.path()).starts_with("http.tls_cert "));
        fs::remove_file(dir.path().join("cert.pem")).unwrap();
        let message = load_error(dir.path());
        assert!(message.starts_with("http.tls_cert ") && message.contains("No such file"), "{message}");
    }

    #[test]
    fn gateway_certificate_must_come_first() {
        let (dir, other_dir) = (cert_dir(), cert_dir());
        let read = |dir: &tempfile::TempDir| fs::read_to_string(dir.path().join("cert.pem")).unwrap();
        let (own_pem, ca_pem) = (read(&dir), read(&other_dir));
        fs::write(dir.path().join("cert.pem"), format!("{}{ca_pem}", own_pem.trim_end())).unwrap();
        assert_eq!(load(dir.path()).unwrap().current().unwrap().cert.len(), 2, "joined without a line feed");
        fs::write(dir.path().join("cert.pem"), format!("{ca_pem}{own_pem}")).unwrap();
        let line = ca_pem.lines().count() + 1;
        let message = load_error(dir.path());
        assert!(
            message.contains(&format!("in the wrong order: the gateway's certificate, in line {line}, must come")),
            "{message}"
        );
        let damaged = "-----BEGIN CERTIFICATE-----\nMIIB\n-----END CERTIFICATE-----\n";
        fs::write(dir.path().join("cert.pem"), format!("{own_pem}{damaged}")).unwrap();
        let message = load_error(dir.path());
        assert!(
            message.ends_with(&format!(
                "line {}: the certificate that begins here is damaged",
                own_pem.lines().count() + 1
            ))
        );
    }

    // The server presents a certificate like the one that `openssl req -x509` creates.
    #[test]
    fn listed_self_signed_ca_is_accepted_as_server() {
        let dir = tempfile::tempdir().unwrap();
        let create_ca = |name: &str, last_year: i32| {
            let mut params = CertificateParams::new(["localhost".to_owned()]).unwrap();
            params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
            params.not_after = date_time_ymd(last_year, 1, 1);
            let certificate = params.self_signed(&KeyPair::generate().unwrap()).unwrap();
            fs::write(dir.path().join(name), certificate.pem()).unwrap();
            certificate.der().clone()
        };
        let valid = create_ca("valid", 4000);
        let expired = create_ca("expired", 2000);
        let foreign = create_ca("foreign", 4000);
        let verify = |ca: &str, presented: &CertificateDer<'_>, server: &'static str| {
            let verifier = server_verifier("--ca", Some(&dir.path().join(ca))).unwrap();
            let result = verifier.verify_server_cert(presented, &[], &server.try_into().unwrap(), &[], UnixTime::now());
            result.map(drop).map_err(|error| error.to_string())
        };
        assert_eq!(verify("valid", &valid, "localhost"), Ok(()));
        assert!(verify("valid", &valid, "elsewhere").unwrap_err().contains("not valid for name"));
        assert!(verify("expired", &expired, "localhost").unwrap_err().contains("expired"));
        assert!(verify("valid", &foreign, "localhost").unwrap_err().contains("CaUsedAsEndEntity"));
    }

    #[test]
    fn failed_reload_keeps_the_old_certificate() {
        let (dir, other_dir) = (cert_dir(), cert_dir());
        let certificate = load(dir.path()).unwrap();
        let presented = || certificate.current().unwrap().cert[0].clone();
        let first = presented();
        fs::copy(other_dir.path().join("cert.pem"), dir.path().join("cert.pem")).unwrap();
        assert!(certificate.reload().is_err());
        assert_eq!(presented(), first);
        fs::copy(other_dir.path().join("key.pem"), dir.path().join("key.pem")).unwrap();
        certificate.reload().unwrap();
        assert_ne!(presented(), first);
    }

    #[test]
    fn ca_file_must_contain_a_certificate() {
        let dir = cert_dir();
        assert!(connector("--ca", Some(&dir.path().join("cert.pem"))).is_ok());
        let error = format!("{:#}", connector("--ca", Some(&dir.path().join("key.pem"))).err().unwrap());
        assert!(error.starts_with("--ca ") && error.ends_with("the file contains no PEM certificate"), "{error}");
    }
}
