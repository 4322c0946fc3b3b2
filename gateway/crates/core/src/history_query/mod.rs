//! Reads the history of chosen values, for `/tidegate/v1/history` and for trials of rules.
//!
//! ```text
//! rows and chunks of a device ─▶ numbers ───────────────┬─▶ reader (merges by time) ─▶ table (a row for each step)
//! rows and chunks of a counter ─▶ numbers ─▶ increases ─┤
//! changes of a discrete value, and gaps ─▶ changes ─────┘
//! ```
//!
//! A cursor reads one page in one snapshot, and resumes from a position. So memory does not depend on the period, no
//! connection is held between pages, and sealing in between neither repeats nor hides a reading. Data that is stored or
//! deleted during a query may or may not be seen.

pub mod aggregate;
pub mod average;
mod changes;
pub mod excursions;
mod increases;
pub mod latest;
mod numbers;
pub mod page;
pub mod reader;
pub mod series_set;
pub(crate) mod silence;
pub mod steps;
pub mod table;
