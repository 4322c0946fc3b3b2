//! `/tidegate/v1/history`: the history of chosen values, as a table in JSON or CSV, or as a month's record.

mod export;
mod format;
mod notices;
mod parameters;
mod record;
mod response;
mod snapshots;
mod values;

use tidegate_server::access::Role;
use tidegate_server::http::route_access::Access;
use tidegate_server::http::routes::HttpRoute;

pub(crate) use self::export::QUERY_LIMITS;
pub use self::record::{MonthlyRecord, RECORD_PATH, ValueRecord};
pub use self::response::{HistoryResponse, ValueKind};
use tidegate_feature::GatewayRoute;

/// The path of history queries.
pub const HISTORY_PATH: &str = "/tidegate/v1/history";
/// Starts the last line of a response that has failed after its status was sent.
pub const FAILURE_PREFIX: &str = "ERROR: the history is incomplete: ";
/// With `notices=true`, each notice is a line after the rows of a CSV response, and starts with this.
pub const NOTICE_PREFIX: &str = "NOTICE: ";

pub(crate) fn routes() -> Vec<GatewayRoute> {
    const ACCESS: Access = Access::RoleOrOwner(Role::MeasurementRead);
    vec![
        HttpRoute::new(HISTORY_PATH).get(ACCESS, export::get, export::describe).stateless(),
        HttpRoute::new(RECORD_PATH).get(ACCESS, record::get, record::describe).stateless(),
    ]
}
