//! The broker's data in format 30 opens whole, and the limits that all clients share delete none of it at startup.
//!
//! The rows are encoded here field by field, so that they do not change with the gateway's own encoding.

use flowsdk::mqtt_serde::control_packet::MqttPacket;
use flowsdk::mqtt_serde::mqttv5::Property;
use flowsdk::mqtt_serde::mqttv5::pubcomp::MqttPubComp;
use flowsdk::mqtt_serde::mqttv5::publish::MqttPublish;
use flowsdk::mqtt_serde::mqttv5::pubrec::MqttPubRec;
use flowsdk::mqtt_serde::mqttv5::pubrel::MqttPubRel;
use sqlx::{Connection as _, SqliteConnection};

use super::{HOUR, NOT_AUTHORIZED, NOTHING, TestBroker, line};
use crate::harness::{Mqtt5Login, PASSWORD, leb128, publication};
use crate::storage::upgrades::write_old_database;

/// The last format whose broker had no shared limits.
const FORMAT: i64 = 30;

/// A protobuf field with an integer. It is omitted if it is 0.
fn integer(tag: u8, value: u64) -> Vec<u8> {
    if value == 0 {
        return Vec::new();
    }
    let mut bytes = vec![tag << 3];
    prost::encoding::encode_varint(value, &mut bytes);
    bytes
}

/// A protobuf field with text, bytes or a message.
fn nested(tag: u8, bytes: &[u8]) -> Vec<u8> {
    [&[tag << 3 | 2][..], &leb128(bytes.len()), bytes].concat()
}

/// An element of `mqtt_message.receivers`. An `identifier` of 0 means none.
fn receiver(session: u64, qos: u8, identifier: u8) -> Vec<u8> {
    let identifiers = if identifier == 0 { Vec::new() } else { nested(4, &[identifier]) };
    nested(1, &[integer(1, session), integer(2, (qos == 2).into()), identifiers].concat())
}

/// An element of `mqtt_session.in_flight`. The `message_id` is 0 after the PUBREC.
fn in_flight(packet_id: u64, qos: u64, message_id: u64) -> Vec<u8> {
    nested(1, &[integer(1, packet_id), integer(2, qos), integer(3, message_id)].concat())
}

/// The database of a stopped gateway, in [`FORMAT`].
struct OldDatabase {
    broker: TestBroker,
    connection: SqliteConnection,
    now_ms: i64,
}

impl OldDatabase {
    /// `config` applies when the gateway opens the database.
    async fn create(config: &str) -> Self {
        let mut broker = TestBroker::with_config(config).await;
        broker.gateway.stop().await;
        write_old_database(&broker.gateway, "", FORMAT).await;
        let mut connection = broker.gateway.database().await;
        let now_ms = sqlx::query_scalar("SELECT unixepoch() * 1000").fetch_one(&mut connection).await.unwrap();
        let mut database = Self { broker, connection, now_ms };
        database.execute("BEGIN; DELETE FROM push; UPDATE user SET roles = roles || ',ROLE_TIDEGATE_MQTT_ADMIN'").await;
        database
    }

    async fn execute(&mut self, sql: &'static str) {
        sqlx::raw_sql(sql).execute(&mut self.connection).await.unwrap();
    }

    fn message(&self, topic: &str, qos: u64, retain: bool, payload: &[u8]) -> Vec<u8> {
        let (topic, payload) = (nested(1, topic.as_bytes()), nested(2, payload));
        [topic, payload, integer(3, qos), integer(4, retain.into()), integer(5, self.now_ms as u64)].concat()
    }

    /// Adds an offline session of the administrator.
    async fn add_session(&mut self, id: i64, client_id: &str, sent_through: i64, in_flight: &[Vec<u8>]) {
        let query = sqlx::query("INSERT INTO mqtt_session VALUES (?, 'edge', 'admin', ?, ?, ?, NULL, NULL, ?, ?)");
        let query = query.bind(id).bind(client_id).bind(HOUR).bind(self.now_ms);
        query.bind(sent_through).bind(in_flight.concat()).execute(&mut self.connection).await.unwrap();
    }

    async fn add_subscription(&mut self, session: i64, filter: &str, qos: u8) {
        let query = sqlx::query("INSERT INTO mqtt_subscription VALUES (?, ?, ?, NULL)");
        query.bind(session).bind(filter).bind(qos).execute(&mut self.connection).await.unwrap();
    }

    /// Adds subscriptions that count as 16 KB each, and that match no message.
    async fn add_long_filters(&mut self, session: i64, count: usize) {
        for number in 0..count {
            self.add_subscription(session, &format!("{number}/{}", "x".repeat(4_000)), 1).await;
        }
    }

