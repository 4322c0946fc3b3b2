//! What the two ends say about commands. Gateways of different versions exchange these, so fields may only be added.

use serde::{Deserialize, Serialize};
use tidegate_plugin::{DeviceValue, Settable};

use crate::command::model::{CommandOutcome, CommandState};

/// A value that a site offers to set.
#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct SiteSettable {
    /// As its decoder or driver has declared it.
    pub value: Settable,
    /// Whether a driver writes it, so that a rule must read it back before it asks again.
    pub has_driver: bool,
}

/// A command for a device of a site.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct LinkCommand {
    /// Its id at the centre.
    pub id: u64,
    /// The device's address at the site.
    pub device: String,
    pub(crate) name: String,
    pub(crate) value: DeviceValue,
    /// Counts from when the site sent its request for commands, which is before the centre computed this. So neither
    /// a wall clock nor a delay on the link can extend the deadline.
    pub timeout_ms: u32,
    /// The name of the user, rule or output that has asked for it.
    pub by: String,
    /// Whether `by` names a rule.
    pub is_from_rule: bool,
    pub(crate) is_safe: bool,
    /// If false, the centre may ask again, so the site refuses a value that has become at-most-once.
    pub(crate) at_most_once: bool,
    pub(crate) lease_ms: Option<u32>,
}

/// How a command has ended at the site.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct SiteResult {
    pub(super) state: CommandState,
    pub(super) reason: Option<String>,
    /// Whether it has reached the device, or may have.
    pub(crate) was_received: bool,
}

impl SiteResult {
    /// For a request that has not become a command at the site.
    pub fn refused(reason: &str) -> Self {
        Self { state: CommandState::Failed, reason: Some(reason.to_owned()), was_received: false }
    }

    /// Whether the value was set.
    pub fn is_success(&self) -> bool {
        self.outcome().is_success()
    }

    /// The outcome at the centre.
    pub(crate) fn outcome(&self) -> CommandOutcome {
        let reason = format!("at the site: {}", self.reason.as_deref().unwrap_or("no reason was given"));
        match self.state {
            CommandState::Confirmed | CommandState::Sent => self.state.into(),
            // The centre's rules get no result of the newer command, so for them it is a manual change.
            CommandState::Replaced => CommandOutcome::overridden(),
            CommandState::Cancelled | CommandState::Unknown => CommandOutcome::new(self.state, &reason),
            CommandState::Failed | CommandState::Discarded | CommandState::Pending => CommandOutcome::failed(&reason),
        }
    }
}
