//! A simulated gateway and server, for tests and fuzzing. They share the driver's encoding and have no real
//! cryptography or logins, so `tests/peers/opcua.rs` checks those against other implementations.

pub(crate) mod fuzzing;
pub(crate) mod host;
pub(crate) mod server;
pub(crate) mod site;
mod transport;