    /// Adds a queued message with the next id.
    async fn add_message(&mut self, topic: &str, payload: &[u8], receivers: &[Vec<u8>]) {
        let list = [receivers.concat(), integer(2, (topic.len() + payload.len()) as u64)].concat();
        let query = sqlx::query("INSERT INTO mqtt_message VALUES (NULL, ?, ?, ?)").bind(self.now_ms).bind(list);
        query.bind(self.message(topic, 2, false, payload)).execute(&mut self.connection).await.unwrap();
    }

    async fn add_retained(&mut self, topic: &str, payload: &str) {
        let query = sqlx::query("INSERT INTO mqtt_retained VALUES ('edge', ?, ?)").bind(topic);
        query.bind(self.message(topic, 1, true, payload.as_bytes())).execute(&mut self.connection).await.unwrap();
    }

    /// Starts the gateway on the database.
    async fn upgrade(mut self) -> TestBroker {
        self.execute("COMMIT").await;
        self.connection.close().await.unwrap();
        self.broker.start_process().await;
        self.broker
    }
}

/// A QoS 2 publication with a chosen packet id.
fn qos_2_publication(topic: &str, packet_id: u16, payload: &str) -> MqttPublish {
    MqttPublish { packet_id: Some(packet_id), ..publication(topic, 2, payload) }
}

#[tokio::test]
async fn queues_and_shared_subscriptions_continue() {
    let mut old = OldDatabase::create("").await;
    // The display has acknowledged the first message, but not the second.
    old.add_session(1, "display", 2, &[in_flight(7, 1, 2)]).await;
    old.add_subscription(1, "hall/#", 1).await;
    for (id, client_id) in [(2, "worker a"), (3, "worker b")] {
        old.add_session(id, client_id, 0, &[]).await;
        old.add_subscription(id, "$share/crew/hall/+", 1).await;
    }
    old.execute("UPDATE mqtt_subscription SET identifier = 9 WHERE session = 1").await;
    for number in 1..=100_u64 {
        let receivers = [receiver(1, 1, 9), receiver(2 + number % 2, 1, 0)];
        old.add_message("hall/temp", number.to_string().as_bytes(), &receivers).await;
    }
    let mut broker = old.upgrade().await;
    for number in 101..=102 {
        broker.publish("hall/temp", 1, number.to_string()).await;
    }

    let mut display = broker.resume("display").await;
    for number in 2..=102 {
        let message = display.receive().await;
        assert_eq!((line(&message), message.dup), (format!("hall/temp {number}"), number == 2));
        assert_eq!(message.packet_id, Some(5 + number));
        assert_eq!(message.properties, [Property::SubscriptionIdentifier(9)]);
    }
    let mut new_messages = Vec::new();
    for (client_id, first) in [("worker a", 2), ("worker b", 1)] {
        let mut worker = broker.resume(client_id).await;
        for number in (first..=100).step_by(2) {
            assert_eq!(line(&worker.receive().await), format!("hall/temp {number}"));
        }
        new_messages.push(line(&worker.receive().await));
        worker.disconnect().await;
    }
    new_messages.sort();
    assert_eq!(new_messages, ["hall/temp 101", "hall/temp 102"]);
    broker.wait_for_rows("mqtt_message", 0).await;
}

#[tokio::test]
async fn qos_2_handshakes_continue() {
    let mut old = OldDatabase::create("").await;
    // The subscriber has sent the PUBREC for the first message, and nothing for the second.
    old.add_session(1, "subscriber", 2, &[in_flight(1, 2, 0), in_flight(2, 2, 2)]).await;
    old.add_subscription(1, "valve", 2).await;
    for payload in ["first", "second", "third"] {
        old.add_message("valve", payload.as_bytes(), &[receiver(1, 2, 0)]).await;
    }
    // The gateway has stored the third message, but its publisher has not got the PUBREC.
    old.add_session(2, "controller", 0, &[]).await;
    old.execute("INSERT INTO mqtt_received VALUES (2, 40)").await;
    let mut broker = old.upgrade().await;

    let mut controller = broker.resume("controller").await;
    controller.send(&MqttPublish { dup: true, ..qos_2_publication("valve", 40, "third") }).await;
    assert_eq!(controller.next().await, Some(MqttPacket::PubRec5(MqttPubRec::new_success(40))));
    controller.send(&MqttPubRel::new_success(40)).await;
    assert_eq!(controller.next().await, Some(MqttPacket::PubComp5(MqttPubComp::new_success(40))));

    let mut subscriber = broker.resume("subscriber").await;
    assert_eq!(subscriber.next().await, Some(MqttPacket::PubRel5(MqttPubRel::new_success(1))));
    subscriber.send(&MqttPubComp::new_success(1)).await;
    let resent = subscriber.receive().await;
    assert_eq!((line(&resent).as_str(), resent.qos, resent.packet_id, resent.dup), ("valve second", 2, Some(2), true));
    assert_eq!(broker.drain(&mut subscriber, "valve").await, ["valve third"]);
}

