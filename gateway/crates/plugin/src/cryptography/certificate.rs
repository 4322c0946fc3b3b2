//! An X.509 certificate with an RSA key, and the operations with that public key.
//!
//! A certificate is trusted by its fingerprint, so its issuer and signature do not matter. Neither do its dates,
//! because the clocks of the gateway and of equipment are often wrong. So only the fields that are used have to be
//! valid.

use aws_lc_rs::rsa::{OaepAlgorithm, OaepPublicEncryptingKey, PublicEncryptingKey};
use aws_lc_rs::signature::{RsaParameters, UnparsedPublicKey};
use tidegate_base::tls::fingerprint::{Fingerprint, sha1_thumbprint};
use x509_cert::der::oid::AssociatedOid as _;
use x509_cert::der::{self, AnyRef, Decode as _, Reader as _, SliceReader, Tag, Tagged as _};
use x509_cert::ext::Extensions;
use x509_cert::ext::pkix::SubjectAltName;
use x509_cert::ext::pkix::name::GeneralName;
use x509_cert::name::Name;

const MAX_CERTIFICATE_BYTES: usize = 16 << 10;
/// The library itself refuses keys below 2,048 bits.
const MAX_KEY_BITS: usize = 4_096;
const VERSION_TAG: u8 = 0xA0;
const EXTENSIONS_TAG: u8 = 0xA3;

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
    /// In Unix milliseconds, or 0 if it is unreadable.
    pub valid_from_ms: i64,
    /// In Unix milliseconds, or 0 if it is unreadable.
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
        let content = split_sequence(der).map_err(unreadable)?.first().copied().unwrap_or_default();
        let fields = split_sequence(content).map_err(unreadable)?;
        let has_version = fields.first().is_some_and(|field| field.starts_with(&[VERSION_TAG]));
        let [_serial_number, _algorithm, _issuer, validity, subject, key_der, optional @ ..] =
            &fields[has_version.into()..]
        else {
            return Err("is not a valid X.509 certificate (it lacks fields)".to_owned());
        };
        let times = split_sequence(validity).map_err(unreadable)?;
        let time_ms = |index: usize| times.get(index).and_then(|time| parse_time(time)).unwrap_or_default();
        let key = PublicEncryptingKey::from_der(key_der).ok().filter(|key| key.key_size_bits() <= MAX_KEY_BITS);
        let key = key.and_then(|key| OaepPublicEncryptingKey::new(key).ok());
        Ok(Self {
            der: der.to_vec(),
            fingerprint: Fingerprint::of(der),
            subject: Name::from_der(subject).map_err(unreadable)?.to_string(),
            uri: optional.iter().find(|field| field.starts_with(&[EXTENSIONS_TAG])).and_then(|field| find_uri(field)),
            valid_from_ms: time_ms(0),
            valid_until_ms: time_ms(1),
            key_der: key_der.to_vec(),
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

/// Returns the elements of a constructed value, each with its tag and length.
fn split_sequence(der: &[u8]) -> der::Result<Vec<&[u8]>> {
    let mut reader = SliceReader::new(AnyRef::from_der(der)?.value())?;
    let mut elements = Vec::new();
    while !reader.is_finished() {
        elements.push(reader.tlv_bytes()?);
    }
    Ok(elements)
}

/// Returns Unix milliseconds. Unlike `x509_cert`, this accepts zone offsets and years before 1970, which a device
/// creates if its clock is not set.
fn parse_time(der: &[u8]) -> Option<i64> {
    let time = AnyRef::from_der(der).ok()?;
    let text = str::from_utf8(time.value()).ok()?;
    let century = match time.tag() {
        Tag::UtcTime if text < "50" => "20",
        Tag::UtcTime => "19",
        _ => "",
    };
    let text = [century, text].concat();
    let (date, time_of_day) = text.split_at_checked("YYYYMMDD".len())?;
    Some(format!("{date}T{time_of_day}").parse::<jiff::Timestamp>().ok()?.as_millisecond())
}

fn find_uri(field: &[u8]) -> Option<String> {
    let extensions = Extensions::from_der(AnyRef::from_der(field).ok()?.value()).ok()?;
    let extension = extensions.iter().find(|extension| extension.extn_id == SubjectAltName::OID)?;
    let names = SubjectAltName::from_der(extension.extn_value.as_bytes()).ok()?;
    names.0.into_iter().find_map(|name| match name {
        GeneralName::UniformResourceIdentifier(uri) => Some(uri.to_string()),
        _ => None,
    })
}
