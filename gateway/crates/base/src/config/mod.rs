//! The configuration. Later sources win: the profile's defaults, a TOML file, the environment
//! (`TIDEGATE_<SECTION>__<KEY>`), and command-line flags (applied by the caller).

mod allowed_values;
mod backup;
mod changed_settings;
mod defaults;
mod influx;
mod kafka;
mod load;
#[cfg(test)]
mod packaged_tests;
mod profile;
#[cfg(test)]
mod reference_page;
mod rollouts;
mod rules;
mod settings;
mod startup;

pub use allowed_values::allowed_range;
pub use backup::BackupConfig;
pub use influx::InfluxConfig;
pub use kafka::{KafkaAcknowledgement, KafkaConfig, SaslMechanism};
pub use profile::Profile;
pub use rollouts::{RolloutsConfig, list_items};
pub(crate) use rules::{CommandsConfig, RulesConfig};
pub use settings::*;
pub use startup::{OnSiteError, StartupConfig};

#[cfg(test)]
mod tests {
    use super::Config;
    use super::allowed_values::KEYS;

    #[test]
    fn key_table_matches_the_config_struct() {
        let mut table_keys: Vec<_> = KEYS.iter().map(|(key, _)| *key).collect();
        table_keys.sort_unstable();
        let struct_keys: Vec<_> = Config::default().values().into_keys().collect();
        assert_eq!(struct_keys, table_keys);
    }
}
