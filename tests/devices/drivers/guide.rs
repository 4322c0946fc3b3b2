//! Runs the examples of `docs/guide/equipment.md`, with simulators in place of their addresses.

use std::fs;

use serde_json::{Value, json};

use crate::devices::drivers::{ModbusMock, PseudoTerminal};
use crate::devices::inputs::{assert_notice, input_status};
use crate::harness::{Gateway, MockEndpoint, MockReply, eventually, tenant_subscription};
use crate::rules::wait_for_json;

const GUIDE: &str = include_str!(concat!(repository_root!(), "/docs/guide/equipment.md"));
pub(crate) const RATED_WATTS: u16 = 5000;
pub(crate) const POWER_REGISTER: u16 = 40016;
pub(super) const LIMIT_REGISTER: u16 = 40059;
pub(super) const LIMIT_ENABLED_REGISTER: u16 = 40063;

/// The code block of a page that contains `part`.
pub(crate) fn example<'a>(page: &'a str, part: &str) -> &'a str {
    let block = page.split("```").skip(1).step_by(2).find(|block| block.contains(part)).unwrap();
    block.split_once('\n').unwrap().1
}

fn run(gateway: &Gateway, command: &str) -> String {
    let arguments: Vec<_> = command.split_whitespace().skip(1).collect();
    // The simulators must keep answering.
    let (succeeded, stdout, stderr) = tokio::task::block_in_place(|| gateway.run(&arguments, ""));
    assert!(succeeded, "{command}: {stdout}{stderr}");
    stdout
}

pub(super) fn apply(gateway: &Gateway, tables: &[&str], replacements: &[(&str, &str)]) {
    let mut site: String = tables.iter().map(|table| example(GUIDE, table)).collect();
    for (from, to) in replacements {
        assert!(site.contains(from), "{from}");
        site = site.replace(from, to);
    }
    assert!(!site.contains("192.168.") && !site.contains("/dev/tty"), "would reach real equipment: {site}");
    fs::write(gateway.path("site.toml"), site).unwrap();
    run(gateway, "tidegate apply site.toml");
}

/// Waits until a device has all fields of `expected`.
pub(super) async fn wait_for_device(gateway: &Gateway, device: &str, expected: Value) -> Value {
    wait_for_json(gateway, &format!("/tidegate/v1/devices/{device}"), "", &expected).await
}

pub(crate) async fn wait_for_connections(gateway: &Gateway, input: &str, count: usize) {
    eventually(&format!("{input} has connected {count} times"), async || {
        let frames = gateway.get(&format!("/tidegate/v1/inputs/{input}/frames")).await.text();
        (frames.matches("opened").count() >= count).then_some(())
    })
    .await;
}

fn crc16(bytes: &[u8]) -> u16 {
    let shift = |crc: u16, _| (crc >> 1) ^ ((crc & 1) * 0xA001);
    bytes.iter().fold(0, |crc, byte| (0..8).fold(crc ^ u16::from(*byte), shift))
}

pub(crate) fn telegram(watts: i32) -> String {
    let [import, export] = [watts, -watts].map(|watts| f64::from(watts.max(0)) / 1000.0);
    let text = format!("/TST5\r\n\r\n1-0:1.7.0({import:06.3}*kW)\r\n1-0:2.7.0({export:06.3}*kW)\r\n!");
    format!("{text}{:04X}\r\n", crc16(text.as_bytes()))
}

/// A house whose inverter obeys its limit, and whose meter shows the difference from the consumption.
pub(crate) struct House {
    pub(crate) inverter: ModbusMock,
    pub(crate) meter: PseudoTerminal,
}

impl House {
    pub(crate) async fn new() -> Self {
        let inverter = ModbusMock::start().await;
        inverter.set(1, 40000, &[0; 82]);
        // "SunS", the inverter model, the controls model, and the end marker.
        inverter.set(1, 40000, &[0x5375, 0x6e53, 103, 50]);
        inverter.set(1, 40054, &[123, 24]);
        inverter.set(1, 40080, &[0xffff]);
        inverter.set(1, LIMIT_REGISTER, &[100]);
        Self { inverter, meter: PseudoTerminal::open() }
    }

    pub(super) fn written(&self, register: u16) -> Vec<u16> {
        let writes = self.inverter.writes().into_iter();
        writes.filter(|(_, address, _)| *address == register).map(|(_, _, values)| values[0]).collect()
    }

    pub(crate) fn limit(&self) -> u16 {
        let is_enabled = self.written(LIMIT_ENABLED_REGISTER).last() == Some(&1);
        self.written(LIMIT_REGISTER).pop().filter(|_| is_enabled).unwrap_or(100)
    }

