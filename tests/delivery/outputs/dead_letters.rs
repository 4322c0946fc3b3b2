//! Messages that an endpoint refuses for good are set aside, so that the others continue.

use std::sync::{Arc, Mutex};

use super::*;
use crate::harness::{BrokerAction, MockBroker};

/// Makes the endpoint refuse each request that contains one of `refused`. Returns the values that it accepts.
fn refuse(endpoint: &MockEndpoint, status: u16, refused: &[u64]) -> Arc<Mutex<Vec<u64>>> {
    let (accepted, refused) = (Arc::<Mutex<Vec<u64>>>::default(), refused.to_vec());
    let recorded = accepted.clone();
    endpoint.respond_with(move |pushed| {
        let values = values_in(pushed);
        if let Some(value) = values.iter().find(|value| refused.contains(value)) {
            return MockReply::Text(status, format!("value {value}\r\nis invalid {}", "x".repeat(1000)));
        }
        recorded.lock().unwrap().extend(values);
        MockReply::Status(204)
    });
    accepted
}

async fn list(gateway: &Gateway, path: &str, query: &str) -> Vec<Value> {
    describe(gateway, &format!("{path}/dead-letters?{query}")).await["deadLetters"].as_array().unwrap().clone()
}

fn body(letter: &Value) -> Value {
    serde_json::from_str(letter["body"].as_str().unwrap()).unwrap()
}

pub(super) async fn dead_values(gateway: &Gateway, path: &str) -> Vec<u64> {
    list(gateway, path, "pageSize=100").await.iter().map(|letter| value_of(&body(letter))).collect()
}

/// The numbers of stored and of dropped dead letters.
pub(super) async fn counts(gateway: &Gateway, path: &str) -> [u64; 2] {
    let output = describe(gateway, path).await;
    ["count", "dropped"].map(|name| output["deadLetters"][name].as_u64().unwrap())
}

async fn wait_until_full(gateway: &Gateway, path: &str) {
    eventually("the dead letters are full", async || {
        let error = wait_for_error(gateway, path).await;
        (error.contains("dead letters") && error.contains("full")).then_some(())
    })
    .await;
}

#[tokio::test]
async fn dead_letters_survive_a_kill_and_can_be_listed_retried_and_deleted() {
    let (mut gateway, device) = start_gateway("").await;
    let mut endpoint = MockEndpoint::start().await;
    let accepted = refuse(&endpoint, 422, &[2, 4, 5, 7]);
    let path = create_output(&gateway, "subA", json!({"uri": endpoint.url("/{source}"), "format": "raw"})).await;
    measure(&gateway, &device, 1..=8).await;
    gateway.wait_for_backlog("Sub1", "subA", 0).await;
    let pushed = endpoint.drain();
    assert_eq!(values(&pushed), Vec::from_iter(1..=8), "a refused message is not retried");
    assert_eq!(*accepted.lock().unwrap(), [1, 3, 6, 8]);

    gateway.kill9();
    gateway.start_process().await;
    assert_eq!(dead_values(&gateway, &path).await, [2, 4, 5, 7]);
    assert_eq!(counts(&gateway, &path).await, [4, 0]);
    let bytes = describe(&gateway, &path).await["deadLetters"]["bytes"].as_u64().unwrap();
    assert!(bytes >= 4 * pushed[1].body.len() as u64, "{bytes}");
    let letters = list(&gateway, &path, "").await;
    assert_eq!(list(&gateway, &path, "pageSize=3&currentPage=2").await, letters[3..]);
    let letter = &letters[0];
    assert_eq!((body(letter), &letter["messageId"]), (pushed[1].json(), &json!(pushed[1].message_id().to_string())));
    assert_eq!(letter["notification"], format!("/edge/measurements/{device}"));
    assert_eq!([&letter["action"], &letter["contentType"]], ["CREATE", "application/json"]);
    assert!(letter["time"].is_string(), "{letter}");
    let error = letter["error"].as_str().unwrap();
    assert!(error.contains("422") && error.contains("value 2 is invalid") && error.len() < 400, "{error}");

    let letter_path = |index: usize| format!("{path}/dead-letters/{}", letters[index]["messageId"].as_str().unwrap());
    let retry = |index| gateway.call("POST", &format!("{}/retry", letter_path(index)));
    let outcome = retry(0).await.expect(200).json();
    assert!(outcome["delivered"] == false && outcome["error"].as_str().unwrap().contains("value 2"), "{outcome}");
    assert_eq!(counts(&gateway, &path).await, [4, 0]);
    endpoint.set_default(MockReply::Status(200));
    // Concurrent retries send the message once.
    let mut responses: [_; 2] = tokio::join!(retry(0).into_future(), retry(0).into_future()).into();
    responses.sort_by_key(|response| response.status);
    let [delivered, missing] = responses;
    assert_eq!(delivered.expect(200).json(), json!({"delivered": true}));
    missing.expect(404);
    let retried = endpoint.drain();
    assert_eq!(values(&retried), [2, 2]);
    assert_eq!((&retried[1].path, retried[1].message_id()), (&pushed[1].path, pushed[1].message_id()));
    retry(0).await.expect(404);

    // Another output, or a user without the role, cannot reach them.
    let other = create_push_consumer(&gateway, "subB", &endpoint.url("/")).await;
    gateway.delete(&letter_path(2).replace(&path, &other)).await.expect(404);
    let stranger = gateway.tenant("plant1").await;
    gateway.add_user("edge", "ann", "ROLE_MEASUREMENT_READ").await;
    let all = format!("{path}/dead-letters");
    for (method, path) in [("GET", &all), ("DELETE", &all), ("DELETE", &letter_path(2))] {
        gateway.call(method, path).user(&stranger, PASSWORD).await.expect(404);
        gateway.call(method, path).user("edge/ann", PASSWORD).await.expect(403);
    }
    retry(2).user(&stranger, PASSWORD).await.expect(404);

    gateway.delete(&letter_path(2)).await.expect(204);
    gateway.delete(&letter_path(2)).await.expect(404);
    assert_eq!(dead_values(&gateway, &path).await, [4, 7]);
    assert_eq!(gateway.delete(&all).await.expect(200).json(), json!({"deleted": 2}));
    assert_eq!(describe(&gateway, &path).await["deadLetters"], json!({"count": 0, "bytes": 0, "dropped": 0}));
    assert!(endpoint.drain().is_empty());
}

