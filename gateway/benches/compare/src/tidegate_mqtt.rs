//! Tidegate over MQTT: one device publishes measurements to QoS 1 consumers. Each message is flushed before its PUBACK.

use anyhow::{Context, Result};

use crate::gateway::{Gateway, PASSWORD, USER};
use crate::http_client::HttpClient;
use crate::mqtt_clients::{Login, MqttSystem};
use crate::scenario::{SUBSCRIPTION, Scenario, create_token};
use crate::system::Setup;

/// Queues the message, but does not store the measurement. This is the closest to what the other brokers do.
pub(crate) const TRANSIENT_TOPIC: &str = "t/measurement/measurements/create";
/// Also stores the measurement.
pub(crate) const PERSISTENT_TOPIC: &str = "measurement/measurements/create";

/// Starts a gateway with one subscription, and a device that publishes to `topic`.
pub(crate) fn start(setup: &Setup<'_>, topic: &'static str) -> Result<MqttSystem> {
    let gateway = Gateway::start_with(setup.dir, &[("TIDEGATE_MQTT__ADDR", "127.0.0.1:0")])?;
    Scenario::set_up(gateway.http, 0, None)?;
    let mut client = HttpClient::connect(gateway.http)?;
    let login = |client_id: String, user: &str, password: String| Login {
        client_id,
        credentials: Some((user.to_owned(), password)),
    };
    let consumer = |number| {
        let name = format!("consumer{number}");
        let token = create_token(&mut client, SUBSCRIPTION, &name)?;
        Ok(login(name, "", token))
    };
    let consumers = (0..setup.consumers).map(consumer).collect::<Result<_>>()?;
    let publisher = (login("publisher".to_owned(), USER, PASSWORD.to_owned()), topic);
    let address = gateway.mqtt.context("the gateway has no MQTT listener")?;
    let filter = format!("notification2/{SUBSCRIPTION}");
    MqttSystem::connect(gateway.process, address, publisher, (consumers, &filter), setup)
}
