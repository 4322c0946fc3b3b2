//! Tidegate over MQTT: one device publishes measurements to QoS 1 consumers. Each message is flushed before its PUBACK.

use anyhow::Result;

use crate::http_client::HttpClient;
use crate::mqtt_brokers::Broker;
use crate::mqtt_clients::{Login, MqttSystem};
use crate::scenario::{SUBSCRIPTION, Scenario, create_token};
use crate::system::Selection;
use crate::testbed::Testbed;

/// Queues the message, but does not store the measurement. This is the closest to what NATS does.
pub(crate) const TRANSIENT_TOPIC: &str = "t/measurement/measurements/create";
/// Also stores the measurement.
pub(crate) const PERSISTENT_TOPIC: &str = "measurement/measurements/create";

/// Starts a gateway with one subscription, and a device that publishes to `topic`.
pub(crate) fn start(testbed: &Testbed<'_>, consumers: usize, topic: &'static str) -> Result<MqttSystem> {
    let gateway = testbed.start_gateway(&testbed.run.current, &[])?;
    Scenario::set_up(gateway.http, 0, None)?;
    let mut client = HttpClient::connect(gateway.http)?;
    let consumer = |number| {
        let client_id = format!("consumer{number}");
        let token = create_token(&mut client, SUBSCRIPTION, &client_id)?;
        Ok((Login { client_id, credentials: Some((String::new(), token)) }, format!("notification2/{SUBSCRIPTION}")))
    };
    let consumers = (0..consumers).map(consumer).collect::<Result<_>>()?;
    MqttSystem::connect(testbed, Broker::from_gateway(gateway)?, topic, consumers, Selection::All)
}
