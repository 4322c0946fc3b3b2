//! Several gateways that accept the same API keys and tokens: `tidegate messaging copy` and the signing keys.

use std::fs;

use serde_json::{Value, json};

use crate::harness::{Gateway, MqttClient, PASSWORD, copy_messaging_setup, share_messaging_setup};

const STREAM: &str = "/tidegate/v1/streams/weather";
const CLIENTS: &str = "/tidegate/v1/api-clients";
const CLIENT: &str = "/tidegate/v1/api-clients/plant";
const TOPIC: &str = "/data/v0/single/tt/weather/a";

/// Starts two gateways. The first has the stream `weather` and the API client `plant`, whose API key is returned.
async fn start_pair() -> (Gateway, Gateway, String) {
    let (a, b) = tokio::join!(Gateway::start(), Gateway::start());
    a.put(STREAM, &json!({"partitions": 7, "tenants": ["edge"]})).await.expect(201);
    let key = a.api_client("plant", &["weather/#"], &["weather/#"]).await;
    (a, b, key)
}

async fn connect(gateway: &Gateway, token: &str) -> Result<MqttClient, u8> {
    MqttClient::connect(gateway.listener_addr("mqtt"), "station", "anybody", token).await
}

/// Copies the setup, and returns standard output and standard error.
#[track_caller]
fn copy(from: &Gateway, to: &Gateway, options: &[&str]) -> (String, String) {
    let (succeeded, stdout, stderr) = copy_messaging_setup(from, to, options);
    assert!(succeeded, "{stderr}");
    (stdout, stderr)
}

#[tokio::test]
async fn tokens_work_at_the_other_gateway_once_it_has_the_signing_keys() {
    let (a, mut b, key) = start_pair().await;
    let token = a.mqtt_token("plant", &key, "station").await;
    let rest_token = a.request_rest_token(&key, &json!({"tenant": "plant"})).await.expect(200).text();
    assert_eq!(copy(&a, &b, &[]).0, "created stream weather\ncreated API client plant\n");
    assert_eq!(copy(&a, &b, &[]), (String::new(), "nothing to change\n".to_owned()));
    b.request_rest_token(&key, &json!({"tenant": "plant"})).await.expect(200);
    b.get(TOPIC).bearer(&token).await.expect_error(401, "another gateway");
    assert!(connect(&b, &token).await.is_err());

    share_messaging_setup(&a, &mut b).await;
    let mut client = connect(&b, &token).await.unwrap();
    assert_eq!(client.subscribe("/tt/weather/a", 0).await, 0);
    b.call("POST", TOPIC).bearer(&token).body("text/plain", "21").await.expect(200);
    assert_eq!(client.message().await.payload, b"21");
    b.request_mqtt_token(&rest_token, &json!({"id": "other"})).await.expect(200);
    connect(&a, &b.mqtt_token("plant", &key, "station").await).await.unwrap();
}

#[tokio::test]
async fn rotation_and_deletion_carry_over() {
    let (a, mut b, old_key) = start_pair().await;
    share_messaging_setup(&a, &mut b).await;
    let token = a.mqtt_token("plant", &old_key, "station").await;
    let key = a.api_client("plant", &["weather/#"], &[]).await;
    assert_eq!(copy(&a, &b, &[]).0, "updated API client plant: permissions, API key\n");
    b.request_rest_token(&old_key, &json!({"tenant": "plant"})).await.expect(401);
    b.request_rest_token(&key, &json!({"tenant": "plant"})).await.expect(200);
    let mut client = connect(&b, &token).await.unwrap();
    assert_eq!(client.subscribe("/tt/weather/a", 0).await, 0);

    // The other gateway never sees the deletion, only the new generation.
    a.delete(CLIENT).await.expect(204);
    let key = a.api_client("plant", &["weather/#"], &[]).await;
    assert_eq!(copy(&a, &b, &[]).0, "updated API client plant: API key, earlier tokens revoked\n");
    b.get(TOPIC).bearer(&token).await.expect_error(401, "deleted");
    client.try_publish("/tt/weather/a", "21").await;
    assert_eq!(client.next().await, None);

    let token = a.mqtt_token("plant", &key, "station").await;
    a.delete(CLIENT).await.expect(204);
    a.delete(STREAM).await.expect(204);
    let (stdout, stderr) = copy(&a, &b, &[]);
    assert!(stdout.is_empty() && stderr.contains("API client plant exists only at the other gateway"), "{stderr}");
    connect(&b, &token).await.unwrap();
    let (stdout, stderr) = copy(&a, &b, &["--delete"]);
    assert_eq!(stdout, "removed API client plant\n");
    assert!(stderr.contains("stream weather exists only at the other gateway"), "{stderr}");
    assert!(connect(&b, &token).await.is_err());
    b.get(STREAM).await.expect(200);
}

