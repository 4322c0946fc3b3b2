//! The archive: a tar file of regular files, whose last entry has the SHA-256 digest of every byte before its content.
//!
//! Any `tar` can list and unpack it. This reader accepts only what this writer produces, so that no changed or missing
//! byte goes unnoticed.

use std::cell::RefCell;
use std::fs::File;
use std::io::{self, Read, Write};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Component, Path};

use anyhow::{Context as _, anyhow, bail, ensure};
use aws_lc_rs::digest::{Context, SHA256};
use tar::{Archive, Builder, EntryType, Header};
use tidegate_base::digest::hex;
use tidegate_base::process::data_dir::{KEYS_DIR, create_private_dir};

use crate::manifest::{CONFIG_PREFIX, DATA_PREFIX, FORMAT, MANIFEST_ENTRY, Manifest};

const DIGEST_ENTRY: &str = "sha256";
const DIGEST_CHARS: u64 = 64;
const MAX_NAME_BYTES: u64 = 4_096;
const BLOCK_BYTES: usize = 512;
const MAX_MANIFEST_BYTES: u64 = 4 << 20;
pub(crate) const MAX_FILES: usize = 2_000;
/// Covers every file but the database.
pub(crate) const MAX_FILE_BYTES: u64 = 256 << 20;
pub(crate) const DATABASE_ENTRY: &str = "data/tidegate.db";

/// Passes bytes on, and adds them to a digest.
pub(crate) struct Hashing<'a, T> {
    pub(crate) inner: T,
    pub(crate) digest: &'a RefCell<Context>,
}

pub(crate) fn new_digest() -> RefCell<Context> {
    RefCell::new(Context::new(&SHA256))
}

pub(crate) fn to_hex(digest: &RefCell<Context>) -> String {
    hex(digest.borrow().clone().finish().as_ref())
}

impl<T: Write> Write for Hashing<'_, T> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let count = self.inner.write(bytes)?;
        self.digest.borrow_mut().update(&bytes[..count]);
        Ok(count)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.inner.flush()
    }
}

impl<T: Read> Read for Hashing<'_, T> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.inner.read(buffer)?;
        self.digest.borrow_mut().update(&buffer[..count]);
        Ok(count)
    }
}

fn header(bytes: u64) -> Header {
    let mut header = Header::new_gnu();
    header.set_entry_type(EntryType::Regular);
    header.set_mode(0o600);
    header.set_mtime(0);
    header.set_uid(0);
    header.set_gid(0);
    header.set_size(bytes);
    header
}

/// The content of the last entry, filled to a block.
fn digest_block(digest: &RefCell<Context>) -> Vec<u8> {
    let mut block = to_hex(digest).into_bytes();
    block.resize(BLOCK_BYTES, 0);
    block
}

/// Writes the manifest, the small `files` by their entry names, and the database.
pub(crate) fn write(
    output: &mut dyn Write,
    manifest: &Manifest,
    files: impl Iterator<Item = anyhow::Result<(String, Vec<u8>)>>,
    database: &File,
) -> anyhow::Result<()> {
    let digest = new_digest();
    let mut builder = Builder::new(Hashing { inner: output, digest: &digest });
    let manifest = serde_json::to_vec_pretty(manifest)?;
    builder.append_data(&mut header(manifest.len() as u64), MANIFEST_ENTRY, &manifest[..])?;
    for file in files {
        let (name, content) = file?;
        builder.append_data(&mut header(content.len() as u64), name, &content[..])?;
    }
    builder.append_data(&mut header(database.metadata()?.len()), DATABASE_ENTRY, database)?;
    let mut last = header(DIGEST_CHARS);
    last.set_path(DIGEST_ENTRY)?;
    last.set_cksum();
    builder.get_mut().write_all(last.as_bytes())?;
    builder.get_mut().write_all(&digest_block(&digest))?;
    Ok(builder.finish()?)
}

pub(crate) fn damaged(cause: impl std::fmt::Display) -> anyhow::Error {
    anyhow!("the backup is cut short or altered ({cause}); use another one")
}

