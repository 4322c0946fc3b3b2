//! An X.509 certificate with an RSA key, and the operations with that public key.
//!
//! A certificate is trusted by its fingerprint, so its issuer and signature do not matter. Neither do its dates,
//! because the clocks of the gateway and of equipment are often wrong.

use aws_lc_rs::rsa::{OaepAlgorithm, OaepPublicEncryptingKey, PublicEncryptingKey};
use aws_lc_rs::signature::{RsaParameters, UnparsedPublicKey};
use tidegate_base::tls::fingerprint::{Fingerprint, sha1_thumbprint};
use x509_cert::certificate::{CertificateInner, Profile};
use x509_cert::der::{self, Decode as _, Encode as _, Reader as _, SliceReader};
use x509_cert::ext::pkix::SubjectAltName;
use x509_cert::ext::pkix::name::GeneralName;
use x509_cert::serial_number::SerialNumber;

const MAX_CERTIFICATE_BYTES: usize = 16 << 10;
/// The library itself refuses keys below 2,048 bits.
const MAX_KEY_BITS: usize = 4_096;

/// Accepts serial numbers that are longer than RFC 5280 allows.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Debug)]
struct AnySerialNumber;

impl Profile for AnySerialNumber {
    fn check_serial_number(_: &SerialNumber<Self>) -> der::Result<()> {
        Ok(())
    }
}

/// A parsed certificate.
pub struct Certificate {
    /// Without the rest of its chain.
    pub der: Vec<u8>,
    /// The digest of `der`.
    pub fingerprint: Fingerprint,
    /// The distinguished name, as in `CN=press,O=Plant`.
    pub subject: String,
    /// The first URI among its alternative names.
    pub uri: Option<String>,
    /// In Unix milliseconds.
    pub valid_from_ms: i64,
    /// In Unix milliseconds.
    pub valid_until_ms: i64,
    key_der: Vec<u8>,
    key: OaepPublicEncryptingKey,
}

impl Certificate {
    /// Parses the first certificate of a chain. The error continues a sentence about it.
    pub(crate) fn parse(chain: &[u8]) -> Result<Self, String> {
        let unreadable = |error: der::Error| format!("is not a valid X.509 certificate ({error})");
        let der = SliceReader::new(chain).and_then(|mut reader| reader.tlv_bytes()).map_err(unreadable)?;
        if der.len() > MAX_CERTIFICATE_BYTES {
            return Err(format!("has more than {MAX_CERTIFICATE_BYTES} bytes"));
        }
        let parsed = CertificateInner::<AnySerialNumber>::from_der(der).map_err(unreadable)?;
        let content = parsed.tbs_certificate();
        let key_der = content.subject_public_key_info().to_der().map_err(unreadable)?;
        let key = PublicEncryptingKey::from_der(&key_der).ok().filter(|key| key.key_size_bits() <= MAX_KEY_BITS);
        let key = key.and_then(|key| OaepPublicEncryptingKey::new(key).ok());
        let names = content.get_extension::<SubjectAltName>().ok().flatten();
        let uri = names.into_iter().flat_map(|(_, names)| names.0).find_map(|name| match name {
            GeneralName::UniformResourceIdentifier(uri) => Some(uri.to_string()),
            _ => None,
        });
        Ok(Self {
            der: der.to_vec(),
            fingerprint: Fingerprint::of(der),
            subject: content.subject().to_string(),
            uri,
            valid_from_ms: content.validity().not_before.to_unix_duration().as_millis() as i64,
            valid_until_ms: content.validity().not_after.to_unix_duration().as_millis() as i64,
            key_der,
            key: key.ok_or("does not have an RSA key of 2048 to 4096 bits")?,
        })
    }

    /// The SHA-1 digest, only for display.
    #[must_use]
    pub fn thumbprint(&self) -> String {
        sha1_thumbprint(&self.der)
    }

    pub(crate) fn key_bytes(&self) -> usize {
        self.key.key_size_bytes()
    }

    pub(crate) fn verify(&self, scheme: &'static RsaParameters, data: &[u8], signature: &[u8]) -> bool {
        UnparsedPublicKey::new(scheme, &self.key_der).verify(data, signature).is_ok()
    }

    pub(crate) fn encrypt(&self, padding: &'static OaepAlgorithm, block: &[u8]) -> Result<Vec<u8>, String> {
        let mut encrypted = vec![0; self.key_bytes()];
        self.key.encrypt(padding, block, &mut encrypted, None).map_err(|_| "the block is too long for the key")?;
        Ok(encrypted)
    }
}
