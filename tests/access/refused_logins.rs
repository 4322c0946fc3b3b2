//! Refused logins show in the status and the overview, and make the gateway unhealthy only while a device is locked out.

use flowsdk::mqtt_serde::mqttv3::connect::MqttConnect;
use serde_json::{Value, json};
use tokio::io::AsyncReadExt as _;

use crate::harness::{Gateway, MqttClient, PASSWORD, TestCa, USER, eventually, tenant_subscription};

const STATUS: &str = "/tidegate/v1/status";

async fn status_for(gateway: &Gateway, user: &str) -> Value {
    gateway.get(STATUS).user(user, PASSWORD).await.expect(200).json()
}

async fn is_well(gateway: &Gateway) -> bool {
    status_for(gateway, USER).await["isWell"] == true
}

/// The protocol, reason and user of each entry, sorted.
fn refusals(status: &Value) -> Vec<String> {
    let describe =
        |login: &Value| ["protocol", "reason", "user"].map(|field| login[field].as_str().unwrap_or("-")).join(" ");
    let mut refusals: Vec<_> =
        status["refusedLogins"].as_array().expect("refusedLogins").iter().map(describe).collect();
    refusals.sort();
    refusals
}

async fn refuse_mqtt(gateway: &Gateway, client_id: &str, user: &str, password: &str) {
    assert_eq!(MqttClient::connect(gateway.listener_addr("mqtt"), client_id, user, password).await.err(), Some(4));
}

