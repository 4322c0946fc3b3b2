//! A directory of daily backups.
//!
//! A file is named `tidegate-SERIES-NUMBER-DATE.tar`. The series belongs to one gateway, so that several can share a
//! directory. A restore or a recovery starts a new series, so that it never rotates out the backups with the data that it
//! lacks. The number orders the files, because the date may be wrong.

use std::cmp::Reverse;
use std::collections::BTreeSet;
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
/// The last backup before a restore or a recovery may have what that has lost.
const MAX_EARLIER_SERIES: usize = 2;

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
        self.list_series(&self.prefix)
    }

    fn list_series(&self, prefix: &str) -> io::Result<Vec<(u64, PathBuf)>> {
        let mut backups = Vec::new();
        for entry in fs::read_dir(&self.path)? {
            let entry = entry?;
            let name = entry.file_name().to_string_lossy().into_owned();
            let is_archive = name.strip_suffix(".age").unwrap_or(&name).strip_suffix(".tar").is_some();
            let number = name.strip_prefix(prefix).and_then(|rest| rest.split_once('-')?.0.parse::<u32>().ok());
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

    /// Bounds a directory that no other gateway uses. It keeps the newest backup, and then, while they fit into
    /// `max_bytes`, the last backups of a few earlier series, and up to `keep` of this one. It deletes all other files of
    /// earlier series.
    pub fn rotate_all(&self, keep: usize, max_bytes: u64) -> io::Result<()> {
        self.rotate(keep)?;
        let mut earlier_prefixes = BTreeSet::new();
        let mut obsolete = BTreeSet::new();
        for entry in fs::read_dir(&self.path)? {
            let entry = entry?;
            let name = entry.file_name().to_string_lossy().into_owned();
            let prefix = name.get(..self.prefix.len()).filter(|it| it.starts_with("tidegate-") && it.ends_with('-'));
            if let Some(prefix) = prefix.filter(|prefix| *prefix != self.prefix) {
                earlier_prefixes.insert(prefix.to_owned());
                obsolete.insert(entry.path());
            }
        }
        let mut last_of_earlier = Vec::new();
        for prefix in earlier_prefixes {
            if let Some((_, path)) = self.list_series(&prefix)?.pop() {
                last_of_earlier.push((Reverse(path.metadata()?.modified()?), path));
            }
        }
        last_of_earlier.sort_unstable();
        let last_of_earlier = last_of_earlier.into_iter().take(MAX_EARLIER_SERIES).map(|(_, path)| path);
        let mut own = self.list()?.into_iter().rev().map(|(_, path)| path);
        let mut bytes = own.next().map_or(Ok(0), |newest| newest.metadata().map(|file| file.len()))?;
        for path in last_of_earlier.chain(own) {
            bytes += path.metadata()?.len();
            if bytes <= max_bytes {
                obsolete.remove(&path);
            } else {
                obsolete.insert(path);
            }
        }
        obsolete
            .iter()
            .try_for_each(|path| if path.is_dir() { fs::remove_dir_all(path) } else { fs::remove_file(path) })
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

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use std::time::{Duration, UNIX_EPOCH};

    use super::*;

    #[test]
    fn a_directory_of_its_own_is_bounded_and_keeps_what_preceded_a_restore() {
        let dir = tempfile::tempdir().unwrap();
        let name = |series: u32, number: u32| format!("tidegate-{series:08x}-{number:05}-2027-01-04.tar");
        for (age, (series, number)) in (0..).zip([(1, 3), (1, 2), (1, 1), (9, 2), (9, 1), (5, 1), (7, 1)]) {
            let file = File::create(dir.path().join(name(series, number))).unwrap();
            file.set_len(10).unwrap();
            file.set_modified(UNIX_EPOCH + Duration::from_secs(100 - age)).unwrap();
        }
        fs::create_dir(dir.path().join("tidegate-00000009-staging")).unwrap();
        fs::write(dir.path().join("notes.txt"), "").unwrap();
        for (max_bytes, kept) in
            [(100, &[(1, 2), (1, 3), (5, 1), (9, 2)][..]), (25, &[(1, 3), (9, 2)][..]), (5, &[(1, 3)][..])]
        {
            BackupDirectory::new(dir.path(), 1).rotate_all(2, max_bytes).unwrap();
            let names = fs::read_dir(dir.path()).unwrap().map(|it| it.unwrap().file_name().into_string().unwrap());
            let expected = kept.iter().map(|(series, number)| name(*series, *number)).chain(["notes.txt".to_owned()]);
            assert_eq!(names.collect::<BTreeSet<_>>(), expected.collect::<BTreeSet<_>>());
        }
    }
}
