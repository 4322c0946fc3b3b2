//! A tenant's rules switch their equipment off before the tenant is removed.

use serde_json::json;

use super::administration::{assert_contains, run};
use super::{expect_message, obey, put_rule};
use crate::devices::inputs::{json_input, publish, put_input};
use crate::harness::{Gateway, Mqtt5Client, Mqtt5Login, PASSWORD, eventually};

/// In this tenant, one rule has switched a heater on, and another has published that a fan should run.
async fn start_heating(gateway: &Gateway, tenant: &str) -> Mqtt5Client {
    let admin = gateway.tenant(tenant).await;
    let mut plugs = json_input("up/+");
    plugs["decoder"]["settings"]["commands"] = json!({"power": {"topic": "down/{device}", "on": "ON", "off": "OFF"}});
    put_input(gateway, "plugs", &plugs).user(&admin, PASSWORD).await.expect(201);
    let set = |is_on: bool| json!([{"set": "heater/power", "to": is_on}]);
    let heat = json!({"values": {"t": "room/t"}, "when": "t < 19", "then": set(true), "else": set(false)});
    put_rule(gateway, "heat", &heat).user(&admin, PASSWORD).await.expect(201);
    let message = |payload: &str| json!([{"publish": "fan", "payload": payload}]);
    let air = json!({"values": {"h": "room/h"}, "when": "h > 70", "then": message("ON"), "else": message("OFF")});
    put_rule(gateway, "air", &air).user(&admin, PASSWORD).await.expect(201);

    let mut client = Mqtt5Login::new("devices").user(&admin, PASSWORD).connect(gateway.listener_addr("mqtt")).await;
    for filter in ["down/#", "fan"] {
        assert_eq!(client.subscribe(filter, 1).await, 1);
    }
    publish(&mut client, "up/heater", r#"{"power":false}"#).await;
    eventually("the heater can be set", async || {
        let device = gateway.get("/tidegate/v1/devices/heater").user(&admin, PASSWORD).await.json();
        device.pointer("/settable/power").map(drop)
    })
    .await;
    publish(&mut client, "up/room", r#"{"t":17}"#).await;
    obey(&mut client, "heater", true).await;
    publish(&mut client, "up/room", r#"{"h":80}"#).await;
    expect_message(&mut client, "fan", "ON").await;
    client
}

fn path_of(tenant: &str) -> String {
    format!("/tidegate/v1/tenants/{tenant}")
}

#[tokio::test]
async fn tenant_is_removed_only_after_its_equipment_is_off() {
    let gateway = Gateway::start().await;
    let obedient = async {
        let mut client = start_heating(&gateway, "obedient").await;
        let devices = async {
            obey(&mut client, "heater", false).await;
            expect_message(&mut client, "fan", "OFF").await;
        };
        let (response, ()) = tokio::join!(async { gateway.delete(&path_of("obedient")).await }, devices);
        response.expect(204);
    };
    let silent_heater = async {
        drop(start_heating(&gateway, "silent").await);
        gateway.delete(&path_of("silent")).await.expect_error(409, "no device has confirmed switching heater/power");
        gateway.get(&path_of("silent")).await.expect(200);
    };
    let absent_fan = async {
        let mut client = start_heating(&gateway, "absent").await;
        client.unsubscribe("fan").await;
        let removal = async { gateway.delete(&path_of("absent")).await };
        let (response, ()) = tokio::join!(removal, obey(&mut client, "heater", false));
        response.expect_error(409, "no subscriber has received the last message on fan");
        obey(&mut client, "heater", true).await;
        // The rule that publishes has started afresh.
        assert_eq!(client.subscribe("fan", 1).await, 1);
        publish(&mut client, "up/room", r#"{"h":81}"#).await;
        while *client.receive().await.payload != *b"ON" {}
    };
    tokio::join!(obedient, silent_heater, absent_fan);
}

#[tokio::test]
async fn stopped_gateway_loses_a_tenant_with_rules_only_knowingly() {
    let mut gateway = Gateway::start().await;
    let _client = start_heating(&gateway, "plant").await;
    gateway.stop().await;
    let command = ["tenant", "delete", "plant", "--data", "data"];
    assert_contains(&run(&gateway, &command).unwrap_err(), &["may have switched equipment on", "--ignore-unconfirmed"]);
    run(&gateway, &[&command[..], &["--ignore-unconfirmed"]].concat()).unwrap();
}
