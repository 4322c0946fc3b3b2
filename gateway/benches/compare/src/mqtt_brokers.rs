//! MQTT brokers on an ordinary topic, with QoS 1 in both directions and a persistent session for each consumer.
//!
//! Tidegate flushes each message before its PUBACK. The others acknowledge messages from memory: Mosquitto saves its
//! sessions periodically, and rumqttd keeps nothing on disk.

use std::net::SocketAddr;

use anyhow::{Context, Result};

use crate::gateway::{Gateway, GatewayBinary, PASSWORD, USER};
use crate::mqtt_clients::{Login, MqttSystem};
use crate::peer::{MOSQUITTO, RUMQTTD};
use crate::process::ChildGuard;
use crate::system::{IN_FLIGHT, Setup};

const TOPIC: &str = "measurements";

/// The settings that both comparisons use. By default, Mosquitto drops messages when 1000 are queued for a client.
pub(crate) fn mosquitto_config(address: SocketAddr) -> String {
    format!(
        "listener {} {}\nallow_anonymous true\nset_tcp_nodelay true\nmax_queued_messages 0\nuser root\n",
        address.port(),
        address.ip()
    )
}

pub(crate) fn start_tidegate(binary: &GatewayBinary, setup: &Setup<'_>) -> Result<MqttSystem> {
    // A full queue drops its oldest messages, so a queue must hold the messages of a whole round.
    let settings = [("TIDEGATE_MQTT__ADDR", "127.0.0.1:0"), ("TIDEGATE_MQTT__QUEUE_BYTES", "1073741824")];
    let gateway = Gateway::start_precompiled(binary, setup.dir, &settings)?;
    let address = gateway.mqtt.context("the gateway has no MQTT listener")?;
    connect((gateway.process, address), Some((USER, PASSWORD)), setup)
}

pub(crate) fn start_mosquitto(setup: &Setup<'_>) -> Result<MqttSystem> {
    // The default is 20 messages in flight to each consumer.
    let extra =
        format!("max_inflight_messages {IN_FLIGHT}\npersistence true\npersistence_location {}/\n", setup.dir.display());
    connect(MOSQUITTO.start(setup.dir, |address| mosquitto_config(address) + &extra)?, None, setup)
}

pub(crate) fn start_rumqttd(setup: &Setup<'_>) -> Result<MqttSystem> {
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
    connect(RUMQTTD.start(setup.dir, config)?, None, setup)
}

fn connect(
    (server, address): (ChildGuard, SocketAddr),
    credentials: Option<(&str, &str)>,
    setup: &Setup<'_>,
) -> Result<MqttSystem> {
    let credentials = credentials.map(|(user, password)| (user.to_owned(), password.to_owned()));
    let login = |client_id: String| Login { client_id, credentials: credentials.clone() };
    let consumers = (0..setup.consumers).map(|number| login(format!("consumer{number}"))).collect();
    MqttSystem::connect(server, address, (login("publisher".to_owned()), TOPIC), (consumers, TOPIC), setup)
}
