//! The section `rollouts`.

use crate::settings;

settings! {
    /// See [Roll-outs](rollouts.md#at-a-site).
    pub struct RolloutsConfig as "rollouts" {
        /// The name of the output whose central gateway may send revisions. **Anyone who controls that gateway then
        /// controls this one.** If unset, the gateway takes no revisions.
        pub accept_from: Option<String> = None, Text;
        /// The environment variables that a revision may read.
        pub environment: Option<String> = None, Items;
        /// The files that a revision may read, such as a client's key, as absolute paths.
        pub files: Option<String> = None, Items;
    }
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