/// Unpacks an archive into the empty directory `target`. Its files can be trusted only if this succeeds.
pub(crate) fn unpack(input: impl Read, target: &Path) -> anyhow::Result<Manifest> {
    let digest = new_digest();
    let mut archive = Archive::new(Hashing { inner: input, digest: &digest });
    let mut manifest = None;
    let mut has_digest = false;
    let mut file_bytes = 0u64;
    // Raw entries, because the library would read a long name of any size into memory.
    let mut long_name = None;
    for (index, entry) in archive.entries()?.raw(true).enumerate() {
        // The error of the library can quote binary data.
        let mut entry = entry.map_err(|_| damaged("an entry is unreadable"))?;
        ensure!(index < 2 * MAX_FILES + 8, damaged("it has too many files"));
        if entry.header().entry_type().is_gnu_longname() {
            let mut name = String::new();
            entry.take(MAX_NAME_BYTES).read_to_string(&mut name).map_err(damaged)?;
            long_name = Some(name.trim_end_matches('\0').to_owned());
            continue;
        }
        let name = long_name.take().unwrap_or_else(|| String::from_utf8_lossy(&entry.path_bytes()).into_owned());
        ensure!(entry.header().entry_type() == EntryType::Regular, damaged("an entry is not a regular file"));
        if manifest.is_none() {
            ensure!(name == MANIFEST_ENTRY, damaged("it has no manifest"));
            manifest = Some(read_manifest(entry)?);
        } else if name == DIGEST_ENTRY {
            has_digest = true;
            break;
        } else {
            ensure!(is_known_entry(&name), damaged(format_args!("it has the unexpected file {name:?}")));
            file_bytes = file_bytes.saturating_add(if name == DATABASE_ENTRY { 0 } else { entry.size() });
            ensure!(file_bytes <= MAX_FILE_BYTES, damaged("its files are too large"));
            copy_to_new_file(&mut entry, &target.join(name))?;
        }
    }
    // Two empty blocks end a tar file.
    let expected = [digest_block(&digest), vec![0; 2 * BLOCK_BYTES]].concat();
    let mut rest = Vec::new();
    archive.into_inner().take(expected.len() as u64 + 1).read_to_end(&mut rest).map_err(damaged)?;
    ensure!(has_digest && rest == expected, damaged("its checksum is missing or wrong"));
    ensure!(target.join(DATABASE_ENTRY).is_file(), damaged("it has no database"));
    manifest.context("invariant: the digest follows the manifest")
}

fn read_manifest(entry: impl Read) -> anyhow::Result<Manifest> {
    let json: serde_json::Value = serde_json::from_reader(entry.take(MAX_MANIFEST_BYTES)).map_err(damaged)?;
    if json["format"].as_u64() > Some(FORMAT.into()) {
        bail!("the backup was written by a newer version of Tidegate ({}); restore it with that one", json["version"]);
    }
    let manifest: Manifest = serde_json::from_value(json).map_err(damaged)?;
    let paths = manifest.setting_paths.values().chain(manifest.site_paths.values());
    let mut paths = paths.chain(&manifest.site_file).chain(&manifest.variables_file);
    ensure!(paths.all(|path| stays_inside(path)), damaged("its manifest has a path outside the backup"));
    Ok(manifest)
}

fn stays_inside(path: &str) -> bool {
    !path.contains('\0') && Path::new(path).components().all(|part| matches!(part, Component::Normal(_)))
}

fn is_known_entry(name: &str) -> bool {
    let is_key = Path::new(name).parent() == Some(&Path::new(DATA_PREFIX).join(KEYS_DIR));
    let is_configuration = Path::new(name).parent().is_some_and(|parent| parent.starts_with(CONFIG_PREFIX));
    stays_inside(name) && (name == DATABASE_ENTRY || is_key || is_configuration)
}

/// Tells a damaged `input` from a failing disk.
pub(crate) fn copy_to_new_file(input: &mut impl Read, path: &Path) -> anyhow::Result<()> {
    let write_error = || format!("cannot write {}", path.display());
    create_private_dir(path.parent().context("invariant: the file is in a directory")?).with_context(write_error)?;
    let mut file = File::options().write(true).create_new(true).mode(0o600).open(path).with_context(write_error)?;
    let mut buffer = vec![0; 256 << 10];
    loop {
        match input.read(&mut buffer).map_err(damaged)? {
            0 => return file.sync_all().with_context(write_error),
            count => file.write_all(&buffer[..count]).with_context(write_error)?,
        }
    }
}
