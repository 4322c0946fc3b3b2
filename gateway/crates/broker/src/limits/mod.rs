//! The limits that all clients share, and what is counted when they apply.

pub(crate) mod budgets;
pub(crate) mod drops;
pub(crate) mod ranking;
pub(crate) mod reserved_space;
pub(crate) mod statistics;
