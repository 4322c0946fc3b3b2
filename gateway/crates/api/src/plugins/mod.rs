//! `/tidegate/v1/plugins`: plugin uploads, trials and rollouts.

pub mod canary;
pub mod canary_json;
pub(crate) mod data_access;
pub mod explain;
pub mod explain_formats;
pub mod fresh_instance;
pub mod handlers;
pub(crate) mod input_canary;
pub mod input_explain;
pub mod logs;
pub mod plugin_json;
pub mod plugin_use;
pub mod ranking;
mod rollback;
pub mod sample_messages;
pub mod sample_runner;
pub mod sample_validation;
pub mod samples;
pub(crate) mod script_trial;
pub(crate) mod state;
pub mod state_json;
pub mod trial;
pub mod trial_outcome;
pub mod usage;

use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};

/// The path of the list of plugins.
pub const PLUGINS_PATH: &str = "/tidegate/v1/plugins";
pub(super) const TAG: &str = "Plugins";

/// The schema of a flattened field as a reference. Otherwise each use would repeat all fields of `T`.
fn all_of<T: JsonSchema>(generator: &mut SchemaGenerator) -> Schema {
    json_schema!({"allOf": [generator.subschema_for::<T>()]})
}
