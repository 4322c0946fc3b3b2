//! Inventory search: filters, the query language, and paging through the results.

pub mod conditions;
pub mod filter;
pub mod list;
pub mod property;
pub mod query_language;
pub mod text;
pub mod wildcard;

pub use self::filter::Filter;
pub(crate) use self::filter::parse_ids;
pub use self::list::{count, list};
