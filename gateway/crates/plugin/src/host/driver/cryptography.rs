//! The host side of the interface `cryptography`. Exceeding a limit is a fault of the driver.
//!
//! One RSA operation can take a small machine longer than the time limit of a call, so they have their own allowance.
//! They still count towards the share of the CPU above which a driver moves to the threads for slow uses.

use std::time::Duration;

use aws_lc_rs::cipher::{
    AES_128, AES_128_KEY_LEN, AES_256, DecryptingKey, DecryptionContext, EncryptingKey, EncryptionContext,
    UnboundCipherKey,
};
use aws_lc_rs::digest::{SHA1_FOR_LEGACY_USE_ONLY, SHA256, digest};
use aws_lc_rs::error::Unspecified;
use aws_lc_rs::hmac::{self, HMAC_SHA256};
use aws_lc_rs::rsa::{OAEP_SHA1_MGF1SHA1, OAEP_SHA256_MGF1SHA256, OaepAlgorithm};
use aws_lc_rs::signature::{RSA_PKCS1_2048_8192_SHA256, RSA_PKCS1_SHA256, RSA_PSS_2048_8192_SHA256, RSA_PSS_SHA256};
use tidegate_base::random::random;
use wasmtime::{Result, ensure};

use super::state::DriverState;
use crate::Fingerprint;
use crate::cryptography::certificate::Certificate;
use crate::host::functions::HostState;
use crate::sandbox::bindings::driver::tidegate::plugin::cryptography::{self as guest, HashAlgorithm, SignatureScheme};
use crate::sandbox::cpu_time::CpuStopwatch;

const MAX_RANDOM_BYTES: usize = 1_024;
/// These three limits are for one call of the driver.
const MAX_BYTES: usize = 4 << 20;
const MAX_RSA_OPERATIONS: usize = 16;
const RSA_ALLOWANCE: Duration = Duration::from_secs(1);

const INVALID_AES_ARGUMENTS: &str = "AES-CBC needs a key of 16 or 32 bytes, an IV of 16, and whole blocks";

/// The driver gets the inner error.
type BytesResult = Result<Result<Vec<u8>, String>>;

impl HostState {
    fn charge_bytes(&mut self, bytes: usize) -> Result<()> {
        let used = &mut self.driver.call.cryptography_bytes;
        *used += bytes;
        ensure!(*used <= MAX_BYTES, "more than {MAX_BYTES} bytes of cryptography in one call");
        Ok(())
    }

    fn run_rsa<T>(&mut self, bytes: usize, operation: impl FnOnce(&DriverState) -> T) -> Result<T> {
        self.charge_bytes(bytes)?;
        let count = &mut self.driver.call.rsa_operations;
        *count += 1;
        ensure!(*count <= MAX_RSA_OPERATIONS, "more than {MAX_RSA_OPERATIONS} RSA operations in one call");
        let stopwatch = CpuStopwatch::start();
        let result = operation(&self.driver);
        let exempt = stopwatch.elapsed().min(RSA_ALLOWANCE - self.driver.call.rsa_time);
        self.driver.call.rsa_time += exempt;
        self.budget.extend(exempt);
        Ok(result)
    }
}

impl guest::Host for HostState {
    fn random_bytes(&mut self, count: u32) -> Result<Vec<u8>> {
        let count = count as usize;
        ensure!(count <= MAX_RANDOM_BYTES, "more than {MAX_RANDOM_BYTES} random bytes at once");
        Ok(random::<MAX_RANDOM_BYTES>()[..count].to_vec())
    }

    fn hash(&mut self, algorithm: HashAlgorithm, data: Vec<u8>) -> Result<Vec<u8>> {
        self.charge_bytes(data.len())?;
        let algorithm = match algorithm {
            HashAlgorithm::Sha1 => &SHA1_FOR_LEGACY_USE_ONLY,
            HashAlgorithm::Sha256 => &SHA256,
        };
        Ok(digest(algorithm, &data).as_ref().to_vec())
    }

    fn hmac_sha256(&mut self, key: Vec<u8>, data: Vec<u8>) -> Result<Vec<u8>> {
        self.charge_bytes(key.len() + data.len())?;
        Ok(hmac::sign(&hmac::Key::new(HMAC_SHA256, &key), &data).as_ref().to_vec())
    }

    fn verify_hmac_sha256(&mut self, key: Vec<u8>, data: Vec<u8>, tag: Vec<u8>) -> Result<bool> {
        self.charge_bytes(key.len() + data.len())?;
        Ok(hmac::verify(&hmac::Key::new(HMAC_SHA256, &key), &data, &tag).is_ok())
    }

