//! The configuration. Later sources win: the profile's defaults, a TOML file, the environment
//! (`TIDEGATE_<SECTION>__<KEY>`), and command-line flags (applied by the caller). `docs/reference/configuration.md` is the
//! reference for operators; tests compare it with this module.

mod allowed_values;
mod changed_settings;
mod defaults;
mod kafka;
mod load;
mod profile;
mod secret;
mod settings;

pub(crate) use allowed_values::allowed_range;
pub use kafka::{KafkaAcknowledgement, KafkaConfig, SaslMechanism};
pub use load::ConfigError;
pub use profile::Profile;
pub use secret::Secret;
pub use settings::*;

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use serde_json::Value;

    use super::*;
    use crate::base::config::allowed_values::{KEYS, ValueRule};

    const REFERENCE: &str = include_str!("../../../../docs/reference/configuration.md");

    /// Each key with its default, formatted as in the reference and sorted by key.
    fn defaults(profile: Profile) -> Vec<(String, String)> {
        let config = serde_json::to_string(&Config::for_profile(profile)).unwrap();
        let config: Value = serde_json::from_str(&config).unwrap();
        let text = |value: &Value| match value {
            Value::Null => "none".to_owned(),
            Value::String(text) => format!("`{text}`"),
            other => format!("`{other}`"),
        };
        let sections = config.as_object().unwrap().iter();
        let mut keys: Vec<_> = sections
            .flat_map(|(section, keys)| {
                let keys = keys.as_object().unwrap().iter();
                keys.map(move |(key, value)| (format!("{section}.{key}"), text(value)))
            })
            .collect();
        keys.sort();
        keys
    }

    /// The cells of each row in the reference's tables of keys.
    fn key_rows() -> Vec<Vec<&'static str>> {
        rows_starting_with("| `")
    }

    fn rows_starting_with(prefix: &str) -> Vec<Vec<&'static str>> {
        let rows = REFERENCE.lines().filter(|line| line.starts_with(prefix));
        rows.map(|row| row.trim_matches('|').split('|').map(str::trim).collect()).collect()
    }

    #[test]
    fn key_table_matches_the_config_struct() {
        let mut table_keys: Vec<_> = KEYS.iter().map(|(key, _)| (*key).to_owned()).collect();
        table_keys.sort();
        assert_eq!(table_keys, defaults(Profile::Standard).into_iter().map(|(key, _)| key).collect::<Vec<_>>());
    }

    #[test]
    fn docs_list_all_keys_and_defaults() {
        let mut documented: Vec<_> = key_rows()
            .iter()
            .map(|row| {
                assert_eq!(row.len(), 5, "{row:?}");
                assert!(row.iter().all(|cell| !cell.is_empty()), "{row:?}");
                (row[0].trim_matches('`').to_owned(), row[1].to_owned())
            })
            .collect();
        documented.sort();
        assert_eq!(documented, defaults(Profile::Standard));
    }

    /// The rows of the profile's table begin with links to the keys.
    #[test]
    fn docs_list_the_small_profile() {
        let standard = defaults(Profile::Standard);
        let mut changes: Vec<_> = defaults(Profile::Small).into_iter().filter(|key| !standard.contains(key)).collect();
        changes.retain(|(key, _)| key != "limits.profile");
        let name = |cell: &str| cell.trim_start_matches("[`").split('`').next().unwrap().to_owned();
        let mut documented: Vec<_> =
            rows_starting_with("| [`").iter().map(|row| (name(row[0]), row[2].to_owned())).collect();
        documented.sort();
        assert_eq!(documented, changes);
    }

    #[test]
    fn docs_list_ranges_and_choices() {
        for row in key_rows() {
            let key = row[0].trim_matches('`');
            let allowed = match super::allowed_values::rule_for(key).unwrap() {
                ValueRule::Number(range) => format!("{} to {}", range.start(), range.end()),
                ValueRule::Choice(words) => words.join(", "),
                _ => continue,
            };
            assert_eq!(row[3], allowed, "{key}");
        }
    }
}
