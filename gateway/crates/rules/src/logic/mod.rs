//! Decides what rules do. The live runtime and trials drive the same [`RuleEngine`].
//!
//! The engine has no clock and does no I/O, except that it calls an evaluator for expressions and plugins. It turns
//! timed [`TimedEvent`]s into [`Firing`]s and changed states, which the caller commits together.
//!
//! # Invariants
//!
//! - The firings depend only on the inputs and their times, not on how they are split into batches.
//! - Only a live reading or a timer triggers a rule. Retained, late and stored readings only update its values.
//! - No limit and no downtime drops an action that switches something off; it is postponed at most.
//! - The stored state leaves out what the next readings restore, so an ordinary reading writes nothing.

mod actions;
mod batch;
mod commands;
mod engine;
mod evaluator;
mod firing;
mod full_store;
mod index;
mod input;
mod instance;
mod plugin;
mod removal;
mod state;
mod status;
mod step;
#[cfg(test)]
mod tests;
mod triggers;
mod values;

pub(crate) use self::engine::{RuleEngine, StateChange};
pub(crate) use self::evaluator::SandboxEvaluator;
pub(crate) use self::firing::{Cause, Effect, Firing, alarm_owner};
pub(crate) use self::input::{CommandResult, Event, Freshness, Report, TimedEvent};
pub(crate) use self::status::RuleState;
pub use self::status::{InstanceStatus, RuleSummary, TimerStatus};
pub(crate) use self::step::Limits;
