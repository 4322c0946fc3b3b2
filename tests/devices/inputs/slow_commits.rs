//! The time that a commit takes does not limit how many messages an input decodes.

use flowsdk::mqtt_serde::control_packet::MqttPacket;

use super::*;
use crate::harness::publication;

/// Enough that one batch of a fixed size per commit delay would be far too slow.
const MESSAGES: u64 = 3_000;

#[tokio::test]
async fn an_input_keeps_up_despite_a_commit_delay_new_devices_and_faults() {
    let gateway = Gateway::with_config("[store]\nmax_commit_delay_ms = 1000").await;
    create_input(&gateway, "plugs", &json_input("tele/+")).await;
    let mut client = connect(&gateway, "plugs").await;
    // A trickle, whose batches wait for the whole delay. That must not make the following ones small.
    for value in 0..3 {
        client.publish("tele/first", 0, reading(value)).await;
        wait_for_status(&gateway, "plugs", &json!({"decoded": value + 1})).await;
    }
    let commits_before = gateway.metric("tidegate_commit_seconds_count").await;
    for value in 0..MESSAGES {
        let payload = if value % 50 == 7 { "{".to_owned() } else { reading(value) };
        client.publish(&format!("tele/d{}", value / 30), 0, payload).await;
    }
    let faults = MESSAGES / 50;
    wait_for_status(&gateway, "plugs", &json!({"decoded": 3 + MESSAGES - faults, "heldMessages": faults})).await;
    let commits = gateway.metric("tidegate_commit_seconds_count").await - commits_before;
    assert!(commits < 150.0, "{commits} commits");
}

#[tokio::test]
async fn held_messages_are_released_in_large_batches_despite_a_commit_delay() {
    let gateway = Gateway::with_config("[store]\nmax_commit_delay_ms = 1000").await;
    let closed = with_fields(json_input("tele/+"), &json!({"createDevices": false, "onFault": "hold"}));
    create_input(&gateway, "plugs", &closed).await;
    let mut client = connect(&gateway, "plugs").await;
    for value in 0..500 {
        client.publish("tele/a", 0, reading(value)).await;
    }
    wait_for_status(&gateway, "plugs", &json!({"heldMessages": 500})).await;
    put_input(&gateway, "plugs", &json_input("tele/+")).await.expect(200);
    assert_eq!(wait_for_values(&gateway, "a", 500).await, (0..500).collect::<Vec<_>>());
}

/// Keeps a window of messages in flight, and returns whether `ROUNDS` windows took about one commit each.
async fn window_shares_its_commits(gateway: &Gateway, client: &mut Mqtt5Client, topic: &str, payload: &str) -> bool {
    const WINDOW: u32 = 12;
    const ROUNDS: u32 = 8;
    let commits_before = gateway.metric("tidegate_commit_seconds_count").await;
    for number in 0..WINDOW * (ROUNDS + 1) {
        if number == WINDOW / 2 {
            // The second half of the window arrives during the commit of the first.
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        if number >= WINDOW {
            assert!(matches!(client.response().await, Some(MqttPacket::PubAck5(ack)) if ack.reason_code == 0));
        }
        if number < WINDOW * ROUNDS {
            client.start_publishing(publication(topic, 1, payload)).await;
        }
    }
    let commits = gateway.metric("tidegate_commit_seconds_count").await - commits_before;
    commits <= 1.5 * f64::from(ROUNDS)
}

#[tokio::test]
async fn a_full_window_takes_one_slow_commit_instead_of_two() {
    let gateway = Gateway::builder().env("TIDEGATE_FAULT", "slow-at:before-commit").start().await;
    create_input(&gateway, "plugs", &json_input("tele/+")).await;
    let mut offline = Mqtt5Login::new("offline").persistent(600).connect(gateway.listener_addr("mqtt")).await;
    offline.subscribe("queued", 1).await;
    offline.disconnect().await;
    let device = register_device(&gateway, "a", "a").await;
    let measurement = json!({"source": {"id": device}, "type": "t", "time": "2026-01-01T00:00:00Z"}).to_string();
    let mut client = connect(&gateway, "plugs").await;
    for (topic, payload) in
        [("tele/a", reading(1)), ("queued", reading(1)), ("measurement/measurements/create", measurement)]
    {
        // On a busy machine, the client can be too slow to be waited for.
        let is_shared = async || window_shares_its_commits(&gateway, &mut client, topic, &payload).await.then_some(());
        eventually(&format!("a window on {topic} shares its commit"), is_shared).await;
    }
}
