//! Replay: stored measurements, events and states run through the subscriptions of one queue, for one receiver.
//!
//! ```text
//! history ─▶ reader (pages in time order) ─▶ evaluator (copies of the plugins) ─▶ an HTTP response, or a consumer
//! ```
//!
//! A replay only reads history. It never enters the pipeline, so rules, commands and current values cannot see it. All
//! devices share one order, by time and then by arrival, so state that plugins share between devices develops as it did
//! live, and one position is enough to resume.
//!
//! The work is done in short steps on a low-priority thread. The next step runs while the results of one are sent. A
//! replay that then waits for its receiver holds neither a thread nor a database snapshot.
//!
//! - [`Replay`] produces the results, and the caller sends them on.
//! - [`Replays`] delivers them to consumers and outputs, at their pace and across restarts.
//! - [`run_refills`] replays what a receiver lacks because its queue was full.
//! - [`restore_held_messages`] brings back the held messages that a queue had no space for.

mod background;
mod batch_sender;
mod delivery;
mod held_gaps;
mod history_page;
mod history_reader;
mod pace;
mod plan;
mod progress;
mod refill;
mod registry;
mod round;
mod steps;
mod stored;
mod work_permits;

pub use self::background::run_at_low_priority;
pub use self::held_gaps::restore_held_messages;
pub use self::plan::{ALL_TIMES, ReplaySpec, ReplaySubject};
pub use self::progress::{Progress, ReplayPhase, ReplayStatus};
pub use self::refill::run_refills;
pub use self::registry::Replays;
pub use self::steps::{Replay, RunningStep, StepLimits};
