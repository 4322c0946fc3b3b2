//! The HTTP routes of the DSH protocol family.

use std::sync::Arc;

use tidegate_server::http::methods::{get, post};
use tidegate_server::http::route_access::Access;
use tidegate_server::http::routes::{HttpRoute, route};

use super::DshState;
use super::access::{api_client_handlers as clients, token_handlers as tokens};
use super::data_api::{multi, single};
use super::records::handlers as records;
use super::streams::handlers as streams;

const MQTT_TOKEN: Access = Access::Credentials(&["mqttToken"]);

/// All routes of the family.
pub(crate) fn routes() -> Vec<HttpRoute<Arc<DshState>>> {
    let messaging_api = vec![
        route(
            "/data/v0/single/{*topic}",
            get(MQTT_TOKEN, single::get).post(MQTT_TOKEN, single::publish).delete(MQTT_TOKEN, single::clear),
        ),
        route("/auth/v0/token", post(Access::Credentials(&["apiKey"]), tokens::create_rest_token)).stateless(),
        route("/datastreams/v0/mqtt/token", post(Access::Credentials(&["restToken"]), tokens::create_mqtt_token))
            .stateless(),
        route("/data/v0/multi", post(MQTT_TOKEN, multi::post)).stateless(),
        route("/data/v0/multi/{*filter}", get(MQTT_TOKEN, multi::get)).stateless(),
    ];
    [messaging_api, streams::routes(), records::routes(), clients::routes()].into_iter().flatten().collect()
}
