//! The command line. Some commands are tested with their subject.

mod common;
mod demo;
mod device;
pub(crate) mod import;
mod listen;
mod output;
mod terminal_output;
