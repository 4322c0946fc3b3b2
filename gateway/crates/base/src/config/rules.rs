//! The sections `rules` and `commands`.

use serde::{Deserialize, Serialize};

/// The `rules` section.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct RulesConfig {
    /// Maximum rules.
    pub max_rules: usize,
    /// Maximum instances of all rules. A rule with `*` has one for each device, and any other rule has one.
    pub max_instances: usize,
    /// Maximum waiting delayed actions of all rules.
    pub max_timers: usize,
    /// Maximum firings per minute of one instance. This stops loops that pass through devices.
    pub firings_per_minute: u32,
}

/// The `commands` section.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct CommandsConfig {
    /// Maximum commands that wait for a confirmation. A tenant other than `edge` can use a quarter.
    pub max_pending: usize,
    /// Maximum new commands per second of one tenant.
    pub per_second: u32,
    /// How long a device has to confirm a command, unless the command or the decoder sets a timeout.
    pub timeout_seconds: u64,
}
