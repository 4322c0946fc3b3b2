//! The configuration. Later sources win: the profile's defaults, a TOML file, the environment
//! (`TIDEGATE_<SECTION>__<KEY>`), and command-line flags (applied by the caller).
//!
//! [`settings!`](crate::settings) declares each section. A feature declares its own, and the binary passes them to
//! [`Config::load`].

mod allowed_values;
mod backup;
mod changed_settings;
mod complete;
mod dependent_defaults;
mod listen_addr;
mod load;
mod rollouts;
mod rules;
mod section;
mod settings;
mod startup;

pub use self::allowed_values::{GIB, KIB, ListRule, MAX_BUDGET_BYTES, MIB, ValueRule};
pub use self::backup::BackupConfig;
pub use self::complete::{Config, allowed_range};
pub use self::listen_addr::ListenAddr;
pub use self::load::ConfigError;
pub use self::rollouts::{RolloutsConfig, list_items};
pub use self::section::{Profile, Section, SettingsKey, SettingsSection};
pub use self::settings::*;
pub use self::startup::{OnSiteError, StartupConfig};
