//! Parses line protocol, `measurement,tag=a field=1 1700000000000000000`, as InfluxDB 1 does.
//!
//! The crate `influxdb-line-protocol` has had no release since 2023, and follows InfluxDB 3 on backslashes.

mod framing;
mod parser;
mod precision;
#[cfg(test)]
mod tests;

pub use self::framing::{Lines, line_length, name_length};
pub use self::parser::{Field, Line, parse_line, series_key};
pub(crate) use self::parser::{MAX_TAGS, parse_float};
pub use self::precision::Precision;
