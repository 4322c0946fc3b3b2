//! The rows of a chunk, and the limits that bound the memory for decoding it.

use tidegate_base::reading::ValueName;

/// Maximum number of measurements in a chunk.
pub const MAX_ROWS: usize = 4096;
/// Maximum total length of the bodies in a chunk.
pub const MAX_BYTES: usize = 2 << 20;
/// A measurement with a longer body is not sealed.
pub const MAX_ROW_BYTES: usize = 256 << 10;
/// A measurement with a longer type is not sealed.
pub(super) const MAX_KIND_BYTES: usize = 1024;
/// Maximum number of cells in a chunk. Any single row fits, because a cell takes at least one byte of its body.
pub(super) const MAX_CELLS: usize = MAX_ROW_BYTES;
/// Maximum number of columns. Further JSON paths share the last column.
pub(super) const MAX_COLUMNS: usize = 8192;

/// The position of an object in a list that is ordered by time and id.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Position {
    /// Milliseconds since 1970.
    pub time_ms: i64,
    /// The id of the object.
    pub id: u64,
}

impl Position {
    /// Before every object.
    pub const MIN: Self = Self { time_ms: i64::MIN, id: 0 };
    /// After every object, also in SQLite, whose integers are signed.
    pub const MAX: Self = Self { time_ms: i64::MAX, id: i64::MAX.cast_unsigned() };
}

/// A measurement without its source.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChunkRow {
    /// Its time and id.
    pub position: Position,
    /// `type`.
    pub kind: Box<str>,
    /// The JSON fields, without the enclosing braces.
    pub body: Vec<u8>,
}

/// Selects rows by their type and series. The default selects all.
#[derive(Clone, Copy, Debug, Default)]
pub struct RowFilter<'a> {
    /// The row must have one of these types, unless the list is empty.
    pub kinds: &'a [Box<str>],
    /// The row must have a series in this fragment.
    pub fragment: Option<&'a str>,
    /// The row must have a series of this name, in `fragment` if that is set too.
    pub series: Option<&'a str>,
}

impl RowFilter<'_> {
    pub(super) fn accepts_kind(&self, kind: &str) -> bool {
        self.kinds.is_empty() || self.kinds.iter().any(|accepted| **accepted == *kind)
    }

    pub(super) fn requires_series(&self) -> bool {
        self.fragment.is_some() || self.series.is_some()
    }

    pub(super) fn accepts_series(&self, name: ValueName<'_>) -> bool {
        self.fragment.is_none_or(|fragment| fragment == name.fragment)
            && self.series.is_none_or(|series| series == name.series)
    }
}
