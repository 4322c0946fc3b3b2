//! The first entry of an archive, which says what its files are for. Its serialized names are a stored format.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

pub(crate) const MANIFEST_ENTRY: &str = "manifest.json";
pub(crate) const FORMAT: u32 = 1;
/// The entries below this directory belong into the data directory.
pub(crate) const DATA_PREFIX: &str = "data";
/// The entries below this directory belong into the configuration directory.
pub(crate) const CONFIG_PREFIX: &str = "config";
/// The name of the configuration file there.
pub(crate) const CONFIG_NAME: &str = "tidegate.toml";

/// All paths are relative to the configuration directory.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Manifest {
    pub(crate) format: u32,
    /// The version of Tidegate that wrote the archive.
    pub(crate) version: String,
    pub(crate) lacks_history: bool,
    /// See [`tidegate_store::Installation::settings`]. They include those from options and the environment.
    pub(crate) settings: BTreeMap<String, String>,
    /// The file or directory that each setting names.
    pub(crate) setting_paths: BTreeMap<String, String>,
    pub(crate) site_file: Option<String>,
    pub(crate) variables_file: Option<String>,
    /// The files that the site file names, by their path in that file.
    pub(crate) site_paths: BTreeMap<String, String>,
    /// The environment variables that the site file reads, or that a revision may read.
    pub(crate) environment: BTreeMap<String, String>,
}

impl Manifest {
    /// Whether the restored gateway needs environment variables. A site that takes revisions may have no site file.
    pub(crate) fn needs_environment(&self) -> bool {
        self.site_file.is_some() || self.variables_file.is_some() || !self.environment.is_empty()
    }
}
