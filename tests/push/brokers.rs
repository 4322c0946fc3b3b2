//! Push consumers whose endpoint is an MQTT broker.

use std::collections::BTreeSet;

use super::*;
use crate::harness::{Broker, Published, Verdict};

fn value(published: &Published) -> u64 {
    value_of(&published.message["body"])
}

/// Creates a push consumer of `Sub1` that publishes to the broker and topic in `uri`. Returns its path.
async fn publish(gateway: &Gateway, subscriber: &str, uri: &str, version: &str, qos: u8) -> String {
    let mut request = wanted(subscriber, uri);
    request["push"]["mqttVersion"] = version.into();
    request["push"]["qos"] = qos.into();
    let made = gateway.post(PATH, &request).await.expect(201).json();
    format!("{PATH}/{}", made["id"].as_str().unwrap())
}

#[tokio::test]
async fn messages_are_published_at_each_quality_of_service_over_both_versions() {
    let (mut gateway, device) = line("").await;
    let mut broker = Broker::start().await;
    let addr = broker.addr;
    let mut subscribers = Vec::new();
    for (version, level) in [("mqtt3.1.1", 4), ("mqtt5.0", 5)] {
        for qos in 0..=2 {
            let subscriber = format!("sub{level}{qos}");
            let mut request = wanted(&subscriber, &format!("mqtt://u:p%40s@{addr}/a%20b/{qos}"));
            request["push"]["headers"] = json!({"X-Site": "north"});
            request["push"]["mqttVersion"] = version.into();
            request["push"]["qos"] = qos.into();
            let made = gateway.post(PATH, &request).await.expect(201).json();
            let uri = format!("mqtt://u:***@{addr}/a%20b/{qos}");
            let shown = json!({"uri": uri, "headers": {"X-Site": "***"}, "mqttVersion": version, "qos": qos});
            assert_eq!(made["push"], shown);
            subscribers.push((subscriber, level, qos));
        }
    }
    let posted = gateway.measure(&device, "t", 1).await;
    let published = broker.take(6).await;
    for (subscriber, level, qos) in &subscribers {
        let one = published.iter().find(|one| one.message["metadata"]["Tidegate-Subscriber"] == **subscriber).unwrap();
        let id = one.message["metadata"]["Tidegate-Message-Id"].as_str().unwrap();
        assert!(id.parse::<u64>().is_ok(), "{id}");
        let metadata = json!({
            "Content-Type": "application/json", "Tidegate-Message-Id": id,
            "Tidegate-Notification": format!("/edge/measurements/{device}"), "Tidegate-Action": "CREATE",
            "Tidegate-Subscription": "Sub1", "Tidegate-Subscriber": subscriber, "X-Site": "north",
        });
        assert_eq!(one.message, json!({"metadata": metadata, "body": posted}));
        assert_eq!((&*one.topic, one.qos, one.login.level), (&*format!("a b/{qos}"), *qos, *level));
        assert_eq!((one.login.user.as_deref(), one.login.password.as_deref()), (Some("u"), Some("p@s")));
    }
    settled(&gateway, 6.0).await;
    assert_eq!(broker.connections(), 4, "for each version, a shared one and one for QoS 0");
    assert!(!gateway.stderr().contains("p@s") && !gateway.stderr().contains("p%40s"));
    gateway.restart().await;
    assert_eq!(broker.goodbyes(), 4);
    assert!(broker.is_silent_for(SILENCE).await, "acknowledged messages are not redelivered");
    measure(&gateway, &device, 2..=100).await;
    let all = broker.take(99 * 6).await;
    for (subscriber, ..) in &subscribers {
        let own = all.iter().filter(|one| one.message["metadata"]["Tidegate-Subscriber"] == **subscriber);
        assert_eq!(own.map(value).collect::<Vec<_>>(), (2..=100).collect::<Vec<_>>(), "{subscriber}");
    }
}

