//! Shares the compiled code of `gateway/components` between all tests and runs, because compilation dominates a
//! gateway's first start.

use std::fs::{self, DirBuilder};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

const SHARED_CACHE: &str = concat!(env!("CARGO_TARGET_TMPDIR"), "/compiled-plugins");
/// The digest and name of each component.
const COMPONENT_DIGESTS: &str = include_str!(concat!(repository_root!(), "/gateway/components/DIGESTS"));

/// A gateway's cache of compiled code.
pub(super) fn cache_dir(data: &Path) -> PathBuf {
    data.join("plugin-cache")
}

/// Whether the shared cache has code for the component with this file name.
pub(super) fn contains(component: &str) -> bool {
    files_of(Path::new(SHARED_CACHE), component).next().is_some()
}

/// Deletes a gateway's code for the component with this file name.
pub(crate) fn remove(data: &Path, component: &str) {
    files_of(&cache_dir(data), component).for_each(|file| fs::remove_file(file).unwrap());
}

fn files_of(cache: &Path, component: &str) -> impl Iterator<Item = PathBuf> {
    let digest = COMPONENT_DIGESTS.lines().find_map(|line| line.strip_suffix(component)).unwrap().trim();
    let files = fs::read_dir(cache).into_iter().flatten().flatten();
    files.filter(move |file| file.file_name().to_string_lossy().starts_with(digest)).map(|file| file.path())
}

/// Seeds a new data directory with the code that other gateways have compiled.
pub(crate) fn restore(data: &Path) {
    link_files(Path::new(SHARED_CACHE), &cache_dir(data));
}

/// Adds the compiled code in this data directory to the shared cache.
pub(super) fn save(data: &Path) {
    link_files(&cache_dir(data), Path::new(SHARED_CACHE));
}

/// Errors are ignored, because they only cost time: the file already exists, has just been deleted, or is on another
/// disk.
fn link_files(from: &Path, to: &Path) {
    // Use the same mode as the gateway does, because the files contain machine code.
    let _ = DirBuilder::new().recursive(true).mode(0o700).create(to);
    for file in fs::read_dir(from).into_iter().flatten().flatten().map(|entry| entry.path()) {
        let name = file.file_name().and_then(|name| name.to_str()).unwrap_or_default();
        let digest = name.strip_suffix(".cwasm").and_then(|name| name.split('-').next());
        if digest.is_some_and(|digest| COMPONENT_DIGESTS.contains(digest)) {
            let _ = fs::hard_link(&file, to.join(name));
        }
    }
}
