//! Builds the gateway and the suite, unless environment variables name existing executables.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::OnceLock;

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use tempfile::TempDir;

/// The root of the repository.
pub(crate) const ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../..");

static BINARY: OnceLock<PathBuf> = OnceLock::new();

/// The gateway binary to measure. [`build_gateway`] must be called first.
pub(crate) fn binary() -> &'static Path {
    BINARY.get().expect("invariant: the gateway is built first")
}

pub(crate) fn build_gateway() -> Result<()> {
    set_gateway(find_or_build("BENCH_BINARY", "tidegate", &["build", "--release"])?);
    Ok(())
}

/// Selects a binary that is already built, instead of [`build_gateway`].
pub(crate) fn set_gateway(path: PathBuf) {
    BINARY.set(path).expect("invariant: the gateway is selected once");
}

/// Call this before [`build_gateway`]. `cargo bench` replaces the gateway binary with one that also has the features
/// that the dev-dependencies enable.
pub(crate) fn build_suite() -> Result<PathBuf> {
    find_or_build("BENCH_SUITE", "suite", &["bench", "--no-run", "--bench", "suite"])
}

/// Creates a directory for a server's data next to the binary, because the system's temporary directory may be in RAM.
pub(crate) fn data_dir() -> Result<TempDir> {
    Ok(tempfile::tempdir_in(binary().parent().context("the binary has no parent directory")?)?)
}

fn find_or_build(variable: &str, target: &str, cargo_args: &[&str]) -> Result<PathBuf> {
    if let Some(path) = std::env::var_os(variable).map(PathBuf::from) {
        ensure!(path.is_file(), "{variable} is {}, which is not a file", path.display());
        return Ok(std::path::absolute(path)?);
    }
    let output = Command::new("cargo")
        .args(cargo_args)
        .args(["--locked", "--message-format", "json-render-diagnostics"])
        .current_dir(ROOT)
        .stderr(Stdio::inherit())
        .output()?;
    ensure!(output.status.success(), "`cargo {}` failed", cargo_args.join(" "));
    String::from_utf8(output.stdout)?
        .lines()
        .filter_map(|line| serde_json::from_str::<Value>(line).ok())
        .filter(|message| message["target"]["name"] == target)
        .find_map(|message| message["executable"].as_str().map(PathBuf::from))
        .with_context(|| format!("Cargo did not report the path of `{target}`"))
}
