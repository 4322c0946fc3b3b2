//! The HTTP routes of the DSH protocol family.

use std::sync::Arc;

use axum::routing::{get, post};

use super::App;
use super::access::{requests as clients, token_requests as tokens};
use super::data::{multi, single};
use super::records::requests as records;
use super::streams::requests as streams;
use crate::http::routes::{HttpRoute, route};

/// Routes whose handlers take locks or change in-memory state, and so run in their own task.
pub(crate) fn changing() -> impl Iterator<Item = HttpRoute<Arc<App>>> {
    let stream = get(streams::get).put(streams::put).delete(streams::delete);
    let client = get(clients::get).put(clients::put).delete(clients::delete);
    [
        route("/tidegate/v1/streams/{name}", "GET, PUT, DELETE", stream),
        route("/tidegate/v1/api-clients/{id}", "GET, PUT, DELETE", client),
        route("/tidegate/v1/api-clients/{id}/key", "POST", post(clients::new_key)),
        route(
            "/data/v0/single/{*topic}",
            "GET, POST, DELETE",
            get(single::get).post(single::publish).delete(single::clear),
        ),
    ]
    .into_iter()
}

/// Routes whose handlers neither take locks nor change in-memory state, and so need no task of their own.
pub(crate) fn others() -> impl Iterator<Item = HttpRoute<Arc<App>>> {
    [
        route("/tidegate/v1/streams", "GET", get(streams::list)),
        route("/tidegate/v1/streams/{name}/records", "GET, POST", get(records::list).post(records::create)),
        route("/tidegate/v1/streams/{name}/latest", "GET", get(records::latest)),
        route("/tidegate/v1/api-clients", "GET", get(clients::list)),
        route("/auth/v0/token", "POST", post(tokens::rest)),
        route("/datastreams/v0/mqtt/token", "POST", post(tokens::mqtt)),
        route("/data/v0/multi", "POST", post(multi::post)),
        route("/data/v0/multi/{*filter}", "GET", get(multi::get)),
    ]
    .into_iter()
}
