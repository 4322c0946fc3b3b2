//! `tidegate plugin compile`: precompiles plugins for other gateways.

use std::path::PathBuf;

use anyhow::{anyhow, ensure};
use clap::Args;
use tidegate_plugin::loading::compile_target::CompileTarget;
use tidegate_plugin::loading::precompiled::{compile_to_dir, embedded_components};

use super::arguments::read_plugin_file;
use crate::cli::terminal::print;

/// `tidegate plugin compile`
#[derive(Args, Debug)]
pub(super) struct CompileArgs {
    /// Components to compile; scripts only need --built-in
    #[arg(required_unless_present = "built_in")]
    files: Vec<PathBuf>,
    /// Compile the built-in plugins and the JavaScript engine
    #[arg(long)]
    built_in: bool,
    /// CPU of the target gateway (default: this machine's)
    #[arg(long = "for", value_name = "PROCESSOR", value_enum)]
    processor: Option<CompileTarget>,
    /// Output directory; copy its files into plugin-cache in the target gateway's data directory
    #[arg(long, value_name = "DIR")]
    output: PathBuf,
}

/// Compiles each component and prints its output path.
///
/// # Errors
/// Stops at the first component that cannot be read, compiled or written.
pub(super) fn run(args: &CompileArgs) -> anyhow::Result<()> {
    let compile_one = |name: &str, wasm: &[u8]| {
        let path = compile_to_dir(wasm, args.processor, &args.output).map_err(|reason| anyhow!("{name}: {reason}"))?;
        print(&[format!("{name}: {}", path.display())])
    };
    if args.built_in {
        embedded_components().try_for_each(|(name, wasm)| compile_one(name, &wasm))?;
    }
    args.files.iter().try_for_each(|file| {
        let is_script = file.extension().is_some_and(|extension| extension == "js" || extension == "mjs");
        ensure!(
            !is_script,
            "{}: scripts are not compiled; use --built-in to compile the JavaScript engine",
            file.display()
        );
        let wasm = read_plugin_file(file)?;
        compile_one(&file.display().to_string(), &wasm)
    })
}
