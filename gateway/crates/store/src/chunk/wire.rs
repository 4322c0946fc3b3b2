//! The byte-level parts of the format: the checksummed frame, varints, sections and deflate.

use std::borrow::Cow;
use std::io::Read as _;

use flate2::bufread::{DeflateDecoder, DeflateEncoder};
use flate2::{Compression, Crc};

const VERSION: u8 = 1;
const PLAIN: u8 = 0;
const DEFLATED: u8 = 1;
/// On less input, deflate saves too little to be worth setting it up for every read.
const MIN_DEFLATE_BYTES: usize = 160;
const MAX_INFLATED_BYTES: usize = 16 << 20;

/// Why a chunk cannot be read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ChunkError {
    /// The bytes have changed, or belong to another source.
    #[error("its checksum is wrong")]
    Checksum,
    /// The chunk is intact, but a later release wrote it.
    #[error("its format version {0} needs a newer release of Tidegate")]
    Version(u8),
    /// The checksum is right, but the content breaks the format.
    #[error("its content is malformed")]
    Malformed,
}

pub(super) fn ensure(is_well_formed: bool) -> Result<(), ChunkError> {
    if is_well_formed { Ok(()) } else { Err(ChunkError::Malformed) }
}

pub(super) fn checksum(source: u64, version: u8, payload: &[u8]) -> [u8; 4] {
    let mut crc = Crc::new();
    crc.update(&source.to_le_bytes());
    crc.update(&[version]);
    crc.update(payload);
    crc.sum().to_le_bytes()
}

/// Prefixes the payload with the version and the checksum.
pub(super) fn frame(source: u64, payload: &[u8]) -> Vec<u8> {
    [&[VERSION][..], &checksum(source, VERSION, payload), payload].concat()
}

/// Checks a blob, and returns its payload.
pub(super) fn unframe(source: u64, blob: &[u8]) -> Result<&[u8], ChunkError> {
    let (&[version, ref stored @ ..], payload) = blob.split_first_chunk::<5>().ok_or(ChunkError::Checksum)?;
    if *stored != checksum(source, version, payload) {
        return Err(ChunkError::Checksum);
    }
    if version != VERSION {
        return Err(ChunkError::Version(version));
    }
    Ok(payload)
}

pub(super) fn deflate(plain: &[u8]) -> Vec<u8> {
    if plain.len() >= MIN_DEFLATE_BYTES {
        let mut deflated = vec![DEFLATED];
        let result = DeflateEncoder::new(plain, Compression::new(4)).read_to_end(&mut deflated);
        if result.is_ok_and(|length| length < plain.len()) {
            return deflated;
        }
    }
    [&[PLAIN], plain].concat()
}

pub(super) fn inflate(bytes: &[u8]) -> Result<Cow<'_, [u8]>, ChunkError> {
    match bytes {
        [PLAIN, plain @ ..] => Ok(Cow::Borrowed(plain)),
        [DEFLATED, deflated @ ..] => {
            let mut plain = Vec::new();
            let result = DeflateDecoder::new(deflated).take(MAX_INFLATED_BYTES as u64).read_to_end(&mut plain);
            ensure(result.is_ok_and(|length| length < MAX_INFLATED_BYTES))?;
            Ok(Cow::Owned(plain))
        }
        _ => Err(ChunkError::Malformed),
    }
}

pub(super) fn write_unsigned(number: u64, out: &mut Vec<u8>) {
    prost::encoding::encode_varint(number, out);
}

pub(super) fn write_signed(number: i64, out: &mut Vec<u8>) {
    write_unsigned(((number << 1) ^ (number >> 63)).cast_unsigned(), out);
}

pub(super) fn write_count(count: usize, out: &mut Vec<u8>) {
    write_unsigned(count as u64, out);
}

pub(super) fn write_section(bytes: &[u8], out: &mut Vec<u8>) {
    write_count(bytes.len(), out);
    out.extend_from_slice(bytes);
}

/// Reads what the `write_` functions wrote. It holds the bytes that are left.
pub(super) struct WireReader<'a>(pub(super) &'a [u8]);

impl<'a> WireReader<'a> {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn bytes(&mut self, length: usize) -> Result<&'a [u8], ChunkError> {
        self.0.split_off(..length).ok_or(ChunkError::Malformed)
    }

    pub(super) fn byte(&mut self) -> Result<u8, ChunkError> {
        Ok(self.bytes(1)?[0])
    }

    pub(super) fn unsigned(&mut self) -> Result<u64, ChunkError> {
        prost::encoding::decode_varint(&mut self.0).map_err(|_| ChunkError::Malformed)
    }

    pub(super) fn signed(&mut self) -> Result<i64, ChunkError> {
        let zigzag = self.unsigned()?;
        Ok((zigzag >> 1).cast_signed() ^ -(zigzag & 1).cast_signed())
    }

    pub(super) fn count(&mut self, max: usize) -> Result<usize, ChunkError> {
        let count = self.unsigned()?;
        ensure(count <= max as u64)?;
        Ok(count as usize)
    }

    pub(super) fn section(&mut self) -> Result<&'a [u8], ChunkError> {
        let length = self.count(self.0.len())?;
        self.bytes(length)
    }

    pub(super) fn text(&mut self) -> Result<&'a str, ChunkError> {
        std::str::from_utf8(self.section()?).map_err(|_| ChunkError::Malformed)
    }
}

/// Converts a stored number to an index into `length` items.
pub(super) fn to_index(number: i64, length: usize) -> Result<usize, ChunkError> {
    usize::try_from(number).ok().filter(|index| *index < length).ok_or(ChunkError::Malformed)
}
