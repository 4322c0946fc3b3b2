//! Replaces the damaged database with the new one, so that a crash at any point loses neither.
//!
//! The database and its log cannot be renamed in one step, and SQLite must never find one of them without the other, or
//! the old log beside the new database. So the database goes first and comes back last:
//!
//! 1. `recovering-N.db` and the report `damaged-N.txt` are written and flushed.
//! 2. `tidegate.db` becomes `damaged-N.db`. This commits the recovery; until then the next one starts from scratch.
//! 3. The log follows.
//! 4. `recovering-N.db` becomes `tidegate.db`.
//!
//! The directory is flushed after each step. Between 2 and 4 there is no database, so a start is refused.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _, fchown};
use std::path::{Path, PathBuf};

use nix::unistd::geteuid;

use crate::base::fault_points;
use crate::store::{FILE_NAME, beside};

const KEPT_PREFIX: &str = "damaged-";

/// The files of one recovery. Recoveries are numbered, since the clock may be wrong.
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

    /// A new recovery. Removes what earlier attempts have left.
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
            // A log whose database the user has deleted still counts: it must not end up beside another database.
            let number =
                name.to_str().and_then(|name| name.strip_prefix(KEPT_PREFIX)?.split_once(".db")?.0.parse().ok());
            highest = highest.max(number.unwrap_or(0u32));
        }
        Ok(Self { dir: dir.to_owned(), number: highest.into() })
    }

    /// The name under which the damaged database is kept.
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

    /// Steps 3 and 4. Returns the report.
    pub(super) fn finish(&self) -> io::Result<String> {
        self.end_step()?;
        let (database, kept) = (self.database(), self.dir.join(self.kept_name()));
        for suffix in ["-wal", "-journal"] {
            ignore_missing(fs::rename(beside(&database, suffix), beside(&kept, suffix)))?;
        }
        // Only an index of the log.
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

    /// Under `sudo`, the file goes to the owner of the damaged database, or the gateway could not open it.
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
