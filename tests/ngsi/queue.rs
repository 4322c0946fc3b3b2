//! The notification queue: retries, dropped notifications, and their counts.

use super::*;
use crate::harness::{Authority, Broker, Verdict};

#[tokio::test]
async fn a_full_queue_gives_up_its_oldest_and_refuses_no_change() {
    let (mut gateway, mut endpoint) = scene("[backlog]\nquota_bytes = 2000", &patient()).await;
    fail_once(&gateway, &mut endpoint).await;
    for value in 1..30 {
        upsert(&gateway, [1], value).await;
    }
    gateway.restart().await;
    let kept = heard(&gateway, &mut endpoint).await.concat();
    let lost = 30 - kept.len() as u64;
    assert!((20..29).contains(&lost) && kept.iter().copied().eq(lost..30), "{kept:?}");
    assert_eq!(counts(&gateway, SUBSCRIPTION).await, (1 + 30, 1 + lost));
    logged(&gateway, &["notifications are lost", "evicted"]).await;
}

#[tokio::test]
async fn a_paused_queue_waits_until_its_time_to_live_and_is_counted_as_lost() {
    let (mut gateway, mut endpoint) = scene("", &patient()).await;
    fail_once(&gateway, &mut endpoint).await;
    upsert(&gateway, [1], 1).await;
    amend(&gateway, &json!({"isActive": false})).await;
    gateway.set_env("TIDEGATE_BACKLOG__TTL_SECONDS", "1");
    gateway.restart().await;
    queued(&gateway, 0).await;
    amend(&gateway, &json!({"isActive": true})).await;
    logged(&gateway, &["notifications are lost", "expired"]).await;
    has_failed(&gateway, SUBSCRIPTION, 3).await;
    assert_eq!((counts(&gateway, SUBSCRIPTION).await, endpoint.rest().len()), ((3, 3), 0));
}

#[tokio::test]
async fn a_pause_keeps_the_queue_and_a_new_endpoint_gets_it_in_the_terms_of_then() {
    let (mut gateway, mut endpoint) = scene("", &patient()).await;
    fail_once(&gateway, &mut endpoint).await;
    amend(&gateway, &json!({"isActive": false})).await;
    upsert(&gateway, [1], 1).await;
    gateway.restart().await;
    let mut broker = Broker::start().await;
    let new = json!({"uri": format!("mqtt://{}/t", broker.addr), "receiverInfo": [{"key": "Site", "value": "Lyon"}]});
    let context = CORE.replace("1.8", "1.6");
    amend(&gateway, &json!({"isActive": true, "jsonldContext": context, "notification": {"endpoint": new}})).await;
    upsert(&gateway, [1], 2).await;
    for (value, context) in [(0, CORE), (2, &context)] {
        let message = broker.next().await.message;
        assert_eq!(temperatures(&message["body"]), [value]);
        assert_eq!(
            message["metadata"],
            json!({"Content-Type": "application/json", "Link": link(context), "Site": "Lyon"})
        );
    }
    gateway.delete(SUBSCRIPTION).await.expect(204);
    eventually("the connection ends with its last subscription", async || (broker.goodbyes() == 1).then_some(())).await;
}

#[tokio::test]
async fn nothing_is_tried_within_the_cooldown() {
    let gateway = Gateway::with(PUSHES).await;
    // A socket that is bound to a port but does not listen.
    let closed = tokio::net::TcpSocket::new_v4().unwrap();
    closed.bind(([127, 0, 0, 1], 0).into()).unwrap();
    let uri = format!("mqtt://{}/gw/room", closed.local_addr().unwrap());
    subscribe(&gateway, &uri, &patient()).await;
    subscribe(&gateway, &uri, &json!({"id": "urn:a:eager"})).await;
    upsert(&gateway, [1], 1).await;
    has_failed(&gateway, SUBSCRIPTION, 1).await;
    upsert(&gateway, [1], 2).await;
    has_failed(&gateway, &format!("{SUBSCRIPTIONS}/urn:a:eager"), 4).await;
    let shown = gateway.get(SUBSCRIPTION).await.expect(200).json();
    let (told, time) = (&shown["notification"], shown["notification"]["lastFailure"].as_str().unwrap());
    let wanted = json!({
        "endpoint": told["endpoint"], "status": "failed", "timesSent": 1, "timesFailed": 1, "lastNotification": time,
        "lastFailure": time,
    });
    assert_eq!((&shown["status"], told), (&json!("active"), &wanted));
}

#[tokio::test]
async fn only_what_an_endpoint_refuses_three_times_is_given_up() {
    let (gateway, mut endpoint) = scene("", &json!({"notification": {"endpoint": {"cooldown": 200}}})).await;
    // Of the first seven statuses, only 400 and 404 count as refusals, so 410 is the third.
    endpoint.script([400, 404, 408, 425, 429, 500, 307, 410, 202].map(Reply::Status));
    upsert(&gateway, [1], 1).await;
    upsert(&gateway, [1], 2).await;
    let pushed = endpoint.take(9).await;
    assert!(pushed[..8].iter().all(|one| one.json()["id"] == pushed[0].json()["id"]));
    assert_eq!(temperatures(&pushed[8].json()), [2]);
    assert!(pushed.windows(2).all(|pair| (pair[1].at - pair[0].at).as_millis() >= 200), "retries respect the cooldown");
    queued(&gateway, 0).await;
    assert_eq!(counts(&gateway, SUBSCRIPTION).await, (9, 8));
    logged(&gateway, &["dropped a message", "410 Gone"]).await;
}

