//! The end of the degraded mode: tests whether the disk works again, and saves the pages that are in memory.
//!
//! The pages become a new write-ahead log with one commit, which replaces the old log atomically. They include
//! every page that may not have reached the database file, so the result does not depend on unflushed writes.

use std::fs::{self, File};
use std::io::{self, BufWriter, Write as _};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::time::SystemTime;

use tidegate_base::process::data_dir::{create_file, flush_file, write_options};
use tidegate_base::process::fault_points;
use tidegate_base::process::flush::run_with_flush_timeout;

use super::DiskOverlay;
use crate::disk_space::{START_RESERVE_BYTES, available_bytes};
use crate::wal::format::{FRAME_BYTES, write_single_commit};
use crate::{PAGE_BYTES, with_suffix};

const PROBE_FILE: &str = "disk-probe";
const PROBE_BYTES: usize = 16 << 10;

/// The lengths and modification times of the two files.
pub(super) type DiskStamp = [Option<(u64, SystemTime)>; 2];

impl DiskOverlay {
    /// Tests whether the disk takes and flushes writes, and has the space to start again. It blocks for as long as the
    /// disk hangs.
    pub fn probe_disk(&self) -> io::Result<()> {
        self.disown_files();
        let directory = self.directory();
        // The pages need their space in the log, and then in the database.
        if available_bytes(directory)? < 2 * (self.changed_bytes() + START_RESERVE_BYTES) {
            return Err(io::ErrorKind::StorageFull.into());
        }
        fault_points::disk_write()?;
        fault_points::disk_flush()?;
        let path = directory.join(PROBE_FILE);
        let written = create_file(&path).and_then(|mut probe| {
            probe.write_all(&[0; PROBE_BYTES])?;
            probe.sync_all()
        });
        written.and(fs::remove_file(path))?;
        let files = [&self.database, &self.wal].map(|file| file.content.lock().disk.clone());
        files.into_iter().flatten().try_for_each(|file| file.sync_data())
    }

    /// Saves what was committed in the degraded mode. The database must have been closed.
    ///
    /// # Errors
    /// The files on disk then have either the state from before the fault, or the new one.
    pub fn write_back(&self) -> io::Result<()> {
        let database = self.database.content.lock();
        let wal = self.wal.content.lock();
        if wal.len > 0 || wal.is_unreliable || database.is_unreliable {
            return Err(io::Error::other("not all changed pages are in memory"));
        }
        if self.stamp.get().is_some_and(|stamp| *stamp != self.read_stamp()) {
            return Err(io::Error::other("another program has changed the database"));
        }
        if database.blocks.is_empty() {
            return Ok(());
        }
        fault_points::disk_write()?;
        let temp_path = with_suffix(&self.wal.path, ".new");
        let saved = (|| {
            let mode = fs::metadata(&self.database.path)?.mode();
            let file = write_options().create(true).truncate(true).mode(mode).open(&temp_path)?;
            let mut output = BufWriter::new(file);
            let pages = database.blocks.iter().map(|(number, block)| (*number as u32 + 1, &block[..]));
            write_single_commit(&mut output, pages, (database.len / PAGE_BYTES) as u32)?;
            let file = output.into_inner()?;
            run_with_flush_timeout(database.blocks.len() as u64 * FRAME_BYTES, move || file.sync_all())?;
            fault_points::point("write-back");
            let _ = fs::remove_file(with_suffix(&self.database.path, "-shm"));
            fs::rename(&temp_path, &self.wal.path)?;
            flush_file(File::open(self.directory())?)
        })();
        let _ = fs::remove_file(temp_path);
        saved
    }

    /// Prepares for another program that opens the files, which becomes possible as soon as the disk works.
    fn disown_files(&self) {
        self.stamp.get_or_init(|| self.read_stamp());
        // The index describes frames that are only in memory.
        let _ = fs::remove_file(with_suffix(&self.database.path, "-shm"));
    }

    fn changed_bytes(&self) -> u64 {
        self.database.content.lock().blocks.len() as u64 * PAGE_BYTES
    }

    fn read_stamp(&self) -> DiskStamp {
        [&self.database, &self.wal].map(|file| {
            let metadata = fs::metadata(&file.path).ok()?;
            Some((metadata.len(), metadata.modified().ok()?))
        })
    }
}