    fn encrypt_aes_cbc(&mut self, key: Vec<u8>, iv: Vec<u8>, data: Vec<u8>) -> BytesResult {
        self.charge_bytes(data.len())?;
        Ok(encrypt_aes_cbc(&key, &iv, data).map_err(|_| INVALID_AES_ARGUMENTS.to_owned()))
    }

    fn decrypt_aes_cbc(&mut self, key: Vec<u8>, iv: Vec<u8>, data: Vec<u8>) -> BytesResult {
        self.charge_bytes(data.len())?;
        Ok(decrypt_aes_cbc(&key, &iv, data).map_err(|_| INVALID_AES_ARGUMENTS.to_owned()))
    }

    fn own_certificate(&mut self) -> Result<Result<guest::Certificate, String>> {
        Ok(self.driver.key().map(|key| to_guest(&key.certificate)))
    }

    fn sign(&mut self, scheme: SignatureScheme, data: Vec<u8>) -> BytesResult {
        let scheme = match scheme {
            SignatureScheme::Pkcs1 => &RSA_PKCS1_SHA256,
            SignatureScheme::Pss => &RSA_PSS_SHA256,
        };
        self.run_rsa(data.len(), |driver| driver.key()?.sign(scheme, &data))
    }

    fn decrypt(&mut self, algorithm: HashAlgorithm, block: Vec<u8>) -> BytesResult {
        self.run_rsa(block.len(), |driver| driver.key()?.decrypt(oaep(algorithm), &block))
    }

    fn check_peer(&mut self, chain: Vec<u8>, trusted: Vec<String>) -> Result<Result<guest::Certificate, String>> {
        self.charge_bytes(chain.len())?;
        Ok(check_peer(&self.driver, &chain, &trusted))
    }

    fn verify(&mut self, peer: Vec<u8>, scheme: SignatureScheme, data: Vec<u8>, signature: Vec<u8>) -> Result<bool> {
        let scheme = match scheme {
            SignatureScheme::Pkcs1 => &RSA_PKCS1_2048_8192_SHA256,
            SignatureScheme::Pss => &RSA_PSS_2048_8192_SHA256,
        };
        self.run_rsa(data.len(), |_| parse_peer(&peer).is_ok_and(|peer| peer.verify(scheme, &data, &signature)))
    }

    fn encrypt(&mut self, peer: Vec<u8>, algorithm: HashAlgorithm, block: Vec<u8>) -> BytesResult {
        self.run_rsa(block.len(), |_| parse_peer(&peer)?.encrypt(oaep(algorithm), &block))
    }
}

fn check_peer(driver: &DriverState, chain: &[u8], trusted: &[String]) -> Result<guest::Certificate, String> {
    let trusted: Result<Vec<_>, _> = trusted.iter().map(|text| Fingerprint::parse(text)).collect();
    let trusted = trusted.map_err(|reason| format!("a fingerprint in the settings {reason}"))?;
    let peer = parse_peer(chain)?;
    let accepted = to_guest(&peer);
    driver.host()?.check_peer(peer, &trusted)?;
    Ok(accepted)
}

fn parse_peer(chain: &[u8]) -> Result<Certificate, String> {
    Certificate::parse(chain).map_err(|reason| format!("the server's certificate {reason}; create a new one"))
}

fn to_guest(certificate: &Certificate) -> guest::Certificate {
    let key_bytes = certificate.key_bytes() as u32;
    guest::Certificate { der: certificate.der.clone(), key_bytes, uri: certificate.uri.clone() }
}

fn oaep(algorithm: HashAlgorithm) -> &'static OaepAlgorithm {
    match algorithm {
        HashAlgorithm::Sha1 => &OAEP_SHA1_MGF1SHA1,
        HashAlgorithm::Sha256 => &OAEP_SHA256_MGF1SHA256,
    }
}

fn aes_key(key: &[u8]) -> Result<UnboundCipherKey, Unspecified> {
    UnboundCipherKey::new(if key.len() == AES_128_KEY_LEN { &AES_128 } else { &AES_256 }, key)
}

fn encrypt_aes_cbc(key: &[u8], iv: &[u8], mut data: Vec<u8>) -> Result<Vec<u8>, Unspecified> {
    EncryptingKey::cbc(aes_key(key)?)?.less_safe_encrypt(&mut data, EncryptionContext::Iv128(iv.try_into()?))?;
    Ok(data)
}

fn decrypt_aes_cbc(key: &[u8], iv: &[u8], mut data: Vec<u8>) -> Result<Vec<u8>, Unspecified> {
    DecryptingKey::cbc(aes_key(key)?)?.decrypt(&mut data, DecryptionContext::Iv128(iv.try_into()?))?;
    Ok(data)
}
