//! Passwords: argon2id hashes and generated passwords.

use argon2::Params;
use argon2::password_hash::PasswordHasher;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use tidegate_base::process::{fault_points, memory};
use tidegate_base::random::random;

use super::AuthError;
use super::stored_hash::{HashAlgorithm, StoredHash, argon2id};

/// Minimum length of a new password, in characters.
pub(crate) const MIN_PASSWORD_CHARS: usize = 8;

/// Maximum length of a password, in bytes.
pub(crate) const MAX_PASSWORD_BYTES: usize = 256;

/// OWASP recommends several equally strong argon2id settings. This one needs the least memory: 7 MiB, five passes, one
/// lane.
const PARAMS: Params = match Params::new(7 * 1024, 5, 1, None) {
    Ok(params) => params,
    Err(_) => panic!("valid parameters"),
};

/// The lowest cost, only for tests.
const CHEAP_PARAMS: Params = match Params::new(8, 1, 1, None) {
    Ok(params) => params,
    Err(_) => panic!("valid parameters"),
};

/// The characters of generated passwords. Look-alikes (0, 1, I, O, i, l, o) are excluded.
const ALPHABET: &[u8; 55] = b"23456789abcdefghjkmnpqrstuvwxyzABCDEFGHJKLMNPQRSTUVWXYZ";
const GENERATED_CHARS: usize = 24;

/// Hashes a password with argon2id and a new salt, and returns a PHC string. Takes 7 MiB and about 20 ms of CPU time,
/// so call it only where blocking is allowed.
///
/// # Errors
/// [`AuthError::InvalidPasswordLength`] when the password is shorter than [`MIN_PASSWORD_CHARS`] or longer than
/// [`MAX_PASSWORD_BYTES`].
pub fn hash_password(password: &str) -> Result<String, AuthError> {
    hash_user_password(password, false)
}

/// Like [`hash_password`]. The password of an MQTT-only user has no minimum length, because its device may be hard to
/// reconfigure.
pub fn hash_user_password(password: &str, is_mqtt_only: bool) -> Result<String, AuthError> {
    let is_too_short = !is_mqtt_only && password.chars().count() < MIN_PASSWORD_CHARS;
    if is_too_short || password.len() > MAX_PASSWORD_BYTES {
        return Err(AuthError::InvalidPasswordLength);
    }
    let params = if fault_points::uses_cheap_hashes() { CHEAP_PARAMS } else { PARAMS };
    let hash = argon2id(params)
        .hash_password_with_salt(password.as_bytes(), &random::<16>())
        .expect("invariant: the parameters and the salt's length are valid");
    // Release the 7 MiB now. Otherwise later allocations during the first start would be scattered over that memory and
    // keep it resident.
    memory::purge();
    Ok(hash.to_string())
}

/// Checks a password against a hash, with the cost parameters of that hash.
pub(super) fn verify(password: &[u8], hash: &StoredHash) -> bool {
    let is_match = hash.matches(password);
    if !is_match && !matches!(hash.algorithm, HashAlgorithm::Argon2id(_)) {
        // A fast refusal would reveal that the user exists, and make guessing cheaper.
        std::hint::black_box(dummy_hash().matches(password));
    }
    is_match
}

/// The hash to verify against for an unknown user, so that the check takes as long as for a wrong password.
pub(super) fn dummy_hash() -> StoredHash {
    let hash = "$argon2id$v=19$m=7168,t=5,p=1$bm9ib2R5IGlzIGhlcmUh$AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA";
    StoredHash::parse(hash).expect("invariant: a valid PHC string")
}

/// Returns a random hash that matches no known password, for a user without a password.
#[must_use]
pub fn unusable_password_hash() -> String {
    let (salt, hash) = (STANDARD_NO_PAD.encode(random::<16>()), STANDARD_NO_PAD.encode(random::<32>()));
    format!("$argon2id$v=19$m=7168,t=5,p=1${salt}${hash}")
}

/// Generates a password of 24 letters and digits (138 bits). No two characters look alike, so it is safe to copy by
/// hand.
#[must_use]
pub fn generate_password() -> String {
    // Discard bytes above the last whole multiple of the alphabet's size, to avoid modulo bias.
    let unbiased_limit = u8::MAX - u8::MAX % 55;
    std::iter::repeat_with(random::<32>)
        .flatten()
        .filter(|byte| *byte < unbiased_limit)
        .map(|byte| char::from(ALPHABET[usize::from(byte) % ALPHABET.len()]))
        .take(GENERATED_CHARS)
        .collect()
}

/// A hash that is cheap to verify, for tests of the code that uses hashes.
#[cfg(test)]
pub(super) fn cheap_hash(password: &str) -> String {
    let hash = argon2id(CHEAP_PARAMS).hash_password_with_salt(password.as_bytes(), &random::<16>());
    hash.expect("valid parameters").to_string()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use std::collections::HashSet;

    use super::*;

    #[test]
    fn hash_uses_owasp_parameters_and_matches_only_its_password() {
        let text = hash_password("correct horse").unwrap();
        assert!(text.starts_with("$argon2id$v=19$m=7168,t=5,p=1$"), "{text}");
        let hash = StoredHash::parse(&text).unwrap();
        assert!(verify(b"correct horse", &hash));
        assert!(!verify(b"correct horsf", &hash));
        assert!(!verify(b"", &hash));
    }

    #[test]
    fn unusable_hashes_are_valid_and_unique() {
        let [first, second] = [(); 2].map(|()| unusable_password_hash());
        assert!(StoredHash::parse(&first).is_ok() && first != second, "{first}");
    }

    #[test]
    fn hashes_of_the_same_password_differ() {
        assert_ne!(cheap_hash("same"), cheap_hash("same"));
    }

    #[test]
    fn password_length_is_limited() {
        for short in ["", "1234567", "äöüäöüä"] {
            assert_eq!(hash_password(short), Err(AuthError::InvalidPasswordLength), "{short}");
        }
        assert!(hash_password("äöüäöüäö").is_ok());
        assert_eq!(hash_password(&"x".repeat(MAX_PASSWORD_BYTES + 1)), Err(AuthError::InvalidPasswordLength));
        assert!(hash_password(&"x".repeat(MAX_PASSWORD_BYTES)).is_ok());
    }

    #[test]
    fn unsupported_or_costly_hashes_are_rejected() {
        let good = cheap_hash("x");
        assert!(StoredHash::parse(&good).is_ok());
        for bad in [
            String::new(),
            "secret".into(),
            good.replace("argon2id", "argon2i"),
            good.replace("m=8", "m=1048576"),
            good.replace("t=1", "t=99"),
            good.rsplit_once('$').unwrap().0.to_owned(),
        ] {
            assert!(StoredHash::parse(&bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn dummy_hash_costs_as_much_as_a_real_one() {
        let real_hash = StoredHash::parse(&hash_password("12345678").unwrap()).unwrap();
        assert_eq!(dummy_hash().algorithm, real_hash.algorithm);
        assert_eq!(dummy_hash().output.len(), real_hash.output.len());
    }

    #[test]
    fn generated_passwords_are_unique_and_easy_to_paste() {
        let mut passwords = HashSet::new();
        let mut used_chars = HashSet::new();
        for _ in 0..500 {
            let password = generate_password();
            assert_eq!(password.len(), GENERATED_CHARS);
            assert!(password.bytes().all(|byte| ALPHABET.contains(&byte)));
            used_chars.extend(password.bytes());
            assert!(passwords.insert(password));
        }
        assert_eq!(used_chars.len(), ALPHABET.len(), "every character is used");
    }
}
