//! `/tidegate/v1/consumers`: outputs, their queues and their dead letters.

pub mod bodies;
pub(crate) mod handlers;
pub mod powers;
pub mod queues;
pub mod skips;

use tidegate_server::access::Role;

/// The path of the list of outputs.
pub const OUTPUTS_PATH: &str = "/tidegate/v1/consumers";
pub(crate) const ROLE: Role = Role::Notification2Admin;
