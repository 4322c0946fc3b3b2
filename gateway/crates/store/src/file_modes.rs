//! Keeps the database's files from other users, because they hold the passwords of outputs, inputs and bridges.
//!
//! The data directory is no protection if someone else has created it, usually with mode 755.

use std::fs::{self, DirEntry, File, Permissions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{OpenOptionsExt as _, PermissionsExt as _};
use std::path::Path;

use crate::{DAMAGED_PREFIX, FILE_NAME, UPGRADE_BACKUP_PREFIX};

const OWNER_BITS: u32 = 0o700;
const GROUP_AND_OTHER_BITS: u32 = 0o077;

/// Creates an empty database file with mode 600, unless the file exists. SQLite would choose 644, and gives the log and
/// its index the mode of this file.
pub(crate) fn create_private(file: &Path) -> io::Result<()> {
    match File::options().write(true).create_new(true).mode(0o600).open(file) {
        Err(error) if error.kind() != ErrorKind::AlreadyExists => Err(error),
        _ => Ok(()),
    }
}

/// Removes other users' access to the database, its log and its copies in `dir`. Other files may be the user's own.
///
/// A failure is only logged, because some file systems have no modes.
pub(crate) fn restrict_existing(dir: &Path) {
    for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
        let name = entry.file_name();
        let is_database = [FILE_NAME, DAMAGED_PREFIX, UPGRADE_BACKUP_PREFIX]
            .iter()
            .any(|prefix| name.as_encoded_bytes().starts_with(prefix.as_bytes()));
        if is_database && let Err(error) = restrict(&entry) {
            tracing::warn!(%error, "other users may be able to read {}; give it mode 600", entry.path().display());
        }
    }
}

fn restrict(entry: &DirEntry) -> io::Result<()> {
    // This does not follow a symbolic link, which could point to any file.
    let metadata = entry.metadata()?;
    let mode = metadata.permissions().mode();
    if metadata.is_file() && mode & GROUP_AND_OTHER_BITS != 0 {
        fs::set_permissions(entry.path(), Permissions::from_mode(mode & OWNER_BITS))?;
    }
    Ok(())
}
