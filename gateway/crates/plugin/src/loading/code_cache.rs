//! The on-disk cache of compiled plugin code. It saves compiling at startup, and its files are memory-mapped so that
//! many plugins use little memory.
//!
//! Compiled code is machine code, so anyone who can write it controls the process. The directory and its files must
//! therefore belong to the gateway's user and not be writable by others. Each file ends with a checksum of its name and
//! content, which detects corruption. A file that fails a check is never loaded; the component is compiled again.
//!
//! Code that was [compiled on another machine](super::precompiled) is looked up by component, target and wasmtime's
//! version. It is never deleted here, because this build may have no compiler.

use std::collections::HashSet;
use std::fs::{self, DirBuilder, File, OpenOptions};
use std::hash::Hasher;
use std::io::{self, Read as _, Write};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::process;
use std::sync::atomic::{AtomicU64, Ordering};

use aws_lc_rs::digest::{Context, SHA256, SHA256_OUTPUT_LEN};
use tidegate_base::process::data_dir::permission_problem;
use tidegate_base::process::flush::run_with_flush_timeout;
use wasmtime::Engine;
use wasmtime::component::Component;

use super::compile_target::target_file_name;

/// Follows the digest in the name of a precompiled file. Locally compiled files have a hyphen there.
const PRECOMPILED_SEPARATOR: char = '.';
const DIGEST_CHARS: usize = 2 * SHA256_OUTPUT_LEN;

type Checksum = [u8; SHA256_OUTPUT_LEN];

/// The directories that hold compiled components.
pub(crate) struct CodeCache {
    /// `None` if no trustworthy directory could be created.
    dir: Option<PathBuf>,
    /// `plugins.compiled_dir`, which is only read.
    precompiled_dir: Option<PathBuf>,
}

impl CodeCache {
    /// If the directory cannot be created, plugins are compiled at every start. If others can write to it, it is
    /// deleted and recreated.
    pub(crate) fn open(dir: &Path, precompiled_dir: Option<&Path>) -> Self {
        let created = create_private_dir(dir).or_else(|error| {
            tracing::warn!(%error, "the plugin cache directory is unusable; recreating it");
            fs::remove_dir_all(dir).and_then(|()| create_private_dir(dir))
        });
        if let Err(error) = &created {
            let dir = dir.display();
            tracing::warn!(
                %error,
                "cannot cache compiled plugins in {dir}, so they are compiled at every start; delete the directory"
            );
        }
        let precompiled_dir = precompiled_dir.filter(|dir| match permission_problem(dir) {
            Ok(None) => true,
            Ok(Some(problem)) => {
                tracing::warn!("plugins.compiled_dir is not used: {} {problem}", dir.display());
                false
            }
            Err(error) => {
                tracing::warn!(%error, "plugins.compiled_dir is not used: {}", dir.display());
                false
            }
        });
        Self { dir: created.is_ok().then(|| dir.to_owned()), precompiled_dir: precompiled_dir.map(Path::to_owned) }
    }

    /// Loads the compiled code of the component with this digest, if it is cached.
    pub(crate) fn find(&self, engine: &Engine, digest: &str) -> Option<Component> {
        let local = self.dir.as_deref().and_then(|dir| load(engine, dir, &file_name(engine, digest)));
        local.or_else(|| {
            let name = precompiled_file_name(digest, target_file_name(engine));
            [&self.dir, &self.precompiled_dir].into_iter().flatten().find_map(|dir| load(engine, dir, &name))
        })
    }

    /// Stores the compiled code of the component with this digest, and loads it even if it cannot be stored.
    pub(crate) fn insert(&self, engine: &Engine, digest: &str, code: &[u8]) -> wasmtime::Result<Component> {
        let Some(dir) = &self.dir else { return deserialize(engine, code) };
        let name = file_name(engine, digest);
        let path = dir.join(&name);
        match write_atomically(&name, &path, code, 0o600) {
            // The file may have been deleted in the meantime.
            Ok(()) => map_file(engine, &path).or_else(|_| deserialize(engine, code)),
            Err(error) => {
                tracing::warn!(%error, "a compiled plugin could not be cached for the next start");
                deserialize(engine, code)
            }
        }
    }

    /// Deletes the code of the component with this digest. Plugins that have it loaded keep working.
    pub(crate) fn remove(&self, component: &str) {
        self.delete_matching(|digest| digest == component);
    }

