//! The `tidegate` binary: the command line, whose `serve` assembles the gateway from the crates in `gateway/crates`.
//!
//! `gateway/ARCHITECTURE.md` shows those crates, and explains the reasons for this structure.

mod cli;
mod features;
#[cfg(test)]
mod tests;

use std::process::ExitCode;

/// Message bodies are allocated on one thread and freed on another, which is cheap with mimalloc.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    cli::main()
}
