//! Reads the points of one series, in blocks of whole milliseconds.

mod locator;
mod measurements;
mod merge;
mod points;
mod records;
pub(super) mod source;
mod summaries;
#[cfg(test)]
mod tests;
pub(super) mod units;
