//! MQTT-only users, guests, `deny` and ACL lines, and publishing over HTTP.

use flowsdk::mqtt_serde::mqttv5::will::Will;
use serde_json::{Value, json};

use super::{NOT_AUTHORIZED, NOTHING, TestBroker, UNMATCHED, line};
use crate::harness::{Gateway, Mqtt5Login, MqttClient, PASSWORD};

const USERS: &str = "/user/edge/users";
const MESSAGES: &str = "/tidegate/v1/mqtt/messages";
/// The CONNACK code of MQTT 3.
const BAD_LOGIN: Option<u8> = Some(4);

fn mqtt_user(name: &str, password: &str) -> Value {
    json!({"userName": name, "password": password, "mqttOnly": true})
}

#[track_caller]
fn run(gateway: &Gateway, arguments: &[&str]) -> String {
    let (succeeded, output, errors) = gateway.run(arguments, "");
    assert!(succeeded, "{arguments:?}: {errors}");
    output
}

async fn refusal(broker: &TestBroker, user: &str, password: &str) -> Option<u8> {
    MqttClient::connect(broker.addr(), "probe", user, password).await.err()
}

#[tokio::test]
async fn a_weak_password_opens_only_ordinary_topics() {
    let mut broker = TestBroker::start().await;
    // This many refusals are cached, and throttled.
    for _ in 0..12 {
        assert_eq!(refusal(&broker, "shelly", "shelly1").await, BAD_LOGIN);
    }
    let logins = [("shelly", "shelly1"), ("hall/lamp 1", "x"), ("empty", "")];
    for (name, password) in logins {
        broker.gateway.post(USERS, &mqtt_user(name, password)).await.expect(201);
        assert_eq!(refusal(&broker, name, password).await, None, "{name}");
    }
    broker.kill_and_restart().await;
    let gateway = &broker.gateway;
    for (name, password) in logins {
        assert_eq!(refusal(&broker, name, password).await, None, "{name}");
        assert_eq!(refusal(&broker, name, "wrong").await, BAD_LOGIN, "{name}");
        gateway.get("/user/currentUser").user(name, password).await.expect(401);
    }
    assert!(run(gateway, &["user", "list"]).contains("shelly\t(MQTT only)"));
    run(gateway, &["mqtt", "allow", "hall/lamp 1", "--publish", "#", "--subscribe", "#"]);
    let mut lamp = Mqtt5Login::new("lamp").user("hall/lamp 1", "x").connect(broker.addr()).await;
    assert_eq!(lamp.subscribe("s/dat", 1).await, NOT_AUTHORIZED);
    assert_eq!(lamp.publish("s/uat", 1, "").await, NOT_AUTHORIZED);
    assert_eq!(lamp.publish("hall/lamp", 1, "on").await, UNMATCHED);
    assert_eq!(broker.refused("forbidden").await, 1);

    let path = format!("{USERS}/shelly");
    for (change, reason) in [
        (json!({"roles": ["ROLE_ALARM_READ"]}), "cannot have roles"),
        (json!({"mqttOnly": false}), "is required to turn off mqttOnly"),
        (json!({"mqttOnly": false, "password": "shelly1"}), "at least 8 characters"),
    ] {
        gateway.put(&path, &change).await.expect_error(422, reason);
    }
    assert_eq!(gateway.put(&path, &json!({"password": "y"})).await.expect(200).json()["mqttOnly"], true);
    let upgrade = json!({"mqttOnly": false, "password": PASSWORD});
    gateway.put(&format!("{USERS}/hall%2Flamp%201"), &upgrade).await.expect_error(422, "no slash");
    gateway.put(&path, &upgrade).await.expect(200);
    gateway.get("/user/currentUser").user("shelly", PASSWORD).await.expect(200);
}

