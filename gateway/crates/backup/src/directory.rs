//! A directory of daily backups.
//!
//! A file is named `tidegate-SERIES-NUMBER-DATE.tar`. The series belongs to one gateway, so that several can share a
//! directory. A restore or a recovery starts a new series, so that it never rotates out the backups with the data that it
//! lacks. The number orders the files, because the date may be wrong.

use std::fs::{self, File};
use std::io::{self, BufWriter, Seek as _, Write};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use anyhow::ensure;
use tempfile::TempDir;
use tidegate_base::process::fault_points;
use tidegate_store::available_bytes;

use crate::archive::{Hashing, new_digest, to_hex};
use crate::{Contents, Recipient};

/// On the gateway's own disk, a commit's flush would otherwise wait for the whole archive.
const FLUSH_INTERVAL_BYTES: usize = 4 << 20;
/// Covers the headers of the archive, and what encryption adds besides its share of the size.
const OVERHEAD_BYTES: u64 = 2 << 20;

/// The backups of one gateway in a directory. All methods block.
pub struct BackupDirectory {
    path: PathBuf,
    prefix: String,
}

/// A backup that has been read back from its disk.
#[derive(Debug)]
pub struct WrittenBackup {
    /// The name of its file.
    pub name: String,
    /// Its size.
    pub bytes: u64,
}

impl BackupDirectory {
    /// `series` comes from [`tidegate_store::backup_series`].
    #[must_use]
    pub fn new(path: &Path, series: u32) -> Self {
        Self { path: path.to_owned(), prefix: format!("tidegate-{series:08x}-") }
    }

    /// The numbers and paths of the series, oldest first.
    fn list(&self) -> io::Result<Vec<(u64, PathBuf)>> {
        let mut backups = Vec::new();
        for entry in fs::read_dir(&self.path)? {
            let entry = entry?;
            let name = entry.file_name().to_string_lossy().into_owned();
            let is_archive = name.strip_suffix(".age").unwrap_or(&name).strip_suffix(".tar").is_some();
            let number = name.strip_prefix(&self.prefix).and_then(|rest| rest.split_once('-')?.0.parse::<u32>().ok());
            if let Some(number) = number.filter(|_| is_archive) {
                backups.push((number.into(), entry.path()));
            }
        }
        backups.sort_unstable();
        Ok(backups)
    }

    /// Writes and verifies the next backup, leaving `reserve_bytes` of the disk free.
    pub fn add(
        &self,
        contents: &Contents,
        database: &File,
        recipient: Option<&Recipient>,
        date: &str,
        reserve_bytes: u64,
    ) -> anyhow::Result<WrittenBackup> {
        let number = self.list()?.last().map_or(1, |(number, _)| number + 1);
        self.write(&format!("{number:05}-{date}"), contents, database, recipient, reserve_bytes)
    }

    /// Writes the backup of a database that has failed its check, outside the series. Returns the name of the file.
    pub fn write_damaged(
        &self,
        contents: &Contents,
        database: &File,
        recipient: Option<&Recipient>,
        reserve_bytes: u64,
    ) -> anyhow::Result<String> {
        Ok(self.write("damaged", contents, database, recipient, reserve_bytes)?.name)
    }

    /// An empty directory for the copy of the database, which is deleted on drop.
    pub fn staging_dir(&self) -> io::Result<TempDir> {
        let name = format!("{}staging", self.prefix);
        // An interrupted backup has left it behind.
        let _ = fs::remove_dir_all(self.path.join(&name));
        tempfile::Builder::new().prefix(&name).rand_bytes(0).tempdir_in(&self.path)
    }

    fn write(
        &self,
        label: &str,
        contents: &Contents,
        database: &File,
        recipient: Option<&Recipient>,
        reserve_bytes: u64,
    ) -> anyhow::Result<WrittenBackup> {
        let temp_path = self.path.join(format!("{}incomplete", self.prefix));
        // An interrupted backup has left it behind.
        let _ = fs::remove_file(&temp_path);
        let content_bytes = database.metadata()?.len() + contents.bytes();
        let needed = content_bytes + content_bytes / 1_000 + OVERHEAD_BYTES + reserve_bytes;
        let available = available_bytes(&self.path)?;
        ensure!(
            available >= needed,
            "it needs {needed} bytes of free space, but only {available} are free; delete old backups, and lower backup.keep"
        );
        let name = format!("{}{label}.tar{}", self.prefix, if recipient.is_some() { ".age" } else { "" });
        let written =
            write_verified(&temp_path, |output| contents.write(database, recipient, output)).and_then(|bytes| {
                fault_points::point("backup-verified");
                fs::rename(&temp_path, self.path.join(&name))?;
                File::open(&self.path)?.sync_all()?;
                Ok(WrittenBackup { name, bytes })
            });
        if written.is_err() {
            let _ = fs::remove_file(&temp_path);
        }
        written
    }

    /// Deletes all but the newest `keep` backups.
    pub fn rotate(&self, keep: usize) -> io::Result<()> {
        self.list()?.into_iter().rev().skip(keep).try_for_each(|(_, path)| fs::remove_file(path))
    }
}

/// Returns the size of the file.
fn write_verified(path: &Path, write: impl FnOnce(&mut dyn Write) -> anyhow::Result<()>) -> anyhow::Result<u64> {
    let mut file = File::options().read(true).write(true).create_new(true).mode(0o600).open(path)?;
    let written = new_digest();
    write(&mut BufWriter::new(Hashing { inner: FlushingFile { file: &file, unflushed: 0 }, digest: &written }))?;
    file.sync_all()?;
    // Otherwise the kernel's cache would be verified, and not the disk.
    #[cfg(target_os = "linux")]
    nix::fcntl::posix_fadvise(&file, 0, 0, nix::fcntl::PosixFadviseAdvice::POSIX_FADV_DONTNEED)?;
    file.rewind()?;
    let read = new_digest();
    let bytes = io::copy(&mut Hashing { inner: &file, digest: &read }, &mut io::sink())?;
    ensure!(to_hex(&read) == to_hex(&written), "the disk has returned other bytes than were written; replace it");
    Ok(bytes)
}

struct FlushingFile<'a> {
    file: &'a File,
    unflushed: usize,
}

impl Write for FlushingFile<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.unflushed >= FLUSH_INTERVAL_BYTES {
            self.file.sync_data()?;
            self.unflushed = 0;
        }
        let count = self.file.write(bytes)?;
        self.unflushed += count;
        Ok(count)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
