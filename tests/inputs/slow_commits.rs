//! The time that a commit takes does not limit how many messages an input decodes.

use super::*;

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
