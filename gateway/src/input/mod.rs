//! Inputs: store raw messages from devices, and decode them into Cumulocity objects.
//!
//! ```text
//! broker, webhook, other broker, stream ─▶ queue (one commit) ─▶ worker: decode, validate ─▶ pipeline (one commit)
//! ```
//!
//! # Invariants
//!
//! - A raw message is committed before it is acknowledged, and before it is decoded.
//! - Each input has one worker, which has one batch in progress. The batch's objects, state changes, held messages and
//!   the input's position are one commit, and memory changes only after it. So decoding a batch again is harmless.
//! - Unknown devices are created in an earlier commit. After a crash they are found by their external ids.
//! - A message is held if its source has a held message, so each source stays in order.
//! - An input's definition changes only between two batches.
//!
//! `migrations/0028_inputs.sql` describes the tables.

mod context;
mod decoding;
mod devices;
mod handle;
mod held;
mod notices;
mod queue;
mod registry;
mod shared_series;
pub(crate) mod sources;
mod spec;
mod statistics;
mod worker;

pub(crate) use self::context::InputContext;
pub(crate) use self::devices::{DevicePlan, PlannedDevice, generated_device, parse_objects};
pub(crate) use self::handle::Input;
pub(crate) use self::held::HeldMessage;
pub(crate) use self::notices::InputNotice;
pub(crate) use self::queue::AppendError;
pub(crate) use self::registry::Inputs;
pub(crate) use self::spec::{ActiveInput, DEFAULT_MAX_DEVICES, InputSpec};
pub(crate) use self::statistics::{InputFault, InputStatistics};
