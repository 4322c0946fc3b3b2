//! The broker's tables.
//!
//! | table | one row per | contents |
//! |---|---|---|
//! | `mqtt_session` | persistent session, or connection with a will | its owner, expiry, will and progress |
//! | `mqtt_subscription` | session and filter | the options |
//! | `mqtt_received` | session and packet id | a QoS 2 publication that awaits its PUBREL |
//! | `mqtt_message` | message | an `ApplicationMessage` and its receivers |
//! | `mqtt_retained` | tenant and topic | an `ApplicationMessage` and its origin |
//! | `mqtt_permission` | user | its filters, as JSON |
//!
//! Blobs are protobuf messages (`encoding.rs`). A message is written once, with the list of its receivers, and is never
//! updated. A session's queue consists of the messages that name it and have an id above its `sent_through`. Its
//! `in_flight` lists the earlier ones whose handshake is not complete. A message is deleted when no session needs it.
//!
//! There is no index by session, which would add a write for each receiver. Instead, each receiver in a row has the
//! distance to that session's previous row. Following these links backwards skips the messages of other sessions.
//!
//! Ids have holes, and progress can refer to an id without a row, because most live messages are never written.
//!
//! Progress and deletions can be written in either order, and startup deletes rows that nothing refers to.

mod encoding;
pub(super) mod loading;
pub(super) mod reading;
pub(super) mod statements;
