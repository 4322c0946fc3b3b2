//! The link between a site and its central gateway: an uplink whose other end is a Tidegate.
//!
//! ```text
//! site                                            centre
//! output's queue ── data ───────────────────────▶ history, current values, rules
//! device list ───── devices, report ────────────▶ descriptions, routes of commands, list of sites
//! commands ◀─────── poll (held), results ───────▶ commands
//! ```
//!
//! Queue, retries, dead letters and connections are those of any output. The requests are not Cumulocity's, because
//! that API cannot recognize a repeated request, and has neither states nor a way to wait for a command.
//!
//! # Invariants
//!
//! - The site makes every request, and each one can be repeated.
//! - No deadline and no delay is computed from a wall clock. See [`wire::Stamp`] and `input/command/link/`.
//! - Values travel only through the queue, even current ones that are sent again. So none overtakes an older one.
//! - The site does not store what it has described. When either end restarts, it describes everything again.

mod centre;
mod site;
mod wire;

pub use self::centre::{Centre, handle_request};
pub use self::site::SiteLinks;
pub use self::wire::PATH;
