//! Inventory search: filters, the query language, and paging through the results.

pub mod filter;
pub mod full_text;
pub mod list;
pub mod property;
pub mod query_language;
pub mod query_sql;
pub mod wildcard;

pub use self::filter::InventoryFilter;
pub(crate) use self::filter::parse_ids;
pub use self::list::{count, list};
