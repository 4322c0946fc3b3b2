//! A host whose "cryptography" has the real sizes, and depends on the same keys and data.

use std::cell::{Cell, RefCell};
use std::hash::{DefaultHasher, Hash as _, Hasher as _};

use crate::host::Host;
use crate::wit::{Certificate, HashAlgorithm, SignatureScheme};

pub(crate) const PASSWORD: &str = "open sesame";
/// A certificate is the tag with which DER starts, its key's size in units of 1,024 bits, and a name.
pub(crate) const CLIENT_CERTIFICATE: &[u8] = b"0\x02client";
pub(crate) const SERVER_CERTIFICATE: &[u8] = b"0\x04server";

#[derive(Default)]
pub(crate) struct FakeHost {
    certificate: &'static [u8],
    random_count: Cell<u64>,
    pub(crate) unix_ms: Cell<i64>,
    pub(crate) wants_reconnection: Cell<bool>,
    pub(crate) delay_seconds: Cell<u32>,
    pub(crate) memory: RefCell<String>,
    pub(crate) unconfirmed: Cell<Option<u64>>,
}

impl FakeHost {
    pub(crate) fn new(certificate: &'static [u8]) -> Self {
        Self { certificate, ..Self::default() }
    }
}

pub(super) fn certificate(der: &[u8]) -> Certificate {
    Certificate { der: der.to_vec(), key_bytes: key_bytes(der) as u32, uri: None }
}

fn key_bytes(der: &[u8]) -> usize {
    128 * usize::from(der[1])
}

fn digest(parts: &[&[u8]], length: usize) -> Vec<u8> {
    let mut hasher = DefaultHasher::new();
    parts.hash(&mut hasher);
    let mut bytes = hasher.finish().to_le_bytes().repeat(length.div_ceil(8));
    bytes.truncate(length);
    bytes
}

/// Is its own inverse.
fn scramble(key: &[&[u8]], data: &[u8]) -> Vec<u8> {
    data.iter().zip(digest(key, data.len())).map(|(byte, mask)| byte ^ mask).collect()
}

impl Host for FakeHost {
    fn address(&self) -> String {
        "opc.tcp://plc:4840".to_owned()
    }

    fn now(&self) -> i64 {
        self.unix_ms.get()
    }

    fn reconnect(&self) {
        self.wants_reconnection.set(true);
    }

    fn delay_next(&self, seconds: u32) {
        self.delay_seconds.set(seconds);
    }

    fn remember(&self, text: &str) {
        self.memory.replace(text.to_owned());
    }

    fn recall(&self) -> String {
        self.memory.borrow().clone()
    }

    fn password(&self) -> Result<Option<String>, String> {
        Ok(Some(PASSWORD.to_owned()))
    }

    fn report_unconfirmed(&self, id: u64) {
        self.unconfirmed.set(Some(id));
    }

    fn random_bytes(&self, count: u32) -> Vec<u8> {
        self.random_count.update(|calls| calls + 1);
        digest(&[self.certificate, &self.random_count.get().to_le_bytes()], count as usize)
    }

    fn hash(&self, _: HashAlgorithm, data: &[u8]) -> Vec<u8> {
        digest(&[data], 20)
    }

    fn hmac_sha256(&self, key: &[u8], data: &[u8]) -> Vec<u8> {
        digest(&[key, data], 32)
    }

    fn verify_hmac_sha256(&self, key: &[u8], data: &[u8], tag: &[u8]) -> bool {
        self.hmac_sha256(key, data) == tag
    }

    fn encrypt_aes_cbc(&self, key: &[u8], iv: &[u8], data: &[u8]) -> Result<Vec<u8>, String> {
        if data.len().is_multiple_of(16) { Ok(scramble(&[key, iv], data)) } else { Err("partial block".to_owned()) }
    }

    fn decrypt_aes_cbc(&self, key: &[u8], iv: &[u8], data: &[u8]) -> Result<Vec<u8>, String> {
        self.encrypt_aes_cbc(key, iv, data)
    }

    fn own_certificate(&self) -> Result<Certificate, String> {
        Ok(certificate(self.certificate))
    }

    fn sign(&self, scheme: SignatureScheme, data: &[u8]) -> Result<Vec<u8>, String> {
        Ok(digest(&[self.certificate, &[scheme as u8], data], key_bytes(self.certificate)))
    }

    fn decrypt(&self, algorithm: HashAlgorithm, block: &[u8]) -> Result<Vec<u8>, String> {
        let mut plain = scramble(&[self.certificate, &[algorithm as u8]], block);
        let end = plain.iter().rposition(|byte| *byte != 0).filter(|end| plain[*end] == 1);
        plain.truncate(end.ok_or("wrong padding")?);
        Ok(plain)
    }

    fn check_peer(&self, chain: &[u8], _: &[String]) -> Result<Certificate, String> {
        if chain.starts_with(SERVER_CERTIFICATE) {
            Ok(certificate(SERVER_CERTIFICATE))
        } else {
            Err("not approved".to_owned())
        }
    }

    fn verify(&self, peer: &[u8], scheme: SignatureScheme, data: &[u8], signature: &[u8]) -> bool {
        digest(&[peer, &[scheme as u8], data], key_bytes(peer)) == signature
    }

    fn encrypt(&self, peer: &[u8], algorithm: HashAlgorithm, block: &[u8]) -> Result<Vec<u8>, String> {
        let mut padded = [block, &[1]].concat();
        padded.resize(key_bytes(peer), 0);
        Ok(scramble(&[peer, &[algorithm as u8]], &padded))
    }
}
