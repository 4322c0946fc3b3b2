//! Which ordinary topics a user can publish and subscribe to.

use flowsdk::mqtt_serde::mqttv3::connect::MqttConnect;
use flowsdk::mqtt_serde::mqttv5::will::Will;
use serde_json::json;

use super::{HOUR, NOT_AUTHORIZED, NOTHING, TestBroker, UNMATCHED, explanation, line, mqtt3_publish};
use crate::harness::{Mqtt5Login, MqttClient, PASSWORD, eventually, publication};

fn login(user: &str, client_id: &str) -> Mqtt5Login {
    Mqtt5Login::new(client_id).user(user, PASSWORD)
}

#[tokio::test]
async fn a_user_can_use_only_the_allowed_topics() {
    let mut broker = TestBroker::start().await;
    broker.gateway.add_user("edge", "devices", "").await;
    let (addr, mut watcher) = (broker.addr(), broker.subscriber("watcher", "#", 1).await);
    let mut plug = login("edge/devices", "plug").connect(addr).await;
    assert_eq!(plug.subscribe("#", 1).await, NOT_AUTHORIZED);
    let (code, properties) = plug.publish_packet(publication("tele/plug/power", 1, "5")).await;
    assert_eq!(code, NOT_AUTHORIZED);
    assert!(explanation(&properties).contains("tidegate mqtt allow"), "{properties:?}");
    assert_eq!(plug.publish("tele/plug/power", 2, "5").await, NOT_AUTHORIZED);
    assert_eq!(plug.retain("tele/plug/power", "5").await, NOT_AUTHORIZED);

    // MQTT 3 cannot refuse a publication.
    let mut old = MqttClient::connect(addr, "old", "devices", PASSWORD).await.unwrap();
    assert_eq!(old.subscribe("#", 1).await, 0x80);
    mqtt3_publish(&mut old, "tele/old/power", "5").await;
    assert_eq!(broker.refused("forbidden").await, 4);
    let (_, status, _) = broker.gateway.run(&["status"], "");
    assert!(status.contains("4 forbidden") && status.contains("tele/old/power"), "{status}");
    eventually("the refusal is logged", async || broker.gateway.stderr().contains("tele/old/power").then_some(()))
        .await;
    assert_eq!(broker.drain(&mut watcher, "marker").await, NOTHING);
    assert_eq!(broker.retained("#").await, NOTHING);

    broker.allow("devices", &["tele/{client}/#", "users/{user}"], &["cmnd/{client}/#", "hall/#"]).await;
    for (topic, code) in [
        ("tele/plug/power", 0),
        ("users/devices", 0),
        ("tele/lamp/power", NOT_AUTHORIZED),
        ("tele/{client}/power", NOT_AUTHORIZED),
        ("users/edge/devices", NOT_AUTHORIZED),
        ("cmnd/plug/power", NOT_AUTHORIZED),
    ] {
        assert_eq!(plug.publish(topic, 1, "x").await, code, "{topic}");
    }
    assert_eq!(broker.drain(&mut watcher, "marker").await, ["tele/plug/power x", "users/devices x"]);

    // A subscription that overlaps an allowed filter receives only the allowed topics, live or retained.
    for filter in ["cmnd/lamp/#", "tele/plug/#", "$share/group/cellar/#"] {
        assert_eq!(plug.subscribe(filter, 1).await, NOT_AUTHORIZED, "{filter}");
    }
    broker.retain("cellar/temp", "9").await;
    broker.retain("hall/temp", "21").await;
    assert_eq!(plug.subscribe("#", 1).await, 1);
    for topic in ["cmnd/lamp/power", "cmnd/plug/power", "cellar/door"] {
        broker.publish(topic, 1, "on").await;
    }
    assert_eq!(broker.drain(&mut plug, "hall/marker").await, ["hall/temp 21", "cmnd/plug/power on"]);

    // A member that may not read a message does not take it from its group.
    assert_eq!((plug.unsubscribe("#").await, plug.subscribe("$share/group/+/door", 1).await), (0, 1));
    let mut member = broker.subscriber("member", "$share/group/+/door", 1).await;
    for payload in ["1", "2", "3"] {
        broker.publish("cellar/door", 1, payload).await;
        assert_eq!(member.receive().await.payload, payload.as_bytes());
    }

    // A client id cannot widen a filter. The user's other filters still apply.
    for id in ["+", "#", "plug/x"] {
        let mut client = login("devices", id).connect(addr).await;
        assert_eq!(client.publish("tele/plug/x/power", 1, "x").await, NOT_AUTHORIZED, "{id}");
        assert_eq!(client.subscribe("cmnd/#", 1).await, NOT_AUTHORIZED, "{id}");
        assert_eq!(client.subscribe("hall/door", 1).await, 1, "{id}");
    }

    // A will needs the same permission as a publication.
    broker.drain(&mut watcher, "marker").await;
    for topic in ["tele/lamp/status", "tele/fan/status"] {
        let with_will = login("devices", "fan").will(Will::new(topic.into(), "offline".into(), 1, false));
        if let Err(refusal) = with_will.try_connect(addr).await {
            assert_eq!(refusal.reason_code, NOT_AUTHORIZED);
        }
    }
    assert_eq!(line(&watcher.receive().await), "tele/fan/status offline");

    let path = "/tidegate/v1/mqtt/permissions/devices";
    let filters: Vec<_> = (0..101).map(|number| format!("room/{number}")).collect();
    for kind in ["publish", "subscribe"] {
        let refused = broker.gateway.put(path, &json!({kind: filters})).await;
        assert!(matches!(refused.status, 400 | 422) && refused.text().contains("100"), "{}", refused.text());
        broker.gateway.put(path, &json!({kind: filters[..100]})).await.expect(200);
    }
}

