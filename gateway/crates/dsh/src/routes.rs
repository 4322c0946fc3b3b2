//! The HTTP routes of the DSH protocol family.

use std::sync::Arc;

use tidegate_server::http::methods::{get, post};
use tidegate_server::http::routes::{HttpRoute, route};

use super::DshState;
use super::access::{api_client_handlers as clients, token_handlers as tokens};
use super::data_api::{multi, single};
use super::records::handlers as records;
use super::streams::handlers as streams;

/// All routes of the family.
pub fn routes() -> Vec<HttpRoute<Arc<DshState>>> {
    let messaging_api = vec![
        route("/data/v0/single/{*topic}", get(single::get).post(single::publish).delete(single::clear)),
        route("/auth/v0/token", post(tokens::create_rest_token)).stateless(),
        route("/datastreams/v0/mqtt/token", post(tokens::create_mqtt_token)).stateless(),
        route("/data/v0/multi", post(multi::post)).stateless(),
        route("/data/v0/multi/{*filter}", get(multi::get)).stateless(),
    ];
    [messaging_api, streams::routes(), records::routes(), clients::routes()].into_iter().flatten().collect()
}
