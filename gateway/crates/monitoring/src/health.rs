//! `/health`: liveness and readiness probes.
//!
//! Readiness fails while the gateway stops, and for problems that affect the whole store: the disk rejects writes, a
//! commit stalls, checkpoints or reads keep failing, or corruption was found. A single failed write does not count.

use axum::extract::State;
use hyper::StatusCode;
use tidegate_feature::{Gateway, GatewayExtractor};

/// Liveness: always responds with 200.
pub(crate) async fn live() -> &'static str {
    "ok\n"
}

/// Readiness: 200 if the gateway can accept requests, and otherwise 503 with the reason.
pub(crate) async fn ready(State(app): GatewayExtractor) -> (StatusCode, String) {
    match unready_reason(&app) {
        None => (StatusCode::OK, "ok\n".to_owned()),
        Some(reason) => (StatusCode::SERVICE_UNAVAILABLE, format!("{reason}\n")),
    }
}

/// Returns the reason why the gateway is not ready, if any.
pub(crate) fn unready_reason(app: &Gateway) -> Option<String> {
    if app.stopping.is_cancelled() {
        return Some("the gateway is stopping".to_owned());
    }
    let write_fault = app.writer.health().err().map(|fault| fault.to_string());
    if app.writer.is_degraded() {
        return write_fault;
    }
    tidegate_store::read_fault().map(|fault| fault.to_string()).or(write_fault)
}
