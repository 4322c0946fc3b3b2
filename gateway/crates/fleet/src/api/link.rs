//! `/tidegate/v1/link`: the route that the sites of a central gateway use.

use axum::extract::{Request, State};
use axum::response::Response;
use serde_json::json;
use tidegate_core::error::ApiError;
use tidegate_feature::{GatewayExtractor, GatewayRoute};
use tidegate_server::http::openapi::Operation;
use tidegate_server::http::route_access::Access;
use tidegate_server::http::routes::HttpRoute;

use crate::link::{Centre, PATH, handle_request};

pub(crate) fn routes() -> Vec<GatewayRoute> {
    vec![HttpRoute::new(PATH).post(Access::Credentials(&["siteKey"]), receive, describe_receive).stateless()]
}

fn describe_receive() -> Operation {
    Operation::new("Operation of the gateway", "Exchange data and commands with a site")
        .description("Only for outputs with the format `tidegate`. The login is a site's name and key.")
        .body(json!({"type": "object"}))
        .response(200, "Commands, or the devices that were refused.", json!({"type": "object"}))
        .empty_response(204, "The request was carried out.")
        .empty_response(412, "The request must be repeated with this response's header `Tidegate-Link`.")
        .errors(&[409, 429, 507])
}

async fn receive(State(app): GatewayExtractor, request: Request) -> Result<Response, ApiError> {
    handle_request(app.state::<Centre>().clone(), request).await
}
