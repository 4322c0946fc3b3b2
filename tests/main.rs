//! End-to-end tests. Each test talks to a real gateway process over real sockets: to its own, or to its own tenant of a
//! shared one.
//!
//! `harness` starts gateways and provides the clients. Every other module tests one subject.
#![allow(clippy::unwrap_used, reason = "tests")]

/// The root of the checkout, as a string literal.
macro_rules! repository_root {
    () => {
        concat!(env!("CARGO_MANIFEST_DIR"), "/..")
    };
}

mod access;
mod cli;
mod compatibility;
mod cumulocity;
mod delivery;
mod devices;
mod harness;
mod mqtt;
mod operation;
mod peers;
mod plugins;
mod project;
mod rules;
mod storage;
mod whole_site;
