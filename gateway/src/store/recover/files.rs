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
//! The directory is synced after each step. Between steps 2 and 4 there is no database, so the gateway refuses to
//! start.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _, fchown};
use std::path::{Path, PathBuf};

use nix::unistd::geteuid;

use crate::base::fault_points;
use crate::store::{FILE_NAME, beside};

const KEPT_PREFIX: &str = "damaged-";

/// The files of one recovery. Recoveries are numbered rather than timestamped, because the clock may be wrong.
pub(super) struct Files {
    dir: PathBuf,
    number: u64,
}

impl Files {
    /// The recovery that was committed but not finished, if there is one.
    pub(super) fn interrupted(dir: &Path) -> io::Result<Option<Self>> {
        let last = Self::last(dir)?;
        Ok((!last.database().try_exists()? && last.unfinished().try_exists()? && last.number > 0).then_some(last))
    }

    /// Starts a new recovery, and removes the leftovers of earlier attempts.
    pub(super) fn next(dir: &Path) -> io::Result<Self> {
        let last = Self::last(dir)?;
        // Exists if a backup was restored after a crash between steps 2 and 4.
        ignore_missing(fs::remove_file(last.unfinished()))?;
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
                name.to_str().and_then(|name| name.strip_prefix(KEPT_PREFIX)?.split_once(".db")?.0.parse().ok());
            highest = highest.max(number.unwrap_or(0u32));
        }
        Ok(Self { dir: dir.to_owned(), number: highest.into() })
    }

    /// The file name under which the damaged database is kept.
    pub(super) fn kept_name(&self) -> String {
        format!("{KEPT_PREFIX}{}.db", self.number)
    }

    /// Creates the empty file of the new database.
    pub(super) fn create(&self) -> io::Result<PathBuf> {
        self.create_private(&self.unfinished())?;
        Ok(self.unfinished())
    }

    /// Removes the files of a recovery that was not committed.
    pub(super) fn discard(&self) -> io::Result<()> {
        ignore_missing(fs::remove_file(self.unfinished()))?;
        ignore_missing(fs::remove_file(beside(&self.unfinished(), "-journal")))
    }

    /// Puts the new database in place, and returns the report.
    pub(super) fn install(&self, report: &str) -> io::Result<String> {
        File::open(self.unfinished())?.sync_all()?;
        let mut file = self.create_private(&self.report())?;
        file.write_all(report.as_bytes())?;
        file.sync_all()?;
        self.end_step()?;
        fs::rename(self.database(), self.dir.join(self.kept_name()))?;
        self.finish()
    }

    /// Performs steps 3 and 4, and returns the report.
    pub(super) fn finish(&self) -> io::Result<String> {
        self.end_step()?;
        let (database, kept) = (self.database(), self.dir.join(self.kept_name()));
        for suffix in ["-wal", "-journal"] {
            ignore_missing(fs::rename(beside(&database, suffix), beside(&kept, suffix)))?;
        }
        // The WAL index holds no data of its own.
        ignore_missing(fs::remove_file(beside(&database, "-shm")))?;
        self.end_step()?;
        fs::rename(self.unfinished(), database)?;
        self.end_step()?;
        let without_report =
            |_| format!("The database was recovered. The damaged one is kept as {}.", self.kept_name());
        Ok(fs::read_to_string(self.report()).unwrap_or_else(without_report))
    }

    fn end_step(&self) -> io::Result<()> {
        File::open(&self.dir)?.sync_all()?;
        fault_points::point("recover-install");
        Ok(())
    }

    /// Under `sudo`, gives the file to the owner of the damaged database, so that the gateway can open it.
    fn create_private(&self, path: &Path) -> io::Result<File> {
        ignore_missing(fs::remove_file(path))?;
        let file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(path)?;
        if geteuid().is_root() {
            let damaged = fs::metadata(self.database())?;
            fchown(&file, Some(damaged.uid()), Some(damaged.gid()))?;
        }
        Ok(file)
    }

    fn database(&self) -> PathBuf {
        self.dir.join(FILE_NAME)
    }

    fn unfinished(&self) -> PathBuf {
        self.dir.join(format!("recovering-{}.db", self.number))
    }

    fn report(&self) -> PathBuf {
        self.dir.join(format!("{KEPT_PREFIX}{}.txt", self.number))
    }
}

fn ignore_missing(result: io::Result<()>) -> io::Result<()> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        result => result,
    }
}