#[tokio::test]
async fn retry_replaces_no_newer_retained_message() {
    let (gateway, device) = start_gateway("").await;
    let mut broker = MockBroker::start().await;
    let refuse = || BrokerAction::Refuse(0x99);
    broker.script([refuse(), BrokerAction::Ack, refuse()]);
    let push = json!({"uri": format!("mqtt://{}/t", broker.addr), "format": "raw", "retained": true});
    let path = create_output(&gateway, "subA", push).await;
    for value in 1..=3 {
        measure(&gateway, &device, value..=value).await;
        broker.next().await;
        gateway.wait_for_backlog("Sub1", "subA", 0).await;
    }
    assert_eq!(dead_values(&gateway, &path).await, [1, 3]);
    for (letter, is_retained) in list(&gateway, &path, "").await.iter().zip([false, true]) {
        let retry = format!("{path}/dead-letters/{}/retry", letter["messageId"].as_str().unwrap());
        assert_eq!(gateway.call("POST", &retry).await.expect(200).json(), json!({"delivered": true}));
        assert_eq!(broker.next().await.retain, is_retained, "{letter}");
    }
}

#[tokio::test]
async fn refused_batch_is_split_to_find_the_message() {
    let (gateway, device) = start_gateway("").await;
    let mut endpoint = MockEndpoint::start().await;
    let refused = [1, 37, 38, 100];
    let accepted = refuse(&endpoint, 400, &refused);
    let push = json!({"uri": endpoint.url("/"), "batch": {"maxDelayMs": 0}});
    let path = create_paused_output(&gateway, "subA", push.clone()).await;
    // This endpoint refuses no message, only large requests.
    let small = MockEndpoint::start().await;
    small.respond_with(|pushed| MockReply::Status(if values_in(pushed).len() > 30 { 413 } else { 204 }));
    let small_path =
        create_paused_output(&gateway, "subB", json!({"uri": small.url("/"), "batch": push["batch"]})).await;
    let measurements: Vec<_> = (1..=100).map(|value| measurement(&device, "t", value)).collect();
    gateway.post_measurement(&json!({"measurements": measurements})).await.expect(201);

    // A temporary failure during the search sets nothing aside.
    endpoint.script([400, 400, 503].map(MockReply::Status));
    set_paused(&gateway, &path, false).await;
    set_paused(&gateway, &small_path, false).await;
    gateway.wait_for_backlog("Sub1", "subA", 0).await;
    assert_eq!(*accepted.lock().unwrap(), Vec::from_iter((1..=100).filter(|value| !refused.contains(value))));
    assert_eq!(dead_values(&gateway, &path).await, refused);
    let requests = endpoint.drain().len();
    assert!(requests < 60, "{requests} requests");
    gateway.wait_for_backlog("Sub1", "subB", 0).await;
    assert_eq!(counts(&gateway, &small_path).await, [0, 0]);
}

