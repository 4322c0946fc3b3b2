//! Shared subscriptions, which send each message to one member of a group.

use std::collections::BTreeSet;

use flowsdk::mqtt_serde::control_packet::MqttPacket;
use flowsdk::mqtt_serde::mqttv5::Property;

use super::{TestBroker, UNMATCHED, raw_packet, raw_string};
use crate::harness::{Mqtt5Client, Mqtt5Login, PASSWORD};

const GROUP: &str = "$share/workers/jobs/+";

/// The numbers of the jobs that a member has received. The marker needs a subscription that is not shared.
async fn jobs(broker: &mut TestBroker, member: &mut Mqtt5Client) -> Vec<u8> {
    assert_eq!(member.subscribe("marker", 1).await, 1);
    let messages = broker.drain_packets(member, "marker").await;
    assert_eq!(member.unsubscribe("marker").await, 0);
    messages.iter().map(|message| message.payload[0]).collect()
}

async fn publish_jobs(broker: &mut TestBroker, numbers: std::ops::Range<u8>) {
    for number in numbers {
        broker.publish("jobs/new", 1, [number]).await;
    }
}

#[tokio::test]
async fn members_take_turns() {
    let mut broker = TestBroker::shared().await;
    broker.retain("jobs/retained", [99]).await;
    let mut members = Vec::new();
    for id in ["a", "b", "c"] {
        members.push(broker.subscriber(id, GROUP, 1).await);
    }
    let other_group = broker.subscriber("d", "$share/auditors/jobs/+", 1).await;
    let other_filter = broker.subscriber("e", "$share/workers/jobs/#", 1).await;
    publish_jobs(&mut broker, 0..6).await;
    let mut shares = Vec::new();
    for member in &mut members {
        shares.push(jobs(&mut broker, member).await);
    }
    shares.sort();
    assert_eq!(shares, [[0, 3], [1, 4], [2, 5]], "no member receives the retained message");
    for mut client in [other_group, other_filter] {
        assert_eq!(jobs(&mut broker, &mut client).await, [0, 1, 2, 3, 4, 5]);
        client.disconnect().await;
    }

    assert_eq!(members[0].unsubscribe(GROUP).await, 0);
    members.pop().unwrap().disconnect().await;
    publish_jobs(&mut broker, 6..9).await;
    assert_eq!(jobs(&mut broker, &mut members[1]).await, [6, 7, 8]);
    assert_eq!(members[1].unsubscribe(GROUP).await, 0);
    assert_eq!(broker.publisher.publish("jobs/new", 1, "").await, UNMATCHED);

    let mut old = broker.mqtt3_client("old", true).await;
    assert_eq!(old.subscribe(GROUP, 1).await, 1);
    publish_jobs(&mut broker, 9..10).await;
    let message = old.message().await;
    assert_eq!((&*message.topic_name, &*message.payload), ("jobs/new", &[9][..]));
    for filter in ["$share/workers", "$share//jobs", "$share/+/jobs", "$share/workers/s/ds"] {
        old.send_bytes(&raw_packet(0x82, &[&[0, 9], &*raw_string(filter), &[1]].concat())).await;
        let response = old.next().await;
        assert!(
            matches!(&response, Some(MqttPacket::SubAck3(ack)) if ack.return_codes == [0x80]),
            "{filter}: {response:?}"
        );
    }
}

#[tokio::test]
async fn connected_members_are_preferred_and_queued_messages_stay() {
    let mut broker = TestBroker::start().await;
    broker.new_session("a", GROUP, 1).await.disconnect().await;
    let mut b = broker.new_session("b", GROUP, 1).await;
    publish_jobs(&mut broker, 0..3).await;
    assert_eq!(jobs(&mut broker, &mut b).await, [0, 1, 2]);
    publish_jobs(&mut broker, 3..4).await;
    b.message().await;
    b.disconnect().await;

    // Without a connected member, the offline ones take turns. The group also survives a restart.
    broker.restart().await;
    publish_jobs(&mut broker, 4..8).await;
    let mut a = broker.resume("a").await;
    let first = jobs(&mut broker, &mut a).await;
    let mut b = broker.resume("b").await;
    let second = jobs(&mut broker, &mut b).await;
    let shares = (&first[..], &second[..]);
    assert!(matches!(shares, ([4, 6], [3, 5, 7]) | ([5, 7], [3, 4, 6])), "{shares:?}");
}

