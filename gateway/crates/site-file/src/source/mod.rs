//! The TOML form of a site file. This module converts it, with the variables and the files that it refers to, into the
//! JSON that the gateway validates and applies.

mod bundle;
mod converter;
mod files;
mod reader;
mod syntax;
mod syntax_slips;
mod value_hints;
mod variables;

pub use self::bundle::files_to_bundle;
pub use self::reader::{InvalidSiteFile, SiteFile, find_references};
pub use self::syntax::TomlFile;
pub use self::variables::schema::site_file_schema;
