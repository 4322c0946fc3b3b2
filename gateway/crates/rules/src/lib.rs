//! Rules: when a condition holds or a time comes, the gateway acts.
//!
//! [`spec`] validates what users write, and [`logic`] decides without I/O. Both [`runtime`], which acts on live values,
//! and [`trial`], which replays history, drive that same logic.

pub mod calendar;
mod logic;
pub mod runtime;
pub mod spec;
pub mod trial;
