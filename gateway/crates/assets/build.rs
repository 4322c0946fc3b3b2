//! Compresses the texts that this crate embeds, into `OUT_DIR`. `src/embedded.rs` reads them.

use std::collections::BTreeMap;
use std::error::Error;
use std::fmt::Write as _;
use std::hash::{DefaultHasher, Hash, Hasher as _};
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::{env, fs, io};

use flate2::Compression;
use flate2::write::GzEncoder;

const CONSOLE: &str = "console";
const OPENAPI: &str = "openapi.json";
/// Other files in the console's folder, such as an editor's backups, are left out.
const CONSOLE_EXTENSIONS: [&str; 4] = [".css", ".html", ".js", ".svg"];

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo::rerun-if-changed={CONSOLE}");
    println!("cargo::rerun-if-changed={OPENAPI}");
    let out_dir = PathBuf::from(env::var_os("OUT_DIR").ok_or("OUT_DIR is not set")?);
    write_compressed(&out_dir.join("openapi.json.gz"), &fs::read_to_string(OPENAPI)?)?;
    write_console(&out_dir)
}

/// Compresses each file of the console, and lists them in `console_files.rs`, sorted by path.
fn write_console(out_dir: &Path) -> Result<(), Box<dyn Error>> {
    let files = read_console()?;
    println!("cargo::rustc-env=CONSOLE_VERSION={:016x}", hash(&files));
    let mut table = format!("static CONSOLE_FILES: [ConsoleFile; {}] = [\n", files.len());
    for (index, (path, content)) in files.iter().enumerate() {
        let gzip_name = format!("console-{index}.gz");
        write_compressed(&out_dir.join(&gzip_name), content)?;
        let etag = format!("\"{:016x}\"", hash(content));
        writeln!(table, "    ConsoleFile::new({path:?}, {etag:?}, include_bytes!({gzip_name:?})),")?;
    }
    table.push_str("];\n");
    Ok(fs::write(out_dir.join("console_files.rs"), table)?)
}

/// The content of each file of the console, by its relative path.
fn read_console() -> Result<BTreeMap<String, String>, Box<dyn Error>> {
    let mut files = BTreeMap::new();
    let mut folders = vec![PathBuf::from(CONSOLE)];
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(folder)? {
            let path = entry?.path();
            let name = path.strip_prefix(CONSOLE)?.display().to_string();
            if path.is_dir() {
                folders.push(path);
            } else if CONSOLE_EXTENSIONS.iter().any(|extension| name.ends_with(extension)) {
                let content = fs::read_to_string(&path).map_err(|error| format!("{name}: {error}"))?;
                files.insert(name, content);
            }
        }
    }
    Ok(files)
}

fn write_compressed(path: &Path, text: &str) -> io::Result<()> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::default());
    encoder.write_all(text.as_bytes())?;
    fs::write(path, encoder.finish()?)
}

/// Another Rust release may give other hashes, which only makes browsers download the files again.
fn hash(value: &impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}
