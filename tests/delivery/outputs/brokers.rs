//! Push consumers whose endpoint is an MQTT broker.

use std::collections::BTreeSet;

use super::*;
use crate::harness::{BrokerAction, MockBroker, ReceivedPublish};
use crate::rules::wait_for_json;

fn measured_value(published: &ReceivedPublish) -> u64 {
    value_of(&published.message["body"])
}

/// Creates a push consumer of `Sub1` that publishes to the broker and topic in `uri`. Returns its path.
async fn create_mqtt_consumer(gateway: &Gateway, subscriber: &str, uri: &str, version: &str, qos: u8) -> String {
    let mut request = consumer_request(subscriber, uri);
    request["push"]["mqttVersion"] = version.into();
    request["push"]["qos"] = qos.into();
    let created = gateway.post(PATH, &request).await.expect(201).json();
    format!("{PATH}/{}", created["id"].as_str().unwrap())
}

#[tokio::test]
async fn messages_are_published_in_each_version_and_qos() {
    let (mut gateway, device) = start_gateway("").await;
    let mut broker = MockBroker::start().await;
    let addr = broker.addr;
    let mut subscribers = Vec::new();
    for (version, level) in [("mqtt3.1.1", 4), ("mqtt5.0", 5)] {
        for qos in 0..=2 {
            let subscriber = format!("sub{level}{qos}");
            let mut request = consumer_request(&subscriber, &format!("mqtt://u:p%40s@{addr}/a%20b/{qos}"));
            request["push"]["headers"] = json!({"X-Site": "north"});
            request["push"]["mqttVersion"] = version.into();
            request["push"]["qos"] = qos.into();
            let created = gateway.post(PATH, &request).await.expect(201).json();
            let uri = format!("mqtt://u:***@{addr}/a%20b/{qos}");
            let expected_push = json!({"uri": uri, "headers": {"X-Site": "***"}, "mqttVersion": version, "qos": qos});
            assert_eq!(created["push"], expected_push);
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
    wait_until_acknowledged(&gateway, 6.0).await;
    assert_eq!(broker.connections(), 4, "for each version, a shared one and one for QoS 0");
    assert!(!gateway.stderr().contains("p@s") && !gateway.stderr().contains("p%40s"));
    gateway.restart().await;
    assert_eq!(broker.disconnects(), 4);
    // A redelivered message would arrive before these.
    measure(&gateway, &device, 2..=100).await;
    let all = broker.take(99 * 6).await;
    for (subscriber, ..) in &subscribers {
        let own = all.iter().filter(|one| one.message["metadata"]["Tidegate-Subscriber"] == **subscriber);
        assert_eq!(own.map(measured_value).collect::<Vec<_>>(), (2..=100).collect::<Vec<_>>(), "{subscriber}");
    }
}

// MQTT 5, sections 3.4.2.1 and 3.5.2.1: 0x97 is "quota exceeded", 0x87 "not authorized".
#[tokio::test]
async fn failure_resends_in_order_from_the_oldest_unacknowledged() {
    let (gateway, device) = start_gateway("timeout_seconds = 1").await;
    let mut broker = MockBroker::start().await;
    let mut count = 0;
    for qos in [1, 2] {
        let uri = format!("mqtt://{}/t", broker.addr);
        let path = create_mqtt_consumer(&gateway, &format!("sub{qos}"), &uri, "mqtt5.0", qos).await;
        for (verdict, outcome) in [
            (BrokerAction::Refuse(0x97), "unavailable"),
            (BrokerAction::Refuse(0x87), "refused"),
            (BrokerAction::Close, "unreachable"),
            (BrokerAction::NoReply, "timeout"),
        ] {
            let connections = broker.connections();
            broker.script([BrokerAction::Ack, verdict]);
            let expected: Vec<_> = (count + 1..=count + 20).collect();
            measure(&gateway, &device, count + 1..=count + 20).await;
            count += 20;
            wait_until_acknowledged(&gateway, count as f64).await;
            let seen: Vec<_> = broker.drain().iter().map(measured_value).collect();
            let last_positions: Vec<_> =
                expected.iter().map(|value| seen.iter().rposition(|other| other == value).unwrap()).collect();
            assert!(last_positions.is_sorted() && seen.len() > 20, "{verdict:?}: {seen:?}");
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
async fn unavailable_broker_delays_no_other_and_catches_up() {
    let (gateway, device) = start_gateway("timeout_seconds = 1").await;
    let (mut failing, mut healthy) = (MockBroker::start().await, MockBroker::start().await);
    let path = create_mqtt_consumer(&gateway, "subA", &format!("mqtt://{}/t", failing.addr), "mqtt5.0", 1).await;
    create_mqtt_consumer(&gateway, "subB", &format!("mqtt://{}/t", healthy.addr), "mqtt3.1.1", 1).await;
    measure(&gateway, &device, 1..=5).await;
    assert_eq!(failing.take(5).await.iter().map(measured_value).collect::<Vec<_>>(), [1, 2, 3, 4, 5]);
    wait_until_acknowledged(&gateway, 10.0).await;
    failing.set_default(BrokerAction::NoReply);
    measure(&gateway, &device, 6..=10).await;
    assert_eq!(healthy.take(10).await.iter().map(measured_value).collect::<Vec<_>>(), (1..=10).collect::<Vec<_>>());
    eventually("the timeout is reported", async || {
        (wait_for_error(&gateway, &path).await == "no response within 1 s").then_some(())
    })
    .await;
    let addr = failing.addr;
    drop(failing);
    measure(&gateway, &device, 11..=15).await;
    assert_eq!(healthy.take(5).await.iter().map(measured_value).collect::<Vec<_>>(), (11..=15).collect::<Vec<_>>());
    eventually("the refused connection is reported", async || {
        wait_for_error(&gateway, &path).await.contains("onnection refused").then_some(())
    })
    .await;
    let mut restarted = MockBroker::bind(addr, None, Vec::new()).await;
    assert_eq!(restarted.take(10).await.iter().map(measured_value).collect::<Vec<_>>(), (6..=15).collect::<Vec<_>>());
    wait_until_acknowledged(&gateway, 30.0).await;
    let consumer = gateway.get(&path).await.expect(200).json();
    assert_eq!((&consumer["attempts"], consumer.get("lastError")), (&json!(0), None));
}

// MQTT 3.1.1, section 3.2.2.3, and MQTT 5, section 3.2.2.2: bad user name or password.
#[tokio::test]
async fn rejected_login_is_reported_and_retried_until_fixed() {
    let (gateway, device) = start_gateway("").await;
    for (version, reason) in [("mqtt3.1.1", 4), ("mqtt5.0", 0x86)] {
        let mut broker = MockBroker::start().await;
        broker.refuse_logins(reason);
        let paths = [
            create_mqtt_consumer(&gateway, "subA", &format!("mqtt://u:p@{}/a", broker.addr), version, 1).await,
            create_mqtt_consumer(&gateway, "subB", &format!("mqtt://u:p@{}/b", broker.addr), version, 1).await,
        ];
        measure(&gateway, &device, 1..=1).await;
        for path in &paths {
            let error = wait_for_error(&gateway, path).await;
            assert!(error.starts_with("the broker refused the connection: BadUserNamePassword; check the"), "{error}");
        }
        broker.refuse_logins(0);
        assert_eq!(broker.take(2).await.iter().map(measured_value).collect::<Vec<_>>(), [1, 1]);
        for path in &paths {
            gateway.delete(path).await.expect(204);
        }
    }
}

// MQTT 5, sections 3.2.2.3.4 and 3.2.2.3.6: exceeding the broker's limits is a protocol error, which would close the
// connection that all consumers share.
#[tokio::test]
async fn messages_beyond_the_broker_limits_are_not_sent() {
    let (gateway, device) = start_gateway("").await;
    // A maximum QoS of 1, and a maximum packet size of 2000 bytes.
    let limits = vec![0x24, 1, 0x27, 0, 0, 7, 0xd0];
    let mut broker = MockBroker::bind(([127, 0, 0, 1], 0).into(), None, limits).await;
    let uri = format!("mqtt://{}/t", broker.addr);
    let qos_2_consumer = create_mqtt_consumer(&gateway, "subA", &uri, "mqtt5.0", 2).await;
    let mut request = consumer_request("subB", &uri);
    request["push"]["headers"] = json!({"X-Long": "x".repeat(2000)});
    let created = gateway.post(PATH, &request).await.expect(201).json();
    create_mqtt_consumer(&gateway, "subC", &uri, "mqtt5.0", 1).await;
    measure(&gateway, &device, 1..=3).await;
    assert_eq!(broker.take(3).await.iter().map(measured_value).collect::<Vec<_>>(), [1, 2, 3]);
    assert_eq!(wait_for_error(&gateway, &qos_2_consumer).await, "the broker supports a qos of at most 1");
    let dead_letters = format!("{PATH}/{}/dead-letters", created["id"].as_str().unwrap());
    let too_long = json!({"error": "the message is too long for the broker, whose limit is 2000 bytes"});
    wait_for_json(&gateway, &dead_letters, "/deadLetters/2", &too_long).await;
    assert_eq!(broker.connections(), 1);
}

#[tokio::test]
async fn brokers_must_be_allowed_and_trusted() {
    let gateway = Gateway::with_config("[push]\nallow_plain = true\nretry_seconds = 1").await;
    let device = gateway.device("pump").await;
    gateway.subscribe(&measurement_subscription("Sub1", &device)).await;
    let broker = MockBroker::start().await;
    let port = broker.addr.port();
    for scheme in ["mqtt", "mqtts"] {
        let request = consumer_request("subA", &format!("{scheme}://127.0.0.1:{port}/t"));
        gateway.post(PATH, &request).await.expect_error(422, "push.allowed_networks");
    }
    // A host name is checked when it is resolved for a connection.
    let path = create_push_consumer(&gateway, "subA", &format!("mqtt://localhost:{port}/t")).await;
    measure(&gateway, &device, 1..=1).await;
    let error = wait_for_error(&gateway, &path).await;
    assert!(error.contains("may not be reached;") && error.contains("push.allowed_networks"), "{error}");
    assert_eq!(broker.connections(), 0);

    let test_ca = TestCa::new();
    let ca = format!("ca = '{}'", test_ca.file("ca.pem").display());
    for (extra_config, trusted) in [(&*ca, true), ("", false)] {
        let (gateway, device) = start_gateway(extra_config).await;
        let mut broker = MockBroker::bind(([127, 0, 0, 1], 0).into(), Some(test_ca.acceptor()), Vec::new()).await;
        let mut paths = Vec::new();
        for (subscriber, version) in [("subA", "mqtt3.1.1"), ("subB", "mqtt5.0")] {
            let uri = format!("mqtts://{}/t", broker.addr);
            paths.push(create_mqtt_consumer(&gateway, subscriber, &uri, version, 1).await);
        }
        measure(&gateway, &device, 1..=1).await;
        if trusted {
            assert_eq!(broker.take(2).await.iter().map(measured_value).collect::<Vec<_>>(), [1, 1]);
            continue;
        }
        for path in paths {
            let error = wait_for_error(&gateway, &path).await;
            assert!(error.contains("certificate"), "{error}");
        }
        assert!(broker.drain().is_empty());
    }
}

/// Reads publications until `count` distinct messages have arrived on the topic `ok`. Returns them in order of first
/// arrival.
async fn receive_distinct(broker: &mut MockBroker, count: usize, value: impl Fn(&ReceivedPublish) -> u64) -> Vec<u64> {
    let mut values = Vec::new();
    let all = async {
        while values.len() < count {
            let published = broker.next().await;
            if published.topic == "ok" && !values.contains(&value(&published)) {
                values.push(value(&published));
            }
        }
    };
    let _ = tokio::time::timeout(crate::harness::TEST_TIMEOUT / 2, all).await;
    values
}

/// The ways in which brokers close a connection after a publication to a forbidden topic. 0x87 is "not authorized".
const DISCONNECT_CASES: [(&str, BrokerAction); 3] =
    [("mqtt3.1.1", BrokerAction::Close), ("mqtt5.0", BrokerAction::Close), ("mqtt5.0", BrokerAction::Disconnect(0x87))];

#[tokio::test]
async fn forbidden_topic_of_one_consumer_loses_no_message_of_another() {
    let (gateway, device) = start_gateway("").await;
    for (version, verdict) in DISCONNECT_CASES {
        for (culprit_qos, qos) in [(0, 0), (1, 0), (0, 1), (1, 1), (2, 2)] {
            let mut broker = MockBroker::start().await;
            broker.set_forbidden_action(verdict);
            let uri = |topic: &str| format!("mqtt://{}/{topic}", broker.addr);
            let paths = [
                create_mqtt_consumer(&gateway, "culprit", &uri("forbidden/t"), version, culprit_qos).await,
                create_mqtt_consumer(&gateway, "neighbour", &uri("ok"), version, qos).await,
            ];
            measure(&gateway, &device, 1..=30).await;
            let case = format!("{version}, {verdict:?}, QoS {culprit_qos} and {qos}");
            assert_eq!(receive_distinct(&mut broker, 30, measured_value).await, (1..=30).collect::<Vec<_>>(), "{case}");
            for path in paths {
                gateway.delete(&path).await.expect(204);
            }
        }
    }
    assert!(gateway.stderr().contains("QoS 0 messages may be lost"), "the culprit's losses went unnoticed");
}

#[tokio::test]
async fn forbidden_topic_of_one_ngsi_subscription_loses_no_notification_of_another() {
    for (version, verdict) in DISCONNECT_CASES {
        let gateway = Gateway::with_config(&settings("")).await;
        let mut broker = MockBroker::start().await;
        broker.set_forbidden_action(verdict);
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
        let number = |published: &ReceivedPublish| published.message["body"]["data"][0]["n"]["value"].as_u64().unwrap();
        assert_eq!(
            receive_distinct(&mut broker, 30, number).await,
            (1..=30).collect::<Vec<_>>(),
            "{version}, {verdict:?}"
        );
    }
}

#[tokio::test]
async fn rejected_consumer_retries_on_a_dedicated_connection() {
    let (gateway, device) = start_gateway("").await;
    for (version, verdict) in DISCONNECT_CASES {
        let mut broker = MockBroker::start().await;
        broker.set_forbidden_action(verdict);
        let addr = broker.addr;
        let culprit =
            create_mqtt_consumer(&gateway, "culprit", &format!("mqtt://{addr}/forbidden/t"), version, 1).await;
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
    for (limits, upgraded, connections) in [(vec![], 6, 65), (vec![0x24, 0], 0, 71)] {
        let (gateway, device) = start_gateway("").await;
        let mut broker = MockBroker::bind(([127, 0, 0, 1], 0).into(), None, limits).await;
        for number in 0..70 {
            let topic = format!("T{number}");
            gateway.subscribe(&measurement_subscription(&topic, &device)).await;
            let push = json!({"uri": format!("mqtt://{}/{topic}", broker.addr), "qos": 0});
            gateway.post(PATH, &json!({"subscription": topic, "subscriber": "sub", "push": push})).await.expect(201);
        }
        measure(&gateway, &device, 1..=1).await;
        let published = broker.take(70).await;
        assert_eq!(published.iter().map(|one| &one.topic).collect::<BTreeSet<_>>().len(), 70);
        assert_eq!(
            (published.iter().filter(|one| one.qos == 1).count(), broker.connections()),
            (upgraded, connections)
        );
    }
}

#[tokio::test]
async fn error_suggests_3_1_1_if_the_broker_lacks_mqtt_5() {
    let (gateway, device) = start_gateway("").await;
    let (old, strict) = (MockBroker::start().await, MockBroker::start().await);
    old.refuse_version_5();
    // "Unsupported protocol version".
    strict.refuse_logins(0x84);
    let paths = [
        create_push_consumer(&gateway, "subA", &format!("mqtt://{}/t", old.addr)).await,
        create_push_consumer(&gateway, "subB", &format!("mqtt://{}/t", strict.addr)).await,
    ];
    measure(&gateway, &device, 1..=1).await;
    for path in paths {
        let error = wait_for_error(&gateway, &path).await;
        assert!(error.contains("set mqttVersion") && error.contains("mqtt3.1.1"), "{error}");
    }
}

#[tokio::test]
async fn connection_reset_is_reported_without_a_decoding_prefix() {
    let (gateway, device) = start_gateway("").await;
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let uri = format!("mqtt://{}/a", listener.local_addr().unwrap());
    tokio::spawn(async move {
        while let Ok((socket, _)) = listener.accept().await {
            // Closing a socket with unread data resets the connection.
            let _ = socket.peek(&mut [0]).await;
        }
    });
    let paths = [
        create_mqtt_consumer(&gateway, "v3", &uri, "mqtt3.1.1", 1).await,
        create_mqtt_consumer(&gateway, "v5", &uri, "mqtt5.0", 1).await,
    ];
    gateway.measure(&device, "t", 1).await;
    for path in paths {
        let consumer = eventually("the reset is reported", async || {
            Some(gateway.get(&path).await.expect(200).text()).filter(|text| text.contains("reset by peer"))
        })
        .await;
        assert!(!consumer.contains("serialization"), "{consumer}");
    }
}
