//! Sends changes while the broker, the HTTP endpoint and the gateway are killed one after another.

use std::ops::Range;

use super::wire::{Start, Wire};
use super::*;

const OVER_HTTP: &str = "/ngsi-ld/v1/subscriptions/urn:a:http";

async fn change(gateway: &Gateway, numbers: Range<u64>) {
    for number in numbers {
        upsert(gateway, [number % 5], number).await;
    }
}

/// Reads until all changes in `numbers` have arrived. Duplicates are allowed, but gaps are not.
async fn receive(numbers: Range<u64>, mut next: impl AsyncFnMut() -> Value) {
    let mut due = numbers.start;
    while due < numbers.end {
        let [number] = temperatures(&next().await)[..] else { panic!("a notification contains several changes") };
        assert!(number <= due, "{number} came before {due}");
        due += u64::from(number == due);
    }
}

pub(crate) async fn run(broker: Option<Start>) {
    let mut gateway = Gateway::with(PUSHES).await;
    let mut wire = Wire::start(&gateway, broker).await;
    // The gateway has its own loopback address, so nothing else takes this port while the endpoint is down.
    let mut endpoint = Endpoint::bind((gateway.addr.ip(), 8080).into(), None).await;
    subscribe(&gateway, &wire.fill("mqtt://$HOST/t"), &with_qos(1)).await;
    subscribe(&gateway, &endpoint.url("/"), &json!({"id": "urn:a:http"})).await;
    change(&gateway, 0..100).await;

    // Each is killed with unacknowledged notifications, and more are queued while it is down.
    receive(0..100, async || wire.notification().await).await;
    wire.freeze().await;
    change(&gateway, 100..130).await;
    drop(wire);
    change(&gateway, 130..160).await;
    has_failed(&gateway, SUBSCRIPTION, 2).await;
    wire = Wire::start(&gateway, broker).await;
    change(&gateway, 160..250).await;

    receive(0..250, async || endpoint.next().await.json()).await;
    endpoint.otherwise(Reply::Silence);
    change(&gateway, 250..280).await;
    let addr = endpoint.addr;
    drop(endpoint);
    change(&gateway, 280..310).await;
    has_failed(&gateway, OVER_HTTP, 2).await;
    endpoint = Endpoint::bind(addr, None).await;
    change(&gateway, 310..370).await;

    receive(250..370, async || endpoint.next().await.json()).await;
    endpoint.script([Reply::Silence]);
    change(&gateway, 370..400).await;
    endpoint.next().await;
    gateway.kill9();
    gateway.restart_process().await;
    change(&gateway, 400..500).await;

    receive(100..500, async || wire.notification().await).await;
    receive(370..500, async || endpoint.next().await.json()).await;
    queued(&gateway, 0).await;
    for path in [SUBSCRIPTION, OVER_HTTP] {
        let (sent, failed) = counts(&gateway, path).await;
        assert!(sent - failed == 500 && failed >= 2, "{path}: {sent} sent, {failed} failed");
    }
}

#[tokio::test]
async fn every_change_arrives_in_order_through_three_kills() {
    run(None).await;
}
