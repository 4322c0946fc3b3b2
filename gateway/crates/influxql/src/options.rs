//! The parameters of a request to `/query`, apart from the query itself.

/// How to run a query, and how to write its response.
#[derive(Clone, Debug, Default)]
pub struct QueryOptions {
    /// The parameter `db`, or empty.
    pub database: String,
    /// The parameter `rp`, or empty.
    pub retention_policy: String,
    /// The value of `now()`, in nanoseconds since 1970.
    pub now: i64,
    /// The unit of times. Without one, JSON has RFC 3339 texts, and CSV has nanoseconds.
    pub epoch: Option<Epoch>,
    /// The format of the response.
    pub format: ResponseFormat,
    /// With `chunked=true`, the maximum number of rows in a chunk. 0 means InfluxDB's default of 10,000.
    pub chunk_size: Option<usize>,
    /// What a statement may use.
    pub limits: QueryLimits,
}

/// The unit of the times in a response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Epoch {
    /// The length of the unit.
    pub nanoseconds: i64,
}

impl Epoch {
    /// Reads the parameter `epoch`. As in InfluxDB, an unknown unit means nanoseconds.
    #[must_use]
    pub fn from_parameter(text: &str) -> Option<Self> {
        let nanoseconds = match text.trim() {
            "" => return None,
            "u" => 1_000,
            "ms" => 1_000_000,
            "s" => 1_000_000_000,
            "m" => 60_000_000_000,
            "h" => 3_600_000_000_000,
            _ => 1,
        };
        Some(Self { nanoseconds })
    }
}

/// The format of a response.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ResponseFormat {
    /// `application/json`.
    #[default]
    Json,
    /// Indented JSON, for `pretty=true`.
    PrettyJson,
    /// `text/csv`, for clients that accept that or `application/csv`.
    Csv,
}

/// The limits of one statement. Its time is limited by [`Storage::check`](crate::Storage::check).
#[derive(Clone, Copy, Debug)]
pub struct QueryLimits {
    /// The number of `GROUP BY time` buckets in one series of the result.
    pub max_buckets: usize,
    /// The size of what the executor buffers at one time.
    pub max_memory_bytes: usize,
}

impl Default for QueryLimits {
    fn default() -> Self {
        Self { max_buckets: 1_000_000, max_memory_bytes: 32 << 20 }
    }
}
