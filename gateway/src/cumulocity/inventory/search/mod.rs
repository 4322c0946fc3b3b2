//! Inventory search: filters, the query language, and paging through the results.

pub mod full_text;
pub mod list;
pub mod list_parameters;
pub mod property;
pub mod query_language;
pub mod query_sql;
pub mod wildcard;

pub use self::list::{count, list};
pub use self::list_parameters::InventoryFilter;
pub(crate) use self::list_parameters::parse_ids;
