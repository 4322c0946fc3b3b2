//! Maps objects to database tables and columns.

use std::borrow::Cow;

use sqlx::Row as _;
use sqlx::sqlite::SqliteRow;

use super::filter::ObjectFilter;

/// An object stored in a table with the columns `id`, `tenant`, `source`, `time` and `body`.
pub trait StoredObject: Sized + Send + Unpin {
    /// Name of the table.
    const TABLE: &'static str;
    /// The columns that [`StoredObject::from_row`] reads.
    const COLUMNS: &'static str;
    /// Whether lists start with the newest object.
    const NEWEST_FIRST: bool;

    /// Whether a list is ordered by time rather than by creation.
    fn is_ordered_by_time(_: &ObjectFilter) -> bool {
        true
    }

    /// Reads a row.
    ///
    /// # Errors
    /// If a column is missing or has the wrong type.
    fn from_row(row: &SqliteRow) -> sqlx::Result<Self>;

    /// The size of the stored body in bytes.
    fn body_len(&self) -> usize;

    /// Returns the id, the device and the type, if any.
    fn identity(&self) -> (u64, u64, Option<&str>);

    /// The object's time, if it is an event.
    fn event_time_ms(&self) -> Option<i64> {
        None
    }
}

/// Serializes ids as a JSON array, to bind as one parameter of `json_each`.
#[must_use]
pub fn id_list<'a>(ids: impl IntoIterator<Item = &'a u64>) -> String {
    let ids: Vec<_> = ids.into_iter().collect();
    serde_json::to_string(&ids).expect("invariant: numbers always serialize")
}

/// Reads an id column, for [`StoredObject::from_row`].
pub fn id_column(row: &SqliteRow, name: &str) -> sqlx::Result<u64> {
    Ok(row.try_get::<i64, _>(name)?.cast_unsigned())
}

/// Reads a text column, for [`StoredObject::from_row`].
pub(crate) fn text_column(row: &SqliteRow, name: &str) -> sqlx::Result<Box<str>> {
    Ok(row.try_get::<Cow<'_, str>, _>(name)?.into())
}

/// Reads the body column, for [`StoredObject::from_row`].
pub(crate) fn body_column(row: &SqliteRow) -> sqlx::Result<bytes::Bytes> {
    Ok(row.try_get::<Vec<u8>, _>("body")?.into())
}