#[tokio::test]
async fn guests_connect_while_their_user_exists() {
    let mut broker = TestBroker::start().await;
    let gateway = &broker.gateway;
    let anonymous = Mqtt5Login::new("plug").anonymous();
    gateway.add_user("edge", "clerk", "ROLE_USER_MANAGEMENT_ADMIN").await;
    let guest = json!({"userName": "(anonymous)", "mqttOnly": true});
    gateway.post(USERS, &guest).user("clerk", PASSWORD).await.expect_error(403, "ROLE_TIDEGATE_OPERATOR");
    // The name alone makes no guest.
    gateway.add_user("edge", "(anonymous)", "").await;
    let path = format!("{USERS}/(anonymous)");
    gateway.put(&path, &guest).user("clerk", PASSWORD).await.expect_error(403, "ROLE_TIDEGATE_OPERATOR");
    assert!(anonymous.try_connect(broker.addr()).await.is_err());
    gateway.delete(&path).await.expect(204);

    let permissions = json!({"publish": ["tele/#"], "deny": ["tele/lock"], "acl": ["pattern read cmnd/%c"]});
    let site = json!({"mqtt": {"permissions": {"(anonymous)": permissions}}});
    gateway.put("/tidegate/v1/site", &site).await.expect(200);
    assert_eq!(gateway.get("/tidegate/v1/site").await.expect(200).json()["mqtt"], site["mqtt"]);
    assert_eq!(refusal(&broker, "DVES_USER", "DVES_PASS").await, BAD_LOGIN);
    assert_eq!(run(gateway, &["user", "create", "(unknown)", "--mqtt-only"]), "");
    assert_eq!(refusal(&broker, "DVES_USER", "DVES_PASS").await, None);
    assert_eq!(refusal(&broker, "admin", "wrong").await, BAD_LOGIN);

    let mut watcher = broker.subscriber("watcher", "tele/#", 1).await;
    for topic in ["tele/lock", "tele/fan"] {
        let will = Will::new(topic.into(), "gone".into(), 1, false);
        Mqtt5Login::new("fan").anonymous().will(will).connect(broker.addr()).await;
    }
    assert_eq!(line(&watcher.receive().await), "tele/fan gone");
    let mut plug = anonymous.connect(broker.addr()).await;
    assert_eq!(plug.publish("tele/lock", 1, "open").await, NOT_AUTHORIZED);
    run(gateway, &["mqtt", "revoke", "(anonymous)", "--deny", "tele/lock"]);
    assert_eq!(plug.publish("tele/lock", 1, "open").await, 0);
    for filter in ["cmnd/lamp", "cmnd/plug"] {
        assert_eq!(plug.subscribe(filter, 1).await, 1, "{filter}");
    }
    broker.publish("cmnd/lamp", 1, "on").await;
    assert_eq!(broker.drain(&mut plug, "cmnd/plug").await, NOTHING);

    broker.gateway.delete(&path).await.expect(204);
    plug.disconnected().await;
    assert!(anonymous.try_connect(broker.addr()).await.is_err());
}

#[tokio::test]
async fn a_message_over_http_needs_permission_and_survives_a_crash() {
    let mut broker = TestBroker::with_config("[mqtt]\npayload_bytes = 1024").await;
    broker.new_session("logger", "hall/#", 1).await.disconnect().await;
    broker.wait_until_offline("logger").await;
    let gateway = &broker.gateway;
    gateway.add_user("edge", "ann", "").await;
    run(gateway, &["mqtt", "allow", "ann", "--publish", "hall/#", "--deny", "hall/lock"]);
    let publish = |message: Value| gateway.post(MESSAGES, &message).user("ann", PASSWORD);
    for (message, status, reason) in [
        (json!({"topic": "hall/lock", "payload": "open"}), 403, "may not publish"),
        (json!({"topic": "hall/+", "payload": ""}), 422, "wildcard"),
        (json!({"topic": "s/us", "payload": ""}), 422, "reserved"),
        (json!({"topic": "hall/a", "payload": "", "qos": 3}), 422, "must be 0, 1 or 2"),
        (json!({"topic": "hall/a", "payload": "x".repeat(1_025)}), 422, "mqtt.payload_bytes"),
    ] {
        publish(message).await.expect_error(status, reason);
    }
    run(gateway, &["mqtt", "publish", "hall/temp", "-3.5", "--retain"]);
    let published = publish(json!({"topic": "hall/lamp", "payloadBase64": "b24=", "qos": 2})).await;
    assert_eq!(published.expect(200).json(), json!({"receivers": 1}));

    broker.kill_and_restart().await;
    let mut logger = broker.resume("logger").await;
    assert_eq!(broker.drain(&mut logger, "hall/marker").await, ["hall/temp -3.5", "hall/lamp on"]);
    assert_eq!(broker.retained("#").await, ["hall/temp -3.5"]);
}
