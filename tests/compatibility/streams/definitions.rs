//! Creating, updating and deleting streams.

use serde_json::{Value, json};

use crate::harness::{Gateway, PASSWORD};

const STREAMS: &str = "/tidegate/v1/streams";

fn names(list: &Value) -> Vec<&str> {
    list["streams"].as_array().unwrap().iter().map(|stream| stream["name"].as_str().unwrap()).collect()
}

#[tokio::test]
async fn stream_has_defaults_and_survives_a_restart() {
    let mut gateway = Gateway::start().await;
    let path = format!("{STREAMS}/weather");
    let response = gateway.put(&path, &json!({"partitions": 2})).await.expect(201);
    let created = response.json();
    assert_eq!(response.header("location"), created["self"].as_str());
    assert_eq!(created["self"], format!("http://{}{path}", gateway.addr));
    let expected = json!({
        "canRetain": true,
        "partitions": 2,
        "partitioner": {"kind": "topicLevel", "topicLevel": 1},
        "retention": {"seconds": 86400, "bytes": 104_857_600},
    });
    for (name, value) in expected.as_object().unwrap() {
        assert_eq!(&created[name], value);
    }
    let changed = gateway.put(&path, &json!({"retention": {"seconds": 60}})).await.expect(200).json();
    assert_eq!(changed["retention"], json!({"seconds": 60, "bytes": 104_857_600}));
    assert_eq!(
        gateway.put(&path, &changed).await.expect(200).json(),
        changed,
        "a response body is a valid request body"
    );
    gateway.put(&format!("{STREAMS}/alerts"), &json!({})).await.expect(201);
    gateway.restart().await;
    assert_eq!(gateway.get(&path).await.expect(200).json(), changed);
    assert_eq!(names(&gateway.get(STREAMS).await.expect(200).json()), ["alerts", "weather"]);

    gateway.delete(&path).await.expect(204);
    gateway.get(&path).await.expect_error(404, "no such stream");
    gateway.delete(&path).await.expect_error(404, "no such stream");
    gateway.put(&path, &json!({"canRetain": false})).await.expect(201);
    gateway.restart().await;
    assert_eq!(gateway.get(&path).await.expect(200).json()["canRetain"], false);
}

#[tokio::test]
async fn invalid_definition_error_names_the_field() {
    let gateway = Gateway::with_config("[dsh]\nstreams = 1\n").await;
    for name in ["Weather", "-a", "a.b", "a%2Fb", "w%C3%A4rme", &"a".repeat(144)] {
        gateway.put(&format!("{STREAMS}/{name}"), &json!({})).await.expect_error(422, "name: must have 1 to 143");
    }
    let path = format!("{STREAMS}/{}", "a".repeat(143));
    gateway.put(&path, &json!({"partitions": 0})).await.expect_error(422, "partitions: must be");
    gateway.get(&path).await.expect_error(404, "no such stream");
    gateway.put(&path, &json!({})).await.expect(201);
    for (body, error) in [
        (json!({"partitions": 5}), "partitions: cannot change"),
        (json!({"canRetain": false}), "canRetain: cannot change"),
        (json!({"partitioner": {"kind": "kafkaDefault"}}), "partitioner: cannot change"),
    ] {
        gateway.put(&path, &body).await.expect_error(422, error);
    }
    gateway.put(&format!("{STREAMS}/b"), &json!({})).await.expect_error(422, "dsh.streams");
}

#[tokio::test]
async fn only_gateway_operators_manage_streams() {
    let gateway = Gateway::start().await;
    let other = gateway.tenant("plant1").await;
    gateway.add_user("edge", "ann", "ROLE_TIDEGATE_STREAM_DATA").await;
    let path = format!("{STREAMS}/weather");
    for user in [other.as_str(), "edge/ann"] {
        for call in [gateway.get(STREAMS), gateway.get(&path), gateway.put(&path, &json!({})), gateway.delete(&path)] {
            call.user(user, PASSWORD).await.expect_error(403, "ROLE_TIDEGATE_STREAM_ADMIN");
        }
    }
}
