//! `/tidegate/v1/history`: the history of chosen values, as a table in JSON or CSV.

mod export;
mod format;
mod parameters;
mod response;
mod values;

pub(crate) use self::export::routes;
pub use self::response::{HistoryResponse, ValueKind};

/// The path of history queries.
pub const HISTORY_PATH: &str = "/tidegate/v1/history";
/// Starts the last line of a response that has failed after its status was sent.
pub const FAILURE_PREFIX: &str = "ERROR: the history is incomplete: ";
