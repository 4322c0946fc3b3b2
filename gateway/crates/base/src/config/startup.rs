//! The section `startup`.

use serde::{Deserialize, Serialize};

use crate::settings;

settings! {
    /// See [Errors at startup](site-file.md#errors-at-startup).
    pub struct StartupConfig as "startup" {
        /// What happens if the site file has an error. With `auto`, the gateway runs with its stored setup, and
        /// `tidegate status` reports the error; without a stored setup, it does not start. With `stop`, it never
        /// starts, and with `continue`, it always does. A full or failing store never stops the start.
        pub on_site_error: OnSiteError = OnSiteError::Auto, Choice(&["auto", "stop", "continue"]);
    }
}

/// What a gateway does if it cannot apply its site file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum OnSiteError {
    /// It runs with its stored setup, and exits if it has none.
    Auto,
    /// It exits.
    Stop,
    /// It runs with its stored setup, even if that is empty.
    Continue,
}