// MQTT 5, sections 3.4.2.1 and 3.5.2.1: 0x97 is "quota exceeded", 0x87 "not authorized".
#[tokio::test]
async fn after_a_failure_all_from_the_oldest_unacknowledged_one_on_go_again_in_order() {
    let (gateway, device) = line("timeout_seconds = 1").await;
    let mut broker = Broker::start().await;
    let mut count = 0;
    for qos in [1, 2] {
        let uri = format!("mqtt://{}/t", broker.addr);
        let path = publish(&gateway, &format!("sub{qos}"), &uri, "mqtt5.0", qos).await;
        for (verdict, outcome) in [
            (Verdict::Refuse(0x97), "unavailable"),
            (Verdict::Refuse(0x87), "refused"),
            (Verdict::Close, "unreachable"),
            (Verdict::Silence, "timeout"),
        ] {
            let connections = broker.connections();
            broker.script([Verdict::Take, verdict]);
            let wanted: Vec<_> = (count + 1..=count + 20).collect();
            measure(&gateway, &device, count + 1..=count + 20).await;
            count += 20;
            settled(&gateway, count as f64).await;
            let seen: Vec<_> = broker.rest().iter().map(value).collect();
            let last_time: Vec<_> =
                wanted.iter().map(|value| seen.iter().rposition(|other| other == value).unwrap()).collect();
            assert!(last_time.is_sorted() && seen.len() > 20, "{verdict:?}: {seen:?}");
            assert!(seen.windows(2).all(|pair| pair[1] <= pair[0] + 1), "no message is skipped: {seen:?}");
            // Each case opens one connection: the initial one, a dedicated one after a permanent rejection, or a
            // replacement for one that ended.
            assert_eq!(broker.connections(), connections + 1, "{verdict:?}");
            let metrics = gateway.get("/metrics").await.expect(200).text();
            let sample = format!("tidegate_push_requests_total{{outcome=\"{outcome}\"}}");
            assert!(metrics.contains(&sample), "{outcome}: {metrics}");
        }
        gateway.delete(&path).await.expect(204);
    }
}

#[tokio::test]
async fn a_broker_that_is_gone_or_silent_delays_no_other_and_gets_all_when_it_is_back() {
    let (gateway, device) = line("timeout_seconds = 1").await;
    let (mut mortal, mut live) = (Broker::start().await, Broker::start().await);
    let path = publish(&gateway, "subA", &format!("mqtt://{}/t", mortal.addr), "mqtt5.0", 1).await;
    publish(&gateway, "subB", &format!("mqtt://{}/t", live.addr), "mqtt3.1.1", 1).await;
    measure(&gateway, &device, 1..=5).await;
    assert_eq!(mortal.take(5).await.iter().map(value).collect::<Vec<_>>(), [1, 2, 3, 4, 5]);
    settled(&gateway, 10.0).await;
    mortal.otherwise(Verdict::Silence);
    measure(&gateway, &device, 6..=10).await;
    assert_eq!(live.take(10).await.iter().map(value).collect::<Vec<_>>(), (1..=10).collect::<Vec<_>>());
    eventually("the timeout is reported", async || {
        (trouble(&gateway, &path).await == "no response within 1 s").then_some(())
    })
    .await;
    let addr = mortal.addr;
    drop(mortal);
    measure(&gateway, &device, 11..=15).await;
    assert_eq!(live.take(5).await.iter().map(value).collect::<Vec<_>>(), (11..=15).collect::<Vec<_>>());
    eventually("the refused connection is reported", async || {
        trouble(&gateway, &path).await.contains("onnection refused").then_some(())
    })
    .await;
    let mut back = Broker::bind(addr, None, Vec::new()).await;
    assert_eq!(back.take(10).await.iter().map(value).collect::<Vec<_>>(), (6..=15).collect::<Vec<_>>());
    settled(&gateway, 30.0).await;
    let shown = gateway.get(&path).await.expect(200).json();
    assert_eq!((&shown["attempts"], shown.get("lastError")), (&json!(0), None));
}

// MQTT 3.1.1, section 3.2.2.3, and MQTT 5, section 3.2.2.2: bad user name or password.
#[tokio::test]
async fn a_login_that_is_refused_is_shown_and_tried_again_until_somebody_mends_it() {
    let (gateway, device) = line("").await;
    for (version, reason) in [("mqtt3.1.1", 4), ("mqtt5.0", 0x86)] {
        let mut broker = Broker::start().await;
        broker.refuse_logins(reason);
        let paths = [
            publish(&gateway, "subA", &format!("mqtt://u:p@{}/a", broker.addr), version, 1).await,
            publish(&gateway, "subB", &format!("mqtt://u:p@{}/b", broker.addr), version, 1).await,
        ];
        measure(&gateway, &device, 1..=1).await;
        for path in &paths {
            assert_eq!(trouble(&gateway, path).await, "the broker refused the connection: BadUserNamePassword");
        }
        broker.refuse_logins(0);
        assert_eq!(broker.take(2).await.iter().map(value).collect::<Vec<_>>(), [1, 1]);
        for path in &paths {
            gateway.delete(path).await.expect(204);
        }
    }
}

