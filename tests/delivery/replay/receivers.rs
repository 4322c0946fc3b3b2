//! Replays to consumers and outputs.

use serde_json::json;
use tokio_util::task::AbortOnDropHandle;

use super::{CONSUMER_REPLAY, level, start_replay, store_levels, subscribe_with_filter, wait_for_state};
use crate::delivery::named_subscriptions::{assert_fails, succeed};
use crate::delivery::plain_consumers::{connect, named_device, reply};
use crate::harness::{Consumer, Frame, Gateway, MockEndpoint, MockReply, Mqtt5Login, PASSWORD, USER, eventually};
use crate::rules::wait_for_json;
use crate::storage::history::{days_ago, post_all, reading};

const PUSH_SETTINGS: &str = "[push]\nallowed_networks = '127.0.0.1'\nretry_seconds = 1";

async fn next_level(client: &mut Consumer, verb: &str) -> f64 {
    let message = client.next_json().await.unwrap();
    reply(client, verb, &message).await;
    level(&message)
}

#[tokio::test]
async fn a_replay_waits_for_its_consumer_and_repeats_nothing_after_a_restart() {
    let mut gateway = Gateway::start().await;
    store_levels(&gateway, &named_device(&gateway, "pump").await, 40).await;
    succeed(&gateway, "subscription create hot");
    connect(&gateway, "hot", "").await.close().await;
    assert_fails(&gateway, "consumer replay me", "there is no replay");
    let printed = succeed(&gateway, "consumer replay me --from -7d --dry-run");
    assert!(printed.contains("history has 40 records") && printed.contains("nothing was sent"), "{printed}");
    let offline = json!({"receiverProblem": "the consumer is not connected"});
    succeed(&gateway, "consumer replay me --from -7d --no-wait");
    wait_for_json(&gateway, CONSUMER_REPLAY, "/replay", &offline).await;
    assert_fails(&gateway, "consumer replay me --from -7d", "A replay to me is running");
    assert!(succeed(&gateway, "status").contains("of 40 records read"));

    let mut client = connect(&gateway, "hot", "").await;
    for expected in 1..=10 {
        assert_eq!(next_level(&mut client, "ack").await, f64::from(expected));
    }
    wait_for_json(&gateway, CONSUMER_REPLAY, "/replay", &json!({"state": "running", "sent": 10})).await;
    client.close().await;
    gateway.restart().await;
    let mut client = connect(&gateway, "hot", "").await;
    for expected in 11..=40 {
        assert_eq!(next_level(&mut client, "ack").await, f64::from(expected));
    }
    assert!(succeed(&gateway, "consumer replay me").contains("finished: 40 records read, 40 messages sent"));
}

#[tokio::test]
async fn live_messages_pass_a_waiting_replay_and_cancelling_withdraws_it() {
    let gateway = Gateway::shared().await;
    store_levels(&gateway, &named_device(&gateway, "pump").await, 40).await;
    let valve = named_device(&gateway, "valve").await;
    succeed(&gateway, "subscription create hot");
    let mut client = connect(&gateway, "hot", "").await;
    start_replay(&gateway, CONSUMER_REPLAY).await;
    assert_eq!(next_level(&mut client, "reject").await, 1.0);
    assert_eq!(level(&client.next_json().await.unwrap()), 2.0);
    post_all(&gateway, &[reading(&valve, "level", days_ago(0), 100.0)]).await;
    assert_eq!(next_level(&mut client, "ack").await, 100.0);

    wait_for_json(&gateway, CONSUMER_REPLAY, "/replay", &json!({"deadLetters": 1})).await;
    succeed(&gateway, "consumer replay me --cancel");
    assert_fails(&gateway, "consumer replay me --cancel", "There is no replay to me");
    client.close().await;
    let mut client = connect(&gateway, "hot", "").await;
    post_all(&gateway, &[reading(&valve, "level", days_ago(0), 101.0)]).await;
    assert_eq!(next_level(&mut client, "ack").await, 101.0);
    let letters = gateway.get(&CONSUMER_REPLAY.replace("replay", "dead-letters")).await.expect(200).json();
    assert_eq!(letters["deadLetters"].as_array().unwrap().len(), 1, "{letters}");
}

#[tokio::test]
async fn a_retried_message_of_a_replay_does_not_hold_back_its_device() {
    let gateway = Gateway::shared().await;
    let pump = named_device(&gateway, "pump").await;
    store_levels(&gateway, &pump, 3).await;
    succeed(&gateway, "subscription create hot");
    let mut client = connect(&gateway, "hot", "").await;
    start_replay(&gateway, CONSUMER_REPLAY).await;
    let replayed = client.next_json().await.unwrap();
    client.send(&json!({"retry": replayed["id"], "after": "1h"}).to_string()).await;
    post_all(&gateway, &[reading(&pump, "level", days_ago(0), 100.0)]).await;
    assert_eq!((level(&replayed), next_level(&mut client, "ack").await), (1.0, 100.0));
}

