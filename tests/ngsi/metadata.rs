//! Plugins that filter and transform notifications, and set their metadata.

use super::*;
use crate::harness::{Broker, Verdict, component};
use crate::registry::upload;

#[tokio::test]
async fn a_plugin_says_what_goes_along_with_notifications() {
    let mut gateway = Gateway::with(PUSHES).await;
    let (mut broker, mut endpoint) = (Broker::start().await, Endpoint::start().await);
    let settings = json!({"remove": ["link"], "set": {"Entity": {"from": "/data/0/id"}, "Site": "Lyon"}});
    for (at, uri) in [format!("mqtt://{}/t", broker.addr), endpoint.url("/")].iter().enumerate() {
        let mut wanted = subscription(uri);
        wanted["id"] = json!(format!("urn:ngsi-ld:Subscription:{at}"));
        wanted["tidegate"] = json!({"metadata": {"plugin": "ngsi-metadata", "settings": settings}});
        let made = gateway.post(SUBSCRIPTIONS, &wanted).await.expect(201);
        let shown = gateway.get(made.header("location").unwrap()).await.expect(200).json();
        assert_eq!(shown["tidegate"], wanted["tidegate"]);
    }
    gateway.post(ENTITIES, &room()).await.expect(201);
    let wanted = json!({"Content-Type": "application/json", "Entity": "urn:ngsi-ld:Room:1", "Site": "Lyon"});
    assert_eq!(broker.next().await.message["metadata"], wanted);
    let pushed = endpoint.next().await;
    assert_eq!((&pushed.headers["site"], pushed.headers.get("link")), (&"Lyon".parse().unwrap(), None));

    queued(&gateway, 0).await;
    gateway.restart().await;
    patch(&gateway, &format!("{ENTITIES}/urn:ngsi-ld:Room:1/attrs"), &json!({"temperature": 1})).await.expect(204);
    assert_eq!(broker.next().await.message["metadata"], wanted, "the plugin is loaded after a restart");
}

#[tokio::test]
async fn a_plugin_of_another_world_is_refused() {
    let gateway = Gateway::with(PUSHES).await;
    let endpoint = Endpoint::start().await;
    for (extension, said) in [
        (json!({"metadata": {"plugin": "threshold"}}), "is a filter"),
        (json!({"filters": [{"plugin": "ngsi-metadata"}]}), "is a metadata"),
        (json!({"metadata": {"plugin": "ngsi-metadata", "settings": {"add": 1}}}), "unknown field"),
    ] {
        let mut wanted = subscription(&endpoint.url("/"));
        wanted["tidegate"] = extension;
        problem(gateway.post(SUBSCRIPTIONS, &wanted).await, 400, "BadRequestData", said);
    }
    let device = gateway.device("pump").await;
    let mut wanted = crate::harness::forwarded("Sub1", &device);
    wanted["tidegate"] = json!({"metadata": {"plugin": "ngsi-metadata"}});
    gateway
        .post("/notification2/subscriptions", &wanted)
        .await
        .error(422, "tidegate.metadata: is for NGSI-LD subscriptions");
}

#[tokio::test]
async fn filters_transforms_and_their_faults_apply_to_each_entity() {
    let plugins = json!({"tidegate": {
        "filters": [{"plugin": "threshold", "settings": {"value": "/temperature/value", "above": 20}}],
        "transforms": [{"plugin": "unit-conversion", "settings": {"series": "/temperature", "factor": 2, "unit": "u"}}],
    }});
    let (gateway, mut endpoint) = scene("", &plugins).await;
    let rooms = [30, 10, 40].map(|value| json!({"id": format!("urn:a:{value}"), "type": "Room", "temperature": value}));
    gateway.post(UPSERT, &json!(rooms)).await.expect(201);
    assert_eq!(heard(&gateway, &mut endpoint).await.concat(), [60, 80]);

    upload(&gateway, "broken", &component("faulty/wrong-length")).await.expect(201);
    for (value, on_fault) in [(1, "drop"), (2, "pass"), (3, "hold")] {
        amend(&gateway, &json!({"tidegate": {"filters": [{"plugin": "broken"}], "onFault": on_fault}})).await;
        upsert(&gateway, [1], value).await;
    }
    assert_eq!(temperatures(&endpoint.next().await.json()), [2]);
    assert_eq!(gateway.metric("tidegate_messages_held").await, 1.0);
    amend(&gateway, &json!({"tidegate": {}})).await;
    assert_eq!(temperatures(&endpoint.next().await.json()), [3]);
}

#[tokio::test]
async fn what_a_transform_spoils_is_counted_once() {
    let mut gateway = Gateway::with(PUSHES).await;
    let broker = Broker::start().await;
    broker.otherwise(Verdict::Silence);
    subscribe(&gateway, &format!("mqtt://{}/t", broker.addr), &with_qos(1)).await;
    upsert(&gateway, [1], 1).await;
    upload(&gateway, "garbage", &component("faulty/garbage")).await.expect(201);
    amend(&gateway, &json!({"tidegate": {"transforms": [{"plugin": "garbage"}]}})).await;
    upsert(&gateway, [1], 2).await;
    // After the restart, both notifications are in the same batch, and the first one fails twice.
    gateway.stop().await;
    broker.script([Verdict::Refuse(0x97); 2]);
    broker.otherwise(Verdict::Take);
    gateway.restart_process().await;
    queued(&gateway, 0).await;
    assert_eq!(counts(&gateway, SUBSCRIPTION).await, (4, 3));
}

#[tokio::test]
async fn plugins_that_are_compiled_after_a_start_do_not_undo_a_patch() {
    let filters =
        json!({"filters": [{"plugin": "threshold", "settings": {"value": "/temperature/value", "above": 20}}]});
    let (mut gateway, mut endpoint) = scene("", &json!({"tidegate": filters})).await;
    gateway.stop().await;
    gateway.forget_compiled();
    gateway.restart_process().await;
    amend(&gateway, &json!({"tidegate": {}})).await;
    // This subscription waits for the same plugin to be compiled.
    let other = json!({"context": "mo", "source": {"id": gateway.device("pump").await}, "subscription": "other", "tidegate": filters});
    gateway.subscribe(&other).await;
    upsert(&gateway, [1], 10).await;
    upsert(&gateway, [1], 30).await;
    assert_eq!(heard(&gateway, &mut endpoint).await.concat(), [10, 30]);
}
