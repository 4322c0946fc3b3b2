//! Inventory search: filters, the query language, and paging through the results.

pub(crate) mod full_text;
pub(crate) mod list;
pub(crate) mod list_parameters;
pub(crate) mod property;
pub(crate) mod query_language;
pub(crate) mod query_sql;
pub(crate) mod wildcard;

pub(crate) use self::list::{count, list};
pub(crate) use self::list_parameters::InventoryFilter;
