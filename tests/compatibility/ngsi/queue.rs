//! The notification queue: retries, dropped notifications, and their counts.

use super::*;
use crate::harness::{BrokerAction, MockBroker, TestCa};

#[tokio::test]
async fn full_queue_evicts_the_oldest_and_accepts_changes() {
    let (mut gateway, mut endpoint) = start_with_subscription("[backlog]\nquota_bytes = 2000", &long_cooldown()).await;
    fail_once(&gateway, &mut endpoint).await;
    for value in 1..30 {
        upsert(&gateway, [1], value).await;
    }
    gateway.restart().await;
    let received = received_temperatures(&gateway, &mut endpoint).await.concat();
    let lost = 30 - received.len() as u64;
    assert!((20..29).contains(&lost) && received.iter().copied().eq(lost..30), "{received:?}");
    assert_eq!(delivery_counts(&gateway, SUBSCRIPTION).await, (1 + 30, 1 + lost));
    wait_for_log(&gateway, &["notifications are lost", "evicted"]).await;
}

#[tokio::test]
async fn paused_notifications_expire_and_count_as_lost() {
    let (mut gateway, mut endpoint) = start_with_subscription("", &long_cooldown()).await;
    fail_once(&gateway, &mut endpoint).await;
    upsert(&gateway, [1], 1).await;
    update_subscription(&gateway, &json!({"isActive": false})).await;
    gateway.set_env("TIDEGATE_BACKLOG__TTL_SECONDS", "1");
    gateway.restart().await;
    wait_for_queued(&gateway, 0).await;
    update_subscription(&gateway, &json!({"isActive": true})).await;
    wait_for_log(&gateway, &["notifications are lost", "expired"]).await;
    wait_for_failures(&gateway, SUBSCRIPTION, 3).await;
    assert_eq!((delivery_counts(&gateway, SUBSCRIPTION).await, endpoint.drain().len()), ((3, 3), 0));
}

#[tokio::test]
async fn paused_queue_goes_to_the_new_endpoint_with_its_original_context() {
    let (mut gateway, mut endpoint) = start_with_subscription("", &long_cooldown()).await;
    fail_once(&gateway, &mut endpoint).await;
    update_subscription(&gateway, &json!({"isActive": false})).await;
    upsert(&gateway, [1], 1).await;
    gateway.restart().await;
    let mut broker = MockBroker::start().await;
    let new = json!({"uri": format!("mqtt://{}/t", broker.addr), "receiverInfo": [{"key": "Site", "value": "Lyon"}]});
    let context = CORE_CONTEXT.replace("1.8", "1.6");
    update_subscription(
        &gateway,
        &json!({"isActive": true, "jsonldContext": context, "notification": {"endpoint": new}}),
    )
    .await;
    upsert(&gateway, [1], 2).await;
    for (value, context) in [(0, CORE_CONTEXT), (2, &context)] {
        let message = broker.next().await.message;
        assert_eq!(temperatures(&message["body"]), [value]);
        assert_eq!(
            message["metadata"],
            json!({"Content-Type": "application/json", "Link": context_link(context), "Site": "Lyon"})
        );
    }
    gateway.delete(SUBSCRIPTION).await.expect(204);
    eventually("the connection ends with its last subscription", async || (broker.disconnects() == 1).then_some(()))
        .await;
}

