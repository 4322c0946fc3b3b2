//! The SHA-256 digest by which people compare certificates.

use std::fmt;

use aws_lc_rs::digest::{SHA1_FOR_LEGACY_USE_ONLY, SHA1_OUTPUT_LEN, SHA256, SHA256_OUTPUT_LEN, digest};

/// Displays as `AB:CD:…`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Fingerprint(Vec<u8>);

impl Fingerprint {
    /// The fingerprint of a certificate.
    #[must_use]
    pub fn of(der: &[u8]) -> Self {
        Self(digest(&SHA256, der).as_ref().to_vec())
    }

    /// Accepts either case, separators, and the labels `sha256:` and `SHA256 Fingerprint=`.
    pub fn parse(text: &str) -> Result<Self, &'static str> {
        // Windows copies an invisible left-to-right mark with it.
        let is_separator = |char: char| char.is_whitespace() || matches!(char, ':' | '-' | '=' | '\u{200e}');
        let text = text.replace(is_separator, "").to_ascii_lowercase();
        let text = text.trim_start_matches("sha256").trim_start_matches("sha1").trim_start_matches("fingerprint");
        let digits: Option<Vec<u32>> = text.chars().map(|char| char.to_digit(16)).collect();
        let digits = digits.unwrap_or_default();
        if digits.len() == 2 * SHA1_OUTPUT_LEN {
            return Err("is a SHA-1 thumbprint; give the SHA-256 fingerprint, which has 64 hexadecimal digits");
        }
        if digits.len() != 2 * SHA256_OUTPUT_LEN {
            return Err("must be a SHA-256 fingerprint of 64 hexadecimal digits");
        }
        Ok(Self(digits.chunks(2).map(|pair| (pair[0] * 16 + pair[1]) as u8).collect()))
    }
}

/// The SHA-1 digest of a certificate, only for display.
#[must_use]
pub fn sha1_thumbprint(der: &[u8]) -> String {
    to_hex(digest(&SHA1_FOR_LEGACY_USE_ONLY, der).as_ref())
}

fn to_hex(bytes: &[u8]) -> String {
    let pairs: Vec<_> = bytes.iter().map(|byte| format!("{byte:02X}")).collect();
    pairs.join(":")
}

impl fmt::Display for Fingerprint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&to_hex(&self.0))
    }
}
