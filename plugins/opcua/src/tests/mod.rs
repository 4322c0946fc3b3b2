//! Tests of the driver against the simulated server.
#![allow(clippy::unwrap_used, reason = "tests")]

mod channel;
mod dead_machines;
mod decoders;
mod helpers;
mod requests;
mod run_state;
mod secure_only;
mod session;
mod settings;
mod values;
