//! The MQTT broker: ordinary topics, retained messages and persistent sessions.
//!
//! ```text
//! PUBLISH ─▶ route ─▶ write queue ─▶ group commit ─▶ session queues ─▶ subscribers
//!              └──── nothing to store ──────────────────▲
//! ```
//!
//! # Invariants
//!
//! - One lock guards all state (`state/`). It is never held during I/O.
//! - A message's receivers are chosen when it is published. The retained message changes under the same lock, so a new
//!   subscriber gets either the retained message or the live one.
//! - A message that must be stored reaches no queue, and is not acknowledged, before its commit. Later messages of the
//!   same client wait behind it. If the commit fails, they are all discarded and the connection closes.
//! - Stored messages enter each queue in the order of their ids, so one id records how far a session has got.
//! - A persistent session is committed before it sends a QoS 2 PUBLISH or a PUBREL. The packet id of a QoS 2
//!   publication is committed with its message, and its removal before the PUBCOMP.
//! - Memory does not grow with the number of stored messages (`queue/waiting.rs`, `released_rows.rs`).
//!
//! `stored/mod.rs` describes the tables, and `budgets.rs` the limits on all sessions together.

mod administration;
mod budgets;
mod client;
mod commit;
mod commit_task;
mod drops;
mod durable_subscribers;
mod filter_tree;
mod last_messages;
mod limit_statistics;
mod pending_writes;
mod permissions;
mod queue;
mod ranking;
mod recent;
mod released_rows;
mod replays;
mod reserved_space;
mod reserved_topics;
mod retained;
mod service;
mod session_state;
mod state;
mod stored;
mod subscriptions;

pub use self::administration::{BrokerUsage, ConnectionSummary, RetainedSummary, SessionSummary, TenantStatistics};
pub use self::client::BrokerSession;
pub use self::drops::{DropReason, DropSummary};
pub use self::durable_subscribers::{DurableSubscriber, Handover, Publisher};
pub use self::last_messages::{LastMessage, RecentCursor, TopicNode};
pub use self::limit_statistics::{LimitSummary, SharedLimit};
pub use self::permissions::TopicPermissions;
pub use self::recent::MAX_PREVIEW_BYTES;
pub use self::reserved_topics::is_reserved;
pub use self::service::Broker;
pub use self::subscriptions::SessionId;
