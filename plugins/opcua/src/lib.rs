//! The driver `opcua`, a client for OPC UA's binary protocol over TCP. See `docs/reference/opcua.md`.
//!
//! | Module | Purpose |
//! |---|---|
//! | `binary` | The encoding of the built-in types |
//! | `connection` | The secure channel, the session, and calls of services |
//! | `values` | The configured nodes' latest values, and the messages that carry them to the decoding instance |
//! | `tasks` | What a session does: monitoring, queries and writes |
//! | `driver` | Turns the gateway's events into progress of these tasks |
//!
//! The time, secrets, random bytes and the channel's cryptography come through the trait `Host`, so everything else is
//! deterministic. Section numbers refer to OPC 10000, version 1.04.
//!
//! The encoding is our own, because `async-opcua-types` 0.19 does not fit. Its licence, MPL-2.0, needs an exception
//! from the project's policy. It has about 90,000 lines and needs chrono, regex, tracing and uuid, and a larger
//! component compiles more slowly on small gateways. It also has no secure channel, which is the harder part.

mod binary;
#[cfg(target_arch = "wasm32")]
mod component;
mod connection;
mod driver;
mod host;
mod memory;
mod settings;
#[cfg(not(target_arch = "wasm32"))]
mod simulation;
mod tasks;
#[cfg(test)]
mod tests;
mod values;
pub mod wit;

pub use self::driver::Driver;
pub use self::host::Host;
#[cfg(not(target_arch = "wasm32"))]
pub use self::simulation::fuzzing::fuzz;
pub use self::values::message::{DecodedMessage, decode};
