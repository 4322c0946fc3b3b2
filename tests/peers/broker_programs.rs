//! Ordinary topics with unmodified programs: Mosquitto's clients and bridge, and Node-RED.

use std::fs;
use std::net::TcpListener;

use serde_json::json;

use super::mosquitto::spawn_shell;
use super::node_red::NodeRed;
use crate::harness::{ChildProcess, Gateway, PASSWORD, USER, eventually};

/// The output format of subscribers: topic, QoS, retain flag and payload.
const FORMAT: &str = "-F '%t %q %r %p'";

/// The options with which Mosquitto's clients log in to the gateway.
fn login(gateway: &Gateway, user: &str) -> String {
    let addr = gateway.listener_addr("mqtt");
    format!("-h {} -p {} -u {user} -P '{PASSWORD}'", addr.ip(), addr.port())
}

/// Runs a command that must succeed without a warning, and returns its output.
async fn run(gateway: &Gateway, command: &str) -> String {
    let mut program = spawn_shell(gateway, "client", command);
    assert!(program.wait().await.success() && program.stderr().is_empty(), "{command}");
    program.stdout()
}

async fn wait_for_output(program: &ChildProcess, text: &str) {
    eventually(&format!("{text:?} is printed"), async || program.stdout().contains(text).then_some(())).await;
}

async fn wait_for_subscription(gateway: &Gateway, client_id: &str) {
    eventually(&format!("{client_id} has subscribed"), async || {
        let list = gateway.get("/tidegate/v1/mqtt/clients").await.expect(200).json();
        let mut clients = list["clients"].as_array().unwrap().iter();
        clients.any(|client| client["clientId"] == client_id && client["subscriptions"] == 1).then_some(())
    })
    .await;
}

#[tokio::test]
#[ignore = "needs programs that .ci/run installs"]
async fn mosquitto_clients_work_in_all_versions() {
    let gateway = Gateway::start().await;
    let binary: Vec<u8> = (0..=u8::MAX).cycle().take(1 << 20).collect();
    fs::write(gateway.path("binary"), &binary).unwrap();
    for version in ["mqttv31", "mqttv311", "mqttv5"] {
        let options = format!("{} -V {version}", login(&gateway, USER));

        // A persistent session queues QoS 1 and 2 messages. Only the first connection subscribes to them.
        let session = format!("mosquitto_sub {options} -c -i {version} -q 2 {FORMAT}");
        run(&gateway, &format!("{session} -t '{version}/queue/+' -E")).await;
        for qos in [1, 2] {
            run(&gateway, &format!("mosquitto_pub {options} -q {qos} -t {version}/queue/{qos} -m hello")).await;
        }
        let queued = run(&gateway, &format!("{session} -t unused -C 2")).await;
        assert_eq!(queued, format!("{version}/queue/1 1 0 hello\n{version}/queue/2 2 0 hello\n"));

        run(&gateway, &format!("mosquitto_pub {options} -q 1 -r -t {version}/file -f binary")).await;
        run(&gateway, &format!("mosquitto_sub {options} -t {version}/file -C 1 -N >received")).await;
        assert!(fs::read(gateway.path("received")).unwrap() == binary, "{version}");

        // Only MQTT 5 tells the responder where to reply.
        let (request, reply) = (format!("{version}/request"), format!("{version}/reply"));
        let command = format!("mosquitto_sub {options} -i responder-{version} -t {request} -C 1 -F '%p %R'");
        let mut responder = spawn_shell(&gateway, "responder", &command);
        wait_for_subscription(&gateway, &format!("responder-{version}")).await;
        let mut requester =
            spawn_shell(&gateway, "rr", &format!("mosquitto_rr {options} -t {request} -e {reply} -m ping"));
        assert!(responder.wait().await.success());
        assert_eq!(responder.stdout(), format!("ping {}\n", if version == "mqttv5" { &reply } else { "" }));
        run(&gateway, &format!("mosquitto_pub {options} -t {reply} -m pong")).await;
        assert!(requester.wait().await.success());
        assert_eq!(requester.stdout(), "pong\n");
    }

    gateway.add_user("edge", "guest", "").await;
    let command = format!("mosquitto_pub {} -V mqttv5 -q 1 -t hall/temp -m 21.5", login(&gateway, "guest"));
    let mut refused = spawn_shell(&gateway, "refused", &command);
    refused.wait().await;
    assert!(refused.stderr().contains("Not authorized"), "{}", refused.stderr());
}

