//! Wildcard publications, which only local services can create.

use serde_json::Value;

use super::*;

async fn record(site: &Site, record: &Value) {
    site.gateway.post("/tidegate/v1/streams/s/records", record).await.expect(201);
}

#[tokio::test]
async fn a_wildcard_publication_arrives_under_a_topic_that_was_subscribed_to() {
    let site = Site::start().await;
    let cases: Value = serde_json::from_str(include_str!("../vectors/wildcard-publications.json")).unwrap();
    for (number, case) in cases["rows"].as_array().unwrap().iter().enumerate() {
        let (key, payload) = (&case["key"], number.to_string());
        let filter = format!("/tt/s/{}", case["filter"].as_str().unwrap());
        // Test both live delivery and the latest value for a later subscriber.
        for retained in [false, true] {
            let mut client = site.client("client").await;
            let published = json!({"key": key, "payload": payload, "qos": number % 2, "retained": retained});
            if retained {
                record(&site, &published).await;
            }
            assert_eq!(client.subscribe(&filter, 0).await, 0);
            if !retained {
                record(&site, &published).await;
            }
            if let Some(topic) = case["delivered_as"].as_str() {
                assert_eq!(next(&mut client).await, message(topic, &payload, retained), "{case}");
            }
            hears_nothing(&mut client).await;
        }
        record(&site, &json!({"key": key})).await;
    }
}

#[tokio::test]
async fn records_that_no_topic_can_have_reach_nobody() {
    let site = Site::start().await;
    let mut client = site.client("client").await;
    client.subscribe("/tt/s/#", 0).await;
    for key in ["a/+/b", "a/#/b/c", "+"] {
        let answer = site.gateway.post("/tidegate/v1/streams/s/records", &json!({"key": key, "payload": "x"})).await;
        assert!(matches!(answer.status, 201 | 422), "{key}: {}", answer.status);
    }
    hears_nothing(&mut client).await;
}
