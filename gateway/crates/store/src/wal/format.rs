//! The file format of SQLite's write-ahead log (sqlite.org/fileformat2.html#walformat): a header, then frames of one
//! page each.

use std::io::{self, Write};

use tidegate_base::random::random;

use crate::PAGE_BYTES;

pub(crate) const WAL_HEADER_BYTES: usize = 32;
pub(crate) const FRAME_HEADER_BYTES: usize = 24;
pub(crate) const FRAME_BYTES: u64 = FRAME_HEADER_BYTES as u64 + PAGE_BYTES;
/// With the lowest bit set, checksums read the data as big-endian words.
const MAGIC: u32 = 0x377f_0682;
const FORMAT_VERSION: u32 = 3_007_000;

/// Changes whenever the WAL restarts, which distinguishes current frames from stale ones.
pub(crate) type Salt = [u8; 8];

/// Validates the frames of a WAL in order.
pub(crate) struct FrameValidator {
    pub(crate) salt: Salt,
    big_endian: bool,
    /// The checksum stored in the previous frame, or in the header.
    previous: [u32; 2],
}

impl FrameValidator {
    /// Returns `None` if the WAL header is damaged.
    pub(crate) fn new(header: &[u8; WAL_HEADER_BYTES]) -> Option<Self> {
        let magic = u32_at(header, 0);
        let validator =
            Self { salt: salt_at(header, 16), big_endian: magic & 1 == 1, previous: stored_checksum(header, 24) };
        (magic & !1 == MAGIC && validator.checksum([0, 0], &header[..24]) == validator.previous).then_some(validator)
    }

    /// Whether the next frame is current and intact. A checksum depends only on its frame and the previous stored
    /// checksum, so frames after an invalid one can still be valid.
    pub(crate) fn validate(&mut self, frame: &[u8]) -> bool {
        let previous = std::mem::replace(&mut self.previous, stored_checksum(frame, 16));
        frame_salt(frame) == self.salt
            && self.checksum(self.checksum(previous, &frame[..8]), &frame[FRAME_HEADER_BYTES..]) == self.previous
    }

    fn checksum(&self, [mut first, mut second]: [u32; 2], bytes: &[u8]) -> [u32; 2] {
        let word = if self.big_endian { u32::from_be_bytes } else { u32::from_le_bytes };
        for &[a, b, c, d, e, f, g, h] in bytes.as_chunks::<8>().0 {
            first = first.wrapping_add(word([a, b, c, d])).wrapping_add(second);
            second = second.wrapping_add(word([e, f, g, h])).wrapping_add(first);
        }
        [first, second]
    }
}

/// Writes a WAL whose only commit has these numbered pages, and gives the database `database_pages`.
pub(crate) fn write_single_commit<'a>(
    output: &mut impl Write,
    pages: impl ExactSizeIterator<Item = (u32, &'a [u8])>,
    database_pages: u32,
) -> io::Result<()> {
    let mut chain = FrameValidator { salt: random(), big_endian: false, previous: [0, 0] };
    let checkpoint_number = 0;
    let mut header = [MAGIC, FORMAT_VERSION, PAGE_BYTES as u32, checkpoint_number].map(u32::to_be_bytes).concat();
    header.extend(chain.salt);
    chain.previous = chain.checksum(chain.previous, &header);
    output.write_all(&header)?;
    output.write_all(chain.previous.map(u32::to_be_bytes).as_flattened())?;
    let count = pages.len();
    for (index, (number, page)) in pages.enumerate() {
        let commit_mark = if index + 1 == count { database_pages } else { 0 };
        let start = [number, commit_mark].map(u32::to_be_bytes);
        chain.previous = chain.checksum(chain.checksum(chain.previous, start.as_flattened()), page);
        for part in [start.as_flattened(), &chain.salt, chain.previous.map(u32::to_be_bytes).as_flattened(), page] {
            output.write_all(part)?;
        }
    }
    Ok(())
}

/// The database size in pages after this frame's commit, or `None` if it is not a commit frame.
pub(crate) fn committed_pages(frame: &[u8]) -> Option<u32> {
    Some(u32_at(frame, 4)).filter(|pages| *pages > 0)
}

pub(crate) fn frame_salt(frame: &[u8]) -> Salt {
    salt_at(frame, 8)
}

pub(crate) fn salt_at(bytes: &[u8], offset: usize) -> Salt {
    *bytes[offset..].first_chunk().expect("invariant: the salt lies within its header")
}

fn stored_checksum(bytes: &[u8], offset: usize) -> [u32; 2] {
    [u32_at(bytes, offset), u32_at(bytes, offset + 4)]
}

/// Reads a big-endian number. Returns 0, which is not a valid page number, if `offset` is out of bounds.
pub(crate) fn u32_at(bytes: &[u8], offset: usize) -> u32 {
    bytes.get(offset..).and_then(<[u8]>::first_chunk).map_or(0, |bytes| u32::from_be_bytes(*bytes))
}
