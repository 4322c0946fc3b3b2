//! The query languages that select entities by type, attribute value, location and scope.

mod geo_distance;
pub(crate) mod geo_query;
pub(crate) mod q_language;
pub(crate) mod scopes;
pub(crate) mod types;
