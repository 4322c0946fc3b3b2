//! The query languages that select entities by type, attribute value, location and scope.

pub(crate) mod geometry;
pub(crate) mod scopes;
pub(crate) mod types;
pub(crate) mod values;