    /// Deletes all compiled code except for the components with these digests. Old releases and replaced builds leave
    /// files behind.
    pub(crate) fn retain(&self, components: &HashSet<String>) {
        self.delete_matching(|digest| !components.contains(digest));
    }

    fn delete_matching(&self, should_delete: impl Fn(&str) -> bool) {
        let entries = self.dir.as_ref().and_then(|dir| fs::read_dir(dir).ok());
        for entry in entries.into_iter().flatten().flatten() {
            let name = entry.file_name();
            let digest = name.to_str().and_then(|name| name.split(['-', PRECOMPILED_SEPARATOR]).next());
            if !name.to_str().is_some_and(is_precompiled) && digest.is_none_or(&should_delete) {
                let _ = fs::remove_file(entry.path());
            }
        }
    }
}

/// Loads a component from a file, unless the file is corrupt or writable by others.
fn load(engine: &Engine, dir: &Path, name: &str) -> Option<Component> {
    let path = dir.join(name);
    let metadata = fs::symlink_metadata(&path).ok()?;
    if let Some(problem) = permission_problem(&path).ok()? {
        tracing::warn!("compiled plugin code is not used: {} {problem}", path.display());
        return None;
    }
    let loaded = if !metadata.is_file() {
        None
    } else if is_precompiled(name) {
        // Read instead of mapped, because copying over the file would change running code.
        let bytes = fs::read(&path).ok().filter(|bytes| is_intact(name, &bytes[..], bytes.len() as u64));
        bytes.map(|bytes| deserialize(engine, &bytes[..bytes.len() - SHA256_OUTPUT_LEN]))
    } else {
        File::open(&path).is_ok_and(|file| is_intact(name, file, metadata.len())).then(|| map_file(engine, &path))
    };
    let Some(loaded) = loaded else {
        tracing::warn!("ignoring a corrupt or unrecognized file of compiled plugin code: {}", path.display());
        return None;
    };
    loaded
        .inspect_err(
            |error| tracing::warn!(%error, "compiled plugin code is incompatible and not used: {}", path.display()),
        )
        .ok()
}

fn is_precompiled(name: &str) -> bool {
    name.find(PRECOMPILED_SEPARATOR) == Some(DIGEST_CHARS)
}

fn create_private_dir(dir: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
    permission_problem(dir)?.map_or(Ok(()), |problem| Err(io::Error::other(format!("it {problem}"))))
}

/// Writes the code and its checksum to a temporary file and renames it, so that readers never see a partial file.
pub(crate) fn write_atomically(name: &str, path: &Path, code: &[u8], mode: u32) -> io::Result<()> {
    static SERIAL: AtomicU64 = AtomicU64::new(0);
    let serial = SERIAL.fetch_add(1, Ordering::Relaxed);
    let temp_path = path.with_file_name(format!("{name}.{}-{serial}.tmp", process::id()));
    let write_result = OpenOptions::new()
        .write(true)
        .create_new(true)
        .mode(mode)
        .open(&temp_path)
        .and_then(|mut file| {
            file.write_all(code)?;
            file.write_all(&checksum(name, code)?)?;
            run_with_flush_timeout(code.len() as u64, move || file.sync_all())
        })
        .and_then(|()| fs::rename(&temp_path, path));
    if write_result.is_err() {
        let _ = fs::remove_file(&temp_path);
    }
    write_result
}

/// The name covers everything that determines the compiled code: the wasm, the compiler and its settings.
#[cfg(feature = "compiler")]
fn file_name(engine: &Engine, digest: &str) -> String {
    let mut settings = Sha256Hasher(Context::new(&SHA256));
    std::hash::Hash::hash(&engine.precompile_compatibility_hash(), &mut settings);
    let settings = settings.0.finish();
    format!("{digest}-{}.cwasm", tidegate_base::digest::hex(&settings.as_ref()[..8]))
}

/// Without a compiler, only precompiled code is available.
#[cfg(not(feature = "compiler"))]
fn file_name(engine: &Engine, digest: &str) -> String {
    precompiled_file_name(digest, target_file_name(engine))
}

/// The name of a precompiled file for this target.
///
/// When wasmtime loads a file, it compares the settings and its major version. Patch releases fix security holes in the
/// generated code, so the name has the full version.
pub(crate) fn precompiled_file_name(digest: &str, target: &str) -> String {
    format!("{digest}{PRECOMPILED_SEPARATOR}{target}.{}.cwasm", wasmtime_environ::VERSION)
}

