//! What the driver needs from the gateway.

use crate::wit::{Certificate, HashAlgorithm, SignatureScheme};

/// The imports that `handle` uses, so that tests can replace them.
#[allow(missing_docs, reason = "wit/plugin.wit documents each function")]
pub trait Host {
    fn address(&self) -> String;
    fn now(&self) -> i64;
    fn reconnect(&self);
    fn delay_next(&self, seconds: u32);
    fn remember(&self, text: &str);
    fn recall(&self) -> String;
    fn password(&self) -> Result<Option<String>, String>;
    fn report_unconfirmed(&self, id: u64);

    fn random_bytes(&self, count: u32) -> Vec<u8>;
    fn hash(&self, algorithm: HashAlgorithm, data: &[u8]) -> Vec<u8>;
    fn hmac_sha256(&self, key: &[u8], data: &[u8]) -> Vec<u8>;
    fn verify_hmac_sha256(&self, key: &[u8], data: &[u8], tag: &[u8]) -> bool;
    fn encrypt_aes_cbc(&self, key: &[u8], iv: &[u8], data: &[u8]) -> Result<Vec<u8>, String>;
    fn decrypt_aes_cbc(&self, key: &[u8], iv: &[u8], data: &[u8]) -> Result<Vec<u8>, String>;
    fn own_certificate(&self) -> Result<Certificate, String>;
    fn sign(&self, scheme: SignatureScheme, data: &[u8]) -> Result<Vec<u8>, String>;
    fn decrypt(&self, algorithm: HashAlgorithm, block: &[u8]) -> Result<Vec<u8>, String>;
    fn check_peer(&self, chain: &[u8], trusted: &[String]) -> Result<Certificate, String>;
    fn verify(&self, peer: &[u8], scheme: SignatureScheme, data: &[u8], signature: &[u8]) -> bool;
    fn encrypt(&self, peer: &[u8], algorithm: HashAlgorithm, block: &[u8]) -> Result<Vec<u8>, String>;
}
