//! An address that is in use keeps its device.

use jiff::Timestamp;
use serde_json::{Value, json};

use super::{connect_devices, expect_message, post_number, put_rule};
use crate::devices::inputs::register_device;
use crate::harness::Gateway;

async fn create_device(gateway: &Gateway, kind: &str, address: &str) -> String {
    let body = json!({"name": kind, "c8y_IsDevice": {}, "externalIds": [{"type": kind, "externalId": address}]});
    let created = gateway.post("/inventory/managedObjects", &body).await.expect(201).json();
    created["id"].as_str().unwrap().to_owned()
}

async fn device(gateway: &Gateway, address: &str) -> Value {
    gateway.get(&format!("/tidegate/v1/devices/{address}")).await.expect(200).json()
}

#[tokio::test]
async fn a_new_device_does_not_become_the_sensor_of_a_rule() {
    for (address, other_kind) in [("cellar", "c8y_Serial"), ("cellar", "imei"), ("*", "c8y_Serial")] {
        let mut gateway = Gateway::start().await;
        let sensor = create_device(&gateway, "mac", "cellar").await;
        let action = json!({"publish": "down/echo", "payload": "{device} {t}"});
        let rule = json!({"values": {"t": format!("{address}/t")}, "on": "t", "then": [action]});
        put_rule(&gateway, "echo", &rule).await.expect(201);
        let other = create_device(&gateway, other_kind, "cellar").await;

        for number in [1, 2] {
            let mut client = connect_devices(&gateway).await;
            post_number(&gateway, &other, "t", 20 + number, Timestamp::now()).await.expect(201);
            if address == "*" {
                expect_message(&mut client, "down/echo", &format!("id:{other} 2{number}")).await;
            }
            post_number(&gateway, &sensor, "t", number, Timestamp::now()).await.expect(201);
            expect_message(&mut client, "down/echo", &format!("cellar {number}")).await;
            assert_eq!(device(&gateway, "cellar").await["objectId"], sensor);
            gateway.restart().await;
        }
    }
}

#[tokio::test]
async fn settings_stay_with_their_device_until_it_gives_up_the_address() {
    let mut gateway = Gateway::start().await;
    let first = create_device(&gateway, "mac", "cellar").await;
    gateway.put("/tidegate/v1/device-settings/cellar", &json!({"name": "Cellar"})).await.expect(200);
    let second = register_device(&gateway, "Second", "cellar").await;
    let shown = device(&gateway, &format!("id:{second}")).await;
    assert_eq!((&shown["id"], &shown["name"]), (&json!(format!("id:{second}")), &json!("Second")));
    assert_eq!(device(&gateway, "cellar").await["objectId"], first);

    gateway.delete("/identity/externalIds/mac/cellar").await.expect(204);
    assert_eq!(device(&gateway, "cellar").await["objectId"], second);
    gateway.restart().await;
    assert_eq!(device(&gateway, "cellar").await["objectId"], second);
}
