//! Plugins that filter and transform notifications, and set their metadata.

use super::*;
use crate::harness::{BrokerAction, MockBroker, component};
use crate::plugins::registry::upload;

#[tokio::test]
async fn metadata_plugin_sets_notification_metadata() {
    let mut gateway = Gateway::with_config(PUSH_CONFIG).await;
    let (mut broker, mut endpoint) = (MockBroker::start().await, MockEndpoint::start().await);
    let settings = json!({"remove": ["link"], "set": {"Entity": {"from": "/data/0/id"}, "Site": "Lyon"}});
    for (index, uri) in [format!("mqtt://{}/t", broker.addr), endpoint.url("/")].iter().enumerate() {
        let mut spec = subscription(uri);
        spec["id"] = json!(format!("urn:ngsi-ld:Subscription:{index}"));
        spec["tidegate"] = json!({"metadata": {"plugin": "ngsi-metadata", "settings": settings}});
        let created = gateway.post(SUBSCRIPTIONS, &spec).await.expect(201);
        let shown = gateway.get(created.header("location").unwrap()).await.expect(200).json();
        assert_eq!(shown["tidegate"], spec["tidegate"]);
    }
    gateway.post(ENTITIES, &room()).await.expect(201);
    let expected = json!({"Content-Type": "application/json", "Entity": "urn:ngsi-ld:Room:1", "Site": "Lyon"});
    assert_eq!(broker.next().await.message["metadata"], expected);
    let pushed = endpoint.next().await;
    assert_eq!((&pushed.headers["site"], pushed.headers.get("link")), (&"Lyon".parse().unwrap(), None));

    wait_for_queued(&gateway, 0).await;
    gateway.restart().await;
    patch(&gateway, &format!("{ENTITIES}/urn:ngsi-ld:Room:1/attrs"), &json!({"temperature": 1})).await.expect(204);
    assert_eq!(broker.next().await.message["metadata"], expected, "the plugin is loaded after a restart");
}

#[tokio::test]
async fn a_plugin_of_another_world_is_refused() {
    let gateway = Gateway::with_config(PUSH_CONFIG).await;
    let endpoint = MockEndpoint::start().await;
    for (extension, message) in [
        (json!({"metadata": {"plugin": "threshold"}}), "is a filter"),
        (json!({"filters": [{"plugin": "ngsi-metadata"}]}), "is a metadata"),
        (json!({"metadata": {"plugin": "ngsi-metadata", "settings": {"add": 1}}}), "unknown field"),
    ] {
        let mut spec = subscription(&endpoint.url("/"));
        spec["tidegate"] = extension;
        assert_problem(gateway.post(SUBSCRIPTIONS, &spec).await, 400, "BadRequestData", message);
    }
    let device = gateway.device("pump").await;
    let mut spec = crate::harness::measurement_subscription("Sub1", &device);
    spec["tidegate"] = json!({"metadata": {"plugin": "ngsi-metadata"}});
    gateway
        .post("/notification2/subscriptions", &spec)
        .await
        .expect_error(422, "tidegate.metadata: is for NGSI-LD subscriptions");
}

#[tokio::test]
async fn filters_transforms_and_faults_apply_per_entity() {
    let plugins = json!({"tidegate": {
        "filters": [{"plugin": "threshold", "settings": {"value": "/temperature/value", "above": 20}}],
        "transforms": [{"plugin": "unit-conversion", "settings": {"series": "/temperature", "factor": 2, "unit": "u"}}],
    }});
    let (gateway, mut endpoint) = start_with_subscription("", &plugins).await;
    let rooms = [30, 10, 40].map(|value| json!({"id": format!("urn:a:{value}"), "type": "Room", "temperature": value}));
    gateway.post(UPSERT, &json!(rooms)).await.expect(201);
    assert_eq!(received_temperatures(&gateway, &mut endpoint).await.concat(), [60, 80]);

    upload(&gateway, "broken", &component("faulty/wrong-length")).await.expect(201);
    for (value, on_fault) in [(1, "drop"), (2, "pass"), (3, "hold")] {
        update_subscription(&gateway, &json!({"tidegate": {"filters": [{"plugin": "broken"}], "onFault": on_fault}}))
            .await;
        upsert(&gateway, [1], value).await;
    }
    assert_eq!(temperatures(&endpoint.next().await.json()), [2]);
    assert_eq!(gateway.metric("tidegate_messages_held").await, 1.0);
    update_subscription(&gateway, &json!({"tidegate": {}})).await;
    assert_eq!(temperatures(&endpoint.next().await.json()), [3]);
}

#[tokio::test]
async fn fragments_to_copy_and_rate_limit_apply_to_entities() {
    let plugins = json!({"tidegate": {
        "filters": [{"plugin": "rate-limit", "settings": {"seconds": 3600}}],
        "transforms": [{"plugin": "fragments-to-copy", "settings": ["temperature"]}],
    }});
    let (gateway, mut endpoint) = start_with_subscription("", &plugins).await;
    gateway.post(ENTITIES, &room()).await.expect(201);
    let mut expected = room();
    expected.as_object_mut().unwrap().remove("isIn");
    assert_eq!(endpoint.next().await.json()["data"], json!([expected]));

    upsert(&gateway, [1], 22).await;
    upsert(&gateway, [2], 23).await;
    assert_eq!(temperatures(&endpoint.next().await.json()), [23], "the first room has been notified within the hour");
}

#[tokio::test]
async fn invalid_transform_output_is_counted_once() {
    let mut gateway = Gateway::with_config(PUSH_CONFIG).await;
    let broker = MockBroker::start().await;
    broker.set_default(BrokerAction::NoReply);
    subscribe(&gateway, &format!("mqtt://{}/t", broker.addr), &with_qos(1)).await;
    upsert(&gateway, [1], 1).await;
    upload(&gateway, "garbage", &component("faulty/garbage")).await.expect(201);
    update_subscription(&gateway, &json!({"tidegate": {"transforms": [{"plugin": "garbage"}]}})).await;
    upsert(&gateway, [1], 2).await;
    // After the restart, both notifications are in the same batch, and the first one fails twice.
    gateway.stop().await;
    broker.script([BrokerAction::Refuse(0x97); 2]);
    broker.set_default(BrokerAction::Ack);
    gateway.start_process().await;
    wait_for_queued(&gateway, 0).await;
    assert_eq!(delivery_counts(&gateway, SUBSCRIPTION).await, (4, 3));
}

#[tokio::test]
async fn late_plugin_compilation_does_not_undo_a_patch() {
    let filters =
        json!({"filters": [{"plugin": "threshold", "settings": {"value": "/temperature/value", "above": 20}}]});
    let (mut gateway, mut endpoint) = start_with_subscription("", &json!({"tidegate": filters})).await;
    gateway.stop().await;
    gateway.clear_plugin_cache();
    gateway.start_process().await;
    update_subscription(&gateway, &json!({"tidegate": {}})).await;
    // This subscription waits for the same plugin to be compiled.
    let other = json!({"context": "mo", "source": {"id": gateway.device("pump").await}, "subscription": "other", "tidegate": filters});
    gateway.subscribe(&other).await;
    upsert(&gateway, [1], 10).await;
    upsert(&gateway, [1], 30).await;
    assert_eq!(received_temperatures(&gateway, &mut endpoint).await.concat(), [10, 30]);
}
