//! The private key of an input, with a self-signed certificate as OPC UA (part 6, 6.2.2) requires it of a client.

use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::rsa::{KeyPair, OaepAlgorithm, OaepPrivateDecryptingKey, PrivateDecryptingKey};
use aws_lc_rs::signature::RsaEncoding;
use rcgen::{
    CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, KeyUsagePurpose, PKCS_RSA_SHA256, RsaKeySize, SanType,
    date_time_ymd,
};
use tidegate_base::text::shorten;

use super::certificate::Certificate;

/// X.509 allows 64, and shortening adds an ellipsis.
const MAX_COMMON_NAME_CHARS: usize = 60;

/// An RSA key pair.
pub struct DriverKey {
    /// What equipment has to trust.
    pub certificate: Certificate,
    signing: KeyPair,
    decrypting: OaepPrivateDecryptingKey,
}

impl DriverKey {
    /// Returns a new key in PKCS #8, and its certificate. Blocks for seconds on a small machine.
    pub fn generate(host_name: &str, input_name: &str) -> Result<(Vec<u8>, Vec<u8>), rcgen::Error> {
        let mut content = CertificateParams::default();
        let common_name = format!("Tidegate {input_name} on {host_name}");
        content.distinguished_name.push(DnType::CommonName, shorten(&common_name, MAX_COMMON_NAME_CHARS));
        content.distinguished_name.push(DnType::OrganizationName, "Tidegate");
        let uri = format!("urn:{host_name}:tidegate:{input_name}");
        content.subject_alt_names = vec![SanType::URI(uri.try_into()?), SanType::DnsName(host_name.try_into()?)];
        // The dates are fixed, because the clock may be wrong. Later years would need another encoding.
        content.not_before = date_time_ymd(1970, 1, 2);
        content.not_after = date_time_ymd(2049, 12, 31);
        content.is_ca = IsCa::ExplicitNoCa;
        content.use_authority_key_identifier_extension = true;
        content.key_usages = vec![
            KeyUsagePurpose::DigitalSignature,
            KeyUsagePurpose::ContentCommitment,
            KeyUsagePurpose::KeyEncipherment,
            KeyUsagePurpose::DataEncipherment,
            KeyUsagePurpose::KeyCertSign,
        ];
        content.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth, ExtendedKeyUsagePurpose::ServerAuth];
        let key = rcgen::KeyPair::generate_rsa_for(&PKCS_RSA_SHA256, RsaKeySize::_2048)?;
        Ok((key.serialize_der(), content.self_signed(&key)?.der().to_vec()))
    }

    /// Reads the result of [`DriverKey::generate`]. Returns `None` if it is damaged.
    #[must_use]
    pub fn parse(private_key: &[u8], certificate: &[u8]) -> Option<Self> {
        Some(Self {
            certificate: Certificate::parse(certificate).ok()?,
            signing: KeyPair::from_pkcs8(private_key).ok()?,
            decrypting: OaepPrivateDecryptingKey::new(PrivateDecryptingKey::from_pkcs8(private_key).ok()?).ok()?,
        })
    }

    pub(crate) fn sign(&self, scheme: &'static dyn RsaEncoding, data: &[u8]) -> Result<Vec<u8>, String> {
        let mut signature = vec![0; self.signing.public_modulus_len()];
        self.signing.sign(scheme, &SystemRandom::new(), data, &mut signature).map_err(|_| "signing has failed")?;
        Ok(signature)
    }

    pub(crate) fn decrypt(&self, padding: &'static OaepAlgorithm, block: &[u8]) -> Result<Vec<u8>, String> {
        let mut buffer = vec![0; self.decrypting.min_output_size()];
        let decrypted = self.decrypting.decrypt(padding, block, &mut buffer, None);
        Ok(decrypted.map_err(|_| "the block was not encrypted for the input's certificate")?.to_vec())
    }
}