#[tokio::test]
async fn locked_out_device_is_named_until_it_logs_in() {
    let gateway = Gateway::start().await;
    gateway.add_user("edge", "greenhouse", "").await;
    refuse_mqtt(&gateway, "sensor-1", "greenhouse", "outdated password").await;

    let (succeeded, stdout, _) = gateway.run(&["status"], "");
    let line = r#"1 refused MQTT login as "greenhouse" from 127."#;
    assert!(!succeeded && stdout.contains(line) && stdout.contains(r#"(client id "sensor-1")"#), "{stdout}");
    assert!(stdout.contains("ago: wrong password") && !stdout.contains("outdated"), "{stdout}");
    let log = gateway.stderr();
    assert!(log.lines().any(|line| line.contains("was refused") && line.contains(r#"user="greenhouse""#)), "{log}");
    let health = gateway.get("/tidegate/v1/overview").await.expect(200).json()["health"].take();
    let login = &health["refusedLogins"][0];
    assert_eq!(
        (&health["isWell"], &login["clientId"], &login["count"]),
        (&json!(false), &json!("sensor-1"), &json!(1))
    );
    assert!(login["address"].as_str().unwrap().starts_with("127.") && login["ageSeconds"].is_u64(), "{login}");

    // With other devices connected, only repeated refusals are a problem, and their logins do not hide it.
    let addr = gateway.listener_addr("mqtt");
    let _admin = MqttClient::connect(addr, "laptop", USER, PASSWORD).await.unwrap();
    assert!(is_well(&gateway).await);
    for _ in 0..2 {
        refuse_mqtt(&gateway, "sensor-1", "greenhouse", "outdated password").await;
    }
    let _neighbour = MqttClient::connect(addr, "sensor-2", "greenhouse", PASSWORD).await.unwrap();
    assert!(!is_well(&gateway).await);

    MqttClient::connect(addr, "sensor-1", "greenhouse", PASSWORD).await.unwrap().disconnect().await;
    let (succeeded, stdout, _) = gateway.run(&["status"], "");
    assert!(succeeded && stdout.contains("3 refused MQTT logins") && stdout.contains("logged in since"), "{stdout}");
}

#[tokio::test]
async fn http_refusals_are_a_problem_only_if_they_repeat() {
    let gateway = Gateway::start().await;
    gateway.add_user("edge", "meter", "").await;
    for _ in 0..5 {
        gateway.get("/platform").anonymous().await.expect(401);
    }
    gateway.get("/platform").user("meter", "mistyped").await.expect(401);
    let status = status_for(&gateway, USER).await;
    assert_eq!(refusals(&status), ["http wrong_password meter"]);
    assert_eq!(status["isWell"], true);

    for _ in 0..2 {
        gateway.get("/platform").user("meter", "mistyped").await.expect(401);
    }
    assert!(!is_well(&gateway).await);
    gateway.get("/platform").user("meter", PASSWORD).await.expect(200);
    assert!(is_well(&gateway).await);

    gateway.subscribe(&tenant_subscription("pumps", &["measurements"])).await;
    let token = gateway.token("pumps", "archive").await;
    for _ in 0..3 {
        assert_eq!(gateway.consumer_with_token(&format!("{token}x")).await.err(), Some(401));
    }
    assert!(!is_well(&gateway).await);
    let _consumer = gateway.consumer_with_token(&token).await.unwrap();
    assert!(is_well(&gateway).await);
}

#[tokio::test]
async fn each_kind_of_refusal_has_its_reason() {
    let ca = TestCa::new();
    let client_ca = ca.file("ca.pem");
    let mqtt = format!("[mqtt]\nmqtts_addr = '127.0.0.1:0'\nclient_ca = '{}'", client_ca.display());
    let gateway = Gateway::with_config(&format!("{}\n{mqtt}", ca.config())).await;
    let addr = gateway.listener_addr("mqtt");
    refuse_mqtt(&gateway, "a", "zigbee2mqtt", PASSWORD).await;
    assert_eq!(MqttClient::connect_as(addr, &MqttConnect::new("b".into(), 0, true)).await.err(), Some(4));
    let (foreign, _) = TestCa::self_signed("pump", 2100);
    let mut stream = ca.connect_as(gateway.listener_addr("mqtts"), &[], Some(&foreign)).await.unwrap();
    assert!(stream.read(&mut [0]).await.is_err());
    gateway.get("/platform").user("nobody", PASSWORD).await.expect(401);
    gateway.request_rest_token("wrong", &json!({"tenant": "plant"})).await.expect(401);
    assert_eq!(gateway.consumer_with_token("wrong").await.err(), Some(401));
    let expected = [
        "http unknown_user nobody",
        "http wrong_key -",
        "mqtt certificate -",
        "mqtt no_credentials -",
        "mqtt unknown_user zigbee2mqtt",
        "websocket invalid_token -",
    ];
    let all_listed = async || Some(refusals(&status_for(&gateway, USER).await)).filter(|list| list.len() >= 6);
    assert_eq!(eventually("all refusals are listed", all_listed).await, expected);
}

#[tokio::test]
async fn names_stay_text_and_passwords_stay_hidden() {
    let gateway = Gateway::start().await;
    gateway.get("/platform").user("hunter2-typed-too-early", "x").await.expect(401);
    refuse_mqtt(&gateway, "swapped", "hunter2-in-the-wrong-field", "admin").await;
    refuse_mqtt(&gateway, &format!("\u{202e}{}", "c".repeat(5_000)), "a\u{2028}b", "x").await;
    gateway.get("/platform").user("\x1b[2J\nok", "x").await.expect(401);
    refuse_mqtt(&gateway, "plug", "<b>", "x").await;
    let (_, stdout, _) = gateway.run(&["status"], "");
    let status = status_for(&gateway, USER).await;
    assert_eq!(refusals(&status).len(), 5);
    assert!(stdout.contains(r#"as "hu…""#) && stdout.len() < 3_000, "{stdout}");
    for text in [stdout, gateway.stderr(), status["parts"].to_string()] {
        assert!(!text.contains("hunter2") && !text.contains(['\x1b', '\u{202e}', '\u{2028}']), "{text}");
    }
    assert!(!status.to_string().contains("hunter2"), "{status}");
}

#[tokio::test]
async fn names_and_addresses_need_a_role_in_their_tenant() {
    let gateway = Gateway::start().await;
    gateway.add_user("edge", "monitor", "ROLE_TIDEGATE_METRICS_READ").await;
    let keeper = gateway.tenant("plant").await;
    refuse_mqtt(&gateway, "edge-sensor", "sensor", "wrong").await;
    let status = status_for(&gateway, &keeper).await;
    assert_eq!((refusals(&status).len(), &status["isWell"]), (0, &json!(true)));

    refuse_mqtt(&gateway, "plant-pump", "plant/keeper", "wrong").await;
    assert_eq!(refusals(&status_for(&gateway, &keeper).await), ["mqtt wrong_password keeper"]);
    let status = status_for(&gateway, "monitor").await;
    assert_eq!(refusals(&status), ["mqtt unknown_user -", "mqtt wrong_password -"]);
    let logins = status["parts"].as_array().unwrap().iter().filter(|part| part["part"] == "logins");
    let text = format!("{:?} {}", logins.collect::<Vec<_>>(), status["refusedLogins"]);
    assert!(text.contains("1 refused MQTT login of tenant plant"), "{text}");
    assert!(["sensor", "keeper", "pump", "127."].iter().all(|name| !text.contains(name)), "{text}");
}
