//! The supported security policies (Part 7). All sign symmetrically with HMAC-SHA-256, and encrypt with AES-CBC.

use crate::wit::{HashAlgorithm, SignatureScheme};

pub(crate) const URI_PREFIX: &str = "http://opcfoundation.org/UA/SecurityPolicy#";
pub(crate) const NO_POLICY: &str = "None";
pub(crate) const NONCE_BYTES: u32 = 32;

pub(crate) const MODE_NONE: u32 = 1;
pub(crate) const MODE_SIGN: u32 = 2;
pub(crate) const MODE_SIGN_AND_ENCRYPT: u32 = 3;

#[derive(PartialEq)]
pub(crate) struct Policy {
    pub(crate) name: &'static str,
    pub(crate) signature: SignatureScheme,
    /// The hash of RSA-OAEP.
    pub(crate) encryption: HashAlgorithm,
    pub(crate) aes_key_bytes: usize,
}

/// The best comes first.
pub(crate) static POLICIES: [Policy; 3] = [
    Policy {
        name: "Aes256_Sha256_RsaPss",
        signature: SignatureScheme::Pss,
        encryption: HashAlgorithm::Sha256,
        aes_key_bytes: 32,
    },
    Policy {
        name: "Basic256Sha256",
        signature: SignatureScheme::Pkcs1,
        encryption: HashAlgorithm::Sha1,
        aes_key_bytes: 32,
    },
    Policy {
        name: "Aes128_Sha256_RsaOaep",
        signature: SignatureScheme::Pkcs1,
        encryption: HashAlgorithm::Sha1,
        aes_key_bytes: 16,
    },
];

impl Policy {
    pub(crate) fn find(name: &str) -> Option<&'static Self> {
        POLICIES.iter().find(|policy| policy.name.eq_ignore_ascii_case(name))
    }

    pub(crate) fn signature_uri(&self) -> &'static str {
        match self.signature {
            SignatureScheme::Pkcs1 => "http://www.w3.org/2001/04/xmldsig-more#rsa-sha256",
            SignatureScheme::Pss => "http://opcfoundation.org/UA/security/rsa-pss-sha2-256",
        }
    }
}

pub(crate) fn encryption_uri(hash: HashAlgorithm) -> &'static str {
    match hash {
        HashAlgorithm::Sha1 => "http://www.w3.org/2001/04/xmlenc#rsa-oaep",
        HashAlgorithm::Sha256 => "http://opcfoundation.org/UA/security/rsa-oaep-sha2-256",
    }
}

/// The setting `security`.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum SecurityChoice {
    Best,
    Only(&'static Policy),
    None,
}
