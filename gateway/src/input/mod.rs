//! Inputs: store raw messages from devices, and decode them into measurements, events, alarms and device updates.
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
//! - The messages of a source are decoded in order. Only one that has failed can be overtaken, and only with `onFault`
//!   `set-aside`. Different sources are reordered only while the input is behind, or its decoder crashes.
//! - Every message up to the position is done. A later one that is done has no row in `input_message`.
//! - An input's definition changes only between two batches.
//!
//! `migrations/0028_inputs.sql` describes the tables.

mod batch;
mod budget;
mod context;
mod decoding;
mod devices;
mod eviction;
mod fair_share;
mod handle;
mod held;
mod late_results;
mod loop_detection;
mod notices;
mod queue;
mod queue_state;
mod registry;
mod retries;
mod rows;
mod scheduler;
mod schema_fields;
mod shared_series;
pub(crate) mod sources;
mod spec;
mod spec_json;
mod spec_row;
mod state_shares;
mod statistics;
mod worker;

pub(crate) use self::context::InputContext;
pub(crate) use self::devices::{CreatedDevices, DevicePlan, PlannedDevice, generated_device, parse_objects};
pub(crate) use self::handle::Input;
pub(crate) use self::held::HeldMessage;
pub(crate) use self::notices::InputNotice;
pub(crate) use self::queue::AppendError;
pub(crate) use self::registry::Inputs;
pub(crate) use self::schema_fields::replace_secrets;
pub(crate) use self::spec::{ActiveInput, InputOnFault, InputSpec};
pub(crate) use self::spec_json::schema;
pub(crate) use self::statistics::{InputFault, InputStatistics};
