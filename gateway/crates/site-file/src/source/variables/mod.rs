//! The variables of a site file, which let one file describe many sites.
//!
//! ```text
//! declarations, with the site's values ─▶ [site] name ─▶ defaults that use variables ─▶ the rest of the file
//! ```
//!
//! Substitution works on the parsed TOML, one string at a time, and never reads its own result. So a value cannot add a
//! field or a table, or refer to anything. The gateway gets only the result, and knows nothing of variables.

pub(super) mod declarations;
mod escaping;
pub(super) mod positions;
pub(super) mod schema;
pub(super) mod slips;
pub(super) mod substitution;
#[cfg(test)]
mod tests;

/// The table that declares the variables.
pub(super) const SECTION: &str = "variables";