/// The checksum covers the file name too, so that a renamed file is rejected.
fn checksum(name: &str, code: impl io::Read) -> io::Result<Checksum> {
    let mut hasher = Sha256Hasher(Context::new(&SHA256));
    hasher.0.update(name.as_bytes());
    io::copy(&mut { code }, &mut hasher)?;
    let mut digest = [0; SHA256_OUTPUT_LEN];
    digest.copy_from_slice(hasher.0.finish().as_ref());
    Ok(digest)
}

fn is_intact(name: &str, mut file: impl io::Read, length: u64) -> bool {
    let expected = checksum(name, (&mut file).take(length.saturating_sub(SHA256_OUTPUT_LEN as u64)));
    let mut stored = Checksum::default();
    file.read_exact(&mut stored).is_ok() && expected.is_ok_and(|expected| expected == stored)
}

/// The file must have passed [`is_intact`], or have just been written.
fn map_file(engine: &Engine, path: &Path) -> wasmtime::Result<Component> {
    #[allow(unsafe_code, reason = "wasmtime's only way to map compiled code")]
    // SAFETY: the bytes come from wasmtime's own compiler, through a directory and a file that nobody else may write,
    // with a checksum that binds them to this wasm, this compiler and these settings. The gateway never writes to a
    // file after giving it its final name, and a deleted file stays mapped.
    unsafe {
        Component::deserialize_file(engine, path)
    }
}

/// `code` must come from this gateway's compiler, or have passed [`is_intact`].
fn deserialize(engine: &Engine, code: &[u8]) -> wasmtime::Result<Component> {
    #[allow(unsafe_code, reason = "wasmtime's only way to load compiled code")]
    // SAFETY: the bytes come from wasmtime's own compiler, either from a child process of this binary or from a file
    // that was checked as for `map_file`.
    unsafe {
        Component::deserialize(engine, code)
    }
}

/// Adapts SHA-256 to `Hasher`, for a hash that is the same in every process, and to `Write`.
struct Sha256Hasher(Context);

impl Hasher for Sha256Hasher {
    fn write(&mut self, bytes: &[u8]) {
        self.0.update(bytes);
    }

    fn finish(&self) -> u64 {
        let digest = self.0.clone().finish();
        let first = digest.as_ref().first_chunk().expect("invariant: a digest is longer than 8 bytes");
        u64::from_be_bytes(*first)
    }
}

impl Write for Sha256Hasher {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.update(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use std::os::unix::fs::PermissionsExt as _;

    use super::*;
    use crate::PluginLimits;
    use crate::sandbox::wasm_engine::create_engine;

    #[test]
    fn ignores_code_that_others_can_write() {
        let engine = create_engine(&PluginLimits::default()).unwrap();
        let wasm = b"\0asm\x0d\0\x01\0";
        let code = engine.precompile_component(wasm).unwrap();
        let digest = tidegate_base::digest::sha256_hex(wasm);
        let temp_dir = tempfile::tempdir().unwrap();
        let dir = temp_dir.path().join("cache");
        let set_mode = |path: &Path, mode| fs::set_permissions(path, fs::Permissions::from_mode(mode)).unwrap();
        let cache = CodeCache::open(&dir, None);
        cache.insert(&engine, &digest, &code).unwrap();
        assert!(cache.find(&engine, &digest).is_some() && CodeCache::open(&dir, None).find(&engine, &digest).is_some());
        let file = dir.join(file_name(&engine, &digest));
        set_mode(&file, 0o620);
        assert!(cache.find(&engine, &digest).is_none(), "the file is group-writable");
        set_mode(&file, 0o600);
        set_mode(&dir, 0o777);
        let cache = CodeCache::open(&dir, None);
        assert!(cache.find(&engine, &digest).is_none(), "the directory was world-writable");
        cache.insert(&engine, &digest, &code).unwrap();
        assert!(
            cache.find(&engine, &digest).is_some() && matches!(permission_problem(&dir), Ok(None)),
            "the recreated directory is used"
        );

        // Plugins load even if the directory cannot be created.
        let cache = CodeCache::open(&file.join("cache"), None);
        cache.insert(&engine, &digest, &code).unwrap();
        assert!(cache.find(&engine, &digest).is_none());
    }
}
