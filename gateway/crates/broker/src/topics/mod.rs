//! A tenant's topics: subscriptions, and retained and recent messages.

pub(crate) mod filter_tree;
pub(crate) mod last_messages;
pub(crate) mod recent;
pub(crate) mod replays;
pub(crate) mod retained;
pub(crate) mod statistics;
pub(crate) mod subscriptions;