/// Receives and acknowledges `count` QoS 1 jobs, and returns their sorted numbers.
async fn next_jobs(member: &mut Mqtt5Client, count: usize) -> Vec<u8> {
    let mut numbers = Vec::new();
    for _ in 0..count {
        numbers.push(member.receive().await.payload[0]);
    }
    numbers.sort_unstable();
    numbers
}

#[tokio::test]
async fn the_backlog_of_an_ended_session_goes_to_another_member() {
    let mut broker = TestBroker::start().await;
    for id in ["returns", "restarts", "renews", "deleted"] {
        broker.new_session(id, GROUP, 1).await.disconnect().await;
        broker.wait_until_offline(id).await;
    }
    publish_jobs(&mut broker, 0..12).await;
    broker.restart().await;
    let mut member = broker.resume("returns").await;

    let mut restarted = broker.client("restarts").await;
    let _renewed = Mqtt5Login::new("renews").property(Property::SessionExpiryInterval(60)).connect(broker.addr()).await;
    broker.gateway.delete("/tidegate/v1/mqtt/sessions/deleted").await.expect(204);

    assert_eq!(next_jobs(&mut member, 12).await, Vec::from_iter(0..12));
    broker.wait_for_rows("mqtt_message", 0).await;
    broker.wait_for_rows("mqtt_session WHERE expiry_seconds = 0", 0).await;
    assert!(jobs(&mut broker, &mut member).await.is_empty());
    assert!(jobs(&mut broker, &mut restarted).await.is_empty());
    assert!(broker.session("renews").await.is_some());
    assert_eq!(broker.dropped("session_ended").await, 0);
}

#[tokio::test]
async fn a_slow_member_leaves_its_unacknowledged_messages_and_only_the_last_one_drops_them() {
    let mut broker = TestBroker::start().await;
    let mut slow = Mqtt5Login::new("slow").property(Property::ReceiveMaximum(1)).connect(broker.addr()).await;
    assert_eq!(slow.subscribe(GROUP, 1).await, 1);
    publish_jobs(&mut broker, 0..5).await;
    assert_eq!(slow.message().await.payload, [0]);

    // Neither the clean session nor the persistent one acknowledges job 0.
    let login = Mqtt5Login::new("expires").persistent(1).property(Property::ReceiveMaximum(1));
    let mut second = login.connect(broker.addr()).await;
    assert_eq!(second.subscribe(GROUP, 1).await, 1);
    drop(slow);
    assert_eq!(second.message().await.payload, [0]);
    let mut last = broker.new_session("last", GROUP, 1).await;
    drop(second);
    assert_eq!(next_jobs(&mut last, 5).await, [0, 1, 2, 3, 4]);
    last.disconnect().await;
    broker.wait_until_offline("last").await;
    assert_eq!(broker.dropped("session_ended").await, 0);

    publish_jobs(&mut broker, 5..8).await;
    broker.client("last").await;
    broker.wait_for_drops("session_ended", 3).await;
}

#[tokio::test]
async fn the_messages_in_flight_to_a_clean_member_are_handed_over_or_counted() {
    let mut broker = TestBroker::start().await;
    let mut first = broker.subscriber("first", GROUP, 1).await;
    publish_jobs(&mut broker, 0..6).await;
    first.receive().await;
    for _ in 1..6 {
        first.message().await;
    }
    first.ping().await;
    let mut second = broker.subscriber("second", GROUP, 1).await;
    drop(first);
    for number in 1..6 {
        assert_eq!(second.message().await.payload, [number]);
    }
    assert_eq!(broker.dropped("session_ended").await, 0);
    drop(second);
    broker.wait_for_drops("session_ended", 5).await;
}

