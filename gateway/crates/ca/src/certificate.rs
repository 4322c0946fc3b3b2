//! Creates and reads the CA, and issues server certificates. The CA and the usual server key are ECDSA P-256.

use std::time::Duration;

use anyhow::{Context as _, ensure};
use aws_lc_rs::hmac;
use aws_lc_rs::signature::{ECDSA_P256_SHA256_ASN1, ECDSA_P256_SHA256_ASN1_SIGNING, EcdsaKeyPair, UnparsedPublicKey};
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair, KeyUsagePurpose,
    PKCS_ECDSA_P256_SHA256, SerialNumber, date_time_ymd,
};
use rustls::crypto::aws_lc_rs::default_provider;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;
use tidegate_base::random::random;
use tidegate_base::time::timestamps::DAY_MS;
use tidegate_base::tls::common_name::common_name;
use tidegate_base::tls::fingerprint::Fingerprint;
use tidegate_base::tls::pem;
use x509_cert::der::{Decode as _, Encode as _};

use crate::constraints;
use crate::validity::Validity;

/// The CA's certificate, with its key.
#[derive(Debug)]
pub struct CaCertificate {
    /// What clients have to trust. It has no key.
    pub pem: String,
    /// The digest of the certificate.
    pub fingerprint: Fingerprint,
    /// The names and addresses that it is valid for, the most useful first.
    pub hosts: Vec<String>,
    der: CertificateDer<'static>,
    issuer: Issuer<'static, KeyPair>,
    /// Clients may pin it, so it never changes.
    pub(crate) server_key: KeyPair,
}

impl CaCertificate {
    /// Returns a new certificate and its key as PEM.
    pub(crate) fn generate(hosts: &[String]) -> anyhow::Result<String> {
        // Trust stores confuse CAs that have the same name. A name can have 64 characters.
        let name = format!("Tidegate CA {:08X} on {:.40}", u32::from_le_bytes(random()), hosts[0]);
        let mut content = CertificateParams::default();
        content.distinguished_name.push(DnType::CommonName, name);
        // The dates are fixed, because the clock may be wrong.
        content.not_before = date_time_ymd(2000, 1, 1);
        content.not_after = date_time_ymd(2200, 1, 1);
        content.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        content.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        // The name constraints would not keep it from signing code or mail.
        content.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
        content.custom_extensions = vec![constraints::encode(hosts)?];
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
        Ok(content.self_signed(&key)?.pem() + &key.serialize_pem())
    }

    /// Reads the result of [`CaCertificate::generate`].
    pub(crate) fn parse(text: &str) -> anyhow::Result<Self> {
        let der = pem::parse_certificates(text, "the file")?.remove(0).der;
        let key_der = pem::parse_private_key(text, "the file")?;
        let server_key = derive_server_key(key_der.secret_der())?;
        let key = KeyPair::try_from(&key_der)?;
        let certificate = x509_cert::Certificate::from_der(&der)?;
        let content = certificate.tbs_certificate();
        let public_key = UnparsedPublicKey::new(&ECDSA_P256_SHA256_ASN1, key.public_key_raw());
        let is_signed = public_key.verify(&content.to_der()?, certificate.signature().raw_bytes()).is_ok();
        ensure!(is_signed, "the certificate does not match the key");

        let hosts = content.get_extension()?.and_then(|(_, extension)| constraints::decode(extension));
        let (hosts, name) = hosts.zip(common_name(&der)).context("the certificate was not created by Tidegate")?;
        let mut issuer = CertificateParams::default();
        issuer.distinguished_name.push(DnType::CommonName, name);
        let issuer = Issuer::new(issuer, key);
        Ok(Self {
            pem: pem::encode_certificate(&der),
            fingerprint: Fingerprint::of(&der),
            hosts,
            der,
            issuer,
            server_key,
        })
    }

    /// Issues a certificate for `key`. The chain includes the CA, for clients that know only its fingerprint.
    pub(crate) fn issue(&self, hosts: &[String], validity: Validity, key: &KeyPair) -> anyhow::Result<CertifiedKey> {
        let to_date = |day: u32| date_time_ymd(1970, 1, 1) + Duration::from_millis(DAY_MS.unsigned_abs()) * day;
        let mut content = CertificateParams::new(hosts)?;
        // Some clients apply the name constraints to the common name too. Unlike other hosts, this one always fits.
        content.distinguished_name.push(DnType::CommonName, "localhost");
        content.not_before = to_date(validity.first_day);
        content.not_after = to_date(validity.last_day);
        content.is_ca = IsCa::ExplicitNoCa;
        content.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        content.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
        // Python 3.13 and later require this extension.
        content.use_authority_key_identifier_extension = true;
        // The default follows from the key, and Firefox refuses two certificates with one serial number.
        content.serial_number = Some(SerialNumber::from_slice(&random::<16>()));
        let chain = vec![content.signed_by(key, &self.issuer)?.into(), self.der.clone()];
        let key = PrivateKeyDer::try_from(key.serialize_der()).map_err(anyhow::Error::msg)?;
        Ok(CertifiedKey::from_der(chain, key, &default_provider())?)
    }
}

/// Derives the key from that of the CA, so that it needs no file, and a backup of the CA includes it.
fn derive_server_key(ca_key: &[u8]) -> anyhow::Result<KeyPair> {
    // The DER of an ECPrivateKey (RFC 5915) before and after its 32 bytes: version 1, and the curve P-256.
    const BEFORE: [u8; 7] = [0x30, 0x31, 0x02, 0x01, 0x01, 0x04, 0x20];
    const AFTER: [u8; 12] = [0xa0, 0x0a, 0x06, 0x08, 0x2a, 0x86, 0x48, 0xce, 0x3d, 0x03, 0x01, 0x07];
    let mut secret = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, ca_key), b"server key").as_ref().to_vec();
    // The number must be below the order of the curve.
    secret[0] &= 0x7f;
    let key =
        EcdsaKeyPair::from_private_key_der(&ECDSA_P256_SHA256_ASN1_SIGNING, &[&BEFORE, &secret[..], &AFTER].concat())?;
    Ok(KeyPair::try_from(key.to_pkcs8v1()?.as_ref())?)
}
