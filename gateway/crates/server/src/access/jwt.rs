//! Signs and verifies HS256 JWTs, the format of all the gateway's tokens.

use jsonwebtoken::errors::ErrorKind;
use jsonwebtoken::{Algorithm, DecodingKey, EncodingKey, Header, Validation};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::value::RawValue;
use tidegate_base::clock::Clock;

use super::signing_keys::SigningKey;

/// Maximum length of a token. Longer ones are rejected without being parsed.
pub(crate) const MAX_TOKEN_BYTES: usize = 4_096;

/// The base64url of `{"alg":"HS256"}`. A token must have exactly the header that the gateway writes for its kind. Any
/// other header is rejected without being parsed.
pub(super) const HEADER: &str = "eyJhbGciOiJIUzI1NiJ9";
/// The base64url of `{"typ":"JWT","alg":"HS256"}`.
const TYPED_HEADER: &str = "eyJ0eXAiOiJKV1QiLCJhbGciOiJIUzI1NiJ9";

/// Whether a token is still valid at `now_ms` (ms since the epoch). `iat` and `exp` are in seconds. A forward jump of
/// `clock` does not shorten the token's lifetime.
pub fn is_unexpired(iat: i64, exp: i64, now_ms: i64, clock: &Clock) -> bool {
    let lifetime_ms = exp.saturating_sub(iat).saturating_mul(1_000);
    now_ms.saturating_sub(clock.forward_jump_ms(lifetime_ms)).div_euclid(1_000) < exp
}

/// Why a JWT was rejected.
pub enum JwtError {
    /// The token is not in this gateway's format.
    Malformed,
    /// The token was signed with another key, or was modified.
    BadSignature,
}

/// Signs and verifies one kind of token.
pub struct JwtCodec {
    pub(super) encoding_key: EncodingKey,
    decoding_key: DecodingKey,
    validation: Validation,
    has_typ_header: bool,
    max_bytes: usize,
}

impl JwtCodec {
    pub(super) fn new(key: &SigningKey) -> Self {
        let mut validation = Validation::new(Algorithm::HS256);
        // Callers check expiry against the gateway's clock.
        validation.validate_exp = false;
        validation.validate_aud = false;
        validation.required_spec_claims.clear();
        Self {
            encoding_key: EncodingKey::from_secret(key.as_bytes()).expect("invariant: the key is not empty"),
            decoding_key: DecodingKey::from_secret(key.as_bytes()).expect("invariant: the key is not empty"),
            validation,
            has_typ_header: false,
            max_bytes: MAX_TOKEN_BYTES,
        }
    }

    /// Creates a codec for tokens of at most `max_bytes` that have the usual `"typ":"JWT"` in their header.
    pub fn with_typ_header(key: &SigningKey, max_bytes: usize) -> Self {
        Self { has_typ_header: true, max_bytes, ..Self::new(key) }
    }

    /// Returns a token with these claims, in the compact form.
    pub fn sign(&self, claims: &impl Serialize) -> String {
        let mut header = Header::new(Algorithm::HS256);
        if !self.has_typ_header {
            header.typ = None;
        }
        let token = jsonwebtoken::encode(&header, claims, &self.encoding_key);
        token.expect("invariant: plain values serialize and HS256 signs with any key")
    }

    /// Verifies the signature and returns the claims. Does not check expiry.
    pub fn verify<T: DeserializeOwned>(&self, token: &str) -> Result<T, JwtError> {
        serde_json::from_str(self.verified_claims(token)?.get()).map_err(|_| JwtError::Malformed)
    }

    /// Not generic, so that jsonwebtoken's parsers are compiled once.
    fn verified_claims(&self, token: &str) -> Result<Box<RawValue>, JwtError> {
        let header = if self.has_typ_header { TYPED_HEADER } else { HEADER };
        let has_expected_header = token.strip_prefix(header).is_some_and(|rest| rest.starts_with('.'));
        if !has_expected_header || token.len() > self.max_bytes {
            return Err(JwtError::Malformed);
        }
        match jsonwebtoken::decode(token, &self.decoding_key, &self.validation) {
            Ok(decoded) => Ok(decoded.claims),
            Err(error) if matches!(error.kind(), ErrorKind::InvalidSignature) => Err(JwtError::BadSignature),
            Err(_) => Err(JwtError::Malformed),
        }
    }
}
