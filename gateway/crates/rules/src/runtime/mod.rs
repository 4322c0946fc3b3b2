//! Runs the rules of all tenants on live values, and stores them with their states.
//!
//! ```text
//! readings, timers, edits ─▶ step: decide ─▶ stage ─▶ queue ─┊─▶ commit ─▶ send the commands
//! and command results              under the tenant's lock   ┊
//! ```
//!
//! # Invariants
//!
//! - A *step* is one commit: its cause, the rules' states and timers, the record of the firings, and their actions.
//!   Only a device that an action needs is created before. A step that changes no stored state writes nothing.
//! - The tenant's lock is released when a step is queued, so concurrent steps share flushes. They form a
//!   [`CommitChain`](tidegate_engine::writer::CommitChain): if one fails, so do those behind it, and the next step
//!   loads the committed states again, as after a restart.
//! - Values that no rule uses never wait for that lock (`watched.rs`).
//! - No step waits for a plugin or expression that is known to be slow (`slow_calls.rs`).
//! - The order of locks is: edits, the workers of inputs, steps, objects. The subscription lock is taken only outside a step.
//! - An action that cannot be done is recorded in its firing, and fails neither the step nor the reading.
//! - While the store is full or failing, steps run in memory and their commands leave at once. States and alarms are
//!   saved as soon as the store takes them (`unstored.rs`).
//! - The command for a `refresh` or a `lease` is never stored, because that would wear out the disk.
//!
//! `migrations/0037_rules.sql` and `state_store.rs` describe what is stored.

mod actions;
mod context;
mod current_values;
mod daily_totals;
mod deletions;
mod devices;
mod edits;
mod firing_times;
mod firings;
mod live;
mod manual_run;
mod missing_alarms;
mod names;
mod observer;
mod quality;
mod quality_poll;
mod registry;
mod replacement;
pub(crate) mod results;
mod route_loss;
mod rule_set;
mod slow_calls;
mod state_store;
mod status;
pub(crate) mod store_outage;
mod tenant;
mod uncommitted;
mod unstored;
mod watched;

pub use self::edits::RuleEdit;
pub use self::firings::{ActionRecord, FiringRecord};
pub use self::manual_run::RuleRun;
pub use self::registry::Rules;
pub use self::route_loss::SecuredTargets;
pub use self::status::{LostReading, ProblemCause, RuleStatus};
pub use crate::logic::{DesiredStatus, InstanceStatus, RuleSummary, TimerStatus};
