//! Parses and verifies password hashes: the gateway's own, and those that Mosquitto writes.
//!
//! | text | algorithm |
//! |---|---|
//! | `$argon2id$v=19$m=…,t=…,p=…$SALT$HASH` | argon2id |
//! | `$7$ITERATIONS$SALT$HASH` | PBKDF2 with HMAC-SHA-512 |
//! | `$6$SALT$HASH` | SHA-512 of the password and then the salt. This is not crypt(3)'s `$6$`. |
//!
//! The argon2 crate's own parser refuses Mosquitto's salts of 64 bytes. Costs are limited, because all logins share one
//! queue. A hash is never upgraded at a login: that would end the user's other connections, and an import could no
//! longer recognize its own users.

use std::num::NonZeroU32;

use argon2::{Algorithm, Argon2, Params, Version};
use aws_lc_rs::constant_time::verify_slices_are_equal;
use aws_lc_rs::digest::{SHA512, SHA512_OUTPUT_LEN, digest};
use aws_lc_rs::pbkdf2::{self, PBKDF2_HMAC_SHA512};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD_NO_PAD;

const MAX_TEXT_BYTES: usize = 256;
const MIN_SALT_BYTES: usize = 8;
const MIN_ARGON2_OUTPUT_BYTES: usize = 16;
const MAX_ARGON2_KIB: u32 = 64 * 1024;
const MAX_ARGON2_PASSES: u32 = 10;
const MAX_ARGON2_LANES: u32 = 4;
/// Mosquitto uses 101 or 1,000 by default.
const MAX_PBKDF2_ITERATIONS: u32 = 250_000;

const UNKNOWN: &str = "the password is not hashed in a known format; set it again with mosquitto_passwd";
const DAMAGED: &str = "the password hash is damaged; set the password again";
const TOO_COSTLY: &str = "the password hash takes too long to verify; set the password again with the default cost";

#[derive(Debug, PartialEq, Eq)]
pub(super) enum HashAlgorithm {
    Argon2id(Params),
    Pbkdf2(NonZeroU32),
    Sha512,
}

/// A hash that is valid, and cheap enough to verify.
pub(super) struct StoredHash {
    pub(super) text: Box<str>,
    pub(super) algorithm: HashAlgorithm,
    salt: Vec<u8>,
    pub(super) output: Vec<u8>,
}

/// Checks that the gateway can verify passwords against a hash.
///
/// # Errors
/// Returns the reason, which does not quote the text.
pub fn check_password_hash(text: &str) -> Result<(), &'static str> {
    StoredHash::parse(text).map(drop)
}

impl StoredHash {
    pub(super) fn parse(text: &str) -> Result<Self, &'static str> {
        if text.len() > MAX_TEXT_BYTES {
            return Err(UNKNOWN);
        }
        let parts: Vec<_> = text.split('$').collect();
        let (algorithm, salt, output) = match parts[..] {
            ["", "argon2id", "v=19", costs, salt, output] => (parse_argon2(costs)?, salt, output),
            ["", "7", iterations, salt, output] => (parse_pbkdf2(iterations)?, salt, output),
            ["", "6", salt, output] => (HashAlgorithm::Sha512, salt, output),
            _ => return Err(UNKNOWN),
        };
        let decode = |text: &str| STANDARD_NO_PAD.decode(text.trim_end_matches('=')).map_err(|_| DAMAGED);
        let salt = decode(salt)?;
        let output = decode(output)?;
        let is_complete = match algorithm {
            HashAlgorithm::Argon2id(_) => output.len() >= MIN_ARGON2_OUTPUT_BYTES,
            HashAlgorithm::Pbkdf2(_) | HashAlgorithm::Sha512 => output.len() == SHA512_OUTPUT_LEN,
        };
        if !is_complete || salt.len() < MIN_SALT_BYTES {
            return Err(DAMAGED);
        }
        Ok(Self { text: text.into(), algorithm, salt, output })
    }

    /// Whether this is the hash of `password`. Call it only where blocking is allowed.
    pub(super) fn matches(&self, password: &[u8]) -> bool {
        let Self { algorithm, salt, output, .. } = self;
        let is_output = |computed: &[u8]| verify_slices_are_equal(computed, output).is_ok();
        match algorithm {
            HashAlgorithm::Argon2id(params) => {
                let mut computed = vec![0; output.len()];
                let result = argon2id(params.clone()).hash_password_into(password, salt, &mut computed);
                result.is_ok() && is_output(&computed)
            }
            HashAlgorithm::Pbkdf2(iterations) => {
                pbkdf2::verify(PBKDF2_HMAC_SHA512, *iterations, salt, password, output).is_ok()
            }
            HashAlgorithm::Sha512 => is_output(digest(&SHA512, &[password, salt].concat()).as_ref()),
        }
    }
}

