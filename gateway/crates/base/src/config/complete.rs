//! The complete configuration: the built-in sections as fields, and those of the features by their type.

use std::any::Any;
use std::collections::BTreeMap;
use std::fmt;
use std::ops::RangeInclusive;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::allowed_values::ValueRule;
use super::backup::BackupConfig;
use super::rollouts::RolloutsConfig;
use super::rules::{CommandsConfig, RulesConfig};
use super::section::{Profile, Section, SectionValues, SettingsKey, SettingsSection};
use super::settings::{
    BacklogConfig, ConsoleConfig, ConsumerConfig, HttpConfig, LimitsConfig, LogConfig, MetricsConfig, MqttConfig,
    NetworkConfig, OutgoingConfig, PluginsConfig, RetentionConfig, StoreConfig,
};
use super::startup::StartupConfig;

macro_rules! built_in_sections {
    ($($name:ident: $section:ty,)+) => {
        /// The complete configuration. Its default has no sections of features.
        #[derive(Clone, Debug, Default, Serialize, Deserialize)]
        pub struct Config {
            $(
                #[doc = concat!("The `", stringify!($name), "` section.")]
                pub $name: $section,
            )+
            #[serde(skip)]
            pub(super) features: Vec<FeatureSection>,
        }

        const BUILT_IN_SECTIONS: &[SettingsSection] = &[$(SettingsSection::of::<$section>()),+];

        impl Config {
            /// The defaults of a profile, for the built-in sections and those of the features.
            #[must_use]
            pub fn for_profile(sections: &[SettingsSection], profile: Profile) -> Self {
                let with_defaults = |&section| FeatureSection::with_defaults(section, profile);
                let features = sections.iter().map(with_defaults).collect();
                Self { $($name: Section::for_profile(profile),)+ features }
            }
        }
    };
}

built_in_sections! {
    network: NetworkConfig,
    http: HttpConfig,
    mqtt: MqttConfig,
    limits: LimitsConfig,
    backlog: BacklogConfig,
    consumer: ConsumerConfig,
    rules: RulesConfig,
    commands: CommandsConfig,
    push: OutgoingConfig,
    plugins: PluginsConfig,
    retention: RetentionConfig,
    store: StoreConfig,
    backup: BackupConfig,
    rollouts: RolloutsConfig,
    startup: StartupConfig,
    console: ConsoleConfig,
    metrics: MetricsConfig,
    log: LogConfig,
}

pub(super) struct FeatureSection {
    pub(super) description: SettingsSection,
    pub(super) values: Box<dyn SectionValues>,
}

impl FeatureSection {
    fn with_defaults(description: SettingsSection, profile: Profile) -> Self {
        Self { description, values: (description.defaults)(profile) }
    }
}

impl Clone for FeatureSection {
    fn clone(&self) -> Self {
        Self { description: self.description, values: self.values.clone_boxed() }
    }
}

impl fmt::Debug for FeatureSection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.values.fmt(f)
    }
}

impl Config {
    /// The section of a feature.
    #[must_use]
    pub fn section<S: Section>(&self) -> &S {
        let mut sections = self.features.iter().map(|section| &*section.values as &dyn Any);
        let section = sections.find_map(<dyn Any>::downcast_ref);
        section.expect("invariant: the configuration is loaded with the sections of all features")
    }

    /// Describes the built-in sections, and then those of the features.
    pub fn sections(&self) -> impl Iterator<Item = &SettingsSection> {
        BUILT_IN_SECTIONS.iter().chain(self.features.iter().map(|section| &section.description))
    }

    /// Describes the keys of all sections.
    pub fn keys(&self) -> impl Iterator<Item = &'static SettingsKey> {
        self.sections().flat_map(|section| section.keys)
    }

    /// Whether `name` is a section, or a key with its section.
    #[must_use]
    pub fn has_name(&self, name: &str) -> bool {
        self.has_section(name) || self.rule_for(name).is_some()
    }

    /// All values by dotted key. Secrets are redacted.
    #[must_use]
    pub fn values(&self) -> BTreeMap<String, Value> {
        let sections = self.to_json();
        let value_of = |key: &str| key.split('.').fold(&sections, |table, name| &table[name]).clone();
        self.keys().map(|key| (key.name.to_owned(), value_of(key.name))).collect()
    }

    pub(super) fn to_json(&self) -> Value {
        let mut sections = serde_json::to_value(self).unwrap_or_default();
        for section in &self.features {
            sections[section.description.name] = section.values.to_json();
        }
        sections
    }

    pub(super) fn has_section(&self, name: &str) -> bool {
        self.sections().any(|section| section.name == name)
    }

    /// `None` if the key is unknown.
    pub(super) fn rule_for(&self, name: &str) -> Option<&'static ValueRule> {
        self.keys().find(|key| key.name == name).map(|key| &key.rule)
    }
}

/// The range of a numeric key in a built-in section, for code that accepts the same setting from another source.
pub fn allowed_range(name: &str) -> RangeInclusive<u64> {
    let key = BUILT_IN_SECTIONS.iter().flat_map(|section| section.keys).find(|key| key.name == name);
    match key.map(|key| &key.rule) {
        Some(ValueRule::Number(range)) => range.clone(),
        _ => unreachable!("{name} is not a number"),
    }
}

#[cfg(test)]
impl PartialEq for Config {
    fn eq(&self, other: &Self) -> bool {
        self.to_json() == other.to_json()
    }
}
