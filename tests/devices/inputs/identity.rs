//! Who chooses the device that a message is stored for.

use serde_json::{Value, json};

use super::{create_input, input, measurements_of, publish, put_input, reading, register_device, upload_script};
use super::{wait_for_status, wait_for_values};
use crate::harness::{Gateway, Mqtt5Client, Mqtt5Login, PASSWORD};

/// Connects as a user that may publish only to its own topics, but with the client id of another device.
async fn restricted_meter(gateway: &Gateway) -> Mqtt5Client {
    gateway.add_user("edge", "meter1", "").await;
    let (succeeded, _, error) = gateway.run(&["mqtt", "allow", "meter1", "--publish", "meters/{user}/#"], "");
    assert!(succeeded, "{error}");
    Mqtt5Login::new("pump").user("meter1", PASSWORD).connect(gateway.listener_addr("mqtt")).await
}

/// The status lines that report an input as open.
async fn warnings(gateway: &Gateway) -> Vec<String> {
    let status = gateway.get("/tidegate/v1/status").await.expect(200).json();
    let is_warning = |part: &&Value| part["part"] == "inputs" && part["state"] == "open";
    let parts = status["parts"].as_array().unwrap().iter().filter(is_warning);
    parts.map(|part| part["about"].as_str().unwrap().to_owned()).collect()
}

#[tokio::test]
async fn status_warns_until_the_device_is_named_after_the_user() {
    let gateway = Gateway::start().await;
    register_device(&gateway, "Pump", "pump").await;
    let mut meter = restricted_meter(&gateway).await;
    for decoder in ["json", "senml"] {
        create_input(&gateway, decoder, &input("meters/+/#", decoder)).await;
    }
    // The permission fixes a wildcard, which names the devices of `json`, but a SenML record has its own name.
    let open = warnings(&gateway).await;
    assert!(open.len() == 1 && open[0].starts_with("senml"), "{open:?}");
    let by_client =
        json!({"topic": "meters/+/#", "decoder": {"plugin": "json", "settings": {"deviceFromTopic": false}}});
    put_input(&gateway, "json", &by_client).await.expect(200);
    let open = warnings(&gateway).await;
    assert_eq!(open.len(), 2, "{open:?}");
    assert!(open.iter().all(|line| line.contains("(meter1)") && line.contains("{user}")), "{open:?}");

    for decoder in ["json", "senml"] {
        let settings = json!({"device": "{user}"});
        let named =
            json!({"topic": format!("meters/+/{decoder}"), "decoder": {"plugin": decoder, "settings": settings}});
        put_input(&gateway, decoder, &named).await.expect(200);
    }
    assert_eq!(warnings(&gateway).await, [""; 0]);
    publish(&mut meter, "meters/meter1/json", reading(1)).await;
    assert_eq!(wait_for_values(&gateway, "meter1", 1).await, [1]);
    publish(&mut meter, "meters/meter1/senml", r#"[{"bn":"pump","n":"t","v":2}]"#).await;
    wait_for_status(&gateway, "senml", &json!({"decoded": 1})).await;
    assert_eq!(measurements_of(&gateway, "meter1").await.len(), 2);
    assert_eq!(measurements_of(&gateway, "pump").await.len(), 0);
    let samples = gateway.get("/tidegate/v1/inputs/json/samples").await.expect(200).json();
    assert_eq!(samples["messages"][0]["user"], "meter1");
}

#[tokio::test]
async fn status_warns_of_a_script_once_it_names_a_device_after_the_client_id() {
    let gateway = Gateway::start().await;
    let mut meter = restricted_meter(&gateway).await;
    let script = r#"export function onMessage(msg, { settings }) {
      const payload = { type: "t", c8y_Reading: { R: { value: 1 } } };
      return { cumulocityType: "measurement", externalSource: [{ externalId: msg[settings.field] }], payload };
    }"#;
    upload_script(&gateway, "named&world=decoder", script).await.expect(201);
    for field in ["user", "clientID"] {
        let decoder = json!({"plugin": "named", "settings": {"field": field}});
        create_input(&gateway, field, &json!({"topic": "meters/+/#", "decoder": decoder})).await;
    }
    publish(&mut meter, "meters/meter1/power", "").await;
    for field in ["user", "clientID"] {
        wait_for_status(&gateway, field, &json!({"decoded": 1})).await;
    }
    assert_eq!(wait_for_values(&gateway, "meter1", 1).await, [1]);
    let open = warnings(&gateway).await;
    assert!(open.len() == 1 && open[0].starts_with("clientID: "), "{open:?}");
}
