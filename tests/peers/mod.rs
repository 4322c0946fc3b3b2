//! Tests with third-party programs: `cargo test --test e2e peers:: -- --ignored`. `.ci/run` installs everything that
//! they need:
//!
//! - `TIDEGATE_PYTHON`, `TIDEGATE_PYTHON_NGSILDCLIENT` and `TIDEGATE_PYTHON_FILIP`: the interpreters of the three Python
//!   environments that `.ci/install-tools` creates. That script lists the packages and their versions.
//! - `TIDEGATE_NODE_MODULES`: the directory with that script's npm packages.
//! - node, bash, curl, make, clang, lld, Mosquitto and its clients, Debian's `prometheus` package and rumqttd 0.20.0.
//! - InfluxDB 1.6 and its shell, mbpoll, socat, and libmodbus with its headers.
//! - A compiler for the `wasm32-unknown-unknown` target (`plugins/build.sh --install`).

// Tests start in alphabetical order. This one takes minutes, and would leave a CPU idle if it came last.
mod api_schema;
mod bridge;
mod broker_libraries;
mod broker_programs;
mod client_calls;
mod client_script;
mod consumer_clients;
mod dashboards;
mod disk;
mod influx_clients;
mod influxdb;
mod listeners;
mod local_ca;
mod manual;
mod messaging;
mod modbus;
mod mosquitto;
mod mosquitto_import;
mod mqtt_clients;
mod ngsi;
mod ngsi_clients;
mod node_red;
mod opcua;
mod openssl;
mod output_connections;
mod pandas;
mod plugin_templates;
mod prometheus;
mod proxy;
mod rumqtt;
mod site_schema;
mod sparkplug;
mod sunspec;
mod tour;
mod tutorial;
mod uplink;

use std::fs;
use std::os::unix::fs::symlink;
use std::os::unix::process::CommandExt as _;
use std::process::Command;
use std::time::Duration;

use serde_json::json;

use crate::harness::{ChildProcess, Gateway, TEST_TIMEOUT, measurement, value_of};
use client_script::{ClientScript, ScriptTarget};

// An unmodified c8y_api creates a device subscription with a type filter and one fragment. It receives exactly the
// matching measurements, projected and in order, across a gateway restart, and then unsubscribes.
#[tokio::test]
#[ignore = "needs programs that .ci/run installs"]
async fn c8y_api_listens_across_a_restart_and_unsubscribes() {
    let mut gateway = Gateway::start().await;
    let (pump, valve) = (gateway.device("pump").await, gateway.device("valve").await);
    let mut client = ClientScript::run(&ScriptTarget::plain(&gateway), "c8y_api_line.py", &[], &[&pump]);
    client.wait_for("connected", 1).await;

    let list = gateway.get("/notification2/subscriptions").await.expect(200).json();
    let created = &list["subscriptions"][0];
    assert_eq!(created["subscriptionFilter"]["typeFilter"], "'temperature' or 'pressure'");

    let mut expected = Vec::new();
    let mut value = 0;
    let mut batch = async |gateway: &Gateway| {
        for kind in ["temperature", "humidity", "pressure", "Temperature", "temperature"] {
            for device in [&pump, &valve] {
                value += 1;
                let mut one = measurement(device, kind, value);
                one["c8y_Other"] = json!({"O": {"value": 1}});
                gateway.post_measurement(&one).await.expect(201);
                if device == &pump && ["temperature", "pressure"].contains(&kind) {
                    expected.push((kind, value));
                }
            }
        }
        expected.clone()
    };
    let first = batch(&gateway).await;
    client.wait_for("acked", first.len()).await;
    gateway.wait_for_backlog("PyLine", "pyConsumer", 0).await;
    gateway.restart().await;
    // The consumer is registered, so messages are kept for it until it reconnects.
    let expected = batch(&gateway).await;
    let messages = client.wait_for("message", expected.len()).await;

    let seen: Vec<_> = messages
        .iter()
        .map(|message| (message["body"]["type"].as_str().unwrap(), value_of(&message["body"])))
        .collect();
    assert_eq!(seen, expected, "exactly the matching measurements, in order");
    for message in &messages {
        assert_eq!(message["source"], format!("/edge/measurements/{pump}"));
        assert_eq!(message["action"], "CREATE");
        let mut names: Vec<_> = message["body"].as_object().unwrap().keys().map(String::as_str).collect();
        names.sort_unstable();
        assert_eq!(names, ["c8y_Reading", "id", "self", "source", "time", "type"], "projected");
    }

    client.stop().await;
    let token = gateway.token("PyLine", "pyConsumer").await;
    assert!(gateway.unsubscribe(&token).await.status >= 500, "the client has already unsubscribed");
}

/// Text that marks a measurement in the output of `listen`.
const MESSAGE_MARKER: &str = " CREATE {";
/// Printed after the last pasted command.
const END: &str = "end of the tutorial";

