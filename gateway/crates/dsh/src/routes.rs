//! The HTTP routes of the DSH protocol family.

use std::sync::Arc;

use axum::routing::{get, post};
use tidegate_server::http::routes::{HttpRoute, route};

use super::DshState;
use super::access::{api_client_handlers as clients, token_handlers as tokens};
use super::data_api::{multi, single};
use super::records::handlers as records;
use super::streams::handlers as streams;

/// Routes whose handlers take locks or change in-memory state, and so run in their own task.
pub fn stateful_routes() -> impl Iterator<Item = HttpRoute<Arc<DshState>>> {
    let stream = get(streams::get).put(streams::put).delete(streams::delete);
    let client = get(clients::get).put(clients::put).delete(clients::delete);
    [
        route("/tidegate/v1/streams/{name}", "GET, PUT, DELETE", stream),
        route("/tidegate/v1/api-clients/{id}", "GET, PUT, DELETE", client),
        route("/tidegate/v1/api-clients/{id}/key", "POST", post(clients::rotate_key)),
        route(
            "/data/v0/single/{*topic}",
            "GET, POST, DELETE",
            get(single::get).post(single::publish).delete(single::clear),
        ),
    ]
    .into_iter()
}

/// Routes whose handlers neither take locks nor change in-memory state, and so need no task of their own.
pub fn stateless_routes() -> impl Iterator<Item = HttpRoute<Arc<DshState>>> {
    [
        route("/tidegate/v1/streams", "GET", get(streams::list)),
        route("/tidegate/v1/streams/{name}/records", "GET, POST", get(records::list).post(records::create)),
        route("/tidegate/v1/streams/{name}/latest", "GET", get(records::list_latest)),
        route("/tidegate/v1/api-clients", "GET", get(clients::list)),
        route("/auth/v0/token", "POST", post(tokens::create_rest_token)),
        route("/datastreams/v0/mqtt/token", "POST", post(tokens::create_mqtt_token)),
        route("/data/v0/multi", "POST", post(multi::post)),
        route("/data/v0/multi/{*filter}", "GET", get(multi::get)),
    ]
    .into_iter()
}
