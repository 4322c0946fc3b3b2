//! Rules: when a condition holds or a time comes, the gateway acts.
//!
//! [`spec`] validates what users write, and `logic` decides without I/O. Both [`runtime`], which acts on live values,
//! and [`trial`], which replays history, drive that same logic.
//!
//! # Exports
//!
//! - [`spec`]: the definition of a rule.
//! - [`runtime`]: [`Rules`](runtime::Rules), which runs and stores the rules of all tenants.
//! - [`trial`]: tries a rule on stored history or on a CSV file.

mod logic;
mod metrics;
pub mod runtime;
mod schedule;
pub mod spec;
pub mod trial;

pub use self::metrics::METRICS;
