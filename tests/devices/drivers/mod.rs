//! Inputs that ask equipment for its data. See `docs/reference/drivers.md`.

mod connections;
mod credentials;
mod definitions;
mod disabled;
mod failsafe;
pub(crate) mod guide;
mod javascript;
mod lost_sources;
mod modbus;
mod modbus_mock;
mod outages;
mod polling;
mod power_limit;
mod pseudo_terminal;
mod register_maps;
mod writes;

use serde_json::{Value, json};

#[cfg(debug_assertions)]
pub(crate) use self::guide::example;
pub(crate) use self::modbus_mock::ModbusMock;
pub(crate) use self::pseudo_terminal::PseudoTerminal;
use crate::devices::inputs::has_fields;
use crate::harness::{Gateway, eventually};

const DEVICES: &str = "/tidegate/v1/devices";

/// Waits until a device has all fields of `expected`, and returns it.
pub(crate) async fn wait_for_device(gateway: &Gateway, name: &str, expected: &Value) -> Value {
    eventually(&format!("{name} has {expected}"), async || {
        let device = gateway.get(&format!("{DEVICES}/{name}")).await.json();
        has_fields(&device, expected).then_some(device)
    })
    .await
}

/// Creates a command for `DEVICE/VALUE`, and returns its path.
pub(crate) async fn set_value(gateway: &Gateway, target: &str, value: Value, timeout: &str) -> String {
    let (device, name) = target.split_once('/').unwrap();
    let request = json!({"value": value, "timeout": timeout});
    let command = gateway.put(&format!("{DEVICES}/{device}/values/{name}"), &request).await.expect(202).json();
    format!("{DEVICES}/{device}/commands/{}", command["id"].as_str().unwrap())
}
mod authoring;
