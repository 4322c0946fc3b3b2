//! Decides what rules do. The live runtime and trials drive the same [`RuleEngine`].
//!
//! The engine has no clock and does no I/O, except that it calls an evaluator for expressions and plugins. It turns
//! timed [`TimedEvent`]s into [`Firing`]s and changed states, which the caller commits together.
//!
//! # Invariants
//!
//! - The firings depend only on the inputs and their times, not on how they are split into batches.
//! - Only a live reading, a timer or a user fires a rule. Retained, late and stored readings only update its values.
//!   The last one of a backlog triggers only what is harmless when late: alarms, events and safe commands.
//! - No limit and no downtime drops a safe command; it is postponed at most.
//! - A rule asks for a value once. Only the reconciler sends it again.
//! - The engine does not wait for a plugin or expression that is known to be slow (`slow_rules.rs`).
//! - The stored state leaves out what the next readings restore, so an ordinary reading writes nothing.

mod actions;
mod batch;
mod cleared_alarms;
mod counted_totals;
mod engine;
mod evaluator;
mod failing_store;
mod firing;
mod index;
mod input;
mod instance;
mod manual_override;
mod manual_run;
mod plugin;
mod plugin_states;
mod quality;
mod reassertion;
mod reconciler;
mod removal;
mod restoration;
#[cfg(test)]
mod simulation;
mod skipped_readings;
mod slow_call;
mod slow_rules;
mod startup;
mod state;
mod status;
mod step;
#[cfg(test)]
mod tests;
mod totals;
mod triggers;
mod units;
mod unknown_values;
mod values;
mod waiting_edits;
mod waiting_steps;

pub(crate) use self::counted_totals::CountedTotals;
pub(crate) use self::engine::{RuleEngine, StateChange};
pub(crate) use self::evaluator::SandboxEvaluator;
pub(crate) use self::firing::{Cause, DeliveryOptions, Effect, Firing, alarm_owner};
pub(crate) use self::index::InstanceKey;
pub(crate) use self::input::{
    ClearedAlarm, CommandFailure, CommandResult, DeletedReadings, Event, FinishedCommand, Freshness, HardwareChange,
    MAX_CURRENT_DELAY_MS, QualityReport, Report, TargetTraits, TimedEvent,
};
pub use self::reconciler::DesiredStatus;
pub(crate) use self::reconciler::{Doubt, HardwareSwap};
pub(crate) use self::slow_call::{SlowCall, SlowRun};
pub(crate) use self::status::RuleState;
pub use self::status::{InstanceStatus, RuleSummary, TimerStatus};
pub(crate) use self::step::{Limits, StoreCondition};
