//! The link between a site and its central gateway: an uplink whose other end is a Tidegate.
//!
//! ```text
//! site                                            centre
//! output's queue ── data ───────────────────────▶ history, current values, rules
//! current values, open alarms ── comparison ────▶ current values, alarms
//! device list ───── devices, report ────────────▶ descriptions, routes of commands, list of sites
//! commands ◀─────── poll (held), results ───────▶ commands
//! revisions ◀────── offer, files ──────────────── roll-outs
//! ```
//!
//! Queue, retries, dead letters and connections are those of any output. The requests are not Cumulocity's, because
//! that API cannot recognize a repeated request, and has neither states nor a way to wait for a command.
//!
//! # Invariants
//!
//! - The site makes every request, and each one can be repeated.
//! - No deadline and no delay is computed from a wall clock. See [`wire::Stamp`] and `input/command/link/`.
//! - Rules, history and subscribers get values only through the queue, so none overtakes an older one. A comparison
//!   overtakes the queue, but only sets current values and alarms. It names the newest message that it has overtaken.
//! - The site finds gaps and fills them by replay. The centre drops what it has already, or what a user has deleted.
//! - The site does not store what it has described. When either end restarts, it describes everything again.

mod centre;
mod site;
mod wire;

pub(crate) use self::centre::{Centre, handle_request};
pub(crate) use self::site::{DownloadError, LinkHandle, SiteLinks};
pub(crate) use self::wire::PATH;