    /// Lets the inverter settle, and then sends a telegram. Returns the power from the grid.
    pub(super) async fn step(&self, gateway: &Gateway, sun: u16, consumption: i32) -> i32 {
        let solar = sun.min(self.limit() * (RATED_WATTS / 100));
        self.inverter.set(1, POWER_REGISTER, &[solar]);
        let values = json!({"power": {"value": solar}, "power_limit": {"value": self.limit()}});
        wait_for_device(gateway, "inverter", json!({"values": values})).await;
        let grid = consumption - i32::from(solar);
        self.meter.write(telegram(grid).as_bytes()).await;
        wait_for_device(gateway, "meter", json!({"online": true, "values": {"power": {"value": grid}}})).await;
        grid
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn rule_limits_the_inverter_while_the_meter_shows_export() {
    let gateway = Gateway::start().await;
    let house = House::new().await;
    let inverter_url = house.inverter.url();
    let mut replacements = vec![
        ("/dev/ttyUSB1", house.meter.path.to_str().unwrap()),
        ("tcp://192.168.1.21:502", &inverter_url),
        // `House::step` waits for the inverter, so nothing else has to.
        ("seconds = 5", "timeoutSeconds = 600"),
        ("seconds = 2", "seconds = 0.1, writeSeconds = 0, timeoutMs = 20000"),
        (r#"cooldown = "30s""#, r#"cooldown = "1ms""#),
        // `failsafe.rs` tests these two with a stopped clock.
        (r#"refresh = "30s""#, r#"refresh = "1h""#),
        (r#"silent = "1m""#, r#"silent = "1h""#),
    ];
    apply(&gateway, &["[rules.limit-export]"], &replacements);
    wait_for_connections(&gateway, "grid", 1).await;
    // A connected consumer makes the gateway commit readings at once.
    gateway.subscribe(&tenant_subscription("all", &["measurements"])).await;
    let _consumer = gateway.consumer("all", "test").await;

    for (situation, sun, consumption, grid, limit) in [
        ("export", 4000, 1020, -2980, 21),
        ("settled", 4000, 1020, -30, 21),
        ("a small change", 4000, 1200, 150, 21),
        ("a cloud", 300, 1200, 900, 21),
        ("a large load", 4000, 6000, 4950, 100),
        ("full power", 4000, 6000, 2000, 100),
        ("export again", 4000, 500, -3500, 10),
    ] {
        assert_eq!(house.step(&gateway, sun, consumption).await, grid, "{situation}");
        eventually(situation, async || (house.limit() == limit).then_some(())).await;
    }
    house.meter.write(telegram(-1000).replace("01.000", "09.000").as_bytes()).await;
    assert_eq!(house.step(&gateway, 4000, 500).await, 0);
    assert_notice(&gateway, "grid", "discarded", "1; the last one had a wrong checksum").await;
    assert_eq!(house.written(LIMIT_REGISTER), [21, 100, 10]);

    replacements.push(("timeoutSeconds = 600", "timeoutSeconds = 1"));
    apply(&gateway, &["[rules.limit-export]"], &replacements);
    wait_for_device(&gateway, "meter", json!({"online": false})).await;
    wait_for_connections(&gateway, "grid", 3).await;
    let is_explained =
        async || input_status(&gateway, "grid").await.to_string().contains("sends nothing").then_some(());
    eventually("the silence is explained", is_explained).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn other_examples_read_and_control_their_equipment() {
    let gateway = Gateway::start().await;
    let heater = ModbusMock::start().await;
    heater.set(1, 52, &[0x4366, 0x8000]);
    heater.set(1, 10, &[20]);
    let charger = MockEndpoint::start().await;
    charger.set_default(MockReply::Json(json!({"current": 16})));
    let bus = PseudoTerminal::open();
    let scale = PseudoTerminal::open();
    let script = example(GUIDE, "export function onLine");
    assert!(script.lines().count() < 40);
    fs::write(gateway.path("scale.js"), script).unwrap();
    fs::write(gateway.path("meter.csv"), example(GUIDE, "name,table")).unwrap();
    let replacements = [
        ("tcp://192.168.1.20:502", &*heater.url()),
        ("/dev/ttyUSB0", bus.path.to_str().unwrap()),
        // Pseudo-terminals have no parity.
        ("&parity=even", ""),
        ("192.168.1.30:80", "192.168.1.30"),
        ("192.168.1.30", &charger.addr.to_string()),
        ("tcp://192.168.1.40:4001", &scale.url()),
    ];
    apply(&gateway, &["[inputs.cellar]", "[inputs.bus]", "[inputs.charger]", "[inputs.scale]"], &replacements);

    assert_eq!(scale.read(7).await, b"WEIGH\r\n");
    scale.write(b"\xff9.5 kg\r\nW 12").await;
    assert_eq!(scale.read(7).await, b"WEIGH\r\n");
    scale.write(b".5 kg\r\n").await;
    let weight = json!({"value": 12.5, "unit": "kg"});
    wait_for_device(&gateway, "scale", json!({"online": true, "values": {"weight": weight}})).await;
    run(&gateway, "tidegate device set scale tare on");
    assert!(run(&gateway, "tidegate input frames scale").contains("TARE"));
    while scale.read(1).await != b"T" {}
    assert_eq!(scale.read(5).await, b"ARE\r\n");

    wait_for_device(&gateway, "heater", json!({"values": {"power": {"value": 230.5}}})).await;
    let printed: String = example(GUIDE, "input read").lines().map(|line| run(&gateway, line)).collect();
    assert!(printed.contains("230.5"), "{printed}");
    assert_eq!(heater.writes(), [(1, 10, vec![45])]);
    assert_eq!(bus.read(6).await, [1, 4, 0, 0, 0, 2], "the request for the map's first row");
    wait_for_device(&gateway, "charger", json!({"values": {"current": {"value": 16}}})).await;
    wait_for_device(&gateway, "box", json!({"values": {"uptime": {"unit": "s"}}})).await;
}
