//! The `$SYS/` topics.

use std::collections::BTreeMap;

use serde_json::json;

use super::{NOT_AUTHORIZED, NOTHING, TestBroker, line};
use crate::harness::{Mqtt5Client, Mqtt5Login, PASSWORD, publication};

const TOPIC_COUNT: usize = 47;

/// Subscribes to all statistics, and returns them by their names below `$SYS/broker/`.
async fn statistics(client: &mut Mqtt5Client) -> BTreeMap<String, String> {
    assert_eq!(client.subscribe("$SYS/#", 1).await, 1);
    let mut statistics = BTreeMap::new();
    for _ in 0..TOPIC_COUNT {
        let message = client.receive().await;
        assert!(message.retain && message.qos == 0, "{message:?}");
        let name = message.topic_name.strip_prefix("$SYS/broker/").unwrap().to_owned();
        statistics.insert(name, String::from_utf8(message.payload).unwrap());
    }
    statistics
}

#[tokio::test]
async fn statistics_are_those_of_the_tenant_and_reach_only_connected_clients_that_may_read_them() {
    let mut broker = TestBroker::start().await;
    let mut everything = broker.subscriber("everything", "#", 1).await;
    broker.new_session("away", "a", 1).await.disconnect().await;
    broker.wait_until_offline("away").await;
    broker.retain("a", "12345").await;
    everything.receive().await;
    broker.publisher.publish_packet(publication("$SYS/broker/version", 1, "forged")).await;

    let own = statistics(&mut broker.client("monitor").await).await;
    for (name, expected) in [
        ("clients/connected", "3"),
        ("clients/disconnected", "1"),
        ("clients/total", "4"),
        ("subscriptions/count", "2"),
        ("retained messages/count", "1"),
        ("messages/stored", "2"),
        ("messages/received", "1"),
        ("publish/messages/sent", "1"),
        ("publish/bytes/received", "5"),
        ("bytes/sent", "6"),
        ("load/publish/dropped/1min", "0.00"),
    ] {
        assert_eq!(own[name], expected, "{name}");
    }
    assert!(own["version"].starts_with("tidegate version "), "{own:?}");
    assert!(own["uptime"].strip_suffix(" seconds").unwrap().parse::<u32>().is_ok());

    let other_user = broker.gateway.tenant("other").await;
    let mut stranger = Mqtt5Login::new("monitor").user(&other_user, PASSWORD).connect(broker.addr()).await;
    let other = statistics(&mut stranger).await;
    let names = ["clients/total", "messages/received", "retained messages/count", "bytes/sent"];
    assert_eq!(names.map(|name| &other[name]), ["1", "0", "0", "0"]);

    broker.gateway.add_user("edge", "check", "").await;
    let mut check = Mqtt5Login::new("check").user("check", PASSWORD).connect(broker.addr()).await;
    assert_eq!(check.subscribe("$SYS/#", 0).await, NOT_AUTHORIZED);
    let may_publish = json!({"publish": ["$SYS/#"]});
    broker.gateway.put("/tidegate/v1/mqtt/permissions/check", &may_publish).await.expect_error(422, "only subscribe");
    broker.allow("check", &[], &["$SYS/broker/uptime"]).await;
    let mut offline = broker.new_session("offline", "$SYS/broker/uptime", 1).await;
    offline.receive().await;
    offline.disconnect().await;
    broker.wait_until_offline("offline").await;
    assert_eq!(check.subscribe("$SYS/#", 0).await, 0);
    // The second message comes from the timer.
    for is_retained in [true, false] {
        let message = check.receive().await;
        assert!(message.topic_name == "$SYS/broker/uptime" && message.retain == is_retained, "{}", line(&message));
    }

    assert_eq!(broker.session("offline").await.unwrap()["queued"], 0);
    assert_eq!((broker.rows("mqtt_message").await, broker.rows("mqtt_retained").await), (1, 1));
    assert_eq!(broker.drain(&mut everything, "marker").await, NOTHING);
}
