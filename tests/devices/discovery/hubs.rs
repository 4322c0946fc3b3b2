//! What hubs need that announce other devices: wildcards, availability and the birth message.

use super::*;
use crate::harness::own_admin;

const STATUS: &str = "homeassistant/status";

async fn create_home(gateway: &Gateway) {
    create_input(gateway, "home", &json!({"discovery": "homeassistant"})).await;
}

#[tokio::test]
async fn wildcard_topic_needs_the_rights_for_all_that_it_matches_or_an_approval() {
    let mut gateway = Gateway::start().await;
    create_home(&gateway).await;
    gateway.add_user("edge", "ble", "").await;
    allow(&gateway, "ble", &["homeassistant/#", "home/#"], &[]).await;
    let mut hub = connect(&gateway, "ble").await;
    hub.retain("home/hall/BTtoMQTT/A4", "1").await;
    hub.retain(LEVEL, sensor(&device("tank"), "+/+/BTtoMQTT/A4", "cm")).await;
    hub.retain("homeassistant/sensor/well/level/config", sensor(&device("well"), "home/+/BTtoMQTT/B5", "cm")).await;
    hub.publish("home/attic/BTtoMQTT/B5", 1, "7").await;
    wait_for_level(&gateway, "well", 7).await;
    wait_for_counts(&gateway, json!({"active": 1, "waiting": 1})).await;
    assert_prints(&gateway, "input entities home", "all topics that match '+/+/BTtoMQTT/A4'");
    assert_prints(&gateway, "input approve home", "1 approved");
    wait_for_device(&gateway, "tank", json!({"values": {"level": {"value": 1, "retained": true}}})).await;

    gateway.restart().await;
    let mut hub = connect(&gateway, "ble").await;
    hub.retain(LEVEL, sensor(&device("tank"), "+/+/BTtoMQTT/A4", "mm")).await;
    hub.retain(LEVEL, sensor(&device("tank"), "#", "m")).await;
    wait_for_counts(&gateway, json!({"active": 2, "waiting": 1})).await;
    connect(&gateway, USER).await.publish("shed/roof/BTtoMQTT/A4", 1, "2").await;
    wait_for_device(&gateway, "tank", json!({"values": {"level": {"value": 2, "unit": "mm"}}})).await;

    // Only the approved topic outlasts its publisher's right.
    allow(&gateway, "ble", &["homeassistant/#", "home/attic/#"], &[]).await;
    wait_for_counts(&gateway, json!({"active": 1, "waiting": 2})).await;
    assert_prints(&gateway, "input entities home", "all topics that match 'home/+/BTtoMQTT/B5'");
    hub.publish("home/attic/BTtoMQTT/B5", 1, "8").await;
    hub.publish("home/attic/BTtoMQTT/A4", 1, "3").await;
    wait_for_level(&gateway, "tank", 3).await;
    wait_for_level(&gateway, "well", 7).await;
    allow(&gateway, "ble", &["homeassistant/#", "home/#"], &[]).await;
    wait_for_counts(&gateway, json!({"active": 2, "waiting": 1})).await;
    hub.publish("home/attic/BTtoMQTT/B5", 1, "9").await;
    wait_for_level(&gateway, "well", 9).await;
}

