//! One sender's crashes, garbage, flood or invented devices do not harm the other senders of an input.

use super::*;
use crate::harness::own_admin;

const QUOTA_EXCEEDED: u8 = 0x97;

/// Adds a user that may publish to any topic, and connects with the user's name as the client id.
async fn connect_new_user(gateway: &Gateway, user: &str) -> Mqtt5Client {
    gateway.add_user("edge", user, "").await;
    let filters = json!({"publish": ["#"], "subscribe": []});
    gateway.put(&format!("/tidegate/v1/mqtt/permissions/{user}"), &filters).await.expect(200);
    connect_as(gateway, user).await
}

async fn connect_as(gateway: &Gateway, user: &str) -> Mqtt5Client {
    Mqtt5Login::new(user).user(user, PASSWORD).connect(gateway.listener_addr("mqtt")).await
}

/// Publishes with QoS 0, and waits until the input has stored the messages.
async fn flood(gateway: &Gateway, name: &str, client: &mut Mqtt5Client, messages: Vec<(String, String)>) {
    let received = input_status(gateway, name).await["received"].as_u64().unwrap() + messages.len() as u64;
    for (topic, payload) in messages {
        client.publish(&topic, 0, payload).await;
    }
    wait_for_status(gateway, name, &json!({"received": received})).await;
}

/// `count` times the payload, each on its own topic below `prefix`.
fn on_new_topics(prefix: &str, count: usize, payload: &str) -> Vec<(String, String)> {
    (0..count).map(|number| (format!("{prefix}/invented{number}"), payload.to_owned())).collect()
}

async fn holds_topic(gateway: &Gateway, name: &str, topic: &str) -> bool {
    held_messages(gateway, name).await.iter().any(|held| held["topic"] == topic)
}

#[tokio::test]
async fn crashes_of_one_publisher_do_not_quarantine_the_decoder() {
    let gateway = Gateway::start().await;
    upload_script(&gateway, "fragile", FRAGILE).await.expect(201);
    create_input(&gateway, "rooms", &dropping(input("rooms/+", "fragile"))).await;
    let mut hostile = connect_new_user(&gateway, "mallory").await;
    let overflow = "[".repeat(5_000);
    publish(&mut hostile, "rooms/mallory", "1").await;
    flood(&gateway, "rooms", &mut hostile, vec![("rooms/mallory".to_owned(), overflow.clone()); 25]).await;
    wait_for_status(&gateway, "rooms", &json!({"dropped": {"fault": 25}})).await;
    assert_eq!(gateway.metric("tidegate_plugin_quarantined").await, 0.0);

    // The decoder has now failed last for every source that it knows.
    flood(&gateway, "rooms", &mut hostile, on_new_topics("rooms", 25, &overflow)).await;
    wait_for_status(&gateway, "rooms", &json!({"dropped": {"fault": 50}})).await;
    try_decode(&gateway, "rooms", "rooms/kitchen", "2").await.unwrap();
    try_decode(&gateway, "rooms", "rooms/mallory", "3").await.unwrap();
    assert_eq!(gateway.metric("tidegate_plugin_quarantined").await, 0.0);
}

#[tokio::test]
async fn timeouts_on_invented_topics_do_not_delay_other_devices_and_show_in_the_status() {
    let mut gateway = Gateway::with_config("[plugins]\nquarantine_faults = 1000000").await;
    upload_script(&gateway, "fragile", FRAGILE).await.expect(201);
    create_input(&gateway, "rooms", &input("rooms/+", "fragile")).await;
    flood(&gateway, "rooms", &mut connect(&gateway, "broken").await, on_new_topics("rooms", 400, "loop")).await;
    let mut client = connect(&gateway, "sensor").await;
    for payload in ["1", "{", "2"] {
        publish(&mut client, "rooms/kitchen", payload).await;
    }
    assert_eq!(wait_for_values(&gateway, "kitchen", 2).await, [1, 2]);
    let status = input_status(&gateway, "rooms").await;
    assert!(status["waitingMessages"].as_u64() > Some(200), "{status}");
    eventually("the status reports the backlog", async || {
        status_lines(&gateway, "inputs", USER).await.contains("behind: rooms: ").then_some(())
    })
    .await;

    // What was decoded ahead of the position is neither damage, nor decoded again.
    gateway.kill9();
    let (is_intact, findings, errors) = gateway.command(&["check", "--data", "data"], &[], "check").await;
    assert!(is_intact, "{findings}{errors}");
    gateway.start_process().await;
    publish(&mut connect(&gateway, "sensor").await, "rooms/kitchen", "3").await;
    assert_eq!(wait_for_values(&gateway, "kitchen", 3).await, [1, 2, 3]);
}

