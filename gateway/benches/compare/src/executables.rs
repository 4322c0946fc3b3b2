//! Builds the gateway and the suite, unless environment variables name existing executables.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::OnceLock;

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use tempfile::TempDir;

use crate::gateway::GatewayBinary;

static SUITE: OnceLock<PathBuf> = OnceLock::new();
static BINARY: OnceLock<PathBuf> = OnceLock::new();

/// The gateway binary to measure. [`build_gateway`] must be called first.
pub(crate) fn binary() -> &'static Path {
    BINARY.get().expect("invariant: the gateway is built first")
}

pub(crate) fn build_gateway() -> Result<GatewayBinary> {
    set_gateway(find_or_build("BENCH_BINARY", "tidegate", &["build", "--release"])?);
    let mut gateway = GatewayBinary::default_binary();
    gateway.name = "Tidegate".to_owned();
    Ok(gateway)
}

/// The binary that `BENCH_EARLIER` names.
pub(crate) fn earlier_gateway() -> Result<Option<GatewayBinary>> {
    let Ok(entry) = std::env::var("BENCH_EARLIER") else { return Ok(None) };
    let gateway = GatewayBinary::parse(&entry).filter(|gateway| gateway.file().is_file());
    gateway.map(Some).with_context(|| format!("BENCH_EARLIER must be NAME=PATH of an existing file, not {entry:?}"))
}

/// Selects a binary that is already built, instead of [`build_gateway`].
pub(crate) fn set_gateway(path: PathBuf) {
    BINARY.set(path).expect("invariant: the gateway is selected once");
}

/// Call this before [`build_gateway`]. `cargo bench` replaces the gateway binary with one that also has the features
/// that the dev-dependencies enable.
pub(crate) fn build_suite() -> Result<()> {
    let path = find_or_build("BENCH_SUITE", "suite", &["bench", "--no-run", "--bench", "suite"])?;
    SUITE.set(path).expect("invariant: the suite is built once");
    Ok(())
}

/// The suite's executable. [`build_suite`] must be called first.
pub(crate) fn suite() -> &'static Path {
    SUITE.get().expect("invariant: the suite is built first")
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