#[tokio::test]
async fn no_retry_happens_within_the_cooldown() {
    let gateway = Gateway::with_config(PUSH_CONFIG).await;
    // A socket that is bound to a port but does not listen.
    let closed = tokio::net::TcpSocket::new_v4().unwrap();
    closed.bind(([127, 0, 0, 1], 0).into()).unwrap();
    let uri = format!("mqtt://{}/gw/room", closed.local_addr().unwrap());
    subscribe(&gateway, &uri, &long_cooldown()).await;
    subscribe(&gateway, &uri, &json!({"id": "urn:a:eager"})).await;
    upsert(&gateway, [1], 1).await;
    wait_for_failures(&gateway, SUBSCRIPTION, 1).await;
    upsert(&gateway, [1], 2).await;
    wait_for_failures(&gateway, &format!("{SUBSCRIPTIONS}/urn:a:eager"), 4).await;
    let shown = gateway.get(SUBSCRIPTION).await.expect(200).json();
    let (stats, time) = (&shown["notification"], shown["notification"]["lastFailure"].as_str().unwrap());
    let expected = json!({
        "endpoint": stats["endpoint"], "status": "failed", "timesSent": 1, "timesFailed": 1, "lastNotification": time,
        "lastFailure": time,
    });
    assert_eq!((&shown["status"], stats), (&json!("active"), &expected));
}

#[tokio::test]
async fn notification_is_dropped_after_three_endpoint_refusals() {
    let (gateway, mut endpoint) =
        start_with_subscription("", &json!({"notification": {"endpoint": {"cooldown": 200}}})).await;
    // Of the first seven statuses, only 400 and 404 count as refusals, so 410 is the third.
    endpoint.script([400, 404, 408, 425, 429, 500, 307, 410, 202].map(MockReply::Status));
    upsert(&gateway, [1], 1).await;
    upsert(&gateway, [1], 2).await;
    let pushed = endpoint.take(9).await;
    assert!(pushed[..8].iter().all(|item| item.json()["id"] == pushed[0].json()["id"]));
    assert_eq!(temperatures(&pushed[8].json()), [2]);
    assert!(
        pushed.windows(2).all(|pair| (pair[1].received_at - pair[0].received_at).as_millis() >= 200),
        "retries respect the cooldown"
    );
    wait_for_queued(&gateway, 0).await;
    assert_eq!(delivery_counts(&gateway, SUBSCRIPTION).await, (9, 8));
    wait_for_log(&gateway, &["dropped a message", "410 Gone"]).await;
}

// MQTT 5, section 2.4: 0x95 is "packet too large", 0x99 "payload format invalid", 0x97 "quota exceeded", and 0x10 "no
// matching subscribers", which is a success.
#[tokio::test]
async fn notification_is_dropped_after_three_broker_refusals() {
    let gateway = Gateway::with_config(PUSH_CONFIG).await;
    let mut broker = MockBroker::start().await;
    subscribe(&gateway, &format!("mqtt://{}/t", broker.addr), &with_qos(1)).await;
    broker.script([
        BrokerAction::Refuse(0x99),
        BrokerAction::Disconnect(0x95),
        BrokerAction::Refuse(0x97),
        BrokerAction::Close,
    ]);
    broker.script([BrokerAction::Disconnect(0x99), BrokerAction::Refuse(0x10)]);
    for (value, attempts) in [(1, 5), (2, 1)] {
        upsert(&gateway, [1], value).await;
        wait_for_queued(&gateway, 0).await;
        let attempted: Vec<_> = broker.drain().iter().flat_map(|item| temperatures(&item.message["body"])).collect();
        assert_eq!(attempted, vec![value; attempts]);
    }
    assert_eq!(delivery_counts(&gateway, SUBSCRIPTION).await, (6, 5));
}

#[tokio::test]
async fn subscription_timeout_applies_to_responses() {
    let (gateway, endpoint) =
        start_with_subscription("", &json!({"notification": {"endpoint": {"timeout": 250}}})).await;
    endpoint.set_default(MockReply::NoReply);
    upsert(&gateway, [1], 1).await;
    wait_for_log(&gateway, &["no response within 0.25 s"]).await;
    wait_for_failures(&gateway, SUBSCRIPTION, 2).await;
}

