//! Signs, encrypts and verifies single chunks (Part 6, 6.7.2), and derives their keys (6.7.5).
//!
//! ```text
//! | message header | security header | sequence header | body | padding | signature |
//! |<------------------------------ signed ----------------------------->|
//!                                    |<----------------- encrypted ---------------->|
//! ```
//!
//! Here, `header` is the first two parts and `payload` the next two. The padding is read only after the signature has
//! been verified, so it is no oracle.

use super::policy::{NO_POLICY, Policy, URI_PREFIX};
use crate::binary::status::TRUST_ADVICE;
use crate::binary::{Error, Reader, Result, Writer};
use crate::host::Host;
use crate::wit::{Certificate, HashAlgorithm};

const AES_BLOCK_BYTES: usize = 16;
const HMAC_BYTES: usize = 32;
/// With a longer RSA key, the size of the padding has a second byte.
const SHORT_KEY_BYTES: u32 = 256;
/// Twice what a response to OpenSecureChannel needs. Each block costs an operation with the private key.
const MAX_RSA_BLOCKS: usize = 8;
/// Also for a failed decryption.
const BAD_SIGNATURE: Error = Error::Invalid("has a bad signature");

/// The policy of a channel, and its two parties. The peer's certificate is trusted.
pub(crate) struct Security {
    pub(crate) policy: &'static Policy,
    pub(crate) own: Certificate,
    pub(crate) peer: Certificate,
}

fn policy_uri(security: Option<&Security>) -> String {
    [URI_PREFIX, security.map_or(NO_POLICY, |security| security.policy.name)].concat()
}

/// Completes an OpenSecureChannel chunk, of which `header` has the message header.
pub(crate) fn seal_asymmetric(
    host: &dyn Host,
    security: Option<&Security>,
    mut header: Writer,
    payload: &[u8],
) -> Result<Vec<u8>> {
    header.text(&policy_uri(security));
    let Some(Security { policy, own, peer }) = security else {
        header.null().null();
        return Ok(plain_chunk(header, payload));
    };
    header.bytes(&own.der).bytes(&host.hash(HashAlgorithm::Sha1, &peer.der));
    let layout = Layout {
        plain_block: rsa_block_bytes(peer, policy.encryption),
        cipher_block: peer.key_bytes as usize,
        signature: own.key_bytes as usize,
        has_extra_byte: peer.key_bytes > SHORT_KEY_BYTES,
    };
    let mut chunk = layout.pad(&header.0, payload);
    chunk.extend(host.sign(policy.signature, &chunk)?);
    let plain = chunk.split_off(header.0.len());
    chunk.extend(encrypt_rsa(host, peer, policy.encryption, &plain)?);
    Ok(chunk)
}

/// Returns the payload of an OpenSecureChannel chunk. `reader` is at its security header.
pub(crate) fn open_asymmetric(
    host: &dyn Host,
    security: Option<&Security>,
    chunk: &[u8],
    mut reader: Reader<'_>,
) -> Result<Vec<u8>> {
    if reader.bytes()? != policy_uri(security).as_bytes() {
        return Err(unsecured_answer("another security policy"));
    }
    let sender_chain = reader.bytes()?;
    let receiver_thumbprint = reader.bytes()?;
    let encrypted = reader.rest();
    let Some(Security { policy, own, peer }) = security else { return Ok(encrypted.to_vec()) };
    if !sender_chain.starts_with(&peer.der) || receiver_thumbprint != host.hash(HashAlgorithm::Sha1, &own.der) {
        return Err(unsecured_answer("other certificates"));
    }
    let blocks = encrypted.chunks(own.key_bytes as usize);
    if blocks.len() > MAX_RSA_BLOCKS {
        return Err(Error::Invalid("is too large for opening a channel"));
    }
    let header_bytes = chunk.len() - encrypted.len();
    let mut plain = chunk[..header_bytes].to_vec();
    for block in blocks {
        plain.extend(host.decrypt(policy.encryption, block).map_err(|_| BAD_SIGNATURE)?);
    }
    let (signed, signature) = split_signature(&plain, header_bytes, peer.key_bytes as usize)?;
    if !host.verify(&peer.der, policy.signature, signed, signature) {
        return Err(BAD_SIGNATURE);
    }
    remove_padding(&signed[header_bytes..], own.key_bytes > SHORT_KEY_BYTES)
}

/// Some servers refuse a certificate with a fault that they do not secure.
fn unsecured_answer(difference: &str) -> Error {
    format!("the server answered with {difference}; {TRUST_ADVICE}").into()
}

fn rsa_block_bytes(receiver: &Certificate, hash: HashAlgorithm) -> usize {
    let hash_bytes = if hash == HashAlgorithm::Sha1 { 20 } else { 32 };
    receiver.key_bytes as usize - 2 * hash_bytes - 2
}

pub(super) fn encrypt_rsa(
    host: &dyn Host,
    receiver: &Certificate,
    hash: HashAlgorithm,
    plain: &[u8],
) -> Result<Vec<u8>> {
    let mut encrypted = Vec::new();
    for block in plain.chunks(rsa_block_bytes(receiver, hash)) {
        encrypted.extend(host.encrypt(&receiver.der, hash, block)?);
    }
    Ok(encrypted)
}