/// Runs `commands` in bash without pauses, as if they were pasted into a terminal. Waits until they print
/// `last_output`, and returns all their output.
async fn paste(gateway: &Gateway, commands: &str, last_output: &str) -> String {
    let mut command = Command::new("bash");
    // A separate process group allows killing background jobs afterwards.
    command.args(["-c", commands]).process_group(0);
    let mut shell = ChildProcess::spawn_command(command, &[], &gateway.path("."), "pasted");
    let printing = async {
        while !shell.stdout().contains(last_output) {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    let printed = tokio::time::timeout(TEST_TIMEOUT, printing).await.is_ok();
    // The shell may have exited already.
    Command::new("sh").args(["-c", &format!("kill -TERM -{} 2>&-", shell.pid())]).status().unwrap();
    shell.wait().await;
    assert!(printed, "{last_output:?} was not printed:\n{}{}", shell.stdout(), shell.stderr());
    shell.stdout()
}

/// Pastes a tutorial. It must print a message, and leave no subscription or consumer that could fill a topic later.
async fn paste_tutorial(gateway: &Gateway, commands: &str) -> String {
    let binary = crate::harness::binary();
    let list_leftovers = format!("{binary} subscription list 2>&1\n{binary} consumer list 2>&1\necho {END}");
    let printed = paste(gateway, &format!("{commands}\n{list_leftovers}"), END).await;
    assert!(printed.contains(MESSAGE_MARKER), "{printed}");
    assert!(printed.contains("there are no subscriptions\nthere are no consumers\n"), "{printed}");
    printed
}

#[tokio::test]
#[ignore = "needs programs that .ci/run installs"]
async fn commands_printed_at_first_start_work() {
    let gateway = Gateway::builder().without_password().start().await;
    let printed = gateway.stdout();
    let lines: Vec<_> = printed.lines().filter_map(|line| line.strip_prefix("  ")).collect();
    // `user list` succeeds only with the printed login.
    let commands = format!("set -e\n{}\n{} user list\necho {END}", lines.join("\n"), crate::harness::binary());
    let output = paste(&gateway, &commands, END).await;
    assert!(output.contains(" import mosquitto "), "{output}");
}

#[tokio::test]
#[ignore = "needs programs that .ci/run installs"]
async fn first_steps_with_a_subscription_work() {
    let gateway = Gateway::builder().without_password().start().await;
    let printed = gateway.stdout();
    let export = printed.lines().find(|line| line.trim_start().starts_with("export TIDEGATE_URL")).unwrap();
    let program = format!("tidegate() {{ '{}' \"$@\"; }}", crate::harness::binary());
    let page = include_str!(concat!(repository_root!(), "/docs/compatibility/cumulocity/first-steps.md"));
    let block = page.split("```sh\n").nth(1).unwrap().split("```").next().unwrap();
    // The other lines install the Debian package and load its login. `gateway/packaging/test.sh` runs those.
    let commands: Vec<_> = block.lines().filter(|line| line.starts_with("tidegate ")).collect();
    assert_eq!(commands.len(), 4);
    let output = paste_tutorial(&gateway, &format!("{export}\n{program}\n{}", commands.join("\n"))).await;
    assert!(output.contains("21.5") && !output.contains("c8y_Pressure\":"), "{output}");
}

#[tokio::test]
#[ignore = "needs programs that .ci/run installs"]
async fn readme_tutorial_works() {
    let gateway = Gateway::builder().without_password().start().await;
    // The page expects the binary where `cargo run --release` builds it.
    fs::create_dir_all(gateway.path("target/release")).unwrap();
    symlink(crate::harness::binary(), gateway.path("target/release/tidegate")).unwrap();
    let printed = gateway.stdout();
    let export = printed.lines().find(|line| line.trim_start().starts_with("export TIDEGATE_URL")).unwrap();
    let readme = include_str!(concat!(repository_root!(), "/docs/compatibility/cumulocity/first-steps.md"));
    let section = readme.split("\n## The first message\n").nth(1).unwrap().split("\n## Limits\n").next().unwrap();
    let blocks: Vec<_> = section.split("```sh\n").skip(1).map(|rest| rest.split("```").next().unwrap()).collect();
    assert_eq!(blocks.len(), 5);
    // Tests run in parallel, so the MQTT listener is not on the clients' default port.
    let mqtt = gateway.listener_addr("mqtt");
    let clients = ["mosquitto_pub", "mosquitto_sub"]
        .map(|name| format!("{name}() {{ command {name} -h {} -p {} \"$@\"; }}\n", mqtt.ip(), mqtt.port()));
    let printed = paste_tutorial(&gateway, &format!("{}{export}\n{}", clients.concat(), blocks.concat())).await;
    assert!(printed.contains("hall/temp 21.5\n") && printed.contains("\nCREATE\nmessage-id:"), "{printed}");
    assert!(printed.contains(r#""temp":{"temp":{"value":21.5}}"#), "{printed}");
}
