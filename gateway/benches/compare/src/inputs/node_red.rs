//! Starts Mosquitto, and Node-RED with a flow that passes each reading through a function. Neither stores anything.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use serde_json::{Value, json};

use super::clients::{MAX_UNDELIVERED, ReadingLoad, ReadingSystem, Subscriber};
use super::readings::{FILTER, MAPPING};
use crate::mqtt_brokers::{Broker, mosquitto_config};
use crate::peer::{LOG_FILE, MOSQUITTO, NODE_RED};
use crate::testbed::Testbed;

const OUTPUT_TOPIC: &str = "measurements";
const SUBSCRIBE_TIMEOUT: Duration = Duration::from_secs(60);

/// Node-RED has no setting for this. With Nagle's algorithm, a single message would wait 40 ms for a delayed ACK.
const DISABLE_NAGLE: &str = "
const { Socket } = require('node:net');
const connect = Socket.prototype.connect;
Socket.prototype.connect = function (...options) { return connect.apply(this.setNoDelay(), options); };
";

const FUNCTION_BODY: &str = "
const payload = toMeasurement(msg.payload, new Date());
payload.source = { id: msg.topic.split('/')[1] };
return { topic: 'measurements', payload };
";

/// Starts a flow that maps readings to measurements, and connects the clients.
pub(crate) fn start(testbed: &Testbed<'_>, load: ReadingLoad) -> Result<ReadingSystem> {
    let broker = start_servers(testbed, &[MAPPING, FUNCTION_BODY].concat())?;
    let subscriber = Subscriber::Measurements { login: broker.login("subscriber"), topic: OUTPUT_TOPIC.to_owned() };
    ReadingSystem::connect(testbed, broker, Some(subscriber), load)
}

/// Starts both servers, and waits until the flow has subscribed. `function` returns the message to publish.
pub(crate) fn start_servers(testbed: &Testbed<'_>, function: &str) -> Result<Broker> {
    let mosquitto_dir = testbed.new_path();
    let node_red_dir = testbed.new_path();
    // With the default of 20 messages in flight, Node-RED would mostly wait for the next ones.
    let extra = format!("max_inflight_messages {MAX_UNDELIVERED}\nlog_type error\nlog_type subscribe\n");
    let (mosquitto, address) =
        MOSQUITTO.start(testbed, &mosquitto_dir, |address| mosquitto_config(address) + &extra)?;
    let flow_file = testbed.new_path().with_extension("json");
    std::fs::write(&flow_file, flow(address, function).to_string())?;
    let settings = |http: SocketAddr| {
        let settings = json!({
            "uiHost": http.ip().to_string(),
            "uiPort": http.port(),
            "userDir": node_red_dir,
            "flowFile": flow_file,
            "credentialSecret": false,
            // The editor would use memory. It is also the part that looks for updates.
            "httpAdminRoot": false,
            "externalModules": {"autoInstall": false, "palette": {"allowInstall": false}},
            "telemetry": {"enabled": false, "updateNotification": false},
        });
        format!("{DISABLE_NAGLE}module.exports = {settings};")
    };
    let (node_red, _) = NODE_RED.start(testbed, &node_red_dir, settings)?;
    let deadline = Instant::now() + SUBSCRIBE_TIMEOUT;
    while !std::fs::read_to_string(mosquitto_dir.join(LOG_FILE))?.contains(FILTER) {
        ensure!(
            Instant::now() < deadline,
            "Node-RED did not subscribe: {}",
            std::fs::read_to_string(node_red_dir.join(LOG_FILE))?
        );
        std::thread::sleep(Duration::from_millis(10));
    }
    let mut broker = Broker::from_peer((mosquitto, address));
    broker.processes.push(node_red);
    Ok(broker)
}

fn flow(broker: SocketAddr, function: &str) -> Value {
    json!([
        {"id": "tab", "type": "tab"},
        {
            "id": "broker", "type": "mqtt-broker", "broker": broker.ip().to_string(), "port": broker.port(),
            "clientid": "node-red", "protocolVersion": 4,
        },
        {
            "id": "in", "z": "tab", "type": "mqtt in", "broker": "broker", "topic": FILTER, "qos": "1",
            "datatype": "json", "wires": [["map"]],
        },
        {
            "id": "map", "z": "tab", "type": "function", "func": function, "outputs": 1,
            "wires": [["out"]],
        },
        {
            "id": "out", "z": "tab", "type": "mqtt out", "broker": "broker", "topic": "", "qos": "1",
            "retain": "false", "wires": [],
        },
    ])
}
