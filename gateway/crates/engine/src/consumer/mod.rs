//! The delivery rules for consumers, as pure code without clock or I/O.
//!
//! [`Cursor`] is the durable state: which messages are acknowledged. [`ConsumerGroup`] exists while a client is
//! connected, and tracks the members and their messages in flight. Messages are acknowledged individually and in any
//! order. A window limits the unacknowledged messages per connection. After a reconnect, all unacknowledged messages
//! are redelivered in order. The members of a shared consumer divide the messages by source. An exclusive consumer is a
//! group of one.

mod cursor;
mod group;
mod source_slot;

pub(crate) use cursor::Cursor;
pub(crate) use group::{AckOutcome, ConsumerGroup, MemberId, MessageOrigin, MessageRef};
pub use group::{ConsumerKind, GroupLimits, JoinError};
pub(crate) use source_slot::{Slot, slot_of_frame};
pub use source_slot::{hash as stable_hash, slot_of};