#[tokio::test]
async fn changes_apply_to_connections_and_queues() {
    let mut broker = TestBroker::start().await;
    broker.gateway.add_user("edge", "ann", "").await;
    broker.allow("ann", &["out/#"], &["hall/#", "cellar/#"]).await;
    let offline_login = login("ann", "offline").persistent(HOUR);
    let mut offline = offline_login.connect(broker.addr()).await;
    assert_eq!(offline.subscribe("#", 1).await, 1);
    offline.disconnect().await;
    let mut online = login("ann", "online").connect(broker.addr()).await;
    assert_eq!(online.subscribe("#", 1).await, 1);
    let publish_everywhere = async |broker: &mut TestBroker, payload: &str| {
        for topic in ["hall/temp", "cellar/temp", "attic/temp"] {
            broker.publish(topic, 1, payload).await;
        }
    };
    publish_everywhere(&mut broker, "1").await;
    assert_eq!(broker.drain(&mut online, "hall/marker").await, ["hall/temp 1", "cellar/temp 1"]);
    assert_eq!(online.publish("out/a", 1, "x").await, UNMATCHED);

    broker.allow("ann", &[], &["hall/#", "attic/#"]).await;
    publish_everywhere(&mut broker, "2").await;
    assert_eq!(broker.drain(&mut online, "hall/marker").await, ["hall/temp 2", "attic/temp 2"]);
    assert_eq!(online.publish("out/a", 1, "x").await, NOT_AUTHORIZED);
    broker.kill_and_restart().await;
    let mut offline = offline_login.connect(broker.addr()).await;
    assert_eq!(broker.drain(&mut offline, "hall/marker").await, ["hall/temp 1", "hall/temp 2", "attic/temp 2"]);
    broker.wait_for_drops("forbidden", 1).await;

    // The administrator's role also applies at once.
    for (roles, code) in [(json!(["ROLE_TIDEGATE_MQTT_ADMIN"]), 0), (json!([]), NOT_AUTHORIZED)] {
        broker.gateway.put("/user/edge/users/ann", &json!({"roles": roles})).await.expect(200);
        assert_eq!(offline.publish("roof", 1, "x").await, code);
        assert_eq!(broker.drain(&mut offline, "hall/marker").await.len(), usize::from(code == 0));
    }

    // A new user with the same name inherits nothing.
    broker.gateway.delete("/user/edge/users/ann").await.expect(204);
    assert!(offline.disconnected().await.reason_code >= 0x80);
    assert_eq!(broker.publisher.publish("hall/temp", 1, "3").await, UNMATCHED);
    broker.gateway.add_user("edge", "ann", "").await;
    assert_eq!(broker.rows("mqtt_session").await + broker.rows("mqtt_permission").await, 0);
    let mut client = offline_login.connect(broker.addr()).await;
    assert!(!client.session_present);
    assert_eq!(client.subscribe("hall/#", 1).await, NOT_AUTHORIZED);
}

#[tokio::test]
async fn clients_without_a_login_act_as_the_anonymous_user() {
    let mut broker = TestBroker::with_config("[mqtt]\nanonymous_user = 'devices'").await;
    let (addr, anonymous) = (broker.addr(), Mqtt5Login::new("plug").anonymous());
    assert!(anonymous.try_connect(addr).await.is_err(), "the user does not exist yet");
    broker.gateway.add_user("edge", "devices", "").await;
    broker.allow("devices", &["{user}/{client}"], &[]).await;
    let mut watcher = broker.subscriber("watcher", "#", 1).await;
    let mut plug = anonymous.connect(addr).await;
    assert_eq!(plug.publish("devices/plug", 1, "5").await, 0);
    assert_eq!(plug.publish("devices/lamp", 1, "5").await, NOT_AUTHORIZED);
    assert_eq!(plug.subscribe("#", 1).await, NOT_AUTHORIZED);
    let mut old = MqttClient::connect_as(addr, &MqttConnect::new("old".into(), 0, true)).await.unwrap();
    mqtt3_publish(&mut old, "devices/old", "6").await;
    assert_eq!(broker.drain(&mut watcher, "marker").await, ["devices/plug 5", "devices/old 6"]);
    for (user, password) in [("devices", "wrong"), ("DVES_USER", "DVES_PASS"), ("devices", ""), ("", "wrong")] {
        assert_eq!(MqttClient::connect(addr, "tasmota", user, password).await.err(), Some(4), "{user}:{password}");
    }
}
