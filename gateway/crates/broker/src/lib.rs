//! The MQTT broker: ordinary topics, retained messages and persistent sessions.
//!
//! ```text
//!                   ┌─ live ─▶ session queues ─▶ all persistent receivers acknowledge ─▶ PUBACK
//! PUBLISH ─▶ route ─┤               └─▶ retained, offline or slow: group commit ───────▶ PUBACK
//!                   └─ held ─▶ group commit ─▶ session queues, and PUBACK or PUBREC
//! ```
//!
//! # Invariants
//!
//! - One lock guards all state (`state/`). It is never held during I/O.
//! - A message's receivers are chosen when it is published. The retained message changes under the same lock, so a new
//!   subscriber gets either the retained message or the live one.
//! - When a member of a shared subscription ends, its unacknowledged messages go to the others (`reassignment.rs`).
//! - A message is *live*, and enters its queues at once, unless it must be stored and either has QoS 2 or meets a
//!   failing store. It is then *held* until its commit, and its client's later messages wait behind it
//!   (`state/dispatch.rs`). A retained message of any QoS also waits behind a held one that it replaces.
//! - A publication is acknowledged once each persistent receiver has acknowledged it or has it on disk
//!   (`commit/ack_waits.rs`), and its retained row and its inputs are committed (`commit/receipt.rs`). If a commit
//!   fails, the connection closes, and the client's queued messages are discarded.
//! - A client's messages get their rows, and reach each input, in order. A crash never repeats an old message of a
//!   topic without the acknowledged ones after it (`commit/resendable_rows.rs`).
//! - Messages enter each queue in the order of their ids, so one id records how far a session has got. A live message
//!   has its id before its row, and may never get a row (`queue/tail.rs`).
//! - A persistent session is committed before it sends a QoS 2 PUBLISH or a PUBREL. The packet id of a QoS 2
//!   publication is committed with its message, and its removal before the PUBCOMP.
//! - The gateway's own messages are always live, and are never stored for sessions (`state/own_messages.rs`).
//! - Memory does not grow with the number of stored messages (`queue/waiting.rs`, `commit/released_rows.rs`).
//!
//! `stored/mod.rs` describes the tables, and `limits/budgets.rs` the limits on all sessions together.
//!
//! # Exports
//!
//! - [`Broker`]: the ordinary topics of all tenants. [`BrokerSession`]: one client's connection to it.
//! - [`DurableSubscriber`]: how inputs take messages. [`Outbound`] and [`Transmission`]: the gateway's own messages.
//! - [`TopicPermissions`]: which topics a user may publish to and receive.
//! - [`bridge`]: forwards topics to and from other brokers.

mod administration;
mod api_messages;
pub mod bridge;
mod client;
mod commit;
mod durable_subscribers;
mod limits;
mod metrics;
mod open_offers;
mod permissions;
mod queue;
mod reassignment;
mod scrape;
mod service;
mod session_state;
mod state;
mod stored;
mod topics;
mod wakeups;

pub use tidegate_server::mqtt::transmission::{Outbound, Transmission};

pub use self::administration::{RetainedSummary, SessionSummary, TenantStatistics};
pub use self::client::BrokerSession;
pub use self::durable_subscribers::{DurableSubscriber, Handover, Publisher, Reception};
pub use self::limits::drops::{DropReason, DropSummary};
pub use self::limits::statistics::LimitSummary;
pub use self::metrics::METRICS;
pub use self::permissions::acl::{check_acl_line, denied_filter};
pub use self::permissions::precision::PermissionPrecision;
pub use self::permissions::refusing_session::RefusingSession;
pub use self::permissions::reserved_topics::{check_ordinary_topic, is_reserved, is_reserved_for_reading};
pub use self::permissions::{TopicAccess, TopicPermissions};
pub use self::scrape::observe_metrics;
pub use self::service::Broker;
pub use self::state::own_messages::OWN_CLIENT_ID;
pub use self::topics::last_messages::{LastMessage, RecentCursor, TopicNode};
pub use self::topics::recent::MAX_PREVIEW_BYTES;
pub use self::topics::retained::RetainedImport;
pub use self::topics::subscriptions::SessionId;