pub(super) fn argon2id(params: Params) -> Argon2<'static> {
    Argon2::new(Algorithm::Argon2id, Version::V0x13, params)
}

fn parse_argon2(costs: &str) -> Result<HashAlgorithm, &'static str> {
    let mut costs = costs.splitn(3, ',');
    let mut next_cost = |prefix: &str| costs.next()?.strip_prefix(prefix)?.parse::<u32>().ok();
    let kib = next_cost("m=").ok_or(DAMAGED)?;
    let passes = next_cost("t=").ok_or(DAMAGED)?;
    let lanes = next_cost("p=").ok_or(DAMAGED)?;
    if kib > MAX_ARGON2_KIB || passes > MAX_ARGON2_PASSES || lanes > MAX_ARGON2_LANES {
        return Err(TOO_COSTLY);
    }
    Params::new(kib, passes, lanes, None).map(HashAlgorithm::Argon2id).map_err(|_| DAMAGED)
}

fn parse_pbkdf2(iterations: &str) -> Result<HashAlgorithm, &'static str> {
    let iterations: NonZeroU32 = iterations.parse().map_err(|_| DAMAGED)?;
    if iterations.get() > MAX_PBKDF2_ITERATIONS {
        return Err(TOO_COSTLY);
    }
    Ok(HashAlgorithm::Pbkdf2(iterations))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    /// Hashes of `shelly1`. `mosquitto_passwd` 2.0.11 wrote the first two. The others have the salts and costs of
    /// Mosquitto 2.1, and come from OpenSSL and the reference implementation of argon2.
    const HASHES: [&str; 4] = [
        "$6$mL6UzEAJSYn1kMqC$qaTlCXh9wZdB/wqucMh2GJpaDmseFT05JHT1coQEBrfHMv1JEgzTkKU0jPWNMPRk5TtOca0vDRTSU/Lrb3Nihw==",
        "$7$101$agnDL2+2yjC+nwAz$iEsgVBDzrwlqCXkSgoR9KDtAMPuM2P+VO4La27jYIGiefL34ldnNbVeAtYK0H3O/zsT2I5gJ+2RzA4KmREzc\
         PQ==",
        "$7$1000$ZCqTNrq3F44z5p3XpIoODB1V7lohQs/+TH5uiaD3FDtIOIillTekFifzFN08uI5wZAdcCV8DB1PYyr0bSGd4ug==$lY3ioVZt497\
         km0SbcccTkPkzBza1eyhVem8h8SB0bpb6WIWq+SLOz6zUIxsiby/uGvSr8YB5JSyfU7HLVRrdlw==",
        "$argon2id$v=19$m=47104,t=1,p=1$ZCqTNrq3F44z5p3XpIoODB1V7lohQs/+TH5uiaD3FDtIOIillTekFifzFN08uI5wZAdcCV8DB1PYy\
         r0bSGd4ug$OYHcn/wC8VPO+6W9Ycjzp4d2me43S4IcV90YmlmskOCEunP/GQjhl/R47mDbuF8JnzGrXvRN9PQu4O/jIGV8Og",
    ];

    #[test]
    fn hashes_of_mosquitto_match_only_their_password() {
        for text in HASHES {
            let hash = StoredHash::parse(text).unwrap();
            assert!(hash.matches(b"shelly1"), "{text}");
            assert!(!hash.matches(b"shelly2"), "{text}");
        }
    }

    #[test]
    fn unusable_hashes_are_refused_with_their_reason() {
        let [sha512, pbkdf2, _, argon2] = HASHES;
        assert_eq!(check_password_hash(&pbkdf2.replace("$101$", "$250000$")), Ok(()));
        for (text, reason) in [
            ("shelly1", UNKNOWN),
            (&sha512.replace("$6$", "$5$"), UNKNOWN),
            (&format!("{argon2}{}", "A".repeat(MAX_TEXT_BYTES)), UNKNOWN),
            (&pbkdf2[..pbkdf2.len() - 4], DAMAGED),
            (&pbkdf2.replace("$101$", "$0$"), DAMAGED),
            (&pbkdf2.replace("$101$", "$250001$"), TOO_COSTLY),
            (&argon2.replace("p=1", "p=0"), DAMAGED),
            (&argon2.replace("p=1", "p=4294967295"), TOO_COSTLY),
        ] {
            assert_eq!(check_password_hash(text), Err(reason), "{text}");
        }
    }
}