#[tokio::test]
async fn a_retried_message_does_not_hold_up_the_replay_of_other_devices() {
    let gateway = Gateway::shared().await;
    for name in ["pump", "valve"] {
        store_levels(&gateway, &named_device(&gateway, name).await, 20).await;
    }
    succeed(&gateway, "subscription create hot --apis measurements");
    let mut client = connect(&gateway, "hot", "").await;
    start_replay(&gateway, CONSUMER_REPLAY).await;
    let stuck = client.next_json().await.unwrap();
    client.send(&json!({"retry": stuck["id"], "after": "1h"}).to_string()).await;
    for expected in 1..=20 {
        assert_eq!(next_level(&mut client, "ack").await, f64::from(expected));
    }
    wait_for_json(&gateway, CONSUMER_REPLAY, "/replay", &json!({"state": "running", "sent": 20})).await;
}

#[tokio::test]
async fn every_format_of_a_consumer_marks_replayed_messages() {
    let gateway = Gateway::start().await;
    store_levels(&gateway, &named_device(&gateway, "pump").await, 2).await;
    succeed(&gateway, "subscription create hot");
    let mut client = gateway.consumer("hot", "me").await;
    start_replay(&gateway, CONSUMER_REPLAY).await;
    let Frame { headers, .. } = client.receive().await;
    assert!(headers.contains(&"replayed:true".to_owned()), "{headers:?}");
    wait_for_json(&gateway, CONSUMER_REPLAY, "/replay", &json!({"sent": 1})).await;
    client.close().await;

    let mut client = Mqtt5Login::new("me").user(USER, PASSWORD).connect(gateway.listener_addr("mqtt")).await;
    assert_eq!(client.subscribe("notification2/hot/body", 1).await, 1);
    let properties = format!("{:?}", client.receive().await.properties);
    assert!(properties.contains(r#""replayed", "true""#), "{properties}");
    wait_for_state(&gateway, CONSUMER_REPLAY, "finished").await;
}

#[tokio::test]
async fn a_change_of_the_plugins_fails_the_replay_until_it_is_removed() {
    let gateway = Gateway::start().await;
    store_levels(&gateway, &named_device(&gateway, "pump").await, 40).await;
    subscribe_with_filter(&gateway, "() => true");
    let mut client = connect(&gateway, "hot", "").await;
    start_replay(&gateway, CONSUMER_REPLAY).await;
    let first = client.next_json().await.unwrap();
    succeed(&gateway, "subscription update hot --reset filters");
    reply(&mut client, "ack", &first).await;
    // The batch that was read ahead is still delivered.
    let _acknowledging = AbortOnDropHandle::new(tokio::spawn(async move {
        loop {
            next_level(&mut client, "ack").await;
        }
    }));
    wait_for_state(&gateway, CONSUMER_REPLAY, "failed").await;
    assert_fails(&gateway, "consumer replay me", "Replay the rest from");
    let (is_healthy, status, _) = gateway.run(&["status"], "");
    assert!(!is_healthy && status.contains("`tidegate consumer replay me --queue hot` says why"), "{status}");
    succeed(&gateway, "consumer replay me --cancel");
    succeed(&gateway, "status");
}

#[tokio::test]
async fn a_waiting_replay_names_the_error_of_its_output() {
    let gateway = Gateway::with_config(PUSH_SETTINGS).await;
    store_levels(&gateway, &named_device(&gateway, "pump").await, 2).await;
    let endpoint = MockEndpoint::start().await;
    endpoint.set_default(MockReply::Status(503));
    succeed(&gateway, &format!("output create db --uri {} --format values", endpoint.url("/")));
    succeed(&gateway, "output replay db --from 7d --no-wait");
    let is_named =
        async || succeed(&gateway, "output replay db --no-wait").contains("the output is failing").then_some(());
    eventually("the progress names the error", is_named).await;
}

#[tokio::test]
async fn deleting_the_subscription_stops_a_waiting_replay() {
    let gateway = Gateway::shared().await;
    store_levels(&gateway, &named_device(&gateway, "pump").await, 2).await;
    succeed(&gateway, "subscription create hot");
    connect(&gateway, "hot", "").await.close().await;
    start_replay(&gateway, CONSUMER_REPLAY).await;
    succeed(&gateway, "subscription delete hot");
    assert_eq!(wait_for_state(&gateway, CONSUMER_REPLAY, "failed").await["sent"], 0);
}

#[tokio::test]
async fn outputs_for_which_old_data_would_look_new_refuse_a_replay() {
    let gateway = Gateway::with_config(PUSH_SETTINGS).await;
    let endpoint = MockEndpoint::start().await;
    let (http, mqtt) = (endpoint.url("/"), format!("mqtt://{}/out", endpoint.addr));
    for (name, options, reason) in [
        ("phone", format!("--uri {http} --apis events --body {{text}}"), "phone alerts"),
        ("retained", format!("--uri {mqtt} --format values --retained true"), "retained states"),
        ("alarms", format!("--uri {http} --apis alarms"), "Only measurements, events and states"),
    ] {
        succeed(&gateway, &format!("output create {name} --disabled {options}"));
        assert_fails(&gateway, &format!("output replay {name} --from 7d"), reason);
    }
}
