//! The engine: the path that every message takes, whichever protocol family it belongs to.
//!
//! ```text
//! pipeline (select, filter, transform) ─▶ writer (one commit with the objects) ─▶ backlog ─▶ WebSocket or output
//! ```
//!
//! # Exports
//!
//! - [`pipeline`] and [`writer`]: from a request to its commit.
//! - [`backlog`], [`consumer`] and [`delivery`]: the queued messages, and their way to each consumer.
//! - [`failed_deliveries`] and [`dead_letters`]: the messages that a receiver refuses.
//! - [`losses`]: the record of the messages that a receiver will never get.
//! - [`output`]: the consumers that the gateway pushes to, over HTTP or MQTT, or to a kind that a feature adds.
//! - [`audit`]: adds the entries of the audit log to commits. [`redaction`] and [`plugin_secrets`]: hide secrets.
//! - [`state_message`]: how on/off values and texts travel to outputs.
//! - [`routing_table`] and [`subscription_extension`]: what the subscriptions of all protocol families share.
//! - [`protocol_subscription`]: how the tools for subscriptions reach those that a protocol family stores itself.
//! - [`plugin_registry`], [`plugin_state`], [`subscription_state`] and [`canary`]: uploaded plugins, their durable state, and their rollout.
//! - [`state_limits`] and [`orphaned_state`]: how much state a plugin may have, and the state of deleted devices.
//! - [`tables`]: the tables in which plugins look up rows.

pub mod audit;
pub mod backlog;
pub mod canary;
pub mod consumer;
pub mod dead_letters;
pub mod decoder_keys;
pub mod delivery;
pub mod failed_deliveries;
pub mod held_retries;
mod id_map;
pub mod losses;
pub mod metrics;
pub mod object_ids;
pub mod orphaned_state;
pub mod output;
pub mod pipeline;
pub mod plugin_registry;
pub mod plugin_secrets;
pub mod plugin_state;
pub mod protocol_subscription;
pub mod quarantine_storage;
pub mod redaction;
pub mod routing_table;
pub mod state_limits;
pub mod state_message;
pub mod stateful_calls;
pub mod store_admission;
pub mod subscription_extension;
pub mod subscription_plugin_loader;
pub mod subscription_state;
pub mod tables;
pub mod writer;

pub use self::metrics::METRICS;
