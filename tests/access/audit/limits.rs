//! The size and the age of the log, and a full store.

use serde_json::{Value, json};

use super::{entries, summaries};
use crate::cumulocity::uplink::text;
use crate::harness::{Gateway, PASSWORD, event, eventually};
use crate::rules::StoppedClock;

const DAY_MS: i64 = 86_400_000;

/// Settings whose entry has the maximum size.
fn large_settings(unit: &str) -> Value {
    let values: Value = (0..60).map(|index| (format!("{index:0120}"), json!({"unit": unit}))).collect();
    json!({"values": values})
}

#[tokio::test]
async fn many_new_users_cannot_flush_the_entries_of_another() {
    let gateway = Gateway::with_config("[retention]\naudit_bytes = 65536").await;
    gateway.add_user("edge", "ann", "ROLE_INVENTORY_ADMIN").await;
    let path = "/tidegate/v1/device-settings/boiler";
    gateway.put(path, &json!({"area": "Cellar"})).user("ann", PASSWORD).await.expect(200);
    for user in ["a", "b", "c", "d", "e"] {
        gateway.add_user("edge", user, "ROLE_INVENTORY_ADMIN").await;
        for unit in ["W", "V", "A", "K"] {
            gateway.put(path, &large_settings(unit)).user(user, PASSWORD).await.expect(200);
        }
    }
    let is_trimmed = async || Some(entries(&gateway, "").await).filter(|log| json!(log).to_string().len() <= 65_536);
    let log = eventually("the log is trimmed", is_trimmed).await;
    assert!(log.iter().any(|entry| entry["omittedChanges"].is_u64()));
    assert!(log.iter().any(|entry| entry["action"] == "trim"));
    assert_eq!(summaries(&gateway, "user=ann").await, ["ann http create deviceSettings boiler"]);
    assert_eq!(summaries(&gateway, "user=admin").await.len(), 6);
}

#[tokio::test]
async fn a_flood_is_summarized_and_displaces_nothing_earlier() {
    let gateway = Gateway::with_config("[retention]\naudit_bytes = 65536").await;
    gateway.add_user("edge", "ann", "ROLE_INVENTORY_ADMIN").await;
    // These take far more than the administrator's share.
    for name in ["a", "b", "c", "d"] {
        gateway.put(&format!("/tidegate/v1/device-settings/{name}"), &large_settings("W")).await.expect(200);
    }
    let device = gateway.device("pump").await;
    gateway.delete(&format!("/inventory/managedObjects/{device}")).user("ann", PASSWORD).await.expect(204);
    let earlier = entries(&gateway, "").await;
    for index in 0..100 {
        let settings = json!({"values": {format!("{index:0120}"): {"unit": "W"}}});
        gateway.put("/tidegate/v1/device-settings/boiler", &settings).user("ann", PASSWORD).await.expect(200);
    }
    let trim = eventually("the log is trimmed", async || entries(&gateway, "action=trim").await.pop()).await;
    assert!(trim["changes"].to_string().contains("ann: update deviceSettings ("), "{trim}");
    let log = entries(&gateway, "").await;
    assert!(log.ends_with(&earlier), "{:?}", summaries(&gateway, "").await);
}

#[tokio::test]
async fn entries_expire_with_time_but_not_with_a_clock_jump() {
    let mut clock = StoppedClock::at("2027-03-01T12:00:00Z");
    let mut gateway = clock.gateway().config("[retention]\naudit_days = 200").start().await;
    let change = async |gateway: &Gateway, name: &str| {
        gateway.put(&format!("/tidegate/v1/device-settings/{name}"), &json!({"area": "Hall"})).await.expect(200);
    };
    clock.advance(100 * DAY_MS);
    change(&gateway, "young").await;
    gateway.stop().await;
    // So long a time without the gateway counts as a jump.
    clock.advance(4_000 * DAY_MS);
    gateway.start_process().await;
    clock.advance(150 * DAY_MS);
    change(&gateway, "new").await;
    let expired = async || entries(&gateway, "kind=user").await.is_empty().then_some(());
    eventually("the entries of the first start expire", expired).await;
    assert_eq!(
        entries(&gateway, "user=admin").await.iter().map(|entry| text(&entry["name"])).collect::<Vec<_>>(),
        ["new", "young"]
    );
}

#[tokio::test]
async fn a_full_store_records_deletions_and_never_refuses_one_for_its_entries() {
    let gateway = Gateway::with_config("[store]\nmax_bytes = 2097152").await;
    // One commit deletes all these rules, and their entries exceed the reserve of the log.
    let rules: Value = (0..900).map(|index| (format!("r{index}"), json!({"then": [{"publish": "a"}]}))).collect();
    gateway.put("/tidegate/v1/site", &json!({"rules": rules})).await.expect(200);
    eventually("the log is trimmed", async || entries(&gateway, "action=trim").await.pop()).await;
    let device = gateway.device("pump").await;
    for bytes in [50_000, 2_000] {
        while gateway.post("/event/events", &event(&device, "ballast", &"x".repeat(bytes))).await.status == 201 {}
    }
    gateway.delete("/tidegate/v1/rules/r0").await.expect(204);
    assert_eq!(summaries(&gateway, "action=delete").await, ["admin http delete rule r0"]);

    let long_query = format!("prune=true&prune={}", "%C3%A4".repeat(900));
    gateway.put(&format!("/tidegate/v1/site?{long_query}"), &json!({})).await.expect(200);
    gateway.get("/tidegate/v1/rules/r1").await.expect(404);
    gateway.delete(&format!("/event/events?source={device}")).await.expect(204);
    let loss = eventually("the loss is recorded", async || entries(&gateway, "action=loss").await.pop()).await;
    assert_eq!(loss["changes"], json!([{"field": "entries", "new": 899}]));
    assert_eq!(entries(&gateway, "kind=history").await.len(), 1);
    assert!(gateway.stderr().contains("cannot store an audit entry"));
}
