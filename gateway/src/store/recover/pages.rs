//! Reads the newest committed version of each page, from the database file or its write-ahead log.
//!
//! The format is described at sqlite.org/fileformat2.html.

use std::collections::HashMap;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use crate::store::{PAGE_BYTES, wal_of};

pub(super) const PAGE: usize = PAGE_BYTES as usize;
const LOG_HEADER: usize = 32;
const FRAME_HEADER: usize = 24;
/// The lowest bit of the magic number says whether checksums are big-endian.
const LOG_MAGIC: u32 = 0x377f_0682;

/// The pages of a damaged database, numbered from 1.
pub(super) struct Pages {
    file: File,
    log: Option<(File, LogIndex)>,
    count: u32,
}

/// What the committed frames of a log contain.
#[derive(Default)]
struct LogIndex {
    /// By page number, the offset of its newest version.
    offsets: HashMap<u32, u64>,
    /// Size of the database after the last commit.
    page_count: Option<u32>,
    /// Invalid frames before the last commit.
    damaged_frames: u64,
    has_damaged_header: bool,
}

impl Pages {
    pub(super) fn open(path: &Path) -> io::Result<Self> {
        let file = File::open(path)?;
        let log = match File::open(wal_of(path)) {
            Ok(log) => {
                let index = LogIndex::read(&log, log.metadata()?.len());
                Some((log, index))
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            Err(error) => return Err(error),
        };
        let in_file = u32::try_from(file.metadata()?.len().div_ceil(PAGE_BYTES)).unwrap_or(u32::MAX - 1);
        let count = log.as_ref().and_then(|(_, index)| index.page_count).unwrap_or(in_file);
        Ok(Self { file, log, count })
    }

    pub(super) fn count(&self) -> u32 {
        self.count
    }

    /// Frames of the log that are damaged although later commits are intact.
    pub(super) fn damaged_frames(&self) -> u64 {
        self.log.as_ref().map_or(0, |(_, index)| index.damaged_frames)
    }

    /// Without its header, current frames of the log cannot be told from outdated ones, so none is used.
    pub(super) fn has_unreadable_log(&self) -> bool {
        self.log.as_ref().is_some_and(|(_, index)| index.has_damaged_header)
    }

    /// `None` if there is no such page, or the disk cannot read it.
    pub(super) fn read(&self, number: u32) -> Option<Vec<u8>> {
        if number == 0 || number > self.count {
            return None;
        }
        let in_log = self.log.as_ref().and_then(|(log, index)| Some((log, *index.offsets.get(&number)?)));
        let (file, offset) = in_log.unwrap_or((&self.file, u64::from(number - 1) * PAGE_BYTES));
        let mut page = vec![0; PAGE];
        file.read_exact_at(&mut page, offset).ok()?;
        Some(page)
    }
}

impl LogIndex {
    /// Unlike SQLite, this continues behind an invalid frame: a checksum depends only on the frame and on the checksum
    /// stored before it. The log ends with the last transaction that is whole, so one that a power cut tore is ignored.
    fn read(log: &File, length: u64) -> Self {
        let mut index = Self::default();
        let mut header = [0; LOG_HEADER];
        let is_read = log.read_exact_at(&mut header, 0).is_ok();
        let big_endian = header[3] & 1 == 1;
        let mut previous = checksum([0, 0], &header[..24], big_endian);
        if !is_read || u32_at(&header, 0) & !1 != LOG_MAGIC || previous != stored_checksum(&header, 24) {
            index.has_damaged_header = length > LOG_HEADER as u64;
            return index;
        }
        let (mut pending, mut invalid, mut is_whole) = (HashMap::new(), 0, true);
        let mut frame = vec![0; FRAME_HEADER + PAGE];
        let mut last_commit = Vec::new();
        for offset in (LOG_HEADER as u64..length).step_by(frame.len()) {
            let is_valid = log.read_exact_at(&mut frame, offset).is_ok() && frame[8..16] == header[16..24] && {
                let of_header = checksum(previous, &frame[..8], big_endian);
                checksum(of_header, &frame[FRAME_HEADER..], big_endian) == stored_checksum(&frame, 16)
            };
            previous = stored_checksum(&frame, 16);
            if !is_valid {
                invalid += 1;
                is_whole = false;
                continue;
            }
            let page_count = u32_at(&frame, 4);
            // SQLite may pad a commit with a copy of its last frame, which says nothing about the frames before.
            let is_padding =
                last_commit.get(..8) == Some(&frame[..8]) && last_commit[FRAME_HEADER..] == frame[FRAME_HEADER..];
            last_commit.clear();
            if is_padding {
                continue;
            }
            pending.insert(u32_at(&frame, 0), offset + FRAME_HEADER as u64);
            if page_count == 0 {
                continue;
            }
            last_commit.clone_from(&frame);
            if std::mem::replace(&mut is_whole, true) {
                index.offsets.extend(pending.drain());
                index.page_count = Some(page_count);
                index.damaged_frames = invalid;
            }
        }
        index
    }
}

fn checksum([mut first, mut second]: [u32; 2], bytes: &[u8], big_endian: bool) -> [u32; 2] {
    let word = if big_endian { u32::from_be_bytes } else { u32::from_le_bytes };
    for &[a, b, c, d, e, f, g, h] in bytes.as_chunks::<8>().0 {
        first = first.wrapping_add(word([a, b, c, d])).wrapping_add(second);
        second = second.wrapping_add(word([e, f, g, h])).wrapping_add(first);
    }
    [first, second]
}

fn stored_checksum(bytes: &[u8], at: usize) -> [u32; 2] {
    [u32_at(bytes, at), u32_at(bytes, at + 4)]
}

/// The big-endian number at `at`; 0, which is no page number, if that is out of bounds.
pub(super) fn u32_at(bytes: &[u8], at: usize) -> u32 {
    bytes.get(at..).and_then(<[u8]>::first_chunk).map_or(0, |bytes| u32::from_be_bytes(*bytes))
}
