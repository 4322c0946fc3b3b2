//! RSAES-PKCS1-v1_5 (RFC 8017, 7.2.1), with which the policy Basic128Rsa15 encrypts passwords.
//!
//! The gateway does not offer this obsolete padding to plugins. Its weakness needs an attacker who has the ciphertext,
//! so the driver uses it only inside an encrypted channel. It involves no private key.

use num_bigint::BigUint;

use crate::binary::{Error, Reader, Result};
use crate::host::Host;

pub(super) const ENCRYPTION_URI: &str = "http://www.w3.org/2001/04/xmlenc#rsa-1_5";
const MIN_PADDING_BYTES: usize = 11;
const VERSION_TAG: u8 = 0xA0;
const LONG_LENGTH: u8 = 0x80;
const NO_KEY: Error = Error::Invalid("has a certificate without a usable RSA key");

/// The gateway must have checked `certificate`, which limits the size of its key.
pub(super) fn encrypt(host: &dyn Host, certificate: &[u8], plain: &[u8]) -> Result<Vec<u8>> {
    let (modulus, exponent) = read_public_key(certificate).map_err(|_| NO_KEY)?;
    let key_bytes = modulus.bits().div_ceil(8) as usize;
    if key_bytes <= MIN_PADDING_BYTES {
        return Err(NO_KEY);
    }
    let mut encrypted = Vec::new();
    for part in plain.chunks(key_bytes - MIN_PADDING_BYTES) {
        let padding = nonzero_random_bytes(host, key_bytes - part.len() - 3);
        let block = [&[0, 2], &padding[..], &[0], part].concat();
        let digits = BigUint::from_bytes_be(&block).modpow(&exponent, &modulus).to_bytes_be();
        encrypted.resize(encrypted.len() + key_bytes - digits.len(), 0);
        encrypted.extend(digits);
    }
    Ok(encrypted)
}

fn nonzero_random_bytes(host: &dyn Host, count: usize) -> Vec<u8> {
    let mut bytes = Vec::new();
    while bytes.len() < count {
        let random = host.random_bytes((count - bytes.len()) as u32);
        bytes.extend(random.into_iter().filter(|byte| *byte != 0));
    }
    bytes
}

/// Returns the modulus and the exponent of an X.509 certificate.
fn read_public_key(certificate: &[u8]) -> Result<(BigUint, BigUint)> {
    let mut certificate = read_element(&mut Reader::new(certificate))?;
    let mut fields = read_element(&mut certificate)?;
    // The serial number, the signature's algorithm, the issuer, the validity and the subject precede the key.
    let preceding = 5 + usize::from(fields.rest().starts_with(&[VERSION_TAG]));
    for _ in 0..preceding {
        read_element(&mut fields)?;
    }
    let mut key_info = read_element(&mut fields)?;
    let _algorithm = read_element(&mut key_info)?;
    let mut bits = read_element(&mut key_info)?;
    let _unused_bits = bits.u8()?;
    let mut key = read_element(&mut bits)?;
    let modulus = BigUint::from_bytes_be(read_element(&mut key)?.rest());
    let exponent = BigUint::from_bytes_be(read_element(&mut key)?.rest());
    Ok((modulus, exponent))
}

/// Returns the content of the next element in DER.
fn read_element<'a>(reader: &mut Reader<'a>) -> Result<Reader<'a>> {
    let _tag = reader.u8()?;
    let length = match reader.u8()? {
        short @ ..LONG_LENGTH => short.into(),
        long => {
            let digits = reader.take((long - LONG_LENGTH).into())?;
            digits.iter().fold(0, |length, digit| length << 8 | usize::from(*digit))
        }
    };
    Ok(Reader::new(reader.take(length)?))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;
    use crate::simulation::host::{CLIENT_CERTIFICATE, FakeHost};

    fn element(tag: u8, parts: &[&[u8]]) -> Vec<u8> {
        let content = parts.concat();
        [&[tag, LONG_LENGTH | 2][..], &(content.len() as u16).to_be_bytes(), &content].concat()
    }

    #[test]
    fn the_private_key_recovers_each_padded_block() {
        // With a prime as the modulus, the private exponent is easy to find. This one makes leading zeros common.
        let modulus = (BigUint::from(1_u8) << 521_u32) - 1_u8;
        let exponent = BigUint::from(65_537_u32);
        let private_exponent = exponent.modinv(&(&modulus - 1_u8)).unwrap();
        let key = element(0x30, &[&element(2, &[&modulus.to_bytes_be()]), &element(2, &[&exponent.to_bytes_be()])]);
        let key_info = element(0x30, &[&[0x30, 0], &element(3, &[&[0], &key])]);
        let plain = Vec::from_iter((0..=255).cycle().take(1000));
        for version in [&[][..], &[VERSION_TAG, 0]] {
            let certificate = element(0x30, &[&element(0x30, &[version, &[0x30, 0].repeat(5), &key_info])]);
            let host = FakeHost::new(CLIENT_CERTIFICATE);
            let mut decrypted = Vec::new();
            for block in encrypt(&host, &certificate, &plain).unwrap().chunks(66) {
                let padded = BigUint::from_bytes_be(block).modpow(&private_exponent, &modulus).to_bytes_be();
                let separator = padded.iter().position(|byte| *byte == 0).unwrap();
                assert!(padded.len() == 65 && padded[0] == 2 && separator > 8, "{padded:?}");
                decrypted.extend_from_slice(&padded[separator + 1..]);
            }
            assert_eq!(decrypted, plain);
            assert!(encrypt(&host, &certificate[..50], &plain).unwrap_err().to_string().contains("usable RSA key"));
        }
    }
}
