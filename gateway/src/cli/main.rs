//! The `tidegate` binary.

use std::process::ExitCode;

/// Message bodies are allocated on one thread and freed on another, which is cheap with mimalloc.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    tidegate::cli::main()
}
