//! Plugins: the sandbox, the registry, faults, and the tools for their authors.

mod built_in;
mod contract;
pub(crate) mod decoder_rollout;
mod exact_results;
mod explain;
pub(crate) mod faults;
mod filter_units;
pub(crate) mod held_messages;
mod hostile;
mod javascript;
mod javascript_decoders;
mod local_commands;
mod memory_budget;
mod new_project;
mod precompiled;
mod processors;
mod quarantine;
pub(crate) mod registry;
mod rollout;
mod script_trials;
mod set_aside;
mod site_zone_and_units;
mod slow_uses;
mod state_and_logs;
mod tables;
pub(crate) mod trials;
mod uses;
