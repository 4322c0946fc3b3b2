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
//!   has the sender's statements, such as a QoS 2 packet id. Only one of the two runs at a time (`queue/handovers.rs`).
//! - Messages with and without a raw row wait in the same queue, so neither kind overtakes the other.
//! - Each input has one worker, which decodes a batch while the previous one is committed (`worker/uncommitted.rs`). A
//!   batch's objects, state changes, held messages and progress are one commit. So decoding a batch again is harmless.
//! - Unknown devices are created in an earlier commit. After a crash they are found by their external ids.
//! - The messages of a source are decoded in order. Only one that has failed can be overtaken, and only with `onFault`
//!   `set-aside`. Different sources are reordered only while the input is behind, or its decoder crashes.
//! - While the store fails, rules and commands see each new message all the same (`worker/unstored.rs`). That changes
//!   nothing in the queue or on disk, and acknowledges nothing.
//! - Every message up to the position is done. A later one that is done has no row in `input_message`.
//! - An input's definition changes only while no batch is open or committing.
//!
//! `migrations/0028_inputs.sql` describes the tables. Commands take the opposite direction; see `command/routes.rs`.
//!
//! # Exports
//!
//! - [`Inputs`]: the registry. [`Input`]: one that is running. [`InputSpec`]: its definition.
//! - [`sources`]: the kinds of input.
//! - [`command`]: sets the values of devices, and publishes for rules.
//! - [`Discovery`]: the devices that have announced themselves. [`InputStatistics`]: counters and last errors.
//! - [`GatewayDevices`]: the areas and attributes that plugins read.

pub mod command;
mod context;
mod device_directory;
mod discovery;
mod driver;
mod edits;
mod handle;
pub mod hubs;
mod metrics;
mod origins;
mod prepared_inputs;
mod queue;
mod registry;
mod reported_devices;
mod scrape;
pub mod sources;
mod spec;
mod status;
mod worker;

pub use self::command::routes::CommandRoute;
use self::command::routes::{CommandMessage, CommandToEncode};
pub use self::context::InputContext;
pub use self::device_directory::GatewayDevices;
pub use self::discovery::catalog::DiscoveryCounts;
pub use self::discovery::device_details::AnnouncedDetails;
pub use self::discovery::entry::{CatalogEntry, EntryState};
pub use self::discovery::format::DiscoveryFormat;
pub use self::discovery::shared::Discovery;
pub use self::driver::link::PeerStatus;
pub use self::edits::{InputDefinition, InputEdit};
pub use self::handle::Input;
pub use self::metrics::METRICS;
pub use self::prepared_inputs::PreparedInputs;
pub use self::queue::AppendError;
pub use self::queue::held::HeldMessage;
pub use self::registry::Inputs;
pub use self::scrape::observe_metrics;
pub use self::spec::json::schema;
pub use self::spec::naming::{NAMING_SETTINGS, inherit_naming};
pub use self::spec::schema_fields::replace_secrets;
pub use self::spec::secrets::mask_settings;
pub use self::spec::{ActiveInput, InputOnFault, InputSpec};
pub use self::status::notices::InputNotice;
pub use self::status::shared_values::SharedValue;
pub use self::status::statistics::{InputFault, InputStatistics};
pub use self::worker::devices::{CreatedDevices, DevicePlan, PlannedDevice, generated_device, parse_objects};
