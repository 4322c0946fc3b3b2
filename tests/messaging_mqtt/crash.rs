//! Kills the gateway while clients publish.

use std::collections::{BTreeMap, BTreeSet};

use super::*;

#[tokio::test]
async fn what_was_acknowledged_is_in_the_log_after_a_kill_and_latest_values_agree_with_it() {
    const MESSAGES: u16 = 500;
    const TOPICS: u16 = 5;
    let mut site = Site::start().await;
    let mut acknowledged = BTreeSet::new();
    for round in 0..3 {
        let mut sender = site.client("sender").await;
        let payload = |number: u16| format!("{round}/{number}");
        for number in 1..=MESSAGES {
            let topic = format!("/tt/s/{}", number % TOPICS);
            sender.send(&MqttPublish::new(topic, 1, payload(number).into(), Some(number), true, false)).await;
        }
        // Kill the gateway partway through the acknowledgements.
        let mut answers = 0;
        while let Some(packet) = sender.next().await {
            let MqttPacket::PubAck3(answer) = packet else { panic!("expected PUBACK, got {packet:?}") };
            acknowledged.insert(payload(answer.message_id));
            answers += 1;
            if answers == MESSAGES / 5 {
                site.gateway.kill9();
            }
        }
        site.gateway.restart_process().await;
    }

    let (mut log, mut latest, mut after) = (BTreeSet::new(), BTreeMap::new(), 0);
    loop {
        let path = format!("/tidegate/v1/streams/s/records?max=1000&after={after}");
        let page = site.gateway.get(&path).await.expect(200).json();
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
    let mut client = site.client("late").await;
    client.subscribe("/tt/s/#", 0).await;
    for _ in 0..TOPICS {
        let (topic, payload, retained) = next(&mut client).await;
        assert!(retained);
        assert_eq!(latest.remove(&topic), Some(payload), "{topic}");
    }
    hears_nothing(&mut client).await;
}
