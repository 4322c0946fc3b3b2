//! Reads the newest committed version of each page, from the database file or its write-ahead log.
//!
//! The format is described at sqlite.org/fileformat2.html.

use std::collections::HashMap;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use crate::wal::format::{FRAME_HEADER_BYTES, FrameValidator, WAL_HEADER_BYTES, committed_pages, u32_at};
use crate::wal::inspection::WalInspection;
use crate::{PAGE_BYTES, wal_path};

pub(super) const PAGE_SIZE: usize = PAGE_BYTES as usize;

/// The pages of a damaged database, numbered from 1.
pub(super) struct PageReader {
    file: File,
    wal: Option<(File, WalPageMap)>,
    page_count: u32,
    /// Whether SQLite would lose commits when replaying the WAL.
    has_lost_commits: bool,
}

/// The committed pages in a WAL.
#[derive(Default)]
struct WalPageMap {
    /// The offset of each page's newest version, by page number.
    offsets: HashMap<u32, u64>,
    /// Size of the database after the last commit.
    page_count: Option<u32>,
    /// Invalid frames before the last commit.
    damaged_frames: u64,
    has_damaged_header: bool,
}

impl PageReader {
    pub(super) fn open(path: &Path) -> io::Result<Self> {
        let file = File::open(path)?;
        let wal = match File::open(wal_path(path)) {
            Ok(wal) => {
                let page_map = WalPageMap::read(&wal, wal.metadata()?.len());
                Some((wal, page_map))
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            Err(error) => return Err(error),
        };
        let file_pages = u32::try_from(file.metadata()?.len().div_ceil(PAGE_BYTES)).unwrap_or(u32::MAX - 1);
        let page_count = wal.as_ref().and_then(|(_, page_map)| page_map.page_count).unwrap_or(file_pages);
        let has_lost_commits =
            WalInspection::inspect(path).is_ok_and(|wal| wal.is_some_and(|wal| wal.has_lost_commits));
        Ok(Self { file, wal, page_count, has_lost_commits })
    }

    /// Number of pages by which the file is shorter than its header says.
    pub(super) fn missing_pages(&self) -> u32 {
        let header = self.read(1).filter(|page| page.starts_with(b"SQLite format 3\0"));
        header.map_or(0, |page| u32_at(&page, 28).saturating_sub(self.page_count))
    }

    /// Whether the WAL has lost commits or damaged frames.
    pub(super) fn has_damaged_wal(&self) -> bool {
        self.has_lost_commits || self.damaged_frames() > 0
    }

    pub(super) fn page_count(&self) -> u32 {
        self.page_count
    }

    /// Number of WAL frames that are damaged although later commits are intact.
    pub(super) fn damaged_frames(&self) -> u64 {
        self.wal.as_ref().map_or(0, |(_, page_map)| page_map.damaged_frames)
    }

    /// Whether the WAL is truncated or has a damaged header. Without the header, current frames cannot be distinguished
    /// from stale ones, so none is used.
    pub(super) fn has_unreadable_wal(&self) -> bool {
        self.wal.as_ref().is_some_and(|(_, page_map)| page_map.has_damaged_header)
            || self.has_lost_commits && self.damaged_frames() == 0
    }

    /// Returns `None` if the page does not exist or cannot be read.
    pub(super) fn read(&self, number: u32) -> Option<Vec<u8>> {
        if number == 0 || number > self.page_count {
            return None;
        }
        let in_wal = self.wal.as_ref().and_then(|(wal, page_map)| Some((wal, *page_map.offsets.get(&number)?)));
        let (file, offset) = in_wal.unwrap_or((&self.file, u64::from(number - 1) * PAGE_BYTES));
        let mut page = vec![0; PAGE_SIZE];
        file.read_exact_at(&mut page, offset).ok()?;
        Some(page)
    }
}

impl WalPageMap {
    /// Unlike SQLite, continues past an invalid frame. The WAL ends at the last complete transaction, so one that was
    /// torn by a power cut is ignored.
    fn read(wal: &File, length: u64) -> Self {
        let mut page_map = Self::default();
        let mut header = [0; WAL_HEADER_BYTES];
        let validator = wal.read_exact_at(&mut header, 0).ok().and_then(|()| FrameValidator::new(&header));
        let Some(mut validator) = validator else {
            page_map.has_damaged_header = length > WAL_HEADER_BYTES as u64;
            return page_map;
        };
        let mut pending = HashMap::new();
        let mut invalid_frames = 0;
        let mut is_complete = true;
        let mut frame = vec![0; FRAME_HEADER_BYTES + PAGE_SIZE];
        let mut last_commit = Vec::new();
        for offset in (WAL_HEADER_BYTES as u64..length).step_by(frame.len()) {
            if wal.read_exact_at(&mut frame, offset).is_err() || !validator.validate(&frame) {
                invalid_frames += 1;
                is_complete = false;
                continue;
            }
            // SQLite may pad a commit with a copy of its last frame. Skip the copy: it must not count as a commit.
            let is_padding = last_commit.get(..8) == Some(&frame[..8])
                && last_commit[FRAME_HEADER_BYTES..] == frame[FRAME_HEADER_BYTES..];
            last_commit.clear();
            if is_padding {
                continue;
            }
            pending.insert(u32_at(&frame, 0), offset + FRAME_HEADER_BYTES as u64);
            let Some(page_count) = committed_pages(&frame) else { continue };
            last_commit.clone_from(&frame);
            if std::mem::replace(&mut is_complete, true) {
                page_map.offsets.extend(pending.drain());
                page_map.page_count = Some(page_count);
                page_map.damaged_frames = invalid_frames;
            }
        }
        page_map
    }
}
