//! The data directory: its layout, permissions and lock.

use std::fs::{self, DirBuilder, File, OpenOptions, TryLockError};
use std::io::{self, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, ensure};
use nix::unistd::geteuid;

use super::flush::run_with_flush_timeout;

/// The default data directory.
pub const DEFAULT_DATA_DIR: &str = "tidegate-data";
/// The subdirectory with the keys that sign tokens and certificates.
pub const KEYS_DIR: &str = "keys";
/// A running gateway creates this file when it finds damage, because the quick check at startup may not reach that page.
pub const DAMAGE_MARKER_FILE: &str = "damage-found";
/// Lists the losses that nobody has acknowledged.
pub const UNSEEN_LOSSES_FILE: &str = "unseen-losses.txt";
/// The gateway has no files further down.
const MAX_DEPTH: usize = 3;

/// Locks the data directory for this process, creating it if necessary. Returns `None` if another process holds the
/// lock.
pub fn lock(data_dir: &Path) -> anyhow::Result<Option<File>> {
    create_private_dir(data_dir).with_context(|| format!("cannot create {}", describe_data_dir(data_dir)))?;
    // Only warn: an error would break containers, whose volumes often belong to another user.
    if let Ok(Some(problem)) = permission_problem(data_dir) {
        let description = describe_data_dir(data_dir);
        tracing::warn!(
            "{description} {problem}, who can read and change messages, users and keys: make the gateway's user its \
             owner, with mode 700"
        );
    }
    refuse_foreign_links(data_dir)?;
    let path = data_dir.join("lock");
    ensure!(!path.is_symlink(), "{} is a symbolic link; remove it", path.display());
    // A read-only disk must not prevent the degraded mode, and the lock works with any descriptor.
    let file = create_file(&path)
        .or_else(|error| if error.kind() == io::ErrorKind::ReadOnlyFilesystem { File::open(&path) } else { Err(error) })
        .with_context(|| format!("cannot write to {}", describe_data_dir(data_dir)))?;
    match file.try_lock() {
        Ok(()) => Ok(Some(file)),
        Err(TryLockError::WouldBlock) => Ok(None),
        Err(TryLockError::Error(error)) => {
            Err(error).with_context(|| format!("cannot lock {}", describe_data_dir(data_dir)))
        }
    }
}

/// Keeps root from following a link with which another user could reach a file that is not theirs. SQLite follows links,
/// so opening our own files with [`write_options`] is not enough.
pub fn refuse_foreign_links(data_dir: &Path) -> anyhow::Result<()> {
    let link = geteuid().is_root().then(|| find_foreign_link(data_dir, MAX_DEPTH)).flatten();
    let Some(link) = link else { return Ok(()) };
    anyhow::bail!("{} is another user's symbolic link to a file that this user does not own; remove it", link.display())
}

fn find_foreign_link(directory: &Path, depth: usize) -> Option<PathBuf> {
    let depth = depth.checked_sub(1)?;
    fs::read_dir(directory).ok()?.flatten().find_map(|entry| {
        let path = entry.path();
        let link = entry.metadata().ok().filter(|metadata| metadata.is_symlink() && metadata.uid() != 0);
        if link.is_some_and(|link| !fs::metadata(&path).is_ok_and(|target| target.uid() == link.uid())) {
            return Some(path);
        }
        find_foreign_link(&path, depth)
    })
}

/// The options for writing a file in the data directory: a new one gets mode 600, and a symbolic link is not followed.
#[must_use]
pub fn write_options() -> OpenOptions {
    let mut options = File::options();
    options.write(true).mode(0o600).custom_flags(libc::O_NOFOLLOW);
    options
}

/// Like [`File::create`], with [`write_options`].
pub fn create_file(path: &Path) -> io::Result<File> {
    write_options().create(true).truncate(true).open(path)
}