// MQTT 5, sections 3.2.2.3.4 and 3.2.2.3.6: exceeding the broker's limits is a protocol error, which would close the
// connection that all consumers share.
#[tokio::test]
async fn what_a_broker_does_not_take_is_not_sent_and_harms_no_other() {
    let (gateway, device) = line("").await;
    // A maximum QoS of 1, and a maximum packet size of 2000 bytes.
    let limits = vec![0x24, 1, 0x27, 0, 0, 7, 0xd0];
    let mut broker = Broker::bind(([127, 0, 0, 1], 0).into(), None, limits).await;
    let uri = format!("mqtt://{}/t", broker.addr);
    let second = publish(&gateway, "subA", &uri, "mqtt5.0", 2).await;
    let mut request = wanted("subB", &uri);
    request["push"]["headers"] = json!({"X-Long": "x".repeat(2000)});
    let made = gateway.post(PATH, &request).await.expect(201).json();
    publish(&gateway, "subC", &uri, "mqtt5.0", 1).await;
    measure(&gateway, &device, 1..=3).await;
    assert_eq!(broker.take(3).await.iter().map(value).collect::<Vec<_>>(), [1, 2, 3]);
    assert_eq!(trouble(&gateway, &second).await, "the broker supports a qos of at most 1");
    let long = trouble(&gateway, &format!("{PATH}/{}", made["id"].as_str().unwrap())).await;
    assert_eq!(long, "the message is too long for the broker, whose limit is 2000 bytes");
    assert_eq!(broker.connections(), 1);
}

#[tokio::test]
async fn brokers_are_reached_only_where_they_are_allowed_and_trusted() {
    let gateway = Gateway::with("[push]\nallow_plain = true\nretry_seconds = 1").await;
    let device = gateway.device("pump").await;
    gateway.subscribe(&forwarded("Sub1", &device)).await;
    let broker = Broker::start().await;
    let port = broker.addr.port();
    for scheme in ["mqtt", "mqtts"] {
        let request = wanted("subA", &format!("{scheme}://127.0.0.1:{port}/t"));
        gateway.post(PATH, &request).await.error(422, "push.allowed_networks");
    }
    // A host name is checked when it is resolved for a connection.
    let path = push(&gateway, "subA", &format!("mqtt://localhost:{port}/t")).await;
    measure(&gateway, &device, 1..=1).await;
    let said = trouble(&gateway, &path).await;
    assert!(said.contains("may not be reached;") && said.contains("push.allowed_networks"), "{said}");
    assert_eq!(broker.connections(), 0);

    let authority = Authority::new();
    let ca = format!("ca = '{}'", authority.file("ca.pem").display());
    for (more, trusted) in [(&*ca, true), ("", false)] {
        let (gateway, device) = line(more).await;
        let mut broker = Broker::bind(([127, 0, 0, 1], 0).into(), Some(authority.acceptor()), Vec::new()).await;
        let mut paths = Vec::new();
        for (subscriber, version) in [("subA", "mqtt3.1.1"), ("subB", "mqtt5.0")] {
            let uri = format!("mqtts://{}/t", broker.addr);
            paths.push(publish(&gateway, subscriber, &uri, version, 1).await);
        }
        measure(&gateway, &device, 1..=1).await;
        if trusted {
            assert_eq!(broker.take(2).await.iter().map(value).collect::<Vec<_>>(), [1, 1]);
            continue;
        }
        for path in paths {
            let said = trouble(&gateway, &path).await;
            assert!(said.contains("certificate"), "{said}");
        }
        assert!(broker.rest().is_empty());
    }
}

/// Reads publications until `count` distinct messages have arrived on the topic `ok`. Returns them in order of first
/// arrival.
async fn arrivals(broker: &mut Broker, count: usize, value: impl Fn(&Published) -> u64) -> Vec<u64> {
    let mut values = Vec::new();
    let all = async {
        while values.len() < count {
            let published = broker.next().await;
            if published.topic == "ok" && !values.contains(&value(&published)) {
                values.push(value(&published));
            }
        }
    };
    let _ = tokio::time::timeout(crate::harness::PATIENCE / 2, all).await;
    values
}

/// The ways in which brokers close a connection after a publication to a forbidden topic. 0x87 is "not authorized".
const CLOSINGS: [(&str, Verdict); 3] =
    [("mqtt3.1.1", Verdict::Close), ("mqtt5.0", Verdict::Close), ("mqtt5.0", Verdict::Disconnect(0x87))];

