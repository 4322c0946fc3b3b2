//! What the executor needs from the history. All times are nanoseconds since 1970.

use std::ops::RangeInclusive;
use std::sync::Arc;

use jiff::tz::TimeZone;

use crate::policy::{DatabaseChange, PolicyNames};

/// Why a query or one of its statements has failed. The client gets the text.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct QueryError(pub String);

/// The data that one user may query. An error of any method ends the query.
pub trait Storage {
    /// The names of the databases, in the order in which `SHOW DATABASES` lists them.
    fn databases(&self) -> Result<Vec<String>, QueryError>;

    /// The names of a database's retention policy, or `None` if the database does not exist.
    fn policy_names(&self, database: &str) -> Option<PolicyNames>;

    /// Stores the result of [`DatabaseChange::apply`]. The implementation checks the database's name and the user's
    /// permission.
    fn change_database(&self, change: &DatabaseChange) -> Result<(), QueryError>;

    /// How long points are kept.
    fn retention_days(&self) -> u64;

    /// The zone of `tz('Local')`.
    fn local_zone(&self) -> Result<TimeZone, QueryError>;

    /// The measurements of a database, each once, in any order.
    fn measurements(&self, database: &str) -> Result<Vec<String>, QueryError>;

    /// The fields of a measurement, each name once, in any order. An unknown measurement has none.
    fn fields(&self, database: &str, measurement: &str) -> Result<Vec<FieldKey>, QueryError>;

    /// The series of a measurement, in any order. An unknown measurement has none.
    fn series(&self, database: &str, measurement: &str) -> Result<Vec<SeriesKey>, QueryError>;

    /// Starts to read a series. Raw queries keep a cursor open for each series of a group, so an idle cursor should
    /// hold little memory.
    fn scan<'a>(&'a self, request: &ScanRequest<'_>) -> Result<Box<dyn BlockCursor + 'a>, QueryError>;

    /// Says what the statement that has just run could not see. It is called once after each statement.
    fn take_warnings(&self) -> Vec<String> {
        Vec::new()
    }

    /// Fails if the query has been cancelled or is past its deadline. It is called for each block.
    fn check(&self) -> Result<(), QueryError>;
}

/// The type of a field.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum FieldType {
    /// A finite `f64`.
    Float,
    /// An `i64`.
    Integer,
    /// A `u64`.
    Unsigned,
    /// `true` or `false`.
    Boolean,
    /// A text.
    String,
}

impl FieldType {
    /// The name that `SHOW FIELD KEYS` and InfluxDB's errors use.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Float => "float",
            Self::Integer => "integer",
            Self::Unsigned => "unsigned",
            Self::Boolean => "boolean",
            Self::String => "string",
        }
    }
}

/// A field of a measurement.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FieldKey {
    /// The name, without escapes.
    pub name: String,
    /// The type of all of its values.
    pub field_type: FieldType,
}

/// A series of a measurement.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SeriesKey {
    /// Chosen by the storage, which gets it back in [`ScanRequest`].
    pub id: u64,
    /// Keys and values without escapes, sorted by key. No value is empty.
    pub tags: Arc<[(String, String)]>,
}

/// The order of the blocks of a scan, and of the points in each block.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Direction {
    /// Oldest first.
    Ascending,
    /// Newest first.
    Descending,
}

/// What to read of one series.
#[derive(Clone, Debug)]
pub struct ScanRequest<'a> {
    /// One of [`Storage::databases`].
    pub database: &'a str,
    /// The measurement of the series.
    pub measurement: &'a str,
    /// One of [`Storage::series`].
    pub series: &'a SeriesKey,
    /// One or more of [`Storage::fields`], each once. The series may lack some or all of them.
    pub fields: &'a [FieldKey],
    /// Not empty, but it may span nearly all of `i64`. No block has a point outside of it.
    pub range: RangeInclusive<i64>,
    /// The order of the points.
    pub direction: Direction,
    /// How many points the executor wants in a block: 1 for a lone `last()`, and few if many cursors are open. It may
    /// read on, and it accepts blocks of any size, but counts them against its memory limit.
    pub size_hint: usize,
}

/// The blocks of a scan. They do not overlap in time.
pub trait BlockCursor {
    /// Returns the next block, or `None` at the end.
    ///
    /// It may be a summary only if `is_one_bucket` is given, and is true for the summary's `start` and `end`.
    fn next_block(&mut self, is_one_bucket: Option<&dyn Fn(i64, i64) -> bool>) -> Result<Option<Block>, QueryError>;
}

/// Consecutive points of a series.
#[derive(Clone, Debug, PartialEq)]
pub enum Block {
    /// The points themselves.
    Points(PointBlock),
    /// Their statistics.
    Summary(SummaryBlock),
}

/// Points by column. A block may be empty, and a point may lack all of the requested fields.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct PointBlock {
    /// Strictly monotonic in the direction of the scan.
    pub times: Vec<i64>,
    /// One for each requested field, of that field's type, and as long as `times`.
    pub columns: Vec<Column>,
}

/// The values of one field.
#[derive(Clone, Debug, PartialEq)]
pub enum Column {
    /// Of [`FieldType::Float`].
    Float(Vec<Option<f64>>),
    /// Of [`FieldType::Integer`].
    Integer(Vec<Option<i64>>),
    /// Of [`FieldType::Unsigned`].
    Unsigned(Vec<Option<u64>>),
    /// Of [`FieldType::Boolean`].
    Boolean(Vec<Option<bool>>),
    /// Of [`FieldType::String`].
    String(Vec<Option<Arc<str>>>),
}

/// The statistics of all points of a series from `start` to `end`. It is only allowed for numeric fields.
#[derive(Clone, Debug, PartialEq)]
pub struct SummaryBlock {
    /// At or before the oldest point, such as the start of its millisecond.
    pub start: i64,
    /// At or after the newest point, such as the end of its millisecond.
    pub end: i64,
    /// One for each requested field; `None` if no point has the field.
    pub fields: Vec<Option<FieldSummary>>,
}

/// The statistics of one field. For integers, the storage must send points instead unless all of these numbers are
/// exact, which they are if their magnitudes are below 2^53.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct FieldSummary {
    /// The number of values, at least 1.
    pub count: u64,
    /// Their sum.
    pub sum: f64,
    /// The smallest value.
    pub min: f64,
    /// The largest value.
    pub max: f64,
    /// The oldest value, in either direction.
    pub first: f64,
    /// The newest value.
    pub last: f64,
}

pub(crate) type Result<T, E = QueryError> = std::result::Result<T, E>;

/// Returns a [`QueryError`] with a formatted text.
macro_rules! bail {
    ($($format:tt)*) => { return Err($crate::storage::QueryError(format!($($format)*))) };
}
pub(crate) use bail;