#[tokio::test]
async fn availability_topics_are_remembered_and_an_entity_fails_alone() {
    let mut gateway = Gateway::start().await;
    let mut hub = connect(&gateway, USER).await;
    hub.retain("hub/state", "offline").await;
    create_home(&gateway).await;
    for name in ["level", "flow"] {
        let field = format!("value_json['{name}']");
        let own =
            json!({"t": "tank/data", "val_tpl": format!("{{{{'online' if {field} is defined else 'offline'}}}}")});
        let entity = json!({
            "stat_t": "tank/data", "val_tpl": format!("{{{{{field} if {field} is defined else 0}}}}"),
            "avty": [{"t": "tank/state"}, {"t": "hub/state"}, own], "avty_mode": "all", "dev": device("tank"),
        });
        hub.retain(&format!("homeassistant/sensor/tank/{name}/config"), entity.to_string()).await;
    }
    wait_for_counts(&gateway, json!({"active": 2})).await;
    wait_for_device(&gateway, "tank", json!({"online": false})).await;
    hub.publish("tank/state", 1, "online").await;
    hub.publish("tank/data", 1, r#"{"level":1,"flow":48}"#).await;
    wait_for_device(&gateway, "tank", json!({"online": false, "values": {"level": {"value": 1}}})).await;
    hub.publish("hub/state", 1, "online").await;
    hub.publish("tank/data", 1, r#"{"level":2}"#).await;
    let values = json!({"level": {"value": 2, "quality": null}, "flow": {"value": 48, "quality": "unavailable"}});
    wait_for_device(&gateway, "tank", json!({"online": true, "values": values})).await;

    // Neither of these is retained, and the hub's retained "offline" is outdated.
    hub.publish("tank/state", 1, "offline").await;
    wait_for_device(&gateway, "tank", json!({"online": false})).await;
    gateway.kill9();
    gateway.start_process().await;
    let mut hub = connect(&gateway, USER).await;
    hub.publish("tank/data", 1, r#"{"level":3,"flow":50}"#).await;
    wait_for_device(&gateway, "tank", json!({"online": false, "values": {"level": {"value": 3}}})).await;
    hub.publish("tank/state", 1, "online").await;
    wait_for_device(&gateway, "tank", json!({"online": true, "values": {"flow": {"value": 50, "quality": null}}}))
        .await;
}

#[tokio::test]
async fn each_hub_gets_one_birth_message_if_the_author_may_publish_it() {
    let mut gateway = Gateway::start().await;
    let expect_birth = async |hub: &mut Mqtt5Client| {
        let message = hub.receive().await;
        assert_eq!((&*message.payload, message.retain), (&b"online"[..], false));
    };
    gateway.add_user("edge", "author", "ROLE_TIDEGATE_INPUT_ADMIN").await;
    let mut early = connect(&gateway, USER).await;
    early.subscribe(STATUS, 1).await;
    put_input(&gateway, "home", &json!({"discovery": "homeassistant"})).user("author", PASSWORD).await.expect(201);
    assert_notice(&gateway, "home", "discovery:birth", "may not publish to 'homeassistant/status'").await;
    allow(&gateway, "author", &[STATUS], &[]).await;
    expect_birth(&mut early).await;

    let mut late = Mqtt5Login::new("late").user(USER, PASSWORD).connect(gateway.listener_addr("mqtt")).await;
    late.subscribe(STATUS, 1).await;
    expect_birth(&mut late).await;
    gateway.delete(HOME).await.expect(204);
    late.publish(STATUS, 1, "nothing else").await;
    assert_eq!(early.receive().await.payload, b"nothing else");

    create_home(&gateway).await;
    gateway.restart().await;
    wait_for_counts(&gateway, json!({"active": 0})).await;
    let mut hub = connect(&gateway, USER).await;
    hub.subscribe(STATUS, 1).await;
    expect_birth(&mut hub).await;
}

#[tokio::test]
async fn states_that_answer_the_birth_message_are_read() {
    let gateway = Gateway::shared().await;
    let mut hub = connect(&gateway, own_admin()).await;
    hub.retain(LEVEL, sensor(&device("tank"), "tank/level", "cm")).await;
    hub.subscribe(STATUS, 1).await;
    let answer = async {
        hub.receive().await;
        hub.publish("tank/level", 1, "7").await;
    };
    tokio::join!(create_home(&gateway), answer);
    wait_for_level(&gateway, "tank", 7).await;
}

#[tokio::test]
async fn shared_availability_topic_is_one_problem_of_the_input() {
    let gateway = Gateway::start().await;
    create_home(&gateway).await;
    let mut hub = connect(&gateway, USER).await;
    for name in ["tank", "well"] {
        let entity = json!({"name": "Level", "stat_t": name, "avty_t": "hub/state", "dev": device(name)});
        hub.retain(&format!("homeassistant/sensor/{name}/level/config"), entity.to_string()).await;
    }
    hub.publish("hub/state", 1, "offline").await;
    wait_for_device(&gateway, "well", json!({"online": false})).await;
    let shows_hub = async || {
        gateway.get("/tidegate/v1/status").await.text().contains("the hub hub/state is offline, which affects 2")
    };
    eventually("the problem", async || shows_hub().await.then_some(())).await;
    hub.publish("hub/state", 1, "online").await;
    eventually("the end of the problem", async || (!shows_hub().await).then_some(())).await;
}

#[tokio::test]
async fn replaced_device_follows_the_announcements_of_its_new_hardware() {
    let mut gateway = Gateway::start().await;
    create_home(&gateway).await;
    let announce = async |gateway: &Gateway, name: &str, level: u32| {
        let mut hub = connect(gateway, USER).await;
        hub.retain(&format!("homeassistant/sensor/{name}/level/config"), sensor(&device(name), name, "cm")).await;
        hub.publish(name, 1, level.to_string()).await;
    };
    for (name, level) in [("tank", 1), ("spare", 2)] {
        announce(&gateway, name, level).await;
        wait_for_level(&gateway, name, level).await;
    }
    let replaced =
        gateway.post(&format!("{DEVICES}/tank/replacement"), &json!({"with": "spare"})).await.expect(200).json();
    for level in [3, 4] {
        announce(&gateway, "spare", level).await;
        announce(&gateway, "tank", 10 * level).await;
        wait_for_level(&gateway, replaced["retired"].as_str().unwrap(), 10 * level).await;
        wait_for_level(&gateway, "tank", level).await;
        gateway.restart().await;
    }
}
