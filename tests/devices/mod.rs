//! Devices and their values, the inputs that read them, and the commands that set them.

pub(crate) mod commands;
mod discovery;
pub(crate) mod drivers;
pub(crate) mod inputs;
mod values;
