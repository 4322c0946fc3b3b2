//! Checks a statement against the schema, and resolves its names, types and times.

pub(crate) mod buckets;
pub(crate) mod calls;
mod columns;
pub(crate) mod condition;
pub(crate) mod formula;
pub(crate) mod schema;
pub(crate) mod select;
pub(crate) mod time_range;
