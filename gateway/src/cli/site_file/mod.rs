//! The site file: `tidegate apply` and `tidegate export`. The gateway validates and applies a site file as JSON. This module
//! converts between that JSON and the TOML file with the files and environment variables that it refers to.

pub(super) mod apply;
mod converter;
pub(super) mod export;
pub(super) mod reader;
mod syntax;
mod syntax_slips;
mod toml_terms;
pub(super) mod variables;
