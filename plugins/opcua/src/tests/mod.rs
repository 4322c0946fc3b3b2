//! Tests of the driver against the simulated server.
#![allow(clippy::unwrap_used, reason = "tests")]

mod channel;
mod decoders;
mod helpers;
mod requests;
mod session;
mod settings;
mod values;
