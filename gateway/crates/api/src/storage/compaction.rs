//! `/tidegate/v1/compact`: seals old measurements at once, and shrinks the database file.

use axum::body::Body;
use axum::extract::State;
use axum::response::{IntoResponse, Response};
use futures_util::StreamExt as _;
use hyper::header::{CACHE_CONTROL, CONTENT_TYPE};
use tidegate_core::error::ApiError;
use tidegate_core::history::sealing::compaction::{CompactionProgress, Compactions};
use tidegate_feature::{GatewayExtractor, GatewayRoute};
use tidegate_server::access::Role;
use tidegate_server::http::openapi::{Operation, schema};
use tidegate_server::http::route_access::Access;
use tidegate_server::http::routes::HttpRoute;

use super::TAG;

/// The path that starts a compaction.
pub const COMPACT_PATH: &str = "/tidegate/v1/compact";

pub(crate) fn routes() -> Vec<GatewayRoute> {
    vec![HttpRoute::new(COMPACT_PATH).post(Access::Role(Role::TidegateOperator), compact, describe_compact)]
}

fn describe_compact() -> Operation {
    Operation::new(TAG, "Seal old measurements and shrink the database file")
        .description(
            "Compresses the measurements of all tenants that are older than 24 hours, and returns the free space to \
             the file system. The compaction continues if the client disconnects. Requests that arrive during a \
             compaction share the next one.",
        )
        .empty_response(
            200,
            "One line of JSON per second. The final line has the `phase` `done` or `failed`. It is missing if the \
             gateway stops first.",
        )
        .content("application/x-ndjson", schema::<CompactionProgress>())
}

async fn compact(State(app): GatewayExtractor) -> Result<Response, ApiError> {
    let reports = app.state::<Compactions>().request().take_until(app.stopping.clone().cancelled_owned());
    let lines = reports.map(|progress| serde_json::to_string(&progress).map(|json| json + "\n"));
    let headers = [(CACHE_CONTROL, "no-store"), (CONTENT_TYPE, "application/x-ndjson")];
    Ok((headers, Body::from_stream(lines)).into_response())
}
