//! Writes results as they are produced, in the formats of InfluxDB's `/query`.

mod csv;
mod json;
mod writer;

pub(crate) use self::csv::series_key;
pub(crate) use self::writer::{ResponseWriter, SeriesHeader};
