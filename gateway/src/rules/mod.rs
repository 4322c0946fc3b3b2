//! Rules: when a condition holds or a time comes, the gateway acts.
//!
//! [`spec`] validates what users write, and [`logic`] decides without I/O. Both [`runtime`], which acts on live values,
//! and [`trial`], which replays history, drive that same logic.

pub(crate) mod calendar;
pub(crate) mod logic;
pub(crate) mod runtime;
pub(crate) mod spec;
pub(crate) mod trial;
