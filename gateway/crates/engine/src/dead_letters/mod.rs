//! The messages that an output's endpoint or a consumer's client has refused for good.
//!
//! A dead letter is committed before its message is acknowledged. After a crash between the two, the message is sent
//! again, and a second refusal replaces the row.
//!
//! A full list drops its oldest entry only if the receiver has accepted a later message. A receiver that refuses
//! everything is misconfigured, and the messages are then safer in the backlog. `overflow.rs` says what becomes of a
//! dropped entry.

mod consumers;
mod index;
mod list;
mod overflow;
mod overtaking;

pub use self::consumers::{ConsumerDeadLetters, ConsumerList, RetryFailure, SkipError};
pub use self::list::{DeadLetter, DeadLetterTotals, DeadLetters, SetAsideError};
pub(crate) use self::list::{DeadLetterStore, OwnerKind};
