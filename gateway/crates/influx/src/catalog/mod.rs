//! The databases, measurements, series and field types that InfluxDB's clients have written.
//!
//! Each tenant's [`Catalog`] is an immutable snapshot, which a change replaces after its commit. So a query holds no
//! lock, and only a write with a new series or field waits for another one.

mod additions;
mod model;
mod registry;
mod storage;

pub(crate) use self::additions::{CatalogLimits, check_name};
pub(crate) use self::model::Catalog;
pub(crate) use self::registry::Catalogs;
pub(crate) use self::storage::free_address;
