//! The parameters with which a consumer's WebSocket chooses the JSON protocol, which Cumulocity does not have.

use std::time::Duration;

use hyper::Uri;
use tidegate_base::time::duration;
use tidegate_core::App;
use tidegate_core::error::ApiError;
use tidegate_core::parameters::reject_unknown_parameters;
use tidegate_engine::failed_deliveries::FailurePolicy;
use tidegate_server::http::json_consumer::JsonOptions;
use tidegate_server::http::problem::{Problem, ProblemKind};
use tidegate_server::http::request::{parameter, query};

const JSON_PARAMETERS: [&str; 3] = ["ackTimeout", "maxDeliveries", "pipeline"];
const MIN_ACK_TIMEOUT: Duration = Duration::from_millis(100);

/// Returns `None` for a client of Cumulocity's protocol.
pub(super) fn parse(app: &App, uri: &Uri) -> Result<Option<JsonOptions>, ApiError> {
    let query = query(uri);
    let invalid =
        |name: &str, reason: &str| ApiError::from(Problem::new(ProblemKind::BadRequest, format!("{name}: {reason}")));
    match parameter(&query, "format") {
        Some("json") => {}
        Some(_) => return Err(invalid("format", "must be 'json', or be left out")),
        None => {
            let misplaced = JSON_PARAMETERS.into_iter().find(|name| parameter(&query, name).is_some());
            return misplaced.map_or(Ok(None), |name| Err(invalid(name, "needs format=json")));
        }
    }
    reject_unknown_parameters(&query, &[&["token", "consumer", "format"], &JSON_PARAMETERS[..]].concat())?;

    let ack_timeout = parameter(&query, "ackTimeout").map(duration::parse_ms).transpose();
    let ack_timeout = ack_timeout.map_err(|reason| invalid("ackTimeout", &reason))?;
    let ack_timeout = ack_timeout.map(|ms| Duration::from_millis(ms.unsigned_abs()));
    if ack_timeout.is_some_and(|timeout| timeout < MIN_ACK_TIMEOUT) {
        return Err(invalid("ackTimeout", "must be at least 100ms"));
    }
    let max_deliveries = match parameter(&query, "maxDeliveries").map(str::parse) {
        None => None,
        Some(Ok(count @ 1..)) => Some(count),
        Some(_) => return Err(invalid("maxDeliveries", "must be a whole number from 1")),
    };
    let is_pipelined = match parameter(&query, "pipeline") {
        None | Some("false") => false,
        Some("true") => true,
        Some(_) => return Err(invalid("pipeline", "must be 'true' or 'false'")),
    };
    if is_pipelined && (ack_timeout.is_some() || max_deliveries.is_some()) {
        let reason = "cannot be combined with ackTimeout or maxDeliveries, because a retry would reorder messages";
        return Err(invalid("pipeline", reason));
    }
    let failures = FailurePolicy { dead_letters: app.dead_letters.clone(), max_deliveries };
    Ok(Some(JsonOptions { is_pipelined, ack_timeout, failures, sources: app.inventory.clone() }))
}
