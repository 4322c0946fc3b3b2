//! The driver `sunspec` against pysunspec2: on its sample device, and on a made-up device for each supported model.

use std::process::Command;

use serde_json::{Value, json};

use crate::devices::commands::expect_result;
use crate::devices::drivers::{set_value, wait_for_device};
use crate::devices::inputs::create_input;
use crate::harness::{ChildProcess, Gateway, eventually};

async fn printed_line(server: &ChildProcess, index: usize) -> Value {
    let line = async || serde_json::from_str(server.stdout().lines().nth(index)?).ok();
    eventually("pysunspec2 prints what it has read", line).await
}

fn value_names(device: &Value) -> Vec<&String> {
    let mut names: Vec<_> = device["values"].as_object().unwrap().keys().filter(|name| *name != "online").collect();
    names.sort();
    names
}

async fn compare_values(gateway: &Gateway, unit: &Value) {
    let device = unit["device"].as_str().unwrap();
    wait_for_device(gateway, device, &json!({"online": true})).await;
    // That response may have read the values just before the first poll was committed.
    let shown = gateway.get(&format!("/tidegate/v1/devices/{device}")).await.expect(200).json();
    assert_eq!(value_names(&shown), value_names(unit), "{device}");
    for (name, expected) in unit["values"].as_object().unwrap() {
        let actual = &shown["values"][name];
        let agrees = match (actual["value"].as_f64(), expected["value"].as_f64()) {
            (Some(actual), Some(expected)) => (actual - expected).abs() <= 1e-12 * expected.abs(),
            _ => actual["value"] == expected["value"],
        };
        assert!(agrees && actual["unit"] == expected["unit"], "{device}/{name} is {actual}, but should be {expected}");
    }
}

async fn compare_models(gateway: &Gateway, units: &[Value]) {
    let answer = gateway.post("/tidegate/v1/inputs/solar/query", &json!({})).await.expect(200).json();
    let locate = |model: &Value| json!([model["unit"], model["id"], model["address"], model["length"]]);
    let found: Vec<_> = answer["models"].as_array().unwrap().iter().map(locate).collect();
    let expected: Vec<_> = units.iter().flat_map(|unit| unit["models"].as_array().unwrap().clone()).collect();
    assert_eq!(found, expected);
}

#[tokio::test]
#[ignore = "needs programs that .ci/run installs"]
async fn models_values_and_power_limits_agree_with_pysunspec2() {
    let gateway = Gateway::start().await;
    let mut command = Command::new(std::env::var_os("TIDEGATE_PYTHON").expect("TIDEGATE_PYTHON is not set"));
    command.arg(concat!(repository_root!(), "/tests/peers/sunspec_server.py"));
    let server = ChildProcess::spawn_command(command, &[], &gateway.path(""), "sunspec");
    let report = printed_line(&server, 0).await;
    let units = report["units"].as_array().unwrap();
    assert_eq!(units[0]["values"]["power"]["value"], 9800, "the first unit is the sample device");

    let configure = |unit: &Value| json!({"id": unit["id"], "device": unit["device"], "writable": true});
    let settings = json!({"seconds": 600, "timeoutMs": 30_000, "units": Vec::from_iter(units.iter().map(configure))});
    let connect = format!("tcp://127.0.0.1:{}", report["port"]);
    let input = json!({"connect": connect, "driver": {"plugin": "sunspec", "settings": settings}});
    create_input(&gateway, "solar", &input).await;
    for unit in units {
        compare_values(&gateway, unit).await;
    }
    compare_models(&gateway, units).await;
    wait_for_device(&gateway, "sample", &json!({"descriptions": {"firmware": {"diagnostic": true}}})).await;

    for (device, percent) in [("m123", 42.5), ("m704", 60.5)] {
        let command = set_value(&gateway, &format!("{device}/power_limit"), json!(percent), "10m").await;
        expect_result(&gateway, &command, "confirmed").await;
        wait_for_device(&gateway, device, &json!({"values": {"power_limit": {"value": percent}}})).await;
    }
    assert_eq!(printed_line(&server, 1).await, json!([42.5, 60.5]));
}
