//! Ahead-of-time compilation for other machines, whose gateway has no compiler or should not have to run it.

use std::fs;
use std::path::{Path, PathBuf};

use super::PluginLimits;
use super::built_in::COMPONENTS;
use super::compiled_code::{name_elsewhere, write};
use super::compiler::precompile;
use super::engine::engine_for;
use super::loader::{SCRIPT_RUNNER, SCRIPT_RUNNER_NAME, check_preamble};
use super::processor::Processor;

/// The names and bytes of the components embedded in the gateway.
pub fn components() -> impl Iterator<Item = (&'static str, &'static [u8])> {
    COMPONENTS.iter().map(|(name, _, wasm)| (*name, *wasm)).chain([(SCRIPT_RUNNER_NAME, SCRIPT_RUNNER)])
}

/// Compiles a component for `target` (by default this machine) into a directory, and returns the path of the file.
///
/// # Errors
/// If the component is invalid, this build cannot compile for the target, or the directory cannot be written.
pub fn compile(wasm: &[u8], processor: Option<Processor>, dir: &Path) -> Result<PathBuf, String> {
    check_preamble(wasm)?;
    let stack_bytes = PluginLimits::default().stack_bytes;
    let processor = match processor {
        Some(processor) => processor,
        None => Processor::of(&engine_for(None, stack_bytes).map_err(|error| error.to_string())?),
    };
    let engine = engine_for(Some(processor.target()), stack_bytes).map_err(|_| {
        format!(
            "this build of tidegate cannot compile for {}: run the command on such a machine, or build tidegate with --features \
             all-processors",
            processor.name()
        )
    })?;
    let code = precompile(&engine, wasm)?;
    let name = name_elsewhere(wasm, processor.file_name());
    let path = dir.join(&name);
    // World-readable, since the gateway may run as another user.
    fs::create_dir_all(dir)
        .and_then(|()| write(&name, &path, &code, 0o644))
        .map_err(|error| format!("{} cannot be written: {error}", path.display()))?;
    Ok(path)
}
