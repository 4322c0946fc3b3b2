//! Declares a section of the configuration, in this crate or in a feature.

use std::any::Any;
use std::fmt::Debug;

use ::config::{Config as Merged, ConfigError as MergeError};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::allowed_values::ValueRule;

/// Declares a section: its struct, its defaults and the values that its keys accept.
///
/// ```text
/// settings! {
///     /// What the section is for.
///     pub struct QueueConfig as "queue" {
///         /// What the key does.
///         pub max_bytes: u64 = 16 * MIB, Number(1..=GIB), small(MIB, "the memory that this saves", "The trade-off.");
///     }
/// }
/// ```
///
/// The default is followed by a variant of [`ValueRule`], and optionally by the default of the small profile. Write the
/// doc comments for operators: they become `docs/reference/configuration.md`, and their links are relative to that
/// page. Also add each key to `gateway/packaging/tidegate.toml`.
#[macro_export]
macro_rules! settings {
    (
        $(#[doc = $section_doc:literal])+
        pub struct $section:ident as $name:literal {$(
            $(#[doc = $doc:literal])+
            $(#[serde $serde:tt])?
            $visibility:vis $key:ident: $type:ty = $default:expr, $rule:ident $(($rule_argument:expr))?
            $(, small($small:expr $(, $memory:literal, $trade_off:literal)?))?;
        )+}
    ) => {
        $(#[doc = $section_doc])+
        #[derive(Clone, Debug, PartialEq, Eq, ::serde::Serialize, ::serde::Deserialize)]
        pub struct $section {$(
            $(#[doc = $doc])+
            $(#[serde $serde])?
            $visibility $key: $type,
        )+}

        impl Default for $section {
            fn default() -> Self {
                Self { $($key: $default),+ }
            }
        }

        impl $crate::config::Section for $section {
            const NAME: &'static str = $name;
            const DOC: &'static str = if cfg!(debug_assertions) { concat!($($section_doc),+) } else { "" };
            const KEYS: &'static [$crate::config::SettingsKey] = &[$($crate::config::SettingsKey {
                name: concat!($name, ".", stringify!($key)),
                rule: $crate::config::ValueRule::$rule $(($rule_argument))?,
                doc: if cfg!(debug_assertions) { concat!($($doc),+) } else { "" },
                small_profile_effects: if cfg!(debug_assertions) { &[$($($memory, $trade_off)?)?] } else { &[] },
            }),+];

            fn apply_small_profile(&mut self) {
                $($(self.$key = $small;)?)+
            }
        }
    };
}

/// The class of device that the defaults are chosen for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Profile {
    /// Devices with 1 GB of memory or more.
    #[default]
    Standard,
    /// Devices with 128 to 256 MB of memory.
    Small,
}

/// The struct of a section. Only [`settings!`](crate::settings) implements this.
pub trait Section: Any + Clone + Debug + Default + Send + Sync + Serialize + DeserializeOwned {
    /// The name of the section's table in the file.
    const NAME: &'static str;
    /// The doc comment. Only the reference page needs it, so it is empty in release builds.
    const DOC: &'static str;
    /// The keys, in the order of the reference page.
    const KEYS: &'static [SettingsKey];

    /// Lowers the limits that bound memory use.
    fn apply_small_profile(&mut self);

    /// The defaults of a profile.
    fn for_profile(profile: Profile) -> Self {
        let mut defaults = Self::default();
        if profile == Profile::Small {
            defaults.apply_small_profile();
        }
        defaults
    }
}

/// Describes one key.
pub struct SettingsKey {
    /// The name with its section, such as `http.addr`.
    pub name: &'static str,
    /// The values that it accepts.
    pub rule: ValueRule,
    /// The doc comment. Empty in release builds.
    pub doc: &'static str,
    /// The memory that the small profile saves and its trade-off, if it lowers the key. Empty in release builds.
    pub small_profile_effects: &'static [&'static str],
}

/// Describes a [`Section`] without its type, so that sections can be listed.
#[derive(Clone, Copy)]
pub struct SettingsSection {
    /// See [`Section::NAME`].
    pub name: &'static str,
    /// See [`Section::DOC`].
    pub doc: &'static str,
    /// See [`Section::KEYS`].
    pub keys: &'static [SettingsKey],
    pub(super) site_file_sections: &'static [&'static str],
    pub(super) defaults: fn(Profile) -> Box<dyn SectionValues>,
    pub(super) extract: fn(&Merged) -> Result<Box<dyn SectionValues>, MergeError>,
}

impl SettingsSection {
    /// Describes the section `S`.
    pub const fn of<S: Section>() -> Self {
        Self {
            name: S::NAME,
            doc: S::DOC,
            keys: S::KEYS,
            site_file_sections: &[],
            defaults: |profile| Box::new(S::for_profile(profile)),
            extract: |merged| Ok(Box::new(merged.get::<S>(S::NAME)?)),
        }
    }

    /// Names the sections that the same feature has in the site file. If one of them is in the configuration, the error
    /// says where it belongs.
    pub const fn with_site_file_sections(self, site_file_sections: &'static [&'static str]) -> Self {
        Self { site_file_sections, ..self }
    }
}

/// The struct of a feature's section, whose type this crate does not know.
pub(super) trait SectionValues: Any + Debug + Send + Sync {
    fn clone_boxed(&self) -> Box<dyn SectionValues>;

    /// Secrets are redacted.
    fn to_json(&self) -> serde_json::Value;
}

impl<S: Section> SectionValues for S {
    fn clone_boxed(&self) -> Box<dyn SectionValues> {
        Box::new(self.clone())
    }

    fn to_json(&self) -> serde_json::Value {
        serde_json::json!(self)
    }
}
