//! Compresses the components that the gateway embeds, each into `OUT_DIR/<name>.wasm.gz`.

use std::error::Error;
use std::io::Write as _;
use std::path::PathBuf;
use std::{env, fs};

use flate2::Compression;
use flate2::write::GzEncoder;
// See Cargo.toml.
use indexmap as _;

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo::rerun-if-changed=components");
    let out_dir = PathBuf::from(env::var_os("OUT_DIR").ok_or("OUT_DIR is not set")?);
    for entry in fs::read_dir("components")? {
        let entry = entry?;
        let path = entry.path();
        if path.extension().is_none_or(|extension| extension != "wasm") {
            continue;
        }
        // Build scripts are not optimized, and the highest level saves less than 1%.
        let mut encoder = GzEncoder::new(Vec::new(), Compression::default());
        encoder.write_all(&fs::read(&path)?)?;
        fs::write(out_dir.join(entry.file_name()).with_extension("wasm.gz"), encoder.finish()?)?;
    }
    Ok(())
}
