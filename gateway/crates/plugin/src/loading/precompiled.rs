//! Ahead-of-time compilation for other machines, whose gateway has no compiler or should not have to run it.
//!
//! Packages use this, as do builds without the `compiler` feature, which saves a third of the binary. Code is loaded
//! only if wasmtime's version and settings match. Uploads are never machine code.

use std::fs;
use std::path::{Path, PathBuf};

use tidegate_base::digest::sha256_hex;

use super::built_ins::COMPONENTS;
use super::code_cache::{precompiled_file_name, write_atomically};
use super::compile_target::CompileTarget;
use super::compiler::precompile;
use super::loader::{SCRIPT_RUNNER_GZIP, SCRIPT_RUNNER_NAME, check_preamble};
use super::wasm_source::decompress;
use crate::PluginLimits;
use crate::sandbox::wasm_engine::create_engine_for;

/// The names and bytes of the components embedded in the gateway. Each is decompressed when the iterator reaches it.
pub fn embedded_components() -> impl Iterator<Item = (&'static str, Vec<u8>)> {
    let plugins = COMPONENTS.iter().map(|(name, _, gzip)| (*name, *gzip));
    plugins.chain([(SCRIPT_RUNNER_NAME, SCRIPT_RUNNER_GZIP)]).map(|(name, gzip)| (name, decompress(gzip)))
}

/// Compiles a component for `target` (by default this machine) into a directory, and returns the path of the file.
///
/// # Errors
/// If the component is invalid, this build cannot compile for the target, or the directory cannot be written.
pub fn compile_to_dir(wasm: &[u8], target: Option<CompileTarget>, dir: &Path) -> Result<PathBuf, String> {
    check_preamble(wasm)?;
    let stack_bytes = PluginLimits::default().stack_bytes;
    let target = match target {
        Some(target) => target,
        None => CompileTarget::from_engine(&create_engine_for(None, stack_bytes).map_err(|error| error.to_string())?),
    };
    let engine = create_engine_for(Some(target.triple()), stack_bytes).map_err(|_| {
        format!(
            "this build of tidegate cannot compile for {}: run the command on such a machine, or build tidegate with \
             --features all-processors",
            target.name()
        )
    })?;
    let code = precompile(&engine, wasm)?;
    let name = precompiled_file_name(&sha256_hex(wasm), target.file_name());
    let path = dir.join(&name);
    // World-readable, since the gateway may run as another user.
    fs::create_dir_all(dir)
        .and_then(|()| write_atomically(&name, &path, &code, 0o644))
        .map_err(|error| format!("{} cannot be written: {error}", path.display()))?;
    Ok(path)
}
