//! The data directory: what is in it, and who has it.

use std::fs::{self, DirBuilder, File, TryLockError};
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _};
use std::path::Path;

use anyhow::Context as _;
use nix::unistd::geteuid;

/// The data directory where none is given.
pub(crate) const DEFAULT: &str = "tidegate-data";
/// The folder of the keys that sign tokens.
pub(crate) const KEYS: &str = "keys";

/// Takes the data directory, which is created if absent, for this process; `None` when another has it.
pub(crate) fn lock(data: &Path) -> anyhow::Result<Option<File>> {
    create_private_dir(data).with_context(|| format!("{} could not be created", directory(data)))?;
    // An error would stop containers, whose volumes often belong to somebody else.
    if let Ok(Some(who)) = open_to(data) {
        let data = directory(data);
        tracing::warn!(
            "{data} {who}, who can read and change messages, users and keys: give it to the gateway's user, with mode 700"
        );
    }
    let file = File::create(data.join("lock")).with_context(|| format!("{} cannot be written", directory(data)))?;
    match file.try_lock() {
        Ok(()) => Ok(Some(file)),
        Err(TryLockError::WouldBlock) => Ok(None),
        Err(TryLockError::Error(error)) => Err(error).with_context(|| format!("{} cannot be locked", directory(data))),
    }
}

/// Creates a directory and its missing parents with mode 700, since they hold messages, password hashes and keys. Each
/// new name is flushed in its parent; otherwise a power cut could take the directory with all that was flushed inside it.
pub(crate) fn create_private_dir(path: &Path) -> io::Result<()> {
    let path = std::path::absolute(path)?;
    let missing = path.ancestors().take_while(|ancestor| !ancestor.exists()).count();
    DirBuilder::new().recursive(true).mode(0o700).create(&path)?;
    let mut flushes = path.ancestors().skip(1).map(|parent| File::open(parent)?.sync_all());
    if missing == 0 {
        // A killed process may have created it without the flush. But the parent need not be readable for this user.
        let _ = flushes.next();
    }
    flushes.take(missing).collect()
}

/// Who else may write to a file or directory than this user and root, if somebody may; as in "belongs to the user 1000".
pub(crate) fn open_to(path: &Path) -> io::Result<Option<String>> {
    let metadata = fs::metadata(path)?;
    let (owner, mode) = (metadata.uid(), metadata.mode() & 0o7777);
    Ok(if owner != geteuid().as_raw() && owner != 0 {
        Some(format!("belongs to the user {owner}"))
    } else if mode & 0o022 != 0 {
        Some(format!("has mode {mode:o}, and so is open to others"))
    } else {
        None
    })
}

pub(crate) fn directory(data: &Path) -> String {
    format!("the data directory {}", data.display())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use std::os::unix::fs::{PermissionsExt as _, chown};

    use super::*;

    #[test]
    fn a_directory_is_open_to_others_by_its_mode_and_its_owner() {
        let dir = tempfile::tempdir().unwrap();
        for (mode, is_open) in [(0o700, false), (0o755, false), (0o775, true), (0o777, true), (0o1777, true)] {
            fs::set_permissions(dir.path(), fs::Permissions::from_mode(mode)).unwrap();
            assert_eq!(open_to(dir.path()).unwrap().is_some(), is_open, "{mode:o}");
        }
        fs::set_permissions(dir.path(), fs::Permissions::from_mode(0o700)).unwrap();
        // Only root can give it away.
        if chown(dir.path(), Some(12_345), None).is_ok() {
            assert_eq!(open_to(dir.path()).unwrap().as_deref(), Some("belongs to the user 12345"));
        }
    }
}
