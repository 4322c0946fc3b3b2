//! An output's limits on rate, messages in flight and size.

use std::time::Instant;

use super::*;
use crate::harness::{BrokerAction, MockBroker};

#[tokio::test]
async fn rate_window_and_size_are_limited() {
    let (gateway, device) = start_gateway("").await;
    let (mut endpoint, mut broker) = (MockEndpoint::start().await, MockBroker::start().await);
    let mut silent_broker = MockBroker::start().await;
    silent_broker.set_default(BrokerAction::NoReply);
    let limited = |uri: String| json!({"uri": uri, "format": "raw", "maxPerSecond": 5, "maxMessageBytes": 2000});
    let http = create_paused_output(&gateway, "http", limited(endpoint.url("/"))).await;
    let mqtt = create_paused_output(&gateway, "mqtt", limited(format!("mqtt://{}/t", broker.addr))).await;
    let push = json!({"uri": format!("mqtt://{}/t", silent_broker.addr), "maxInFlight": 3});
    let window = create_paused_output(&gateway, "window", push).await;
    measure(&gateway, &device, 1..=5).await;
    measure_padded(&gateway, &device, 99, 2000).await;
    measure(&gateway, &device, 6..=11).await;

    let started = Instant::now();
    set_paused(&gateway, &http, false).await;
    set_paused(&gateway, &mqtt, false).await;
    let over_http = async { (values(&endpoint.take(11).await), started.elapsed()) };
    let over_mqtt = async {
        let published = broker.take(11).await;
        (published.iter().map(|published| value_of(&published.message)).collect(), started.elapsed())
    };
    let received: [(Vec<u64>, Duration); 2] = tokio::join!(over_http, over_mqtt).into();
    for ((values, elapsed), (subscriber, path)) in received.into_iter().zip([("http", http), ("mqtt", mqtt)]) {
        assert_eq!(values, Vec::from_iter(1..=11), "{subscriber}");
        assert!(elapsed >= Duration::from_millis(1900), "{subscriber}: {elapsed:?}");
        gateway.wait_for_backlog("Sub1", subscriber, 0).await;
        let letters = describe(&gateway, &format!("{path}/dead-letters")).await["deadLetters"].take();
        assert_eq!(letters.as_array().unwrap().len(), 1, "{letters}");
        assert!(letters[0]["error"].as_str().unwrap().contains("maxMessageBytes"), "{letters}");
    }

    set_paused(&gateway, &window, false).await;
    let published = silent_broker.take(3).await;
    assert_eq!(Vec::from_iter(published.iter().map(|published| value_of(&published.message["body"]))), [1, 2, 3]);
    // This output shares the connection, so a fourth message would arrive before its marker.
    create_output(&gateway, "marker", json!({"uri": format!("mqtt://{}/marker", silent_broker.addr)})).await;
    measure(&gateway, &device, 12..=12).await;
    assert_eq!(silent_broker.next().await.topic, "marker", "three messages are unacknowledged");
    assert_eq!(silent_broker.connections(), 1);
}