#[tokio::test]
async fn only_refusals_of_the_message_become_dead_letters() {
    let (gateway, device) = start_gateway("").await;
    let endpoint = MockEndpoint::start().await;
    endpoint.respond_with(|pushed| match value_of(&pushed.json()) {
        1 => MockReply::Status(pushed.path[1..4].parse().unwrap()),
        _ => MockReply::Status(204),
    });
    let raw = |path: &str| json!({"uri": endpoint.url(path), "format": "raw"});
    let mut cases = Vec::new();
    cases.extend(["/400", "/409", "/413", "/422", "/404/{type}", "/414/{type}"].map(|at| (raw(at), true)));
    cases.extend(["/401/{type}", "/403/{type}", "/404", "/414", "/429", "/503"].map(|at| (raw(at), false)));
    cases.push((json!({"uri": endpoint.url("/400")}), true));
    // MQTT 5, section 3.4.2.1: 0x99 is "payload format invalid", 0x97 "quota exceeded".
    let brokers = [MockBroker::start().await, MockBroker::start().await];
    brokers[0].script([BrokerAction::Refuse(0x99)]);
    brokers[1].set_default(BrokerAction::Refuse(0x97));
    for (broker, is_set_aside) in brokers.iter().zip([true, false]) {
        cases.push((json!({"uri": format!("mqtt://{}/t", broker.addr), "format": "raw"}), is_set_aside));
    }
    let mut paths = Vec::new();
    for (index, (push, _)) in cases.iter().enumerate() {
        paths.push(create_output(&gateway, &format!("sub{index}"), push.clone()).await);
    }
    measure(&gateway, &device, 1..=2).await;
    for (index, ((push, is_set_aside), path)) in cases.iter().zip(&paths).enumerate() {
        if !is_set_aside {
            wait_for_error(&gateway, path).await;
        }
        gateway.wait_for_backlog("Sub1", &format!("sub{index}"), if *is_set_aside { 0 } else { 2 }).await;
        assert_eq!(dead_values(&gateway, path).await, Vec::from_iter(is_set_aside.then_some(1)), "{push}");
    }
}

#[tokio::test]
async fn full_list_drops_its_oldest_only_if_the_endpoint_accepts_other_messages() {
    let (mut gateway, device) = start_gateway("dead_letters = 3\ndead_letter_bytes = 100000").await;
    let endpoint = MockEndpoint::start().await;
    let path = create_output(&gateway, "subA", json!({"uri": endpoint.url("/"), "format": "raw"})).await;

    // An endpoint that refuses everything loses nothing, also after a restart.
    endpoint.set_default(MockReply::Status(400));
    measure(&gateway, &device, 1..=5).await;
    wait_until_full(&gateway, &path).await;
    gateway.restart().await;
    wait_until_full(&gateway, &path).await;
    gateway.wait_for_backlog("Sub1", "subA", 2).await;
    assert_eq!((dead_values(&gateway, &path).await, counts(&gateway, &path).await), (vec![1, 2, 3], [3, 0]));

    // 4 and 5 are accepted, so the letters before them can be dropped, but not those after them.
    let accepted = refuse(&endpoint, 400, &[6, 7, 8, 9, 11, 12, 13]);
    gateway.wait_for_backlog("Sub1", "subA", 0).await;
    measure(&gateway, &device, 6..=10).await;
    gateway.wait_for_backlog("Sub1", "subA", 2).await;
    wait_until_full(&gateway, &path).await;
    assert_eq!((dead_values(&gateway, &path).await, counts(&gateway, &path).await), (vec![6, 7, 8], [3, 3]));
    gateway.delete(&format!("{path}/dead-letters")).await.expect(200);
    gateway.wait_for_backlog("Sub1", "subA", 0).await;
    assert_eq!((dead_values(&gateway, &path).await, accepted.lock().unwrap().clone()), (vec![9], vec![4, 5, 10]));

    // Only two of these fit into `dead_letter_bytes`.
    for value in 11..=13 {
        measure_padded(&gateway, &device, value, 40_000).await;
        measure(&gateway, &device, 0..=0).await;
    }
    gateway.wait_for_backlog("Sub1", "subA", 0).await;
    assert_eq!((dead_values(&gateway, &path).await, counts(&gateway, &path).await), (vec![12, 13], [2, 2]));
}

#[tokio::test]
async fn a_redirect_counts_as_delivered_only_by_choice() {
    let (gateway, device) = start_gateway("").await;
    let mut endpoint = MockEndpoint::start().await;
    endpoint.set_default(MockReply::Status(302));
    let path = create_output(&gateway, "subA", json!({"uri": endpoint.url("/"), "format": "raw"})).await;
    measure(&gateway, &device, 1..=3).await;
    assert!(wait_for_error(&gateway, &path).await.contains("or set acceptRedirects"));
    let push = json!({"uri": endpoint.url("/"), "format": "raw", "acceptRedirects": true});
    gateway.put(&path, &json!({"push": push})).await.expect(200);
    gateway.wait_for_backlog("Sub1", "subA", 0).await;
    let received = values(&endpoint.drain());
    assert_eq!(received[received.len() - 3..], [1, 2, 3]);
    assert_eq!(counts(&gateway, &path).await, [0, 0]);
}
