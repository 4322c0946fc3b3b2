//! Inspects the write-ahead log left by an unclean stop, before SQLite opens it.
//!
//! SQLite replays the WAL up to the first frame with a wrong checksum and silently ignores the rest. That is right for
//! a commit that a power cut interrupted, but it also hides damage. The formats of the WAL and of its index (`-shm`)
//! are described at sqlite.org/walformat.html.
//!
//! A failed flush can leave a WAL that is cached but not on the disk. The next start therefore
//! rewrites the last commit. A checkpoint alone would not do: a power cut during it would leave half of that commit in
//! the database file.

use std::fs::File;
use std::io::{self, BufReader, Read};
use std::ops::Range;
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use tidegate_base::process::data_dir::write_options;
use tidegate_base::process::flush::run_with_flush_timeout;

use super::format::{
    FRAME_BYTES, FrameValidator, Salt, WAL_HEADER_BYTES, committed_pages, frame_salt, salt_at, u32_at,
};
use crate::{wal_path, with_suffix};

/// A commit ends with its commit frame and at most one copy of it, which pads the WAL to the next sector.
const COMMIT_FRAMES_PER_COMMIT: usize = 2;
/// The index starts with two copies of its header.
const INDEX_HEADER_BYTES: usize = 48;

/// The result of inspecting a write-ahead log.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct WalInspection {
    /// The frame count at each of the last valid commit frames, newest first.
    commit_ends: [u64; COMMIT_FRAMES_PER_COMMIT + 1],
    /// SQLite will skip complete commits, not just one that was still being written.
    pub(crate) has_lost_commits: bool,
    /// The file is too short for a header.
    pub(crate) is_empty: bool,
}

impl WalInspection {
    /// Inspects the WAL of `database`; `None` if there is no WAL.
    ///
    /// This process must not have the database open: closing the index file would release SQLite's locks on it.
    pub(crate) fn inspect(database: &Path) -> io::Result<Option<Self>> {
        let wal = match File::open(wal_path(database)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            wal => wal?,
        };
        let (mut inspection, salt) = Self::read(BufReader::with_capacity(1 << 16, wal))?;
        // The index records the length of the WAL, which reveals truncation. The last commit's padding frame is not
        // flushed, so a power cut may lose that one frame.
        let indexed = indexed_frames(&with_suffix(database, "-shm"), salt).unwrap_or(0);
        inspection.has_lost_commits |= indexed > inspection.commit_ends[0] + 1;
        Ok(Some(inspection))
    }

    fn read(mut wal: impl Read) -> io::Result<(Self, Option<Salt>)> {
        let mut inspection = Self::default();
        let mut header = [0; WAL_HEADER_BYTES];
        if !try_read_exact(&mut wal, &mut header)? {
            return Ok((Self { is_empty: true, ..inspection }, None));
        }
        let mut validator = FrameValidator::new(&header);
        // If the header is damaged, the salt is taken from the first frame.
        let mut salt = validator.as_ref().map(|validator| validator.salt);
        // SQLite stops at the first invalid frame.
        let mut is_replayed = validator.is_some();
        let mut frame = vec![0; FRAME_BYTES as usize];
        let (mut frames, mut ignored_commit_frames) = (0, 0);
        while try_read_exact(&mut wal, &mut frame)? {
            frames += 1;
            // The salt alone proves little: a torn write can combine it with the commit mark of an older frame.
            let is_valid = match &mut validator {
                Some(validator) => validator.validate(&frame),
                None => *salt.get_or_insert(frame_salt(&frame)) == frame_salt(&frame),
            };
            is_replayed &= is_valid;
            let is_commit = is_valid && committed_pages(&frame).is_some();
            if is_commit && is_replayed {
                inspection.commit_ends.rotate_right(1);
                inspection.commit_ends[0] = frames;
            } else if is_commit {
                ignored_commit_frames += 1;
            }
        }
        // The blocks of the one commit that was not flushed may have reached the disk in any order.
        inspection.has_lost_commits = ignored_commit_frames > COMMIT_FRAMES_PER_COMMIT;
        Ok((inspection, salt))
    }

    /// Whether SQLite will replay anything.
    pub(crate) fn has_commits(&self) -> bool {
        self.commit_ends[0] > 0
    }

    /// Rewrites the last commit, or all commits, in place and syncs the WAL.
    ///
    /// After a failed fsync, Linux keeps the pages in its cache but marks them clean, so no later fsync writes them.
    /// The WAL then looks complete but has a hole on disk, and a power cut would lose every commit after the hole.
    pub(crate) fn rewrite(&self, database: &Path, only_last_commit: bool) -> io::Result<()> {
        let wal = write_options().read(true).open(wal_path(database))?;
        let mut frame = vec![0; FRAME_BYTES as usize];
        let frames = self.frame_range(only_last_commit);
        for number in frames.clone() {
            let offset = WAL_HEADER_BYTES as u64 + number * FRAME_BYTES;
            wal.read_exact_at(&mut frame, offset)?;
            wal.write_all_at(&frame, offset)?;
        }
        run_with_flush_timeout((frames.end - frames.start) * FRAME_BYTES, move || wal.sync_data())
    }