/// The keys for one direction of a channel.
pub(crate) struct Keys {
    signing: Vec<u8>,
    encryption: Vec<u8>,
    iv: Vec<u8>,
}

impl Keys {
    /// Applies P_SHA256 (RFC 5246, section 5), with the receiver's nonce as the secret and the sender's as the seed.
    pub(crate) fn derive(host: &dyn Host, policy: &Policy, sender_nonce: &[u8], receiver_nonce: &[u8]) -> Self {
        let mut stream = Vec::new();
        let mut chained = sender_nonce.to_vec();
        while stream.len() < HMAC_BYTES + policy.aes_key_bytes + AES_BLOCK_BYTES {
            chained = host.hmac_sha256(receiver_nonce, &chained);
            stream.extend(host.hmac_sha256(receiver_nonce, &[&chained, sender_nonce].concat()));
        }
        let (signing, rest) = stream.split_at(HMAC_BYTES);
        let (encryption, rest) = rest.split_at(policy.aes_key_bytes);
        Self { signing: signing.to_vec(), encryption: encryption.to_vec(), iv: rest[..AES_BLOCK_BYTES].to_vec() }
    }
}

pub(crate) fn seal_symmetric(host: &dyn Host, keys: Option<&Keys>, header: Writer, payload: &[u8]) -> Result<Vec<u8>> {
    const LAYOUT: Layout = Layout {
        plain_block: AES_BLOCK_BYTES,
        cipher_block: AES_BLOCK_BYTES,
        signature: HMAC_BYTES,
        has_extra_byte: false,
    };
    let Some(keys) = keys else { return Ok(plain_chunk(header, payload)) };
    let mut chunk = LAYOUT.pad(&header.0, payload);
    chunk.extend(host.hmac_sha256(&keys.signing, &chunk));
    let plain = chunk.split_off(header.0.len());
    chunk.extend(host.encrypt_aes_cbc(&keys.encryption, &keys.iv, &plain)?);
    Ok(chunk)
}

/// Returns the payload of a chunk that ends with `encrypted`.
pub(crate) fn open_symmetric(host: &dyn Host, keys: Option<&Keys>, chunk: &[u8], encrypted: &[u8]) -> Result<Vec<u8>> {
    let Some(keys) = keys else { return Ok(encrypted.to_vec()) };
    let header = &chunk[..chunk.len() - encrypted.len()];
    let decrypted = host.decrypt_aes_cbc(&keys.encryption, &keys.iv, encrypted).map_err(|_| BAD_SIGNATURE)?;
    let plain = [header, &decrypted].concat();
    let (signed, signature) = split_signature(&plain, header.len(), HMAC_BYTES)?;
    if !host.verify_hmac_sha256(&keys.signing, signed, signature) {
        return Err(BAD_SIGNATURE);
    }
    remove_padding(&signed[header.len()..], false)
}

/// Starts a chunk of a type such as `MSGF`. Its size is filled in when it is sealed.
pub(crate) fn start_chunk(kind: &[u8; 4]) -> Writer {
    let mut header = Writer::default();
    header.raw(kind).u32(0);
    header
}

pub(crate) fn plain_chunk(Writer(mut chunk): Writer, payload: &[u8]) -> Vec<u8> {
    chunk.extend_from_slice(payload);
    let size = chunk.len();
    set_size(&mut chunk, size);
    chunk
}

fn set_size(chunk: &mut [u8], size: usize) {
    chunk[4..8].copy_from_slice(&(size as u32).to_le_bytes());
}

/// Sizes in bytes.
struct Layout {
    plain_block: usize,
    cipher_block: usize,
    signature: usize,
    has_extra_byte: bool,
}

impl Layout {
    /// Returns the part to sign, whose header already has the size after encryption.
    fn pad(&self, header: &[u8], payload: &[u8]) -> Vec<u8> {
        let unpadded = payload.len() + 1 + usize::from(self.has_extra_byte) + self.signature;
        let blocks = unpadded.div_ceil(self.plain_block);
        let padding = blocks * self.plain_block - unpadded;
        let [low, high] = (padding as u16).to_le_bytes();
        let mut chunk = [header, payload].concat();
        chunk.resize(chunk.len() + 1 + padding, low);
        if self.has_extra_byte {
            chunk.push(high);
        }
        set_size(&mut chunk, header.len() + blocks * self.cipher_block);
        chunk
    }
}

fn split_signature(plain: &[u8], header_bytes: usize, signature_bytes: usize) -> Result<(&[u8], &[u8])> {
    if plain.len() < header_bytes + signature_bytes {
        return Err(BAD_SIGNATURE);
    }
    Ok(plain.split_at(plain.len() - signature_bytes))
}

fn remove_padding(mut padded: &[u8], has_extra_byte: bool) -> Result<Vec<u8>> {
    const BAD_PADDING: Error = Error::Invalid("has wrong padding");
    let high = if has_extra_byte { *padded.split_off_last().ok_or(BAD_PADDING)? } else { 0 };
    let low = *padded.last().ok_or(BAD_PADDING)?;
    let padding_bytes = 1 + usize::from(u16::from_le_bytes([low, high]));
    let (payload, padding) = padded.split_at(padded.len().checked_sub(padding_bytes).ok_or(BAD_PADDING)?);
    if padding.iter().any(|byte| *byte != low) {
        return Err(BAD_PADDING);
    }
    Ok(payload.to_vec())
}