#[tokio::test]
async fn a_neighbour_with_a_forbidden_topic_costs_no_message() {
    let (gateway, device) = line("").await;
    for (version, verdict) in CLOSINGS {
        for (culprit_qos, qos) in [(0, 0), (1, 0), (0, 1), (1, 1), (2, 2)] {
            let mut broker = Broker::start().await;
            broker.forbid(verdict);
            let uri = |topic: &str| format!("mqtt://{}/{topic}", broker.addr);
            let paths = [
                publish(&gateway, "culprit", &uri("forbidden/t"), version, culprit_qos).await,
                publish(&gateway, "neighbour", &uri("ok"), version, qos).await,
            ];
            measure(&gateway, &device, 1..=30).await;
            let case = format!("{version}, {verdict:?}, QoS {culprit_qos} and {qos}");
            assert_eq!(arrivals(&mut broker, 30, value).await, (1..=30).collect::<Vec<_>>(), "{case}");
            for path in paths {
                gateway.delete(&path).await.expect(204);
            }
        }
    }
    assert!(gateway.stderr().contains("QoS 0 messages may be lost"), "the culprit's losses went unnoticed");
}

#[tokio::test]
async fn an_ngsi_ld_neighbour_with_a_forbidden_topic_costs_no_notification() {
    for (version, verdict) in CLOSINGS {
        let gateway = Gateway::with(&settings("")).await;
        let mut broker = Broker::start().await;
        broker.forbid(verdict);
        for topic in ["forbidden/t", "ok"] {
            let uri = format!("mqtt://{}/{topic}", broker.addr);
            let endpoint = json!({"uri": uri, "notifierInfo": [{"key": "MQTT-Version", "value": version}]});
            let subscription =
                json!({"type": "Subscription", "entities": [{"type": "Room"}], "notification": {"endpoint": endpoint}});
            gateway.post("/ngsi-ld/v1/subscriptions", &subscription).await.expect(201);
        }
        for number in 1..=30 {
            let room =
                json!({"id": format!("urn:a:{number}"), "type": "Room", "n": {"type": "Property", "value": number}});
            gateway.post("/ngsi-ld/v1/entities", &room).await.expect(201);
        }
        let number = |published: &Published| published.message["body"]["data"][0]["n"]["value"].as_u64().unwrap();
        assert_eq!(arrivals(&mut broker, 30, number).await, (1..=30).collect::<Vec<_>>(), "{version}, {verdict:?}");
    }
}

#[tokio::test]
async fn the_retries_of_a_culprit_do_not_cut_the_shared_connection() {
    let (gateway, device) = line("").await;
    for (version, verdict) in CLOSINGS {
        let mut broker = Broker::start().await;
        broker.forbid(verdict);
        let addr = broker.addr;
        let culprit = publish(&gateway, "culprit", &format!("mqtt://{addr}/forbidden/t"), version, 1).await;
        measure(&gateway, &device, 1..=1).await;
        // The client id distinguishes the shared connection from a dedicated one, even after a reconnect.
        let attempts = broker.take(3).await;
        let clients: Vec<_> = attempts.iter().map(|attempt| &attempt.login.client_id).collect();
        assert!(clients[0] != clients[1] && clients[1] == clients[2], "{version}, {verdict:?}: {clients:?}");
        gateway.delete(&culprit).await.expect(204);
    }
}

#[tokio::test]
async fn beyond_64_connections_qos_0_consumers_share_one_with_qos_1() {
    // The second broker has a maximum QoS of 0.
    for (limits, raised, connections) in [(vec![], 6, 65), (vec![0x24, 0], 0, 71)] {
        let (gateway, device) = line("").await;
        let mut broker = Broker::bind(([127, 0, 0, 1], 0).into(), None, limits).await;
        for number in 0..70 {
            let topic = format!("T{number}");
            gateway.subscribe(&forwarded(&topic, &device)).await;
            let push = json!({"uri": format!("mqtt://{}/{topic}", broker.addr), "qos": 0});
            gateway.post(PATH, &json!({"subscription": topic, "subscriber": "sub", "push": push})).await.expect(201);
        }
        measure(&gateway, &device, 1..=1).await;
        let published = broker.take(70).await;
        assert_eq!(published.iter().map(|one| &one.topic).collect::<BTreeSet<_>>().len(), 70);
        assert_eq!((published.iter().filter(|one| one.qos == 1).count(), broker.connections()), (raised, connections));
    }
}

#[tokio::test]
async fn a_broker_without_mqtt_5_is_answered_with_advice() {
    let (gateway, device) = line("").await;
    let (old, strict) = (Broker::start().await, Broker::start().await);
    old.refuse_version_5();
    // "Unsupported protocol version".
    strict.refuse_logins(0x84);
    let paths = [
        push(&gateway, "subA", &format!("mqtt://{}/t", old.addr)).await,
        push(&gateway, "subB", &format!("mqtt://{}/t", strict.addr)).await,
    ];
    measure(&gateway, &device, 1..=1).await;
    for path in paths {
        let error = trouble(&gateway, &path).await;
        assert!(error.contains("set mqttVersion") && error.contains("mqtt3.1.1"), "{error}");
    }
}