#[tokio::test]
async fn stream_settings_are_copied_unless_they_cannot_change() {
    let (a, b, _) = start_pair().await;
    b.put(STREAM, &json!({})).await.expect(201);
    let (succeeded, stdout, stderr) = copy_messaging_setup(&a, &b, &[]);
    assert!(!succeeded && stderr.contains("partitions is 4 instead of 7"), "{stderr}");
    assert_eq!(stdout, "created API client plant\n");

    b.delete(STREAM).await.expect(204);
    assert_eq!(copy(&a, &b, &[]).0, "created stream weather\n");
    assert_eq!(b.get(STREAM).await.expect(200).json()["tenants"], json!(["edge"]));
    a.put(STREAM, &json!({"retention": {"seconds": 60}, "tenants": null})).await.expect(200);
    assert_eq!(copy(&a, &b, &[]).0, "updated stream weather: retention, tenants\n");
    let stream = b.get(STREAM).await.expect(200).json();
    assert_eq!((&stream["partitions"], &stream["retention"]["seconds"]), (&json!(7), &json!(60)));
    assert_eq!(stream["tenants"], Value::Null);
}

#[tokio::test]
async fn login_errors_name_the_options_for_the_other_gateway() {
    let (a, b, _) = start_pair().await;
    let (succeeded, _, stderr) = a.run(&["messaging", "copy", "--to", &format!("http://{}", b.addr)], "");
    assert!(!succeeded && stderr.contains("TIDEGATE_TO_PASSWORD is not set"), "{stderr}");
    let (succeeded, _, stderr) = copy_messaging_setup(&a, &b, &["--to-user", "edge/copier"]);
    assert!(!succeeded && stderr.contains("Check --to-user") && !stderr.contains("TIDEGATE_USER"), "{stderr}");
    b.add_user("edge", "copier", "ROLE_TIDEGATE_STREAM_ADMIN").await;
    copy(&a, &b, &["--to-user", "edge/copier"]);
    b.get(CLIENT).await.expect(200);
}

#[tokio::test]
async fn credentials_are_shown_only_on_request_and_are_validated() {
    let gateway = Gateway::start().await;
    gateway.api_client("plant", &[], &[]).await;
    gateway.add_user("edge", "reader", "ROLE_TIDEGATE_STREAM_DATA").await;
    for path in [CLIENTS, CLIENT] {
        assert!(!gateway.get(path).await.expect(200).text().contains("credentials"));
        let response = gateway.get(&format!("{path}?credentials=true")).await.expect(200);
        assert!(response.text().contains("keyHash"));
        assert_eq!(response.header("cache-control"), Some("no-store"));
        gateway.get(&format!("{path}?credentials=true")).user("reader", PASSWORD).await.expect(403);
        gateway.get(&format!("{path}?credentials=yes")).await.expect_error(422, "credentials: must be true or false");
    }
    for (credentials, message) in [
        (json!([]), "credentials: "),
        (json!({}), "credentials.generation: must be"),
        (json!({"generation": -1}), "credentials.generation: must be"),
        (json!({"generation": 1_u64 << 31}), "credentials.generation: must be"),
        (json!({"generation": 1, "keyHash": "AAAA"}), "credentials.keyHash: must be"),
        (json!({"generation": 1, "keyHash": "not Base64"}), "credentials.keyHash: must be"),
        (json!({"generation": 1, "key": "a"}), "credentials.key: is not a known field"),
    ] {
        gateway.put(CLIENT, &json!({"acl": [], "credentials": credentials})).await.expect_error(422, message);
    }
    let without_key = json!({"acl": [], "credentials": {"generation": i32::MAX, "keyHash": null}});
    let client = gateway.put(CLIENT, &without_key).await.expect(200).json();
    assert_eq!((&client["hasKey"], client.get("credentials")), (&json!(false), None));
}

/// This is why the guide says to start a new gateway once before copying the keys.
#[tokio::test]
async fn signing_keys_without_a_database_prevent_the_first_start() {
    let gateway = Gateway::start().await;
    let (data_dir, key) = (gateway.path("second"), "keys/messaging-mqtt.key");
    fs::create_dir_all(data_dir.join("keys")).unwrap();
    fs::copy(gateway.data_dir().join(key), data_dir.join(key)).unwrap();
    let arguments = ["serve", "--http", "127.0.0.1:0", "--mqtt", "off", "--data", data_dir.to_str().unwrap()];
    let (succeeded, _, stderr) = gateway.command(&arguments, &[], "second-serve").await;
    assert!(!succeeded && stderr.contains("its key files exist"), "{stderr}");
}