/// Creates a directory and its missing parents with mode 700, since they hold messages, password hashes and keys. The
/// parent of each new directory is synced; otherwise a power cut could lose the directory, including data that was
/// flushed inside it.
pub fn create_private_dir(path: &Path) -> io::Result<()> {
    let path = std::path::absolute(path)?;
    let missing_count = path.ancestors().take_while(|ancestor| !ancestor.exists()).count();
    DirBuilder::new().recursive(true).mode(0o700).create(&path)?;
    let mut parent_syncs = path.ancestors().skip(1).map(|parent| flush_file(File::open(parent)?));
    if missing_count == 0 {
        // A killed process may have created the directory without syncing its parent. Ignore errors, since this user
        // may not be able to read the parent.
        let _ = parent_syncs.next();
    }
    parent_syncs.take(missing_count).collect()
}

/// Writes a file with mode 600, and creates its directory. A crash leaves either no file or a complete one.
pub fn write_private_file(path: &Path, content: &[u8]) -> io::Result<()> {
    let directory = path.parent().expect("invariant: the file is in a directory");
    create_private_dir(directory)?;
    let temp_path = path.with_added_extension("new");
    // A temporary file left by a crash may have the wrong mode.
    match fs::remove_file(&temp_path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    let mut file = File::options().write(true).create_new(true).mode(0o600).open(&temp_path)?;
    file.write_all(content)?;
    flush_file(file)?;
    fs::rename(&temp_path, path)?;
    flush_file(File::open(directory)?)
}

/// Flushes a small file or a directory, and gives up if the disk hangs.
pub fn flush_file(file: File) -> io::Result<()> {
    run_with_flush_timeout(0, move || file.sync_all())
}

/// Describes why someone other than this user and root can write to `path`, such as "belongs to the user 1000". Returns
/// `None` if nobody else can.
pub fn permission_problem(path: &Path) -> io::Result<Option<String>> {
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

/// Names the directory for an error message, as in "cannot lock the data directory /data".
pub fn describe_data_dir(data_dir: &Path) -> String {
    format!("the data directory {}", data_dir.display())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use std::os::unix::fs::{PermissionsExt as _, chown, lchown, symlink};

    use super::*;

    #[test]
    fn a_link_in_place_of_a_file_is_not_followed() {
        let dir = tempfile::tempdir().unwrap();
        let (link, target) = (dir.path().join("lock"), dir.path().join("target"));
        fs::write(&target, "kept").unwrap();
        symlink(&target, &link).unwrap();
        assert!(lock(dir.path()).unwrap_err().to_string().ends_with("lock is a symbolic link; remove it"));
        assert_eq!(create_file(&link).unwrap_err().raw_os_error(), Some(libc::ELOOP));
        assert_eq!(fs::read_to_string(target).unwrap(), "kept");
    }

    #[test]
    fn root_follows_the_link_of_another_user_only_to_a_file_of_that_user() {
        let dir = tempfile::tempdir().unwrap();
        let (link, target) = (dir.path().join("keys/login.key"), dir.path().join("target"));
        fs::create_dir(dir.path().join("keys")).unwrap();
        fs::write(&target, "").unwrap();
        symlink(&target, &link).unwrap();
        assert!(lock(dir.path()).is_ok());
        // Only root can change the owner.
        if lchown(&link, Some(12_345), None).is_ok() {
            assert!(lock(dir.path()).unwrap_err().to_string().contains("login.key is another user's symbolic link"));
            chown(&target, Some(12_345), None).unwrap();
            assert!(lock(dir.path()).is_ok());
        }
    }

    #[test]
    fn detects_unsafe_mode_and_owner() {
        let dir = tempfile::tempdir().unwrap();
        for (mode, is_unsafe) in [(0o700, false), (0o755, false), (0o775, true), (0o777, true), (0o1777, true)] {
            fs::set_permissions(dir.path(), fs::Permissions::from_mode(mode)).unwrap();
            assert_eq!(permission_problem(dir.path()).unwrap().is_some(), is_unsafe, "{mode:o}");
        }
        fs::set_permissions(dir.path(), fs::Permissions::from_mode(0o700)).unwrap();
        // Only root can change the owner.
        if chown(dir.path(), Some(12_345), None).is_ok() {
            assert_eq!(permission_problem(dir.path()).unwrap().as_deref(), Some("belongs to the user 12345"));
        }
    }
}
