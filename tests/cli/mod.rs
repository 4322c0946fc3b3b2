//! The command line. Some commands are tested with their subject.

mod alarm;
mod common;
mod demo;
mod device;
mod device_list;
pub(crate) mod import;
mod listen;
mod output;
mod shell;
mod standard_verbs;
mod terminal_output;
mod wrong_files;