// MQTT 5, section 2.4: 0x95 is "packet too large", 0x99 "payload format invalid", 0x97 "quota exceeded", and 0x10 "no matching
// subscribers", which is a success.
#[tokio::test]
async fn only_what_a_broker_refuses_three_times_is_given_up() {
    let gateway = Gateway::with(PUSHES).await;
    let mut broker = Broker::start().await;
    subscribe(&gateway, &format!("mqtt://{}/t", broker.addr), &with_qos(1)).await;
    broker.script([Verdict::Refuse(0x99), Verdict::Disconnect(0x95), Verdict::Refuse(0x97), Verdict::Close]);
    broker.script([Verdict::Disconnect(0x99), Verdict::Refuse(0x10)]);
    for (value, attempts) in [(1, 5), (2, 1)] {
        upsert(&gateway, [1], value).await;
        queued(&gateway, 0).await;
        let tried: Vec<_> = broker.rest().iter().flat_map(|one| temperatures(&one.message["body"])).collect();
        assert_eq!(tried, vec![value; attempts]);
    }
    assert_eq!(counts(&gateway, SUBSCRIPTION).await, (6, 5));
}

#[tokio::test]
async fn an_answer_may_take_as_long_as_the_subscription_says() {
    let (gateway, endpoint) = scene("", &json!({"notification": {"endpoint": {"timeout": 250}}})).await;
    endpoint.otherwise(Reply::Silence);
    upsert(&gateway, [1], 1).await;
    logged(&gateway, &["no response within 0.25 s"]).await;
    has_failed(&gateway, SUBSCRIPTION, 2).await;
}

#[tokio::test]
async fn endpoints_over_tls_get_their_notifications_once_they_are_trusted() {
    let authority = Authority::new();
    for setting in ["TIDEGATE_PUSH__CA", "SSL_CERT_FILE"] {
        let mut gateway = Gateway::with(PUSHES).await;
        let mut broker = Broker::bind(([127, 0, 0, 1], 0).into(), Some(authority.acceptor()), Vec::new()).await;
        let mut endpoint = Endpoint::secure(authority.acceptor()).await;
        subscribe(&gateway, &format!("mqtts://{}/t", broker.addr), &json!({})).await;
        subscribe(&gateway, &endpoint.url("/"), &json!({"id": "urn:a:https"})).await;
        upsert(&gateway, [1], 1).await;
        logged(&gateway, &["mqtts://", "certificate"]).await;
        logged(&gateway, &["https://", "certificate"]).await;
        gateway.set_env(setting, authority.file("ca.pem").to_str().unwrap());
        gateway.restart().await;
        assert_eq!(temperatures(&broker.next().await.message["body"]), [1]);
        assert_eq!(temperatures(&endpoint.next().await.json()), [1]);
    }
}

#[tokio::test]
async fn a_forbidden_address_is_refused_or_fails_once_its_name_is_looked_up() {
    let gateway = Gateway::with("[ngsi]\nfetch_contexts = true").await;
    let endpoint = Endpoint::start().await;
    for (scheme, secure) in [("http", "https"), ("mqtt", "mqtts")] {
        subscribe(&gateway, &format!("{secure}://localhost:{}/t", endpoint.addr.port()), &json!({})).await;
        for (uri, setting) in [
            (format!("{scheme}://localhost:{}/t", endpoint.addr.port()), "push.allow_plain"),
            (format!("{scheme}://{}/t", endpoint.addr), "push.allowed_networks"),
            (format!("{secure}://{}/t", endpoint.addr), "push.allowed_networks"),
        ] {
            let wanted = subscription(&uri);
            problem(gateway.post(SUBSCRIPTIONS, &wanted).await, 400, "BadRequestData", setting);
            problem(patch(&gateway, SUBSCRIPTION, &wanted).await, 400, "BadRequestData", setting);
        }
        gateway.post(ENTITIES, &json!({"id": format!("urn:a:{scheme}"), "type": "Room"})).await.expect(201);
        has_failed(&gateway, SUBSCRIPTION, 1).await;
        logged(&gateway, &[&format!("{secure}://localhost"), "push.allowed_networks"]).await;
        gateway.delete(SUBSCRIPTION).await.expect(204);
    }
    let fetching = gateway.post(ENTITIES, &room()).header("Link", &link(&endpoint.url("/"))).await;
    problem(fetching, 504, "LdContextNotAvailable", "push.allowed_networks");
    assert_eq!(endpoint.connections(), 0);
}

#[tokio::test]
async fn operators_set_the_limits_of_a_queue_but_cannot_remove_its_consumer() {
    let (gateway, mut endpoint) = scene("", &json!({})).await;
    let topics = gateway.get("/tidegate/v1/topics").await.expect(200).json();
    let topic = topics["topics"][0]["name"].as_str().unwrap();
    let wanted = json!({"ttlSeconds": 600, "gapMessages": false});
    let set = gateway.put(&format!("/tidegate/v1/topics/persistent/{topic}"), &wanted).await.expect(200).json();
    assert_eq!(set["policy"]["ttlSeconds"], 600);
    assert_eq!(set["policy"]["gapMessages"], true, "gap messages are needed to count lost notifications");
    let (done, _, error) = gateway.run(&["consumers", "remove", "--topic", topic, "notifications"], "");
    assert!(!done && error.contains("delete its NGSI-LD subscription"), "{error}");
    upsert(&gateway, [1], 7).await;
    assert_eq!(heard(&gateway, &mut endpoint).await, [[7]]);
}
