//! Inputs: take raw messages from devices, and decode them into measurements, events, alarms and device updates.
//!
//! ```text
//! broker, webhook,     ─▶ queue ─▶ worker: decode, validate ─▶ pipeline ─▶ commit ─▶ acknowledgement
//! other broker, stream      └─ if the results are late: fallback ─▶ commit of the raw message ─▶ acknowledgement
//! ```
//!
//! Drivers and polling append to the same queue, but wait for no acknowledgement.
//!
//! # Invariants
//!
//! - A message is acknowledged after the commit of its results or of its raw row, whichever is first. That commit also
//!   has the sender's statements, such as a QoS 2 packet id. Only one of the two runs at a time (`handovers.rs`).
//! - Messages with and without a raw row wait in the same queue, so neither kind overtakes the other.
//! - Each input has one worker, which decodes a batch while the previous one is committed (`uncommitted.rs`). A batch's
//!   objects, state changes, held messages and progress are one commit. So decoding a batch again is harmless.
//! - Unknown devices are created in an earlier commit. After a crash they are found by their external ids.
//! - The messages of a source are decoded in order. Only one that has failed can be overtaken, and only with `onFault`
//!   `set-aside`. Different sources are reordered only while the input is behind, or its decoder crashes.
//! - Every message up to the position is done. A later one that is done has no row in `input_message`.
//! - An input's definition changes only while no batch is open or committing.
//!
//! `migrations/0028_inputs.sql` describes the tables. Commands take the opposite direction; see `command_routes.rs`.

mod batch;
mod budget;
pub(crate) mod command;
mod command_rights;
mod command_routes;
mod commit;
mod context;
mod declarations;
mod decoding;
mod descriptions;
mod devices;
mod discovery;
mod driver;
mod eviction;
mod fair_share;
mod fallback;
mod handle;
mod handovers;
mod held;
mod late_results;
mod loop_detection;
mod notices;
mod ownership;
mod queue;
mod queue_state;
mod registry;
mod remote_outbox;
mod results;
mod retries;
mod rows;
mod samples;
mod scheduler;
mod schema_fields;
mod served_devices;
mod shared_series;
pub(crate) mod sources;
mod spec;
mod spec_json;
mod spec_row;
mod state_shares;
mod statistics;
mod uncommitted;
mod worker;

pub(crate) use self::command_routes::{CommandMessage, CommandRoute, CommandToEncode};
pub(crate) use self::context::InputContext;
pub(crate) use self::devices::{CreatedDevices, DevicePlan, PlannedDevice, generated_device, parse_objects};
pub(crate) use self::discovery::entry::{CatalogEntry, EntryState};
pub(crate) use self::discovery::format::DiscoveryFormat;
pub(crate) use self::discovery::shared::Discovery;
pub(crate) use self::handle::Input;
pub(crate) use self::held::HeldMessage;
pub(crate) use self::notices::InputNotice;
pub(crate) use self::queue::AppendError;
pub(crate) use self::registry::Inputs;
pub(crate) use self::schema_fields::replace_secrets;
pub(crate) use self::spec::{ActiveInput, InputOnFault, InputSpec};
pub(crate) use self::spec_json::schema;
pub(crate) use self::statistics::{InputFault, InputStatistics};
