//! The stored form of sealed history: measurements of one source, compressed by column.
//!
//! Each body is split into a *shape*, which is its text with holes, and the *cells* that fill the holes. Cells at the
//! same JSON path form a column, whichever shape their row has, so devices that vary their fields compress well too.
//! A chunk refers to nothing outside itself, so damage costs only that chunk.
//!
//! # Format, version 1
//!
//! A chunk is two blobs. Counts and lengths are LEB128 varints, and signed numbers are zigzag-encoded first.
//!
//! ```text
//! blob       = version:u8 checksum:u32le payload     CRC-32 of source:u64le, version and payload
//! [x]        = length x
//! deflated x = 0 x | 1 deflate(x)
//!
//! data       = row-count [ids] [times] [shape-numbers] [deflated shape*] [deflated [text]*] [[column]*]
//! shape      = [type] [template] column-number*      one per cell, as signed difference from the one before
//! column     = scale:u8 spellings scaled unscaled text-numbers
//!
//! summary    = deflated (body-bytes type-count ([type] rows)* series-count name* numbers* addition*)
//! name       = [fragment] [series] [unit]
//! numbers    = last-id statistics
//! addition   = has-one-unit:u8 course                for every series, or in older chunks for none
//! ```
//!
//! | part | described in |
//! |---|---|
//! | `ids`, `times`, `shape-numbers`, and the four lists of a column | `integers.rs` |
//! | `template` | `shape.rs` |
//! | `spellings` | `column.rs` |
//! | `statistics`, `course` | `statistics.rs` |
//!
//! The length of a list is not stored, because it follows from the parts before it. Chunks are kept for years: a change
//! to what the decoder does needs a new version, while the encoder is free to choose differently within a version.
//! Only the summary can grow at its end, because every release ignores what follows the parts that it knows.

pub(crate) mod check;
mod column;
pub(crate) mod damaged_chunks;
mod decimal;
mod decoder;
mod encoder;
mod integers;
mod projection;
mod readings;
mod row;
mod shape;
mod statistics;
mod summary;
pub mod table;
#[cfg(test)]
mod tests;
mod wire;

pub use decoder::Chunk;
pub use encoder::{Encoded, encode};
pub(crate) use encoder::{EncodedChunk, verify};
pub use projection::{StoredValue, ValueLocator};
pub use readings::SeriesReadings;
pub use row::{ChunkRow, MAX_BYTES, MAX_ROW_BYTES, MAX_ROWS, Position, RowFilter};
pub use statistics::{CompensatedSum, Course, Point, SeriesStatistics};
pub use summary::{SeriesSummary, Summary};
pub use wire::ChunkError;
