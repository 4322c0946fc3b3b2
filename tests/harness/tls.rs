//! A private certificate authority (CA), and TLS connections that trust only that CA.

use std::fs;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;

use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, IsCa, Issuer, KeyPair, KeyUsagePurpose,
    date_time_ymd,
};
use rustls::crypto::aws_lc_rs::default_provider;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::ClientCertVerifier;
use rustls::{ClientConfig, RootCertStore, ServerConfig};
use tempfile::TempDir;
use tokio::net::TcpStream;
use tokio_rustls::client::TlsStream;
use tokio_rustls::{TlsAcceptor, TlsConnector};

use super::with_timeout;

/// A certificate and its key.
pub(crate) type ClientIdentity = (CertificateDer<'static>, PrivateKeyDer<'static>);

/// A CA, with certificate and key files for a gateway on 127.0.0.1.
pub(crate) struct TestCa {
    dir: TempDir,
    issuer: Issuer<'static, KeyPair>,
    roots: Arc<RootCertStore>,
}

impl TestCa {
    pub(crate) fn new() -> Self {
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        // rcgen gives all certificates the same default name, and OpenSSL treats a certificate as self-signed if its
        // subject equals its issuer.
        params.distinguished_name.push(DnType::CommonName, "A private authority");
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
        let key = KeyPair::generate().unwrap();
        let certificate = params.self_signed(&key).unwrap();
        let mut roots = RootCertStore::empty();
        roots.add(certificate.der().clone()).unwrap();
        let ca = Self { dir: tempfile::tempdir().unwrap(), issuer: Issuer::new(params, key), roots: Arc::new(roots) };
        fs::write(ca.file("ca.pem"), certificate.pem()).unwrap();
        ca.issue();
        ca
    }

    /// Writes a new certificate and key for 127.0.0.1 to the gateway's files.
    pub(crate) fn issue(&self) {
        self.issue_for("127.0.0.1");
    }

    /// Writes a new certificate and key for `host` to the gateway's files.
    pub(crate) fn issue_for(&self, host: &str) {
        let key = KeyPair::generate().unwrap();
        let mut params = CertificateParams::new([host.to_owned()]).unwrap();
        // Python 3.13 and later require this extension.
        params.use_authority_key_identifier_extension = true;
        fs::write(self.file("cert.pem"), params.signed_by(&key, &self.issuer).unwrap().pem()).unwrap();
        fs::write(self.file("key.pem"), key.serialize_pem()).unwrap();
    }

    /// The path of `ca.pem`, `cert.pem` or `key.pem`.
    pub(crate) fn file(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// An `[http]` configuration section that serves HTTPS with these files.
    pub(crate) fn config(&self) -> String {
        format!(
            "[http]\nhttps_addr = '127.0.0.1:0'\ntls_cert = '{}'\ntls_key = '{}'\n",
            self.file("cert.pem").display(),
            self.file("key.pem").display()
        )
    }

    /// A TLS acceptor that presents the certificate, for mock servers.
    pub(crate) fn acceptor(&self) -> TlsAcceptor {
        self.acceptor_with(WebPkiClientVerifier::no_client_auth(), &[])
    }

    /// Like [`Self::acceptor`], but requires a client certificate from this CA, and supports `protocols` through ALPN.
    pub(crate) fn mutual_acceptor(&self, protocols: &[&[u8]]) -> TlsAcceptor {
        let verifier = WebPkiClientVerifier::builder_with_provider(self.roots.clone(), Arc::new(default_provider()));
        self.acceptor_with(verifier.build().unwrap(), protocols)
    }

    fn acceptor_with(&self, client_verifier: Arc<dyn ClientCertVerifier>, protocols: &[&[u8]]) -> TlsAcceptor {
        let chain = vec![CertificateDer::from_pem_file(self.file("cert.pem")).unwrap()];
        let key = PrivateKeyDer::from_pem_file(self.file("key.pem")).unwrap();
        let mut config = ServerConfig::builder_with_provider(Arc::new(default_provider()))
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_client_cert_verifier(client_verifier)
            .with_single_cert(chain, key)
            .unwrap();
        config.alpn_protocols = protocols.iter().map(|protocol| protocol.to_vec()).collect();
        TlsAcceptor::from(Arc::new(config))
    }

    /// Issues a client certificate, and returns it and its key as PEM.
    pub(crate) fn client_pem(&self, name: &str) -> (String, String) {
        let (key, mut params) = (KeyPair::generate().unwrap(), CertificateParams::default());
        params.distinguished_name.push(DnType::CommonName, name);
        (params.signed_by(&key, &self.issuer).unwrap().pem(), key.serialize_pem())
    }

    /// Issues a client certificate that is valid until the end of `expiry_year`.
    pub(crate) fn client_identity(&self, name: &str, expiry_year: i32) -> ClientIdentity {
        let key = KeyPair::generate().unwrap();
        let mut params = CertificateParams::default();
        params.distinguished_name = DistinguishedName::new();
        params.distinguished_name.push(DnType::CommonName, name);
        params.not_after = date_time_ymd(expiry_year, 12, 31);
        let certificate = params.signed_by(&key, &self.issuer).unwrap();
        (certificate.der().clone(), PrivateKeyDer::Pkcs8(key.serialize_der().into()))
    }

    /// Creates a self-signed certificate that is marked as a CA, like `tedge cert create` does. Also returns it as PEM.
    pub(crate) fn self_signed(name: &str, expiry_year: i32) -> (ClientIdentity, String) {
        let key = KeyPair::generate().unwrap();
        let mut params = CertificateParams::default();
        params.distinguished_name = DistinguishedName::new();
        params.distinguished_name.push(DnType::CommonName, name);
        params.distinguished_name.push(DnType::OrganizationName, "Thin Edge");
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.not_after = date_time_ymd(expiry_year, 12, 31);
        let certificate = params.self_signed(&key).unwrap();
        ((certificate.der().clone(), PrivateKeyDer::Pkcs8(key.serialize_der().into())), certificate.pem())
    }

    /// Opens a TLS connection to the gateway, offering `protocols` through ALPN.
    pub(crate) async fn connect(&self, addr: SocketAddr, protocols: &[&[u8]]) -> std::io::Result<TlsStream<TcpStream>> {
        self.connect_as(addr, protocols, None).await
    }

    /// Like [`Self::connect`], with an optional client certificate.
    pub(crate) async fn connect_as(
        &self,
        addr: SocketAddr,
        protocols: &[&[u8]],
        client: Option<&ClientIdentity>,
    ) -> std::io::Result<TlsStream<TcpStream>> {
        let config = ClientConfig::builder_with_provider(Arc::new(default_provider()))
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_root_certificates(self.roots.clone());
        let mut config = match client {
            None => config.with_no_client_auth(),
            Some((certificate, key)) => {
                config.with_client_auth_cert(vec![certificate.clone()], key.clone_key()).unwrap()
            }
        };
        config.alpn_protocols = protocols.iter().map(|protocol| protocol.to_vec()).collect();
        let name = ServerName::try_from("127.0.0.1").unwrap();
        with_timeout("a TLS handshake", async {
            let socket = TcpStream::connect(addr).await?;
            TlsConnector::from(Arc::new(config)).connect(name, socket).await
        })
        .await
    }
}
