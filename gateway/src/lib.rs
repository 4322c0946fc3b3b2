//! Tidegate, an edge gateway. It receives messages from devices, filters them with sandboxed plugins, stores them on
//! disk, and delivers them to every consumer until they are acknowledged.
//!
//! Each module depends only on those listed before it, which a test enforces:
//!
//! - [`base`]: messages, frames and readings, JSON, time, settings, logs and metrics, outgoing connections.
//! - [`store`]: the SQLite database.
//! - [`access`]: tenants, users, roles and tokens.
//! - [`plugin`]: the WebAssembly sandbox.
//! - [`engine`]: the message path. [`engine::pipeline`] leads to the disk, and [`engine::delivery`] from there to the
//!   consumers.
//! - [`output`]: sends messages to HTTP endpoints, MQTT brokers and the destinations that protocol families contribute.
//! - [`http`]: HTTP listeners, and code shared by all handlers.
//! - [`mqtt`]: the MQTT server, shared by all protocol families.
//! - [`broker`]: the MQTT broker for ordinary topics.
//! - [`core`](mod@crate::core): the application state, devices, their data, and subscriptions.
//! - `input`: stores raw messages from devices, decodes them, and carries commands back.
//! - `rules`: acts on the values of devices and on schedules.
//! - [`cumulocity`]: the Cumulocity protocol family: ingest APIs and Notifications 2.0.
//! - [`dsh`]: the Data Services Hub protocol family: streams and the Messaging API.
//! - [`ngsi`]: the NGSI-LD protocol family: entities, queries and subscriptions.
//! - [`admin`]: the `/tidegate/v1` API, health, metrics and background jobs.
//! - [`cli`]: the commands. `serve` assembles the gateway.
//!
//! `gateway/ARCHITECTURE.md` explains the reasons for this structure.

pub mod cli;
