//! Compresses the texts that this crate embeds, into `OUT_DIR`. `src/embedded.rs` reads them.

use std::error::Error;
use std::io::Write as _;
use std::path::PathBuf;
use std::{env, fs};

use flate2::Compression;
use flate2::write::GzEncoder;

const CONSOLE: &str = "console";
const OPENAPI: &str = "openapi.json";
/// Other files in the console's folder, such as an editor's backups, are left out.
const CONSOLE_EXTENSIONS: [&str; 4] = [".css", ".html", ".js", ".svg"];

fn main() -> Result<(), Box<dyn Error>> {
    let out_dir = PathBuf::from(env::var_os("OUT_DIR").ok_or("OUT_DIR is not set")?);
    for (source, text) in [(CONSOLE, console_archive()?), (OPENAPI, fs::read_to_string(OPENAPI)?)] {
        println!("cargo::rerun-if-changed={source}");
        let mut encoder = GzEncoder::new(Vec::new(), Compression::default());
        encoder.write_all(text.as_bytes())?;
        fs::write(out_dir.join(format!("{source}.gz")), encoder.finish()?)?;
    }
    Ok(())
}

/// The console's files, sorted and separated by NUL characters. Each starts with a line that has its path.
fn console_archive() -> Result<String, Box<dyn Error>> {
    let mut files = Vec::new();
    let mut folders = vec![PathBuf::from(CONSOLE)];
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(folder)? {
            let path = entry?.path();
            let name = path.strip_prefix(CONSOLE)?.display().to_string();
            if path.is_dir() {
                folders.push(path);
            } else if CONSOLE_EXTENSIONS.iter().any(|extension| name.ends_with(extension)) {
                let content = fs::read_to_string(&path).map_err(|error| format!("{name}: {error}"))?;
                assert!(!content.contains('\0'), "{name} has a NUL character; write it as an escape");
                files.push(format!("{name}\n{content}"));
            }
        }
    }
    files.sort();
    Ok(files.join("\0"))
}
