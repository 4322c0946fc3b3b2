//! The output to Home Assistant: announces devices by MQTT discovery, publishes their values, and takes commands.
//!
//! ```text
//! current values ─▶ snapshot ─▶ ledger ─▶ link ─▶ broker ─▶ link ─▶ inbox ─▶ commands
//! ```
//!
//! Home Assistant needs states, not messages. So the output has no backlog. It watches the current values, and publishes
//! those that have changed. Every few seconds it also takes a *snapshot* of what the console would show, which finds new
//! and deleted devices, new names, and values that have become stale.
//!
//! # Invariants
//!
//! - A topic is stored before its first message, and until its withdrawal is complete, even if the output is deleted.
//!   Nothing is written for a state.
//! - The gateway's status is the last message of a connection's first pass. So Home Assistant never takes the retained
//!   states of an earlier connection for current ones.
//! - A command is executed only if it is live: not retained, not repeated, and not delayed by a queue.

mod announcer;
mod entity;
mod feature;
mod gateway_ids;
mod inbox;
mod kind;
mod ledger;
mod link;
mod outputs;
mod record;
mod snapshot;
mod topics;

pub use self::feature::HomeAssistantFeature;
