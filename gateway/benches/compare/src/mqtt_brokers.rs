//! Starts the MQTT brokers. Their queues hold all messages of a comparison, so that none is dropped.

use std::net::SocketAddr;

use anyhow::{Context, Result};

use crate::gateway::{Gateway, GatewayBinary, PASSWORD, USER};
use crate::mqtt_clients::Login;
use crate::peer::{MOSQUITTO, RUMQTTD};
use crate::process::ChildGuard;
use crate::system::IN_FLIGHT;
use crate::testbed::Testbed;

/// A running MQTT broker.
pub(crate) struct Broker {
    /// The broker's process, and then any other server that belongs to the system.
    pub(crate) processes: Vec<ChildGuard>,
    pub(crate) address: SocketAddr,
    /// The user name and the password.
    credentials: Option<(String, String)>,
}

impl Broker {
    pub(crate) fn from_gateway(gateway: Gateway) -> Result<Self> {
        Ok(Self {
            address: gateway.mqtt.context("the gateway has no MQTT listener")?,
            processes: vec![gateway.process],
            credentials: Some((USER.to_owned(), PASSWORD.to_owned())),
        })
    }

    pub(crate) fn from_peer((process, address): (ChildGuard, SocketAddr)) -> Self {
        Self { processes: vec![process], address, credentials: None }
    }

    pub(crate) fn tidegate(testbed: &Testbed<'_>, binary: &GatewayBinary) -> Result<Self> {
        // 4 GiB for a queue. All queues together may use a quarter of the store.
        let settings = [("TIDEGATE_MQTT__QUEUE_BYTES", "4294967296"), ("TIDEGATE_STORE__MAX_BYTES", "17179869184")];
        Self::from_gateway(testbed.start_gateway(binary, &settings)?)
    }

    pub(crate) fn mosquitto(testbed: &Testbed<'_>) -> Result<Self> {
        let dir = testbed.new_path();
        // The default is 20 messages in flight to each consumer.
        let extra =
            format!("max_inflight_messages {IN_FLIGHT}\npersistence true\npersistence_location {}/\n", dir.display());
        MOSQUITTO.start(testbed, &dir, |address| mosquitto_config(address) + &extra).map(Self::from_peer)
    }

    pub(crate) fn rumqttd(testbed: &Testbed<'_>) -> Result<Self> {
        // rumqttd drops the oldest segment when its log is full, so the log must hold the messages of a whole round.
        let config = |address| {
            format!(
                "id = 0\n[router]\nmax_connections = 100\nmax_outgoing_packet_count = 200\n\
                 max_segment_size = 104857600\nmax_segment_count = 5\n\
                 [v4.1]\nname = 'v4'\nlisten = '{address}'\nnext_connection_delay_ms = 1\n\
                 [v4.1.connections]\nconnection_timeout_ms = 60000\nmax_payload_size = 20480\n\
                 max_inflight_count = {IN_FLIGHT}\n"
            )
        };
        RUMQTTD.start(testbed, &testbed.new_path(), config).map(Self::from_peer)
    }

    pub(crate) fn login(&self, client_id: &str) -> Login {
        Login { client_id: client_id.to_owned(), credentials: self.credentials.clone() }
    }
}

/// The settings that all comparisons use. By default, Mosquitto drops messages when 1000 are queued for a client.
pub(crate) fn mosquitto_config(address: SocketAddr) -> String {
    format!(
        "listener {} {}\nallow_anonymous true\nset_tcp_nodelay true\nmax_queued_messages 0\nuser root\n",
        address.port(),
        address.ip()
    )
}