#[tokio::test]
async fn a_flood_of_slow_messages_does_not_delay_other_devices() {
    let gateway = Gateway::with_config("[plugins]\ncall_ms = 2000").await;
    upload_script(&gateway, "fragile", FRAGILE).await.expect(201);
    create_input(&gateway, "rooms", &input("rooms/+", "fragile")).await;
    let messages = vec![("rooms/noisy".to_owned(), "slow".to_owned()); 2_000];
    flood(&gateway, "rooms", &mut connect(&gateway, "bridge").await, messages).await;
    publish(&mut connect(&gateway, "bridge").await, "rooms/kitchen", "1").await;
    wait_for_values(&gateway, "kitchen", 1).await;
    let status = input_status(&gateway, "rooms").await;
    assert!(status["waitingMessages"].as_u64() > Some(500) && status["faults"] == 0, "{status}");
}

#[tokio::test]
async fn garbage_evicts_only_the_messages_of_its_sender() {
    let gateway = Gateway::start().await;
    create_input(&gateway, "rooms", &with_fields(json_input("rooms/+"), &json!({"quotaBytes": 16_384}))).await;
    publish(&mut connect(&gateway, "sensor").await, "rooms/kitchen", "{".repeat(600)).await;
    let other_user = connect_new_user(&gateway, "mallory").await;
    let same_user = connect(&gateway, "broken").await;
    for (mut client, sender) in [(other_user, r#"user "mallory""#), (same_user, r#"client "broken""#)] {
        flood(&gateway, "rooms", &mut client, on_new_topics("rooms", 200, &"{".repeat(300))).await;
        eventually("the input is within its quota", async || {
            let status = input_status(&gateway, "rooms").await;
            (status["waitingMessages"] == 0 && status["bytes"].as_u64() <= Some(16_384)).then_some(())
        })
        .await;
        assert!(holds_topic(&gateway, "rooms", "rooms/kitchen").await);
        let lines = status_lines(&gateway, "inputs", own_admin()).await;
        assert!(lines.contains("dropped: rooms: ") && lines.contains(sender), "{lines}");
    }
}

#[tokio::test]
async fn a_publisher_that_invents_sources_leaves_decoder_state_to_others() {
    const PADDED: &str = "export function onMessage(msg, context) { context.state.pad = 'x'.repeat(100); return [] }";
    for (setting, limit) in [("state_sources", 40), ("state_total_bytes", 24_000)] {
        let gateway = Gateway::with_config(&format!("[plugins]\nstate_bytes = 1024\n{setting} = {limit}")).await;
        upload_script(&gateway, "padded&world=decoder", PADDED).await.expect(201);
        create_input(&gateway, "rooms", &dropping(input("rooms/+", "padded"))).await;
        let mut hostile = connect_new_user(&gateway, "mallory").await;
        flood(&gateway, "rooms", &mut hostile, on_new_topics("rooms", 100, "")).await;
        let flooded = wait_for_status(&gateway, "rooms", &json!({"waitingMessages": 0})).await;

        try_decode(&gateway, "rooms", "rooms/kitchen", "").await.unwrap();
        let reason = format!("the user 'mallory' has used its share of the decoder's state (plugins.{setting})");
        assert_eq!(flooded["lastFault"]["reason"], reason);

        // Another device may share the user, and the offender's known sources continue.
        let decoded = flooded["decoded"].as_u64().unwrap();
        let login = Mqtt5Login::new("sensor").user("mallory", PASSWORD);
        publish(&mut login.connect(gateway.listener_addr("mqtt")).await, "rooms/hall", "").await;
        publish(&mut hostile, "rooms/invented0", "").await;
        wait_for_status(&gateway, "rooms", &json!({"decoded": decoded + 3})).await;
    }
}

#[tokio::test]
async fn a_full_input_refuses_only_the_sender_that_filled_it() {
    let gateway = Gateway::start().await;
    let fields = json!({"quotaBytes": 16_384, "onFull": "reject"});
    create_input(&gateway, "rooms", &with_fields(json_input("rooms/+"), &fields)).await;
    let mut hostile = connect_new_user(&gateway, "mallory").await;
    let mut number = 0;
    while hostile.publish(&format!("rooms/{number}"), 1, "{".repeat(20)).await != QUOTA_EXCEEDED {
        number += 1;
        assert!(number < 200, "the quota is never reached");
    }
    let mut client = connect(&gateway, "sensor").await;
    for value in 0..3 {
        publish(&mut client, "rooms/kitchen", reading(value)).await;
        wait_for_values(&gateway, "kitchen", value as usize + 1).await;
    }
    let lines = status_lines(&gateway, "inputs", USER).await;
    assert!(lines.contains("refused: rooms: ") && lines.contains(r#"user "mallory""#), "{lines}");
}

#[tokio::test]
async fn all_inputs_together_keep_to_a_share_of_the_store_and_a_number_of_messages() {
    const SHARE: u64 = 2 << 20;
    let gateway = Gateway::with_config("[store]\nmax_bytes = 16777216\n[limits]\ninput_messages = 200").await;
    let names = ["quiet", "large", "larger", "many"];
    for name in names {
        create_input(&gateway, name, &json_input(&format!("{name}/+"))).await;
    }
    let mut client = connect(&gateway, "sensors").await;
    publish(&mut client, "quiet/a", "{").await;
    for (name, count, bytes) in [("large", 40, 50_000), ("larger", 60, 50_000), ("many", 500, 1)] {
        flood(&gateway, name, &mut client, on_new_topics(name, count, &"{".repeat(bytes))).await;
    }
    eventually("the inputs are within the limits", async || {
        let messages = gateway.metric("tidegate_input_held_messages").await
            + gateway.metric("tidegate_input_waiting_messages").await;
        (messages <= 200.0 && gateway.metric("tidegate_input_bytes").await <= SHARE as f64).then_some(())
    })
    .await;
    assert!(holds_topic(&gateway, "quiet", "quiet/a").await);
    let lines = status_lines(&gateway, "inputs", USER).await;
    assert!(lines.contains("because all inputs together were full") && !lines.contains("dropped: quiet"), "{lines}");
}

#[tokio::test]
async fn no_user_can_create_all_devices_of_a_tenant() {
    let mut gateway = Gateway::with_config("[limits]\nobjects_per_tenant = 100").await;
    create_input(&gateway, "rooms", &dropping(json_input("rooms/+"))).await;
    let mut hostile = connect_new_user(&gateway, "mallory").await;
    flood(&gateway, "rooms", &mut hostile, on_new_topics("rooms", 120, &reading(1))).await;
    let status = wait_for_status(&gateway, "rooms", &json!({"waitingMessages": 0})).await;
    assert_eq!(status["createdDevices"], 90);
    assert!(status["lastFault"]["reason"].as_str().unwrap().contains("'mallory' has used its share"), "{status}");

    // Another device may share the user. A restart lets no more than such a device through.
    let login = Mqtt5Login::new("sensor").user("mallory", PASSWORD);
    publish(&mut login.connect(gateway.listener_addr("mqtt")).await, "rooms/hall", reading(1)).await;
    wait_for_values(&gateway, "hall", 1).await;
    gateway.restart().await;
    flood(&gateway, "rooms", &mut connect_as(&gateway, "mallory").await, on_new_topics("rooms", 120, &reading(2)))
        .await;
    assert_eq!(wait_for_status(&gateway, "rooms", &json!({"waitingMessages": 0})).await["createdDevices"], 95);
    assert_eq!(wait_for_values(&gateway, "invented0", 2).await, [1, 2]);

    gateway.add_user("edge", "agent", "ROLE_INVENTORY_CREATE").await;
    let create = || gateway.post("/inventory/managedObjects", &json!({})).user("agent", PASSWORD);
    for _ in 0..3 {
        create().await.expect(201);
    }
    create().await.expect_error(422, "reserved for users that have created fewer");
    try_decode(&gateway, "rooms", "rooms/kitchen", reading(1)).await.unwrap();
    gateway.device("pump").await;
}
