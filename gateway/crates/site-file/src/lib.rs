//! `/tidegate/v1/site`: one document that describes a tenant's plugins, inputs, subscriptions, topic settings, outputs,
//! MQTT permissions, bridges, device settings, rules, and the items of features. `docs/reference/site-file.md` describes it.
//!
//! ```text
//! document ─▶ plan: validate, compare ─▶ secure lost targets ─▶ store the journal ─▶ run the steps ─▶ delete it
//! ```
//!
//! Each kind of item has a module that plans and exports it, with the parser and the effects of the item's own route.
//! Planning changes nothing. The gateway does it and not the command, because only the gateway can compare secrets, and
//! validate settings against a plugin that is not uploaded yet.
//!
//! All that rules depend on is one step and one commit (`control.rs`), and so are the tables with the plugins that read
//! them (`table_step.rs`). The other items have a step each, receivers before senders.
//!
//! A step is never undone, because that could delete messages that have arrived since. The journal lets the gateway
//! finish the file instead (`journal.rs`).

mod apply;
mod bridges;
mod charts;
mod control;
mod destinations;
mod devices;
mod document;
mod export;
mod feature;
mod feature_sections;
mod filter_units;
mod handlers;
mod hash;
mod input_naming;
mod inputs;
mod item_records;
mod journal;
mod mqtt_permissions;
mod occasion;
mod output_queues;
mod output_series;
mod outputs;
mod owned_queues;
mod plan;
mod planned_plugin;
mod plugin_refs;
mod plugin_secrets;
mod plugins;
mod references;
mod report;
mod retention;
pub mod revision_steps;
mod rules;
pub mod schema;
mod secrets;
mod settings;
pub mod source;
mod startup;
mod state;
mod stateful_uses;
mod subscription_source;
mod subscriptions;
mod table_step;
mod tables;
pub mod toml_writer;
mod topics;
mod unfinished;
mod upgrade_defaults;

pub use self::export::has_stored_setup;
pub use self::feature::SiteFileFeature;
pub use self::hash::{ShortHash, file_hash, setup_hash};
pub use self::references::{can_be_reference, is_in_plugin_settings};
pub use self::report::{ChangeAction, ReportedChange, SiteFileReport, UndescribedItem};
pub use self::startup::{SetupSource, SiteFileError, apply_at_startup, resume_setup};
pub use self::state::SiteFiles;

/// The path of the tenant's site file.
pub const SITE_FILE_PATH: &str = "/tidegate/v1/site";
/// The field that carries the file of a plugin or a lookup table in the JSON form.
pub const PLUGIN_CONTENT: &str = "contentBase64";
/// The sections whose items have that field.
pub const FILE_SECTIONS: [&str; 2] = ["plugins", "tables"];
