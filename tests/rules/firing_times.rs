//! `/tidegate/v1/firings`, which charts use for their marks.

use super::*;

const FIRINGS: &str = "/tidegate/v1/firings";

async fn firings(gateway: &Gateway, query: &str) -> Vec<Value> {
    let path = format!("{FIRINGS}?{query}");
    eventually("the rules are loaded", async || gateway.get(&path).await.json()["firings"].as_array().cloned()).await
}

#[tokio::test]
async fn firings_are_listed_by_value_and_time_also_after_a_crash() {
    let mut clock = StoppedClock::at("2030-01-01T00:00:00Z");
    let mut gateway = clock.gateway().start().await;
    let device = json!({"c8y_IsDevice": {}, "externalIds": [{"type": "c8y_Serial", "externalId": "shed"}]});
    let device = gateway.post("/inventory/managedObjects", &device).await.expect(201).json();
    let warm = json!({"values": {"t": "*/t"}, "when": "t > 0", "then": [{"alarm": "Warm"}]});
    put_rule(&gateway, "warm", &warm).await.expect(201);
    let double = json!({"values": {"t": "shed/t"}, "on": "t", "then": [{"store": "shed/double", "compute": "2 * t"}]});
    put_rule(&gateway, "double", &double).await.expect(201);
    let forward = json!({"values": {"t": "shed/t"}, "on": "t", "then": [{"publish": "clean", "payload": "{t}"}]});
    put_rule(&gateway, "forward", &forward).await.expect(201);
    for minute in 1..=30 {
        clock.advance(MINUTE_MS);
        post_number(&gateway, device["id"].as_str().unwrap(), "t", minute % 2, clock.now()).await.expect(201);
    }
    gateway.kill9();
    gateway.start_process().await;

    assert_eq!(firings(&gateway, "value=shed/t").await.len(), 30, "more than the full records, and only of `warm`");
    let expected = [
        json!({"time": "2030-01-01T00:02:00.000Z", "rule": "warm", "branch": "else"}),
        json!({"time": "2030-01-01T00:01:00.000Z", "rule": "warm", "branch": "then"}),
    ];
    assert_eq!(firings(&gateway, "value=shed/t&from=2030-01-01T00:01:00Z&to=2030-01-01T00:03:00Z").await, expected);
    assert!(firings(&gateway, "value=barn/t&value=shed/other").await.is_empty());
    gateway.get(&format!("{FIRINGS}?{}", ["value=a/b"; 41].join("&"))).await.expect_error(422, "1 to 40 times");
    gateway.get(&format!("{FIRINGS}?value=a/b&from=soon")).await.expect_error(422, "from: must be");
}
