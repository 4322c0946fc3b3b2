//! The section `startup`.

use serde::{Deserialize, Serialize};

/// The `startup` section.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct StartupConfig {
    /// What happens if the site file has an error. With `auto`, the gateway runs with its stored setup, and `tidegate
    /// status` reports the error; without a stored setup, it does not start. With `stop`, it never starts, and with
    /// `continue`, it always does. A full or failing store never stops the start.
    pub on_site_error: OnSiteError,
}

/// What a gateway does if it cannot apply its site file.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "lowercase")]
pub enum OnSiteError {
    /// It runs with its stored setup, and exits if it has none.
    #[default]
    Auto,
    /// It exits.
    Stop,
    /// It runs with its stored setup, even if that is empty.
    Continue,
}
