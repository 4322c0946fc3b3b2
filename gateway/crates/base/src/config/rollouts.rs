//! The section `rollouts`.

use serde::{Deserialize, Serialize};

/// The `rollouts` section.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct RolloutsConfig {
    /// The name of the output whose central gateway may send revisions. **Anyone who controls that gateway then controls
    /// this one.** If unset, the gateway takes no revisions.
    pub accept_from: Option<String>,
    /// The environment variables that a revision may read.
    pub environment: Option<String>,
    /// The files that a revision may read, such as a client's key, as absolute paths.
    pub files: Option<String>,
}

impl RolloutsConfig {
    /// Whether a revision may read this environment variable.
    pub fn lists_variable(&self, name: &str) -> bool {
        lists(self.environment.as_deref(), name)
    }

    /// Whether a revision may read this file. The paths are compared as they are written.
    pub fn lists_file(&self, path: &str) -> bool {
        lists(self.files.as_deref(), path)
    }
}

fn lists(list: Option<&str>, item: &str) -> bool {
    list_items(list.unwrap_or_default()).any(|listed| listed == item)
}

/// The items of a setting with several values.
pub fn list_items(list: &str) -> impl Iterator<Item = &str> {
    list.split(',').map(str::trim).filter(|item| !item.is_empty())
}