#[tokio::test]
#[ignore = "needs programs that .ci/run installs"]
async fn mosquitto_bridge_forwards_both_ways_without_loops() {
    let gateway = Gateway::start().await;
    for (name, setting) in [("default", ""), ("v5", "bridge_protocol_version mqttv50\n")] {
        let port = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().port();
        let (remote, local) = (login(&gateway, USER), format!("-h 127.0.0.1 -p {port}"));
        let publish = async |side: &str, topic: &str| {
            run(&gateway, &format!("mosquitto_pub {side} -q 1 -r -t {name}/{topic} -m on")).await;
        };
        let subscribe = |side: &str| format!("mosquitto_sub {side} -q 1 -t '{name}/#' {FORMAT}");
        publish(&remote, "earlier").await;
        let config = format!(
            "listener {port} 127.0.0.1\nallow_anonymous true\nlog_dest stderr\nconnection {name}\naddress {}\n\
             remote_username {USER}\nremote_password {PASSWORD}\ntopic # both 1\n{setting}",
            gateway.listener_addr("mqtt")
        );
        fs::write(gateway.path("bridge.conf"), config).unwrap();
        let bridge = spawn_shell(&gateway, name, "mosquitto -c bridge.conf");
        eventually("Mosquitto listens", async || bridge.stderr().contains(" running").then_some(())).await;
        let watchers =
            [("remote", &remote), ("local", &local)].map(|(log, side)| spawn_shell(&gateway, log, &subscribe(side)));
        for watcher in &watchers {
            wait_for_output(watcher, "/earlier ").await;
        }

        // An echo of a message would cross the bridge before the next message, which goes the other way.
        let topics = ["1-up", "2-down", "3-up", "4-down"];
        for (topic, side) in topics.into_iter().zip([&local, &remote, &local, &remote]) {
            publish(side, topic).await;
            for watcher in &watchers {
                wait_for_output(watcher, &format!("/{topic} 1 0 on\n")).await;
            }
        }
        for (watcher, side) in watchers.iter().zip([&remote, &local]) {
            let output = watcher.stdout();
            let forwarded: Vec<_> = output.lines().skip(1).collect();
            assert_eq!(forwarded, topics.map(|topic| format!("{name}/{topic} 1 0 on")));

            let output = run(&gateway, &format!("{} -C 5", subscribe(side))).await;
            let mut retained: Vec<_> = output.lines().collect();
            retained.sort_unstable();
            let expected: Vec<_> =
                topics.iter().chain(&["earlier"]).map(|topic| format!("{name}/{topic} 1 1 on")).collect();
            assert_eq!(retained, expected);
        }
        assert_eq!(bridge.stderr().matches("Connecting bridge (step 1)").count(), 1, "{}", bridge.stderr());
    }
}

#[tokio::test]
#[ignore = "needs programs that .ci/run installs"]
async fn node_red_subscribes_and_publishes_in_both_versions() {
    let gateway = Gateway::start().await;
    let (addr, options) = (gateway.listener_addr("mqtt"), login(&gateway, USER));
    let (mut flow, mut credentials) = (vec![json!({"id": "tab", "type": "tab"})], json!({}));
    for version in ["4", "5"] {
        let [broker, input, convert, output] =
            ["broker", "in", "convert", "out"].map(|node| format!("{node}{version}"));
        flow.extend([
            json!({
                "id": broker, "type": "mqtt-broker", "broker": addr.ip(), "port": addr.port(), "clientid": format!("node-red{version}"),
                "protocolVersion": version,
                "willTopic": format!("out/{version}"), "willQos": "1", "willPayload": "gone",
            }),
            json!({
                "id": input, "z": "tab", "type": "mqtt in", "broker": broker, "topic": format!("in/{version}"),
                "qos": "2", "datatype": "json", "wires": [[convert]],
            }),
            json!({
                "id": convert, "z": "tab", "type": "function", "outputs": 1, "wires": [[output]],
                "func": "return {payload: msg.payload.celsius * 1.8 + 32};",
            }),
            json!({
                "id": output, "z": "tab", "type": "mqtt out", "broker": broker, "topic": format!("out/{version}"),
                "qos": "2", "retain": "false", "wires": [],
            }),
        ]);
        credentials[&broker] = json!({"user": USER, "password": PASSWORD});
    }
    let watcher = spawn_shell(&gateway, "sub", &format!("mosquitto_sub {options} -i watcher -q 2 -t 'out/+' {FORMAT}"));
    let node_red = NodeRed::start(&gateway, &json!(flow), &credentials).await;
    wait_for_subscription(&gateway, "watcher").await;
    for version in [4, 5] {
        wait_for_subscription(&gateway, &format!("node-red{version}")).await;
        run(&gateway, &format!(r#"mosquitto_pub {options} -q 2 -t in/{version} -m '{{"celsius":20}}'"#)).await;
        wait_for_output(&watcher, &format!("out/{version} 2 0 68\n")).await;
    }
    drop(node_red);
    for version in [4, 5] {
        wait_for_output(&watcher, &format!("out/{version} 1 0 gone\n")).await;
    }
}
