//! Objects as rows: the tables that hold them, and their columns.

use std::borrow::Cow;

use sqlx::Row as _;
use sqlx::sqlite::SqliteRow;

use crate::cumulocity::device_data::filter::Filter;

/// Names of views with the columns `time` and `id`, and one to search by.
pub struct IndexViews {
    /// Has the column `source`.
    pub by_source: &'static str,
    /// Has the column `tenant`.
    pub by_tenant: &'static str,
}

/// An object that a table holds, with the columns `id`, `tenant`, `source`, `time` and `body`.
pub trait Stored: Sized + Send + Unpin {
    /// Name of the table.
    const TABLE: &'static str;
    /// The columns that [`Stored::from_row`] reads.
    const COLUMNS: &'static str;
    /// Lists begin with the newest.
    const NEWEST_FIRST: bool;
    /// Only fragments with a series count, which is an object whose `value` is a number.
    const FRAGMENTS_HOLD_SERIES: bool = false;
    /// The views that stand in for the indexes of a table that has none.
    const INDEX_VIEWS: Option<IndexViews> = None;

    /// Whether a list is in the order of time, else in that of creation.
    fn in_order_of_time(_: &Filter) -> bool {
        true
    }

    /// Reads a row.
    ///
    /// # Errors
    /// When a column is missing or of another type.
    fn from_row(row: &SqliteRow) -> sqlx::Result<Self>;

    /// Bytes of the stored body.
    fn bytes(&self) -> usize;

    /// Id, device, and type if it has one.
    fn subject(&self) -> (u64, u64, Option<&str>);
}

/// Ids as one value to bind, for `json_each`.
#[must_use]
pub fn id_list<'a>(ids: impl IntoIterator<Item = &'a u64>) -> String {
    let ids: Vec<_> = ids.into_iter().collect();
    serde_json::to_string(&ids).expect("invariant: numbers always serialize")
}

/// The id and the device of a row, for [`Stored::from_row`].
pub(crate) fn id_column(row: &SqliteRow, name: &str) -> sqlx::Result<u64> {
    Ok(row.try_get::<i64, _>(name)?.cast_unsigned())
}

/// A text column, for [`Stored::from_row`].
pub(crate) fn text_column(row: &SqliteRow, name: &str) -> sqlx::Result<Box<str>> {
    Ok(row.try_get::<Cow<'_, str>, _>(name)?.into())
}

/// The body of a row, for [`Stored::from_row`].
pub(crate) fn body_column(row: &SqliteRow) -> sqlx::Result<bytes::Bytes> {
    Ok(row.try_get::<Vec<u8>, _>("body")?.into())
}