    fn frame_range(&self, only_last_commit: bool) -> Range<u64> {
        let [end, .., before_last_commit] = self.commit_ends;
        (if only_last_commit { before_last_commit } else { 0 })..end
    }
}

/// The number of frames in the WAL index, provided that the index is intact, belongs to this WAL, and has frames not
/// yet checkpointed. SQLite never syncs the index, so none of this is guaranteed after a power cut.
///
/// Only a commit proves that these frames were flushed. After a crash or a failed flush, the next process rebuilds the
/// index from the kernel's cache, with a last commit that was never confirmed and that a power cut can still tear.
fn indexed_frames(index: &Path, salt: Option<Salt>) -> Option<u64> {
    let mut start = [0; 2 * INDEX_HEADER_BYTES + 4];
    File::open(index).ok()?.read_exact(&mut start).ok()?;
    let native_word = |offset: usize| u32::from_ne_bytes(u32_at(&start, offset).to_be_bytes());
    let (frames, checkpointed) = (native_word(16), native_word(2 * INDEX_HEADER_BYTES));
    let is_intact = start[..INDEX_HEADER_BYTES] == start[INDEX_HEADER_BYTES..2 * INDEX_HEADER_BYTES];
    let is_of_this_wal = salt.is_none_or(|salt| salt == salt_at(&start, 32));
    // SQLite calls this counter `iChange`. Rebuilding the index resets it.
    let commits_since_rebuild = native_word(8);
    (is_intact && is_of_this_wal && commits_since_rebuild > 0 && checkpointed < frames).then_some(frames.into())
}

/// Fills `buffer`. Returns false if the file ends first.
fn try_read_exact(file: &mut impl Read, buffer: &mut [u8]) -> io::Result<bool> {
    match file.read_exact(buffer) {
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(false),
        read => read.map(|()| true),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use std::sync::LazyLock;

    use proptest::prelude::*;

    use super::*;
    use crate::padded_uri;

    const FRAME_SIZE: usize = FRAME_BYTES as usize;

    /// A WAL that SQLite wrote with padding, and its length after each commit.
    static WAL: LazyLock<(Vec<u8>, Vec<usize>)> = LazyLock::new(|| {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("db");
        let connection = rusqlite::Connection::open(padded_uri(&file)).unwrap();
        connection.execute_batch("PRAGMA journal_mode = WAL; PRAGMA synchronous = FULL").unwrap();
        let insert = |bytes| format!("INSERT INTO t VALUES (randomblob({bytes}))");
        let commits = ["CREATE TABLE t(b)".to_owned()].into_iter().chain([10, 10, 9000, 10, 10, 9000].map(insert));
        let ends = commits.map(|sql| {
            connection.execute_batch(&sql).unwrap();
            std::fs::metadata(wal_path(&file)).unwrap().len() as usize
        });
        let ends = ends.collect();
        (std::fs::read(wal_path(&file)).unwrap(), ends)
    });

    fn inspect(wal: &[u8]) -> WalInspection {
        WalInspection::read(wal).unwrap().0
    }

    #[test]
    fn intact_wal_is_valid_to_its_end() {
        let (wal, ends) = &*WAL;
        let inspection = inspect(wal);
        let frames = |length: usize| (length / FRAME_SIZE) as u64;
        assert!(!inspection.has_lost_commits);
        assert_eq!(inspection.frame_range(false), 0..frames(wal.len()));
        assert_eq!(inspection.frame_range(true), frames(ends[ends.len() - 2])..frames(wal.len()));
    }

    proptest! {
        #[test]
        fn flipped_bit_before_the_last_two_commits_is_a_loss(at in 0..WAL.1[WAL.1.len() - 3], bit in 0..8u8) {
            let mut wal = WAL.0.clone();
            wal[at] ^= 1u8 << bit;
            prop_assert!(inspect(&wal).has_lost_commits);
        }

        #[test]
        fn torn_last_commit_is_not_a_loss(at in WAL.1[WAL.1.len() - 2] - FRAME_SIZE / 2..WAL.0.len(), length in 1..FRAME_SIZE) {
            let mut wal = WAL.0.clone();
            let at = at.max(WAL.1[WAL.1.len() - 2] / 4096 * 4096);
            let end = wal.len().min(at + length);
            wal[at..end].fill(0);
            prop_assert!(!inspect(&wal).has_lost_commits);
        }
    }

    #[test]
    fn torn_frame_header_with_an_old_commit_mark_is_not_a_commit() {
        let (wal, ends) = &*WAL;
        let mut wal = wal.clone();
        let first_frame = ends[ends.len() - 2];
        // The end of the previous commit's padding is missing, and so is the start of the next frame.
        wal[first_frame - 1] ^= 1;
        wal[first_frame..first_frame + 8].copy_from_slice(&[0, 0, 0, 2, 0, 0, 0, 9]);
        assert!(!inspect(&wal).has_lost_commits);
    }
}
