//! The section `startup`.

use serde::{Deserialize, Serialize};

/// The `startup` section.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct StartupConfig {
    /// What happens if the site file has an error. With `stop`, the gateway does not start. With `continue`, it runs
    /// with its stored setup, and `tidegate status` reports the error. A full or failing store never stops the start.
    pub on_site_error: OnSiteError,
}

/// What a gateway does if it cannot apply its site file.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "lowercase")]
pub enum OnSiteError {
    /// It exits.
    #[default]
    Stop,
    /// It runs with its stored setup.
    Continue,
}
