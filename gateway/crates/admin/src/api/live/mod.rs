//! Read-only views of messages, which consume nothing: the live stream, the last messages of MQTT topics, the
//! backlogs of topics, and the changes of values.

mod device_values;
mod mqtt_topics;
mod stream;
mod topic_messages;
mod value_changes;

use std::sync::Arc;

use axum::routing::get;
use tidegate_server::http::routes::{HttpRoute, route};

use crate::AdminState;

pub(crate) fn routes() -> impl Iterator<Item = HttpRoute<Arc<AdminState>>> {
    [
        route("/tidegate/v1/live", "GET", get(stream::open)),
        route("/tidegate/v1/devices/{id}/changes", "GET", get(value_changes::list)),
        route("/tidegate/v1/mqtt/topics", "GET", get(mqtt_topics::list_topics)),
        route(
            "/tidegate/v1/mqtt/messages",
            "GET, POST",
            get(mqtt_topics::list_messages).post(super::mqtt::publish::publish),
        ),
        route("/tidegate/v1/topics/{persistence}/{topic}/messages", "GET", get(topic_messages::list)),
    ]
    .into_iter()
}
