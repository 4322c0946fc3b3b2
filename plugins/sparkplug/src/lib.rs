//! Reads Sparkplug B. See `docs/reference/sparkplug.md`.
//!
//! A birth becomes an announcement whose data is the table of its metrics (`table.rs`). The gateway checks the
//! publisher's rights, stores the table once, and passes it back with each message. The decoder's state is written with
//! every commit, so it has only each node's sequence number and the fingerprints of its births (`session.rs`).
//!
//! Decoding never fails, because a held message could block the birth that explains it.

#[cfg(target_family = "wasm")]
mod component;
mod node;
mod outcome;
pub mod protocol;
mod session;
mod table;
#[cfg(not(target_family = "wasm"))]
pub mod testing;
mod values;
pub mod wit;

pub use self::node::{Message, decode};
pub use self::outcome::{Outcome, RebirthRequest, Report};
