//! `/health`: whether the gateway answers, and whether it takes requests.

use axum::extract::State;
use hyper::StatusCode;

use super::{App, AppState};
use crate::store;

/// The process answers.
pub(crate) async fn live() -> &'static str {
    "ok\n"
}

/// The gateway takes requests, or why it does not.
pub(crate) async fn ready(State(app): AppState) -> (StatusCode, String) {
    match trouble(&app) {
        None => (StatusCode::OK, "ok\n".to_owned()),
        Some(reason) => (StatusCode::SERVICE_UNAVAILABLE, format!("{reason}\n")),
    }
}

/// Why the gateway should get no requests now.
pub(crate) fn trouble(app: &App) -> Option<String> {
    if app.stopping.is_cancelled() {
        return Some("the gateway is stopping".to_owned());
    }
    let write_fault = app.writer.health().err().map(|unwell| unwell.to_string());
    store::read_fault().map(|fault| fault.to_string()).or(write_fault)
}
