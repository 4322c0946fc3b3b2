//! Sends changes while the broker, the HTTP endpoint and the gateway are killed one after another.

use std::ops::Range;

use super::broker_tap::{BrokerTap, StartBroker};
use super::*;

const HTTP_SUBSCRIPTION: &str = "/ngsi-ld/v1/subscriptions/urn:a:http";

async fn send_changes(gateway: &Gateway, numbers: Range<u64>) {
    for number in numbers {
        upsert(gateway, [number % 5], number).await;
    }
}

/// Reads until all changes in `numbers` have arrived. Duplicates are allowed, but gaps are not.
async fn receive(numbers: Range<u64>, mut next: impl AsyncFnMut() -> Value) {
    let mut expected = numbers.start;
    while expected < numbers.end {
        let [number] = temperatures(&next().await)[..] else { panic!("a notification contains several changes") };
        assert!(number <= expected, "{number} came before {expected}");
        expected += u64::from(number == expected);
    }
}

pub(crate) async fn run(broker: Option<StartBroker>) {
    let mut gateway = Gateway::with_config(PUSH_CONFIG).await;
    let mut tap = BrokerTap::start(&gateway, broker).await;
    // The gateway has its own loopback address, so nothing else takes this port while the endpoint is down.
    let mut endpoint = MockEndpoint::bind((gateway.addr.ip(), 8080).into(), None).await;
    subscribe(&gateway, &tap.substitute("mqtt://$HOST/t"), &with_qos(1)).await;
    subscribe(&gateway, &endpoint.url("/"), &json!({"id": "urn:a:http"})).await;
    send_changes(&gateway, 0..100).await;

    // Each is killed with unacknowledged notifications, and more are queued while it is down.
    receive(0..100, async || tap.notification().await).await;
    tap.freeze().await;
    send_changes(&gateway, 100..130).await;
    drop(tap);
    send_changes(&gateway, 130..160).await;
    wait_for_failures(&gateway, SUBSCRIPTION, 2).await;
    tap = BrokerTap::start(&gateway, broker).await;
    send_changes(&gateway, 160..250).await;

    receive(0..250, async || endpoint.next().await.json()).await;
    endpoint.set_default(MockReply::NoReply);
    send_changes(&gateway, 250..280).await;
    let addr = endpoint.addr;
    drop(endpoint);
    send_changes(&gateway, 280..310).await;
    wait_for_failures(&gateway, HTTP_SUBSCRIPTION, 2).await;
    endpoint = MockEndpoint::bind(addr, None).await;
    send_changes(&gateway, 310..370).await;

    receive(250..370, async || endpoint.next().await.json()).await;
    endpoint.script([MockReply::NoReply]);
    send_changes(&gateway, 370..400).await;
    endpoint.next().await;
    gateway.kill9();
    gateway.start_process().await;
    send_changes(&gateway, 400..500).await;

    receive(100..500, async || tap.notification().await).await;
    receive(370..500, async || endpoint.next().await.json()).await;
    wait_for_queued(&gateway, 0).await;
    for path in [SUBSCRIPTION, HTTP_SUBSCRIPTION] {
        let (sent, failed) = delivery_counts(&gateway, path).await;
        assert!(sent - failed == 500 && failed >= 2, "{path}: {sent} sent, {failed} failed");
    }
}

#[tokio::test]
async fn every_change_arrives_in_order_through_three_kills() {
    run(None).await;
}
