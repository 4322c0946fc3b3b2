//! Eclipse Tahu as a Sparkplug edge node. One gateway is its broker, and a second one reads from that broker.

use std::process::Command;

use serde_json::{Value, json};

use crate::devices::drivers::wait_for_device;
use crate::devices::inputs::{connect, create_input, input_status, measurements_of};
use crate::harness::{ChildProcess, Gateway, Mqtt5Client, PASSWORD, USER, eventually};

const NODE: &str = "plant%2Fline";
const PRESS: &str = "plant%2Fline%2Fpress";
const STEPS: &str = "spBv1.0/plant/DCMD/line/press";

fn start_tahu(broker: &Gateway) -> ChildProcess {
    let jars = std::env::var("TAHU_JARS").expect("TAHU_JARS is not set");
    let mut java = Command::new("java");
    java.args(["-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-cp", &format!("{jars}/*")]);
    java.arg(concat!(repository_root!(), "/tests/peers/TahuNode.java"));
    java.args([&format!("tcp://{}", broker.listener_addr("mqtt")), USER, PASSWORD]);
    ChildProcess::spawn_command(java, &[], &broker.path(""), "tahu")
}

fn all_types() -> Value {
    let values = json!({
        "Int8": -12, "Int16": -1234, "Int32": i32::MIN, "Int64": i64::MIN + 1,
        "UInt8": u8::MAX, "UInt16": u16::MAX, "UInt32": u32::MAX, "UInt64": u64::MAX as f64,
        "Float": -21.1, "Double": 0.125, "Boolean": true, "DateTime": "2023-11-14T22:13:20.000Z",
        "String": "Größe", "Text": "running", "UUID": "123e4567-e89b-12d3-a456-426614174000",
    });
    let values = values.as_object().unwrap().iter();
    values.map(|(name, value)| (format!("Types.{name}"), json!({"value": value, "quality": null}))).collect()
}

async fn wait_for_births(gateway: &Gateway, count: u32) {
    for device in [NODE, PRESS] {
        wait_for_device(gateway, device, &json!({"online": true, "values": {"Births": {"value": count}}})).await;
    }
}

/// Tahu gives each instance an alias, and sends its data without the instance's name.
async fn read_templates(gateway: &Gateway, operator: &mut Mqtt5Client) {
    let good = |value: u32| json!({"value": value, "quality": null});
    let values = json!({"Bearing1.temp": {"value": 47, "unit": "°C"}, "Bearing1.speed": good(1450)});
    wait_for_device(gateway, NODE, &json!({"values": values})).await;
    let values = json!({"Motor.Front_temp": good(30), "Motor.Front_speed": good(900), "Motor.on": {"value": true}});
    wait_for_device(gateway, PRESS, &json!({"values": values})).await;

    operator.publish(STEPS, 1, "members").await;
    let values = json!({"Bearing1.temp": {"value": 48, "unit": "°C"}, "Bearing1.speed": good(1450)});
    wait_for_device(gateway, NODE, &json!({"values": values})).await;
    let unavailable = json!({"quality": "unavailable"});
    let values =
        json!({"Motor.Front_temp": unavailable, "Motor.Front_speed": good(901), "Motor.on": {"quality": null}});
    wait_for_device(gateway, PRESS, &json!({"values": values})).await;
    let node = gateway.get(&format!("/tidegate/v1/devices/{NODE}")).await.expect(200).text();
    assert!(node.contains("Bearing1.temp") && !node.contains("Bearing.temp"), "the definition gives no value: {node}");

    operator.publish(STEPS, 1, "null instance").await;
    let values = json!({"Motor.Front_speed": unavailable, "Motor.on": unavailable, "Births": good(1)});
    wait_for_device(gateway, PRESS, &json!({"values": values})).await;
}

#[tokio::test]
#[ignore = "needs programs that .ci/run installs"]
async fn tahu_is_read_from_its_birth_to_its_death() {
    let config = "[push]\nallowed_networks = '127.0.0.0/8'";
    let (own, mut other) = tokio::join!(Gateway::start(), Gateway::with_config(config));
    create_input(&own, "plant", &json!({"discovery": "sparkplug"})).await;
    let broker = json!({"url": format!("mqtt://{}", own.listener_addr("mqtt")), "user": USER, "password": PASSWORD});
    let tahu = start_tahu(&own);
    wait_for_births(&own, 1).await;
    let unusable = own.get("/tidegate/v1/inputs/plant/entities?state=unusable").await.json();
    let names: Vec<_> = unusable["entities"].as_array().unwrap().iter().map(|entity| &entity["name"]).collect();
    assert_eq!(names, ["Curve", "(template parameters)"]);

    let mut operator = connect(&own, "operator").await;
    read_templates(&own, &mut operator).await;
    operator.publish(STEPS, 1, "types").await;
    wait_for_device(&own, PRESS, &json!({"values": all_types()})).await;
    operator.publish(STEPS, 1, "faults").await;
    let pressure = json!({"value": 181.5, "unit": "bar", "quality": "unavailable"});
    let values = json!({"Pressure": pressure, "Types.Int8": {"quality": "unavailable"}, "Births": {"value": 1}});
    wait_for_device(&own, PRESS, &json!({"values": values})).await;
    let history = measurements_of(&own, PRESS).await;
    assert_eq!(history.last().unwrap()["Births"]["Births"]["value"], -7);
    operator.publish(STEPS, 1, "gap").await;
    wait_for_births(&own, 2).await;

    // The second gateway has seen no birth when the data arrives.
    create_input(&other, "plant", &json!({"discovery": "sparkplug", "broker": broker})).await;
    eventually("the input has subscribed", async || {
        operator.publish("spBv1.0/probe", 1, "").await;
        (input_status(&other, "plant").await["received"] != 0).then_some(())
    })
    .await;
    operator.publish(STEPS, 1, "types").await;
    wait_for_births(&other, 3).await;
    // The node is silent, so the gateway has to ask by itself.
    other.restart().await;
    wait_for_births(&other, 4).await;
    operator.publish(STEPS, 1, "types").await;
    wait_for_device(&other, PRESS, &json!({"values": all_types()})).await;

    operator.publish(STEPS, 1, "unplug").await;
    wait_for_device(&own, PRESS, &json!({"online": false})).await;
    wait_for_device(&own, NODE, &json!({"online": true})).await;
    operator.publish(STEPS, 1, "plug").await;
    wait_for_births(&own, 4).await;
    drop(tahu);
    for gateway in [&own, &other] {
        for device in [NODE, PRESS] {
            wait_for_device(
                gateway,
                device,
                &json!({"online": false, "values": {"Births": {"quality": "unavailable"}}}),
            )
            .await;
        }
    }
}
