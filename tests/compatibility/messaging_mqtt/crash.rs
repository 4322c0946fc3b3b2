//! Kills the gateway while clients publish.

use std::collections::{BTreeMap, BTreeSet};

use super::*;

#[tokio::test]
async fn acknowledged_messages_and_latest_values_survive_a_kill() {
    const MESSAGES: u16 = 500;
    const TOPICS: u16 = 5;
    let mut fixture = MqttFixture::start().await;
    let mut acknowledged = BTreeSet::new();
    for round in 0..3 {
        let mut sender = fixture.client("sender").await;
        let payload = |number: u16| format!("{round}/{number}");
        for number in 1..=MESSAGES {
            let topic = format!("/tt/s/{}", number % TOPICS);
            sender.send(&MqttPublish::new(topic, 1, payload(number).into(), Some(number), true, false)).await;
        }
        // Kill the gateway partway through the acknowledgements.
        let mut acks = 0;
        while let Some(packet) = sender.next().await {
            let MqttPacket::PubAck3(ack) = packet else { panic!("expected PUBACK, got {packet:?}") };
            acknowledged.insert(payload(ack.message_id));
            acks += 1;
            if acks == MESSAGES / 5 {
                fixture.gateway.kill9();
            }
        }
        fixture.gateway.start_process().await;
    }

    let mut log = BTreeSet::new();
    let mut latest = BTreeMap::new();
    let mut after = 0;
    loop {
        let path = format!("/tidegate/v1/streams/s/records?max=1000&after={after}");
        let page = fixture.gateway.get(&path).await.expect(200).json();
        let Some(last) = page["records"].as_array().unwrap().last() else { break };
        after = last["mark"].as_u64().unwrap();
        for record in page["records"].as_array().unwrap() {
            let text = |name: &str| record[name].as_str().unwrap().to_owned();
            log.insert(text("payload"));
            latest.insert(format!("/tt/s/{}", text("key")), text("payload"));
        }
    }
    let missing: Vec<_> = acknowledged.difference(&log).collect();
    assert!(missing.is_empty(), "{missing:?}");
    let mut client = fixture.client("late").await;
    client.subscribe("/tt/s/#", 0).await;
    for _ in 0..TOPICS {
        let (topic, payload, retained) = next_message(&mut client).await;
        assert!(retained);
        assert_eq!(latest.remove(&topic), Some(payload), "{topic}");
    }
    assert_no_message(&mut client).await;
}
