//! `/tidegate/v1/history`: the history of chosen values, as a table in JSON or CSV.

mod export;
mod format;
mod notices;
mod parameters;
mod response;
mod values;

pub(crate) use self::export::{QUERY_LIMITS, routes};
pub use self::response::{HistoryResponse, ValueKind};

/// The path of history queries.
pub const HISTORY_PATH: &str = "/tidegate/v1/history";
/// Starts the last line of a response that has failed after its status was sent.
pub const FAILURE_PREFIX: &str = "ERROR: the history is incomplete: ";
/// With `notices=true`, each notice is a line after the rows of a CSV response, and starts with this.
pub const NOTICE_PREFIX: &str = "NOTICE: ";
