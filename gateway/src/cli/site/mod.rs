//! The site file: `tidegate apply` and `tidegate export`. The gateway validates and applies a site as JSON. This module
//! converts between that JSON and the TOML file with the files and environment variables that it refers to.

pub(super) mod apply;
pub(super) mod export;
pub(super) mod reader;
mod writer;

const SITE_PATH: &str = "/tidegate/v1/site";

/// The field that carries a plugin's file in the JSON form.
const PLUGIN_CONTENT: &str = "contentBase64";
