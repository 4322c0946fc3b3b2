//! Sites and their central gateway, over links that fail. See `docs/reference/link.md`.

mod alarms;
mod clones;
mod commands;
pub(crate) mod disk_image;
mod fleet;
pub(crate) mod network;
mod protocol;
mod repair;
mod rollouts;
mod values;

use std::fmt::Debug;
use std::fs;
use std::process::Output;
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use self::network::Network;
use crate::cumulocity::uplink::text;
use crate::devices::commands::{Fan, expect_result};
use crate::harness::{Gateway, GatewayBuilder, TEST_TIMEOUT, TestRequest, eventually};
use crate::rules::wait_for_json;

const SITE_FILE: &str = include_str!("site.toml");
const SITE_CONFIG: &str = "[push]\nallowed_networks = '127.0.0.0/8'\nretry_seconds = 1";
const OUTPUTS: &str = "/tidegate/v1/consumers";

/// A gateway with the common site file, and its device `fan`.
pub(crate) struct Site {
    gateway: Gateway,
    network: Network,
    fan: Fan,
    /// The fan's path at the centre.
    path: String,
    /// What `tidegate site create` has printed.
    variables: String,
}

impl Site {
    /// Enrols a site, and sets up everything but its output. So the fan's first values precede the link.
    pub(crate) async fn install(centre: &Gateway, name: &str, builder: GatewayBuilder) -> Self {
        let gateway = builder.config(SITE_CONFIG).start().await;
        let network = Network::start(centre.addr).await;
        let variables = cli(centre, &["site", "create", name, "--central", &format!("http://{}", network.addr)]).await;
        let fan = Fan::connect(&gateway).await;
        let path = format!("/tidegate/v1/devices/{name}:device:fan");
        let mut site = Self { gateway, network, fan, path, variables };
        site.apply(SITE_FILE.split("[outputs.central]").next().unwrap(), "").await;
        site.fan.0.subscribe("cmnd/fan/+", 1).await;
        site.report(json!({"POWER": "OFF", "White": 0, "Heat": 20, "Mode": "eco"})).await;
        site
    }

    /// Applies the whole file, and waits until the centre has the fan.
    pub(crate) async fn connect(&self, centre: &Gateway, more_variables: &str) {
        self.apply(SITE_FILE, more_variables).await;
        self.wait_for(centre, json!({"values": {"Mode": {"value": "eco"}, "White": {"unit": "%"}}})).await;
        self.wait_for(centre, json!({"descriptions": {"White": {"label": "Light"}}})).await;
    }

    async fn apply(&self, file: &str, more_variables: &str) {
        fs::write(self.gateway.path("site.toml"), file).unwrap();
        fs::write(self.gateway.path("variables.toml"), format!("{}\n{more_variables}", self.variables)).unwrap();
        cli(&self.gateway, &["apply", "site.toml", "--variables", "variables.toml"]).await;
    }

    async fn publish(&mut self, values: Value) {
        self.fan.0.publish("home/fan/values", 1, values.to_string()).await;
    }

    /// Has the fan report, and waits until the site has stored its numbers.
    pub(crate) async fn report(&mut self, values: Value) {
        self.publish(values.clone()).await;
        for (name, value) in values.as_object().unwrap().iter().filter(|(_, value)| value.is_number()) {
            wait_for_json(&self.gateway, "/tidegate/v1/devices/fan", "/values", &json!({name: {"value": value}})).await;
        }
    }

    /// Waits until the fan at the centre has these fields, and returns it.
    async fn wait_for(&self, centre: &Gateway, fields: Value) -> Value {
        wait_for_json(centre, &self.path, "", &fields).await
    }

    fn put_value(&self, centre: &Gateway, name: &str, value: &Value, timeout: &str) -> TestRequest {
        centre.put(&format!("{}/values/{name}", self.path), &json!({"value": value, "timeout": timeout}))
    }

    /// Creates a command at the centre, and returns its path.
    async fn set(&self, centre: &Gateway, name: &str, value: Value, timeout: &str) -> String {
        let command = self.put_value(centre, name, &value, timeout).await.expect(202).json();
        format!("{}/commands/{}", self.path, text(&command["id"]))
    }

    /// Asserts that the next command that the fan gets is a new one from the centre.
    async fn expect_no_command(&mut self, centre: &Gateway) {
        let marker = self.set(centre, "Beep", json!(true), "10m").await;
        assert_eq!(self.fan.receive().await, "Beep 1");
        expect_result(centre, &marker, "sent").await;
    }

    /// Waits until the status of the site's output contains this text.
    async fn wait_for_output(&self, part: &str) {
        eventually(part, async || self.gateway.get(OUTPUTS).await.text().contains(part).then_some(())).await;
    }
}

/// Runs a command without blocking the test's networks, and returns its output.
async fn cli(gateway: &Gateway, arguments: &[&str]) -> String {
    let output = run(gateway, arguments).await;
    let stdout = String::from_utf8(output.stdout).unwrap();
    assert!(output.status.success(), "{arguments:?}: {stdout}{}", String::from_utf8_lossy(&output.stderr));
    stdout
}

/// Like [`cli`], for a command that must fail. Its error follows its output.
async fn failing_cli(gateway: &Gateway, arguments: &[&str]) -> String {
    let output = run(gateway, arguments).await;
    let printed = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    assert!(!output.status.success(), "{arguments:?}: {printed}");
    printed
}

async fn run(gateway: &Gateway, arguments: &[&str]) -> Output {
    let mut command = gateway.cli_command(arguments, "");
    tokio::task::spawn_blocking(move || command.output().unwrap()).await.unwrap()
}

/// Waits until `site show north` has this text, and returns all of it.
async fn wait_for_page(centre: &Gateway, part: &str) -> String {
    let deadline = Instant::now() + TEST_TIMEOUT;
    loop {
        let page = cli(centre, &["site", "show", "north"]).await;
        if page.contains(part) {
            return page;
        }
        assert!(Instant::now() < deadline, "timed out waiting for {part:?} in:\n{page}");
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
}

/// Waits until `probe` returns `expected`.
async fn wait_for_equal<T: PartialEq + Debug>(expected: T, probe: impl AsyncFn() -> T) {
    let deadline = Instant::now() + TEST_TIMEOUT;
    while probe().await != expected && Instant::now() < deadline {
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    assert_eq!(probe().await, expected);
}

/// The stored readings of the value `Count` of a device, sorted.
async fn stored_counts(centre: &Gateway, device_path: &str) -> Vec<u64> {
    let device = centre.get(device_path).await.expect(200).json();
    let query = format!("/measurement/measurements?pageSize=2000&source={}", text(&device["objectId"]));
    let page = centre.get(&query).await.expect(200).json();
    let measurements = page["measurements"].as_array().unwrap().iter();
    let mut counts: Vec<u64> = measurements.filter_map(|it| it["Count"]["Count"]["value"].as_u64()).collect();
    counts.sort_unstable();
    counts
}
