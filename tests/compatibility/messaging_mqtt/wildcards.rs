//! Wildcard publications, which only local services can create.

use serde_json::Value;

use super::*;

async fn record(fixture: &MqttFixture, record: &Value) {
    fixture.gateway.post("/tidegate/v1/streams/s/records", record).await.expect(201);
}

#[tokio::test]
async fn wildcard_publication_arrives_on_a_subscribed_topic() {
    let fixture = MqttFixture::start().await;
    let cases: Value =
        serde_json::from_str(include_str!(concat!(repository_root!(), "/tests/vectors/wildcard-publications.json")))
            .unwrap();
    for (number, case) in cases["rows"].as_array().unwrap().iter().enumerate() {
        let (key, payload) = (&case["key"], number.to_string());
        let filter = format!("/tt/s/{}", case["filter"].as_str().unwrap());
        // Test both live delivery and the latest value for a later subscriber.
        for retained in [false, true] {
            let mut client = fixture.client("client").await;
            let published = json!({"key": key, "payload": payload, "qos": number % 2, "retained": retained});
            if retained {
                record(&fixture, &published).await;
            }
            assert_eq!(client.subscribe(&filter, 0).await, 0);
            if !retained {
                record(&fixture, &published).await;
            }
            if let Some(topic) = case["delivered_as"].as_str() {
                assert_eq!(next_message(&mut client).await, message(topic, &payload, retained), "{case}");
            }
            assert_no_message(&mut client).await;
        }
        record(&fixture, &json!({"key": key})).await;
    }
}

#[tokio::test]
async fn keys_that_are_not_valid_topics_reach_no_subscriber() {
    let fixture = MqttFixture::start().await;
    let mut client = fixture.client("client").await;
    client.subscribe("/tt/s/#", 0).await;
    for key in ["a/+/b", "a/#/b/c", "+"] {
        let response =
            fixture.gateway.post("/tidegate/v1/streams/s/records", &json!({"key": key, "payload": "x"})).await;
        assert!(matches!(response.status, 201 | 422), "{key}: {}", response.status);
    }
    assert_no_message(&mut client).await;
}
