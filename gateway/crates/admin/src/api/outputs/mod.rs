//! `/tidegate/v1/consumers`: outputs, their queues and their dead letters.

pub(crate) mod dead_letters;
pub(crate) mod handlers;
pub mod queues;
