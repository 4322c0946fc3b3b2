//! The host side of the interfaces that plugins import.

pub(crate) mod command_declarations;
pub(crate) mod control;
pub(crate) mod control_call;
pub(crate) mod directories;
pub(crate) mod discovery;
pub(crate) mod driver;
pub(crate) mod functions;
pub(crate) mod guest_log;
pub(crate) mod json_pointer;
mod logging;
pub(crate) mod measurements;
pub(crate) mod notices;
pub(crate) mod quality;
pub(crate) mod reported_values;
mod script_runner;
mod state;
mod state_access;
pub(crate) mod wasi;
