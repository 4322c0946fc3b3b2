//! The temporary files and directories that hold secrets. A signal ends a process without running destructors, so its
//! handler removes them.

use std::fs;
use std::path::{Path, PathBuf};

use parking_lot::Mutex;

/// Another thread may still be adding files to a directory.
const REMOVAL_ATTEMPTS: usize = 10;

static PATHS: Mutex<Vec<PathBuf>> = Mutex::new(Vec::new());

/// While it exists, [`remove_all`] removes its path. Dropping it removes nothing.
pub struct RemoveOnSignal(PathBuf);

impl RemoveOnSignal {
    /// Registers a file or a directory.
    #[must_use]
    pub fn new(path: &Path) -> Self {
        PATHS.lock().push(path.to_owned());
        Self(path.to_owned())
    }
}

impl Drop for RemoveOnSignal {
    fn drop(&mut self) {
        PATHS.lock().retain(|path| *path != self.0);
    }
}

/// Removes the registered paths. The process must exit afterwards: their owners now block when they finish, so that they
/// neither use a half-removed directory nor report the missing files as an error.
pub fn remove_all() {
    let paths = PATHS.lock();
    for path in paths.iter() {
        for _ in 0..REMOVAL_ATTEMPTS {
            if fs::remove_file(path).or_else(|_| fs::remove_dir_all(path)).is_ok() {
                break;
            }
        }
    }
    std::mem::forget(paths);
}
