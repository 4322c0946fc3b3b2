//! Replaces the damaged database with the new one, so that a crash at any point loses neither.
//!
//! The database and its WAL cannot be renamed atomically. SQLite must never find one without the other, or the old WAL
//! next to the new database. So the old database is moved away first, and the new one is moved in last:
//!
//! 1. `recovering-N.db` and the report `damaged-N.txt` are written and synced.
//! 2. `tidegate.db` is renamed to `damaged-N.db`. This commits the recovery; before it, a retry starts from scratch.
//! 3. The WAL is renamed to match.
//! 4. `recovering-N.db` is renamed to `tidegate.db`.
//!
//! The directory is synced after each step. Between steps 2 and 4 there is no database, and the next start or
//! `tidegate recover` finishes the steps.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _, fchown};
use std::path::{Path, PathBuf};

use nix::unistd::geteuid;
use tidegate_base::process::fault_points;

use crate::{DAMAGED_PREFIX, FILE_NAME, with_suffix};

/// The files of one recovery. Recoveries are numbered rather than timestamped, because the clock may be wrong.
pub(super) struct RecoveryFiles {
    dir: PathBuf,
    number: u64,
}

impl RecoveryFiles {
    /// The recovery that was committed but not finished, if there is one.
    pub(super) fn interrupted(dir: &Path) -> io::Result<Option<Self>> {
        let last = Self::last(dir)?;
        Ok((!last.database_path().try_exists()? && last.temp_path().try_exists()? && last.number > 0).then_some(last))
    }

    /// Starts a new recovery, and removes the leftovers of earlier attempts.
    pub(super) fn next(dir: &Path) -> io::Result<Self> {
        let last = Self::last(dir)?;
        // Exists if a backup was restored after a crash between steps 2 and 4.
        ignore_missing(fs::remove_file(last.temp_path()))?;
        let next = Self { number: last.number + 1, ..last };
        next.discard()?;
        Ok(next)
    }

    fn last(dir: &Path) -> io::Result<Self> {
        let mut highest = 0;
        for entry in fs::read_dir(dir)? {
            let name = entry?.file_name();
            // Count a WAL even if the user has deleted its database, or it would end up next to another one.
            let number =
                name.to_str().and_then(|name| name.strip_prefix(DAMAGED_PREFIX)?.split_once(".db")?.0.parse().ok());
            highest = highest.max(number.unwrap_or(0u32));
        }
        Ok(Self { dir: dir.to_owned(), number: highest.into() })
    }

    /// The file name under which the damaged database is kept.
    pub(super) fn damaged_name(&self) -> String {
        format!("{DAMAGED_PREFIX}{}.db", self.number)
    }

    /// Creates the empty file of the new database.
    pub(super) fn create(&self) -> io::Result<PathBuf> {
        self.create_private(&self.temp_path())?;
        Ok(self.temp_path())
    }

    /// Removes the files of a recovery that was not committed.
    pub(super) fn discard(&self) -> io::Result<()> {
        ignore_missing(fs::remove_file(self.temp_path()))?;
        ignore_missing(fs::remove_file(with_suffix(&self.temp_path(), "-journal")))
    }

    /// Puts the new database in place, and returns the report.
    pub(super) fn install(&self, report: &str) -> io::Result<String> {
        File::open(self.temp_path())?.sync_all()?;
        let mut file = self.create_private(&self.report_path())?;
        file.write_all(report.as_bytes())?;
        file.sync_all()?;
        self.sync_dir()?;
        fs::rename(self.database_path(), self.dir.join(self.damaged_name()))?;
        self.finish()
    }

    /// Performs steps 3 and 4, and returns the report.
    pub(super) fn finish(&self) -> io::Result<String> {
        self.sync_dir()?;
        let (database, damaged) = (self.database_path(), self.dir.join(self.damaged_name()));
        for suffix in ["-wal", "-journal"] {
            ignore_missing(fs::rename(with_suffix(&database, suffix), with_suffix(&damaged, suffix)))?;
        }
        // The WAL index holds no data of its own.
        ignore_missing(fs::remove_file(with_suffix(&database, "-shm")))?;
        self.sync_dir()?;
        fs::rename(self.temp_path(), database)?;
        self.sync_dir()?;
        let without_report =
            |_| format!("The database was recovered. The damaged one is kept as {}.", self.damaged_name());
        Ok(fs::read_to_string(self.report_path()).unwrap_or_else(without_report))
    }

    fn sync_dir(&self) -> io::Result<()> {
        File::open(&self.dir)?.sync_all()?;
        fault_points::point("recover-install");
        Ok(())
    }

    /// Under `sudo`, gives the file to the owner of the damaged database, so that the gateway can open it.
    fn create_private(&self, path: &Path) -> io::Result<File> {
        ignore_missing(fs::remove_file(path))?;
        let file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(path)?;
        if geteuid().is_root() {
            let damaged = fs::metadata(self.database_path())?;
            fchown(&file, Some(damaged.uid()), Some(damaged.gid()))?;
        }
        Ok(file)
    }

    fn database_path(&self) -> PathBuf {
        self.dir.join(FILE_NAME)
    }

    fn temp_path(&self) -> PathBuf {
        self.dir.join(format!("recovering-{}.db", self.number))
    }

    pub(super) fn report_path(&self) -> PathBuf {
        self.dir.join(format!("{DAMAGED_PREFIX}{}.txt", self.number))
    }
}

fn ignore_missing(result: io::Result<()>) -> io::Result<()> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        result => result,
    }
}