#[tokio::test]
async fn tls_endpoints_are_notified_once_trusted() {
    let ca = TestCa::new();
    for setting in ["TIDEGATE_PUSH__CA", "SSL_CERT_FILE"] {
        let mut gateway = Gateway::with_config(PUSH_CONFIG).await;
        let mut broker = MockBroker::bind(([127, 0, 0, 1], 0).into(), Some(ca.acceptor()), Vec::new()).await;
        let mut endpoint = MockEndpoint::start_tls(ca.acceptor()).await;
        subscribe(&gateway, &format!("mqtts://{}/t", broker.addr), &json!({})).await;
        subscribe(&gateway, &endpoint.url("/"), &json!({"id": "urn:a:https"})).await;
        upsert(&gateway, [1], 1).await;
        wait_for_log(&gateway, &["mqtts://", "certificate"]).await;
        wait_for_log(&gateway, &["https://", "certificate"]).await;
        gateway.set_env(setting, ca.file("ca.pem").to_str().unwrap());
        gateway.restart().await;
        assert_eq!(temperatures(&broker.next().await.message["body"]), [1]);
        assert_eq!(temperatures(&endpoint.next().await.json()), [1]);
    }
}

#[tokio::test]
async fn forbidden_addresses_are_refused_directly_or_after_dns() {
    let gateway = Gateway::with_config("[ngsi]\nfetch_contexts = true").await;
    let endpoint = MockEndpoint::start().await;
    for (scheme, secure) in [("http", "https"), ("mqtt", "mqtts")] {
        subscribe(&gateway, &format!("{secure}://localhost:{}/t", endpoint.addr.port()), &json!({})).await;
        for (uri, setting) in [
            (format!("{scheme}://localhost:{}/t", endpoint.addr.port()), "push.allow_plain"),
            (format!("{scheme}://{}/t", endpoint.addr), "push.allowed_networks"),
            (format!("{secure}://{}/t", endpoint.addr), "push.allowed_networks"),
        ] {
            let spec = subscription(&uri);
            assert_problem(gateway.post(SUBSCRIPTIONS, &spec).await, 400, "BadRequestData", setting);
            assert_problem(patch(&gateway, SUBSCRIPTION, &spec).await, 400, "BadRequestData", setting);
        }
        gateway.post(ENTITIES, &json!({"id": format!("urn:a:{scheme}"), "type": "Room"})).await.expect(201);
        wait_for_failures(&gateway, SUBSCRIPTION, 1).await;
        wait_for_log(&gateway, &[&format!("{secure}://localhost"), "push.allowed_networks"]).await;
        gateway.delete(SUBSCRIPTION).await.expect(204);
    }
    let fetching = gateway.post(ENTITIES, &room()).header("Link", &context_link(&endpoint.url("/"))).await;
    assert_problem(fetching, 504, "LdContextNotAvailable", "push.allowed_networks");
    assert_eq!(endpoint.connections(), 0);
}

#[tokio::test]
async fn operators_can_set_queue_limits_but_not_remove_the_consumer() {
    let (gateway, mut endpoint) = start_with_subscription("", &json!({})).await;
    let topics = gateway.get("/tidegate/v1/topics").await.expect(200).json();
    let topic = topics["topics"][0]["name"].as_str().unwrap();
    let settings = json!({"ttlSeconds": 600, "gapMessages": false});
    let set = gateway.put(&format!("/tidegate/v1/topics/persistent/{topic}"), &settings).await.expect(200).json();
    assert_eq!(set["policy"]["ttlSeconds"], 600);
    assert_eq!(set["policy"]["gapMessages"], true, "gap messages are needed to count lost notifications");
    assert_eq!(set["consumers"][0]["push"], false, "the consumer is no output");
    for queue in [topic, set["subscription"].as_str().unwrap()] {
        let (succeeded, _, error) = gateway.run(&["consumer", "delete", "--queue", queue, "notifications"], "");
        assert!(!succeeded && error.contains(&format!("delete that subscription at {SUBSCRIPTION}")), "{error}");
    }
    upsert(&gateway, [1], 7).await;
    assert_eq!(received_temperatures(&gateway, &mut endpoint).await, [[7]]);
}