#[tokio::test]
async fn a_message_goes_to_a_member_that_accepts_its_size() {
    let mut broker = TestBroker::start().await;
    let mut members = Vec::new();
    for (id, limit) in [("small", 200), ("large", 1_016)] {
        let mut member = Mqtt5Login::new(id).property(Property::MaximumPacketSize(limit)).connect(broker.addr()).await;
        assert_eq!(member.subscribe(GROUP, 1).await, 1);
        members.push(member);
    }
    // A PUBLISH with 1,000 bytes has exactly the size that the second member accepts.
    for (number, bytes) in (0_u8..).zip([500, 500, 1_000, 1_000, 1_001, 10, 10]) {
        broker.publish("jobs/new", 1, vec![number; bytes]).await;
    }
    assert_eq!(jobs(&mut broker, &mut members[0]).await, [5]);
    assert_eq!(jobs(&mut broker, &mut members[1]).await, [0, 1, 2, 3, 6]);
    assert_eq!(broker.dropped("too_large").await, 1);
}

#[tokio::test]
async fn a_member_inherits_no_forbidden_message_and_no_unfinished_qos_2_message() {
    let mut broker = TestBroker::start().await;
    let login = Mqtt5Login::new("first").persistent(60).property(Property::ReceiveMaximum(1));
    let mut first = login.connect(broker.addr()).await;
    assert_eq!(first.subscribe(GROUP, 2).await, 2);
    for (number, topic) in (0..).zip(["jobs/new", "jobs/secret", "jobs/new"]) {
        broker.publish(topic, 2, [number]).await;
    }
    assert_eq!(first.message().await.payload, [0]);
    first.disconnect().await;
    broker.gateway.add_user("edge", "worker", "ROLE_INVENTORY_READ").await;
    broker.allow("worker", &[], &["jobs/new", "marker"]).await;
    let mut member = Mqtt5Login::new("second").user("worker", PASSWORD).connect(broker.addr()).await;
    assert_eq!(member.subscribe(GROUP, 2).await, 2);

    broker.client("first").await;

    let message = member.receive().await;
    assert_eq!((message.payload, message.qos), (vec![2], 2));
    broker.wait_for_drops("session_ended", 2).await;
    assert!(jobs(&mut broker, &mut member).await.is_empty());
}

#[tokio::test]
async fn a_kill_during_the_reassignment_loses_nothing() {
    let mut broker = TestBroker::start().await;
    let mut expected = BTreeSet::new();
    for id in ["first", "second"] {
        broker.new_session(id, &format!("$share/workers/{id}"), 2).await.disconnect().await;
        broker.wait_until_offline(id).await;
        for number in 0..20 {
            // Each batch has only two of these, so the reassignment needs many commits.
            broker.publish(id, 2, vec![number; 40_000]).await;
            expected.insert((id.to_owned(), number));
        }
    }
    let mut member = broker.new_session("member", "$share/workers/first", 1).await;
    assert_eq!(member.subscribe("$share/workers/second", 1).await, 1);
    member.disconnect().await;
    broker.wait_until_offline("member").await;

    let _clean = broker.client("first").await;
    let _renewed = Mqtt5Login::new("second").property(Property::SessionExpiryInterval(60)).connect(broker.addr()).await;
    broker.kill_and_restart().await;

    assert!(!Mqtt5Login::new("first").persistent(60).connect(broker.addr()).await.session_present);
    let mut member = broker.resume("member").await;
    while !expected.is_empty() {
        let message = member.receive().await;
        expected.remove(&(message.topic_name, message.payload[0]));
    }
    broker.wait_for_rows("mqtt_session WHERE client_id = 'second'", 1).await;
    assert_eq!(broker.dropped("session_ended").await, 0);
}