#[tokio::test]
async fn retained_messages_wills_and_permissions_remain() {
    let mut old = OldDatabase::create("").await;
    old.add_retained("status/pump", "online").await;
    old.add_retained("status/valve", "online").await;
    old.add_session(1, "pump", 0, &[]).await;
    let will = old.message("status/pump", 1, true, b"offline");
    let query = sqlx::query("UPDATE mqtt_session SET will_due = disconnected, will = ?").bind(will);
    query.execute(&mut old.connection).await.unwrap();
    old.execute(
        r#"INSERT INTO user(tenant, name, hash, roles, profile) SELECT tenant, 'meter', hash, '', profile FROM user;
           INSERT INTO mqtt_permission VALUES ('edge', 'meter', '{"publish":["meters/{user}"],"subscribe":[]}')"#,
    )
    .await;
    let mut broker = old.upgrade().await;

    broker.wait_for_rows("mqtt_session WHERE will NOT NULL", 0).await;
    assert_eq!(broker.retained("status/+").await, ["status/pump offline", "status/valve online"]);
    let _reader = broker.subscriber("reader", "meters/+", 0).await;
    let mut meter = Mqtt5Login::new("meter").user("meter", PASSWORD).connect(broker.addr()).await;
    assert_eq!(meter.publish("meters/meter", 1, "1").await, 0);
    assert_eq!(meter.publish("meters/other", 1, "1").await, NOT_AUTHORIZED);
}

#[tokio::test]
async fn data_above_the_shared_limits_is_kept() {
    // Queues may have 4 MiB, and sessions 480 KiB.
    const CONFIG: &str = "[store]\nmax_bytes = 16777216\n[retention]\nwhen_full = 'delete-oldest'\n\
                          [mqtt]\nmemory_bytes = 1048576\nsessions_per_tenant = 2\nretained_bytes = 1024";
    const MESSAGES: u8 = 20;
    let mut old = OldDatabase::create(CONFIG).await;
    for session in 1..=3 {
        let topic = format!("queue/{session}");
        old.add_session(session, &topic, 0, &[]).await;
        old.add_subscription(session, &topic, 1).await;
        old.add_long_filters(session, 13).await;
        for number in 0..MESSAGES {
            old.add_message(&topic, &vec![number; 100_000], &[receiver(session as u64, 1, 0)]).await;
        }
        old.add_retained(&format!("state/{session}"), &"x".repeat(1_000)).await;
    }
    let mut broker = old.upgrade().await;
    broker.publish("queue/1", 1, [MESSAGES]).await;
    broker.restart().await;

    assert_eq!(broker.rows("mqtt_subscription").await, 3 * 14);
    assert_eq!(broker.rows("mqtt_retained").await, 3);
    for (topic, count) in [("queue/1", MESSAGES + 1), ("queue/2", MESSAGES), ("queue/3", MESSAGES)] {
        // The client acknowledges nothing, so this also shows that `mqtt.in_flight` still applies in full.
        let mut client = broker.resume(topic).await;
        for number in 0..count {
            assert_eq!(client.message().await.payload[0], number, "{topic}");
        }
    }
    assert_eq!(broker.gateway.metric("tidegate_mqtt_messages_dropped_total").await, 0.0);
}

#[tokio::test]
async fn session_whose_filters_do_not_fit_keeps_only_its_queue() {
    let mut old = OldDatabase::create("[mqtt]\nmemory_bytes = 1048576").await;
    old.add_session(1, "large", 0, &[]).await;
    old.add_long_filters(1, 60).await;
    old.add_message("hall", b"queued", &[receiver(1, 1, 0)]).await;
    old.execute("INSERT INTO mqtt_received VALUES (1, 40)").await;
    let mut broker = old.upgrade().await;
    assert_eq!(broker.rows("mqtt_subscription").await, 60);

    let mut client = Mqtt5Login::new("large").persistent(HOUR).connect(broker.addr()).await;
    assert!(!client.session_present);
    assert_eq!(line(&client.receive().await), "hall queued");
    assert_eq!(client.subscribe("hall", 1).await, 1);
    client.disconnect().await;
    broker.restart().await;

    // The client has forgotten its packet ids, so 40 is not a duplicate.
    let mut client = broker.resume("large").await;
    assert_eq!(broker.drain(&mut client, "hall").await, NOTHING);
    client.send(&qos_2_publication("hall", 40, "new")).await;
    assert_eq!(client.response().await, Some(MqttPacket::PubRec5(MqttPubRec::new_success(40))));
    assert_eq!(broker.drain(&mut client, "hall").await, ["hall new"]);
}
