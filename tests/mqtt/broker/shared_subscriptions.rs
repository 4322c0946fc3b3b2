//! Shared subscriptions, which send each message to one member of a group.

use flowsdk::mqtt_serde::control_packet::MqttPacket;

use super::{TestBroker, UNMATCHED, raw_packet, raw_string};
use crate::harness::Mqtt5Client;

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
