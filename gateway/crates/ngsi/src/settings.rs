//! The section `ngsi` of the configuration.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};
use tidegate_base::config::SettingsSection;
use tidegate_base::settings;

/// This crate's section of the configuration.
pub(crate) const SETTINGS: &[SettingsSection] =
    &[SettingsSection::of::<NgsiConfig>().with_site_file_sections(&["ngsiSubscriptions"])];

settings! {
    /// These keys apply to the [NGSI-LD API](../compatibility/ngsi-ld.md).
    pub struct NgsiConfig as "ngsi" {
        /// `basic` requires a gateway user. `none` turns authentication off, as clients of other brokers expect. See
        /// [Tenants and access](../compatibility/ngsi-ld.md#tenants-and-access) for its restrictions.
        pub auth: NgsiAuth = NgsiAuth::Basic, Choice(&["basic", "none"]);
        /// Allows `ngsi.auth = "none"` on non-loopback addresses. Anyone on the network can then read and change
        /// entities.
        pub allow_open: bool = false, Flag;
        /// With `ngsi.auth = "none"`, a tenant is created the first time that an `NGSILD-Tenant` header names it. This
        /// is the maximum number of such tenants. Exceeding it returns 422.
        pub tenants: usize = 100, Number(1..=100_000);
        /// Directory with local [JSON-LD contexts](../compatibility/ngsi-ld.md#contexts) to use instead of those on the
        /// internet.
        pub contexts: Option<PathBuf> = None, Path;
        /// Downloads and stores contexts that are not available locally. `push.allowed_networks` and `push.allow_plain`
        /// determine which servers are allowed.
        pub fetch_contexts: bool = false, Flag;
        /// Creates [an entity for each managed object](../compatibility/ngsi-ld.md#devices-as-entities), with the data
        /// that the device reports.
        pub mirror: bool = false, Flag;
    }
}

/// How clients of the NGSI-LD API authenticate.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum NgsiAuth {
    /// Basic authentication as a user of the gateway.
    Basic,
    /// No authentication.
    None,
}
