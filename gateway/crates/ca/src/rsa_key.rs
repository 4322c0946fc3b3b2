//! A second server key, for devices whose TLS has only RSA, such as Tasmota.

use std::io;
use std::path::PathBuf;
use std::sync::OnceLock;

use rcgen::{KeyPair, PKCS_RSA_SHA256};
use rustls::crypto::aws_lc_rs::DEFAULT_CIPHER_SUITES;
use rustls::server::ClientHello;
use rustls::{SignatureAlgorithm, SignatureScheme};
use tidegate_base::process::data_dir::write_private_file;

/// Generating the key takes seconds on a small machine, so that waits for the first client that needs it.
#[derive(Debug)]
pub(crate) struct RsaKey {
    file: PathBuf,
    /// A failure is kept too, so that clients cannot make the gateway generate one key after another.
    key: OnceLock<Option<KeyPair>>,
}

impl RsaKey {
    pub(crate) fn new(file: PathBuf) -> Self {
        Self { file, key: OnceLock::new() }
    }

    /// Returns the key if the client can use it, and cannot use the usual one.
    pub(crate) fn for_client(&self, hello: &ClientHello<'_>) -> Option<&KeyPair> {
        let has_suite_for = |algorithm| {
            let mut suites =
                DEFAULT_CIPHER_SUITES.iter().filter(|suite| hello.cipher_suites().contains(&suite.suite()));
            suites.any(|suite| suite.usable_for_signature_algorithm(algorithm))
        };
        let has_ecdsa = has_suite_for(SignatureAlgorithm::ECDSA)
            && hello.signature_schemes().contains(&SignatureScheme::ECDSA_NISTP256_SHA256);
        if has_ecdsa || !has_suite_for(SignatureAlgorithm::RSA) {
            return None;
        }
        let load = || {
            let log =
                |error: &anyhow::Error| tracing::error!("cannot read or create {}: {error:#}", self.file.display());
            self.read_or_create().inspect_err(log).ok()
        };
        self.key.get_or_init(load).as_ref()
    }

    fn read_or_create(&self) -> anyhow::Result<KeyPair> {
        match std::fs::read_to_string(&self.file) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                let key = KeyPair::generate_for(&PKCS_RSA_SHA256)?;
                // No client may pin a key that a restart would lose.
                write_private_file(&self.file, key.serialize_pem().as_bytes())?;
                Ok(key)
            }
            text => Ok(KeyPair::from_pem(&text?)?),
        }
    }
}
