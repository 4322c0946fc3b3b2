//! The engine: the path that every message takes, whichever protocol family it belongs to.
//!
//! ```text
//! pipeline (select, filter, transform) ─▶ writer (one commit with the objects) ─▶ backlog ─▶ WebSocket or push
//! ```

pub mod backlog;
pub mod canary;
pub mod consumer;
pub mod delivery;
mod id_map;
pub mod object_ids;
pub mod pipeline;
pub mod plugin_loading;
pub mod push;
pub mod retry_held;
pub mod routes_in_force;
pub mod stored_quarantine;
pub mod subscription_extension;
pub mod uploaded_plugins;
pub mod websocket;
pub mod writer;
