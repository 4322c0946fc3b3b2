//! Runs the examples of `docs/compatibility/cumulocity/dashboards.md` in Chromium and Node-RED.

use std::fs;
use std::os::unix::fs::symlink;
use std::process::Command;

use serde_json::{Value, json};

use super::node_red::NodeRed;
use crate::harness::{ChildProcess, Gateway, PASSWORD, USER, binary, eventually};

const PAGE: &str = include_str!(concat!(repository_root!(), "/docs/compatibility/cumulocity/dashboards.md"));
/// Long enough for a browser on a busy machine to answer a ping.
const IDLE_SECONDS: u64 = 5;

/// Returns a code block of the page, counting from 0 among those in this language.
fn example(language: &str, index: usize) -> &'static str {
    PAGE.split(&format!("```{language}\n")).nth(index + 1).unwrap().split("```").next().unwrap()
}

fn run_shell_example(gateway: &Gateway, index: usize) {
    let output = Command::new("bash")
        .args(["-ec", &format!("tidegate() {{ '{}' \"$@\"; }}\n{}", binary(), example("sh", index))])
        .env("TIDEGATE_URL", format!("http://{}", gateway.addr))
        .envs([("TIDEGATE_USER", USER), ("TIDEGATE_PASSWORD", PASSWORD), ("TIDEGATE_NEW_PASSWORD", PASSWORD)])
        .output()
        .unwrap();
    assert!(output.status.success(), "{output:?}");
}

/// Waits until the topic has this many temporary consumers.
async fn wait_for_readers(gateway: &Gateway, count: usize) {
    eventually(&format!("the topic has {count} readers"), async || {
        let topic = gateway.get("/tidegate/v1/topics/persistent/live").await.expect(200).json();
        let names = topic["consumers"].as_array().unwrap().iter().map(|consumer| consumer["name"].as_str().unwrap());
        (names.filter(|name| name.contains('~')).count() == count).then_some(())
    })
    .await;
}

/// Opens `dashboard.html` in headless Chromium, which writes the page's console to standard error.
fn open_in_chromium(gateway: &Gateway, html: &str) -> ChildProcess {
    let directory = gateway.path("browser");
    fs::create_dir(&directory).unwrap();
    fs::write(directory.join("dashboard.html"), html).unwrap();
    let modules = std::env::var_os("TIDEGATE_NODE_MODULES").expect("TIDEGATE_NODE_MODULES is not set");
    symlink(modules, directory.join("node_modules")).unwrap();
    let mut command = Command::new("chromium");
    // Chromium's sandbox does not start as root.
    command.args(["--headless", "--no-sandbox", "--disable-gpu", "--disable-dev-shm-usage", "--enable-logging=stderr"]);
    // The browser must contact nothing but the gateway.
    command.args(["--disable-background-networking", "--disable-component-update", "--no-proxy-server"]);
    command.arg(format!("--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE {}", gateway.addr.ip()));
    command.envs([("DBUS_SYSTEM_BUS_ADDRESS", "disabled:"), ("DBUS_SESSION_BUS_ADDRESS", "disabled:")]);
    command.arg("--user-data-dir=profile").env("HOME", &directory);
    command.arg(format!("file://{}/dashboard.html", directory.display()));
    ChildProcess::spawn_command(command, &[], &directory, "chromium")
}

#[tokio::test]
#[ignore = "needs programs that .ci/run installs"]
async fn browser_example_works_and_a_consumer_websocket_needs_no_pings() {
    let gateway = Gateway::with_config(&format!("[consumer]\nidle_seconds = {IDLE_SECONDS}")).await;
    run_shell_example(&gateway, 0);
    let (addr, token) = (gateway.addr, gateway.token("live", "page").await);
    // Fills in the form, reports what the page shows, and leaves a consumer WebSocket idle beyond its timeout.
    let driver = format!(
        r#"<script>
        const list = document.getElementById("devices");
        const report = () => console.log(`shown: ${{list.innerText}}`);
        new MutationObserver(report).observe(list, {{childList: true, subtree: true}});
        const form = document.getElementById("login");
        form.elements.url.value = "ws://{addr}/mqtt";
        form.elements.password.value = "{PASSWORD}";
        form.requestSubmit();
        const socket = new WebSocket("ws://{addr}/notification2/consumer/?token={token}");
        const reportState = () => console.log(`after the timeout: ${{socket.readyState}}`);
        socket.onopen = () => setTimeout(reportState, {IDLE_SECONDS}000 + 500);
        socket.onmessage = (event) => console.log(`frame: ${{event.data.split("\n")[1]}}`);
        </script>"#
    );
    let mut browser = open_in_chromium(&gateway, &format!("{}{driver}", example("html", 0)));
    let wait_for_console =
        async |text: &str| eventually(text, async || browser.stderr().contains(text).then_some(())).await;
    wait_for_readers(&gateway, 1).await;
    wait_for_console("after the timeout: 1").await;
    run_shell_example(&gateway, 1);
    let found = gateway.get("/identity/externalIds/c8y_Serial/pump1").await.expect(200).json();
    let device = found["managedObject"]["id"].as_str().unwrap();
    wait_for_console(&format!("shown: Device {device}: 21.5 C")).await;
    wait_for_console(&format!("frame: /edge/measurements/{device}")).await;
    browser.signal("TERM");
    browser.wait().await;
    wait_for_readers(&gateway, 0).await;
}

#[tokio::test]
#[ignore = "needs programs that .ci/run installs"]
async fn node_red_example_works_and_leaves_no_consumer() {
    let gateway = Gateway::start().await;
    run_shell_example(&gateway, 0);
    let mut flow: Value = serde_json::from_str(example("json", 0)).unwrap();
    let broker = flow.as_array_mut().unwrap().iter_mut().find(|node| node["type"] == "mqtt-broker").unwrap();
    let mqtt = gateway.listener_addr("mqtt");
    (broker["broker"], broker["port"]) = (json!(mqtt.ip()), json!(mqtt.port()));
    let credentials = json!({broker["id"].as_str().unwrap(): {"user": "dashboard", "password": PASSWORD}});
    let mut node_red = NodeRed::start(&gateway, &flow, &credentials).await;
    wait_for_readers(&gateway, 1).await;
    run_shell_example(&gateway, 1);
    node_red.wait_for_log("[debug:temperature] 21.5").await;
    drop(node_red);
    eventually("no consumer is left", async || {
        let topic = gateway.get("/tidegate/v1/topics/persistent/live").await.expect(200).json();
        (topic["consumers"] == json!([])).then_some(())
    })
    .await;
}
