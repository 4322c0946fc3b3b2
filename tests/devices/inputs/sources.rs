//! Inputs that read a webhook, another broker or a stream.

use std::fs;
use std::ops::Range;

use flowsdk::mqtt_serde::mqttv5::Property;
use flowsdk::mqtt_serde::mqttv5::publish::MqttPublish;
use serde_json::{Value, json};
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpListener;

use super::{
    INPUTS, connect, create_input, input_status, json_input, publish, put_input, reading, wait_for_status,
    wait_for_values, with_fields,
};
use crate::harness::{Gateway, PASSWORD, TestCa, TestRequest, USER, eventually, publication};

const WEBHOOKS: &str = "/tidegate/v1/webhooks";
const STREAM: &str = "/tidegate/v1/streams/weather";
const SECRET: &str = "a-secret-of-some-length";

async fn samples(gateway: &Gateway, name: &str) -> Vec<Value> {
    let response = gateway.get(&format!("{INPUTS}/{name}/samples")).await.expect(200).json();
    response["messages"].as_array().unwrap().clone()
}

async fn wait_for_connection_error(gateway: &Gateway, name: &str, text: &str) {
    eventually(&format!("{name} reports '{text}'"), async || {
        input_status(gateway, name).await["connectionError"].as_str()?.contains(text).then_some(())
    })
    .await;
}

/// Makes an input refuse messages once it holds about 1 KiB.
fn with_small_quota(input: Value) -> Value {
    with_fields(input, &json!({"quotaBytes": 1024, "onFull": "reject"}))
}

/// A payload that the `json` decoder cannot read, and that fills [`with_small_quota`].
fn blocker() -> String {
    "{".repeat(1000)
}

/// Waits until the input has held a [`blocker`], and nothing else waits.
async fn wait_until_blocked(gateway: &Gateway, name: &str) {
    wait_for_status(gateway, name, &json!({"heldMessages": 1, "waitingMessages": 0})).await;
}

/// Waits until the blocked input has refused a message, and then discards the [`blocker`].
async fn unblock_after_refusal(gateway: &Gateway, name: &str) {
    eventually("the input refuses", async || (input_status(gateway, name).await["refused"] != 0).then_some(())).await;
    gateway.delete(&format!("{INPUTS}/{name}/held")).await.expect(200);
}

fn post_to_webhook(gateway: &Gateway, path: &str, body: String) -> TestRequest {
    gateway.call("POST", &format!("{WEBHOOKS}/{path}")).body("text/plain", body).anonymous()
}

#[tokio::test]
async fn webhook_needs_its_secret_and_enforces_limits() {
    let mut gateway = Gateway::with_config("[mqtt]\npayload_bytes = 2048").await;
    let spec = |webhook: Value| with_fields(json_input("up/+"), &json!({"webhook": webhook}));
    let created = create_input(&gateway, "hook", &spec(json!({}))).await;
    let generated = created["webhook"]["secret"].as_str().unwrap();
    let url = format!("http://{}{WEBHOOKS}/edge/hook", gateway.addr);
    let shown = gateway.get(&format!("{INPUTS}/hook")).await.expect(200).json();
    assert_eq!(shown["webhook"], json!({"url": url}));
    assert_eq!(put_input(&gateway, "hook", &shown).await.expect(200).json()["webhook"], json!({"url": url}));

    post_to_webhook(&gateway, "edge/hook/up/a", reading(1)).bearer(generated).await.expect(202);
    post_to_webhook(&gateway, &format!("edge/hook/up/a?event=up&secret={generated}"), reading(2)).await.expect(202);
    let sample = samples(&gateway, "hook").await.pop().unwrap();
    gateway.kill9();
    gateway.start_process().await;
    assert_eq!(wait_for_values(&gateway, "a", 2).await, [1, 2]);
    assert_eq!((&sample["topic"], &sample["clientId"]), (&json!("up/a"), &json!("hook")));
    assert_eq!(sample["properties"], json!({"contentType": "text/plain", "event": "up"}));

    put_input(&gateway, "hook", &spec(json!({"secret": "x".repeat(15)}))).await.expect_error(422, "webhook.secret");
    let changed = put_input(&gateway, "hook", &with_small_quota(spec(json!({"secret": SECRET})))).await.expect(200);
    assert!(!changed.text().contains(SECRET));

    // The refusals are alike, and come before the check of the body.
    create_input(&gateway, "local", &json_input("up/+")).await;
    let large = "x".repeat(2049);
    let refusal = post_to_webhook(&gateway, "edge/hook/up/a", large.clone()).await.expect(401).text();
    for (path, secret) in
        [("edge/hook", generated), ("edge/none", SECRET), ("edge/local", SECRET), ("other/hook", SECRET)]
    {
        let refused = post_to_webhook(&gateway, &format!("{path}/up/a?secret={secret}"), large.clone()).await;
        assert_eq!(refused.expect(401).text(), refusal, "{path}");
    }

    let post = |path: &str, body: String| post_to_webhook(&gateway, path, body).bearer(SECRET);
    post("edge/hook/up/a", large).await.expect_error(413, "mqtt.payload_bytes");
    for (topic, reason) in [("", "'up/+'"), ("/down/a", "'up/+'"), ("/up/%23", "wildcards"), ("/up/%00", "control")] {
        post(&format!("edge/hook{topic}"), reading(0)).await.expect_error(422, reason);
    }
    post("edge/hook/up/b", blocker()).await.expect(202);
    wait_until_blocked(&gateway, "hook").await;
    assert_eq!(post("edge/hook/up/a", reading(0)).await.expect(503).header("retry-after"), Some("1"));
    unblock_after_refusal(&gateway, "hook").await;
    post("edge/hook/up/a", reading(3)).await.expect(202);
    assert_eq!(wait_for_values(&gateway, "a", 3).await, [1, 2, 3]);

    // Without a topic in the path, the topic is the input's name. The body need not be text.
    create_input(&gateway, "any", &json!({"webhook": {"secret": SECRET}, "decoder": {"plugin": "json"}})).await;
    let binary = gateway.call("POST", &format!("{WEBHOOKS}/edge/any")).bearer(SECRET);
    binary.body("application/octet-stream", vec![0xef_u8, 0xbb, 0xbf, 0xff]).await.expect(202);
    let sample = samples(&gateway, "any").await.pop().unwrap();
    assert_eq!((&sample["topic"], &sample["payloadBase64"]), (&json!("any"), &json!("77u//w==")));

    let mut written = gateway.stdout() + &gateway.stderr();
    for entry in fs::read_dir(gateway.data_dir()).unwrap() {
        written.push_str(&String::from_utf8_lossy(&fs::read(entry.unwrap().path()).unwrap_or_default()));
    }
    assert!(written.contains("secret_sha256") && !written.contains(SECRET) && !written.contains(generated));
}

/// An input that reads the other gateway as its administrator. `fields` are further fields of `broker`.
#[tokio::test]
async fn concurrent_update_does_not_restore_a_replaced_secret() {
    let gateway = Gateway::builder().env("TIDEGATE_FAULT", "slow-at:before-commit").start().await;
    let spec = |webhook: Value| with_fields(json_input("up/+"), &json!({"webhook": webhook}));
    create_input(&gateway, "hook", &spec(json!({}))).await;
    // The second request arrives while the first one commits, and asks to keep the secret.
    let (replacing, keeping) = tokio::join!(
        put_input(&gateway, "hook", &spec(json!({"secret": SECRET}))).into_future(),
        put_input(&gateway, "hook", &with_small_quota(spec(json!({})))).into_future(),
    );
    replacing.expect(200);
    assert!(matches!(keeping.status, 200 | 409), "{}", keeping.text());
    post_to_webhook(&gateway, "edge/hook/up/a", reading(1)).bearer(SECRET).await.expect(202);
}

fn broker_input(filter: &str, url: &str, fields: &Value) -> Value {
    let broker = with_fields(json!({"url": url, "user": USER, "password": PASSWORD}), fields);
    with_fields(json_input(filter), &json!({"broker": broker}))
}

/// Waits until the broker's session of `client_id` has the value `expected` in `field`.
async fn wait_for_session(remote: &Gateway, client_id: &str, field: &str, expected: &Value) {
    eventually(&format!("the session of {client_id} has {field} {expected}"), async || {
        let list = remote.get("/tidegate/v1/mqtt/sessions").await.expect(200).json();
        let mut sessions = list["sessions"].as_array().unwrap().iter();
        sessions.any(|session| session["clientId"] == client_id && session[field] == *expected).then_some(())
    })
    .await;
}

#[tokio::test]
async fn other_broker_keeps_messages_while_the_gateway_is_down_or_full() {
    let ca = TestCa::new();
    let remote_config = format!("{}[mqtt]\nmqtts_addr = '127.0.0.1:0'", ca.config());
    let config = format!(
        "[mqtt]\npayload_bytes = 2048\n[push]\nallowed_networks = '127.0.0.0/8'\nretry_seconds = 1\nca = '{}'",
        ca.file("ca.pem").display()
    );
    let (remote, mut gateway) = tokio::join!(Gateway::with_config(&remote_config), Gateway::with_config(&config));
    let [plain, secure] = ["mqtt", "mqtts"].map(|scheme| format!("{scheme}://{}", remote.listener_addr(scheme)));
    let mut device = connect(&remote, "device").await;
    let mut sessions = Vec::new();
    for (name, url, fields) in
        [("v3", &secure, json!({})), ("v5", &plain, json!({"version": "mqtt5.0", "clientId": "mine"}))]
    {
        device.retain(&format!("{name}/{name}"), reading(99)).await;
        let created = create_input(&gateway, name, &broker_input(&format!("{name}/+"), url, &fields)).await;
        assert!(!created.to_string().contains(PASSWORD));
        let id = created["broker"]["generatedClientId"].as_str().unwrap_or("mine").to_owned();
        wait_for_session(&remote, &id, "subscriptions", &json!(1)).await;
        sessions.push((name, id));
    }

    for (name, id) in &sessions {
        // An oversized message does not block those behind it, whether or not it fits in the read buffer.
        let topic = format!("{name}/{name}");
        for payload in ["x".repeat(2049), "x".repeat(300_000)] {
            publish(&mut device, &topic, payload).await;
        }
        let properties = vec![Property::ContentType("a/b".into()), Property::UserProperty("k".into(), "v".into())];
        device.publish_packet(MqttPublish { properties, ..publication(&topic, 1, reading(0)) }).await;
        let status = wait_for_status(&gateway, name, &json!({"decoded": 1, "dropped": {"fault": 2}})).await;
        assert!(status["lastFault"]["reason"].as_str().unwrap().contains("mqtt.payload_bytes"), "{status}");
        wait_for_session(&remote, id, "queued", &json!(0)).await;
        wait_for_session(&remote, id, "inFlight", &json!(0)).await;
    }
    let sample = samples(&gateway, "v5").await.pop().unwrap();
    assert_eq!((&sample["clientId"], &sample["properties"]), (&json!("v5"), &json!({"contentType": "a/b", "k": "v"})));

    gateway.kill9();
    for value in 1..30 {
        publish(&mut device, "v3/v3", reading(value)).await;
        publish(&mut device, "v5/v5", reading(value)).await;
    }
    gateway.start_process().await;
    for (name, _) in &sessions {
        assert_eq!(wait_for_values(&gateway, name, 30).await, Vec::from_iter(0..30), "{name}");
    }

    for (name, id) in &sessions {
        // The rendered input has no password, so this also shows that the stored one is kept.
        let shown = gateway.get(&format!("{INPUTS}/{name}")).await.expect(200).json();
        let changed = with_small_quota(with_fields(shown, &json!({"topic": format!("new/{name}/+")})));
        put_input(&gateway, name, &changed).await.expect(200);
        eventually("the new filter applies", async || {
            (device.publish(&format!("new/{name}/bad"), 1, blocker()).await == 0).then_some(())
        })
        .await;
        wait_for_session(&remote, id, "subscriptions", &json!(1)).await;
        wait_until_blocked(&gateway, name).await;

        // The full input acknowledges nothing, so a new connection gets the message again.
        publish(&mut device, &format!("new/{name}/{name}"), reading(30)).await;
        wait_for_session(&remote, id, "inFlight", &json!(1)).await;
    }
    gateway.restart().await;
    for (name, _) in &sessions {
        unblock_after_refusal(&gateway, name).await;
        publish(&mut device, &format!("new/{name}/{name}"), reading(31)).await;
        assert_eq!(wait_for_values(&gateway, name, 32).await, Vec::from_iter(0..32), "{name}");
    }

    remote.add_user("edge", "guest", "").await;
    let permissions = json!({"publish": [], "subscribe": ["allowed/#"]});
    remote.put("/tidegate/v1/mqtt/permissions/guest", &permissions).await.expect(200);
    let by_name = secure.replace("127.0.0.1", "localhost");
    let failures = [
        (&plain, json!({"password": "wrong"}), "refused the connection"),
        (&plain, json!({"password": "wrong", "version": "mqtt5.0"}), "refused the connection"),
        (&plain, json!({"user": "edge/guest"}), "refused the subscription"),
        (&plain, json!({"user": "edge/guest", "version": "mqtt5.0"}), "refused the subscription: NotAuthorized"),
        (&by_name, json!({}), "certificate"),
        (&secure.replace("mqtts", "mqtt"), json!({}), "whether it needs mqtts://"),
    ];
    for (index, (url, fields, error)) in failures.iter().enumerate() {
        let name = format!("failing-{index}");
        create_input(&gateway, &name, &broker_input("a/+", url, fields)).await;
        wait_for_connection_error(&gateway, &name, error).await;
    }
    put_input(&gateway, "failing-0", &broker_input("a/+", &plain, &json!({}))).await.expect(200);
    eventually("the input subscribes", async || (device.publish("a/b", 1, reading(1)).await == 0).then_some(())).await;
    wait_for_status(&gateway, "failing-0", &json!({"decoded": 1, "connectionError": null})).await;

    for (filter, url, fields, error) in [
        ("a", "http://127.0.0.1", json!({}), "broker.url: must begin with mqtt://"),
        ("a", "mqtt://u:p@127.0.0.1", json!({}), "broker.url: must have only a host and a port"),
        ("a", &plain, json!({"version": "3"}), "broker.version"),
        ("a", &plain, json!({"user": null}), "broker.user"),
        ("a", &plain, json!({"clientId": "x".repeat(65_536)}), "broker.clientId"),
        ("$share/group/a", &plain, json!({}), "shared subscription"),
    ] {
        put_input(&gateway, "invalid", &broker_input(filter, url, &fields)).await.expect_error(422, error);
    }
    // The other gateway allows no private network, not even its own address. A name is checked when it is resolved.
    put_input(&remote, "own", &broker_input("a/+", &plain, &json!({})))
        .await
        .expect_error(422, "push.allowed_networks");
    create_input(&remote, "own", &broker_input("a/+", &by_name, &json!({}))).await;
    wait_for_connection_error(&remote, "own", "push.allowed_networks").await;
}

#[tokio::test]
async fn broker_that_never_confirms_the_subscription_is_reported() {
    const CONNACK: [u8; 4] = [0x20, 2, 0, 0];
    let gateway = Gateway::with_config("[push]\nallowed_networks = '127.0.0.0/8'\ntimeout_seconds = 1").await;
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("mqtt://{}", listener.local_addr().unwrap());
    create_input(&gateway, "in", &broker_input("a/+", &url, &json!({"version": "mqtt3.1.1"}))).await;
    let silent_broker = async {
        loop {
            let (mut socket, _) = listener.accept().await.unwrap();
            let _ = socket.write_all(&CONNACK).await;
            let _ = tokio::io::copy(&mut socket, &mut tokio::io::sink()).await;
        }
    };
    tokio::select! {
        () = wait_for_connection_error(&gateway, "in", "has not confirmed the subscription") => {}
        _ = silent_broker => {}
    }
}

async fn append_record(gateway: &Gateway, key: &str, payload: Option<String>) {
    gateway.post(&format!("{STREAM}/records"), &json!({"key": key, "payload": payload})).await.expect(201);
}

/// Appends a reading for each value, and as many records that no input matches.
async fn append_readings(gateway: &Gateway, values: Range<u64>) {
    let records = |value| ["house/a", "garden/a"].map(|key| json!({"key": key, "payload": reading(value)}));
    let lines: String = values.flat_map(records).map(|record| format!("{record}\n")).collect();
    gateway.call("POST", &format!("{STREAM}/records")).body("application/x-ndjson", lines).await.expect(201);
}

#[tokio::test]
async fn stream_records_are_taken_exactly_once() {
    let mut gateway = Gateway::start().await;
    let spec = |filter: &str| with_fields(json_input(filter), &json!({"stream": "weather"}));
    put_input(&gateway, "in", &spec("house/+")).await.expect_error(422, "no such stream");
    gateway.put(STREAM, &json!({"tenants": []})).await.expect(201);
    put_input(&gateway, "in", &spec("house/+")).await.expect_error(403, "not open to the tenant");
    gateway.put(STREAM, &json!({"tenants": null})).await.expect(200);
    gateway.add_user("edge", "ann", "ROLE_TIDEGATE_INPUT_ADMIN").await;
    let without_role = put_input(&gateway, "in", &spec("house/+")).user("edge/ann", PASSWORD);
    without_role.await.expect_error(403, "ROLE_TIDEGATE_STREAM_DATA");

    append_readings(&gateway, 1000..1001).await;
    create_input(&gateway, "in", &spec("house/+")).await;
    append_record(&gateway, "house/a", None).await;
    // The first kill comes while the input is reading, and the second when it has read everything.
    append_readings(&gateway, 0..400).await;
    for count in [400, 401] {
        gateway.kill9();
        gateway.start_process().await;
        append_readings(&gateway, count..count + 1).await;
        assert_eq!(wait_for_values(&gateway, "a", count as usize + 1).await, Vec::from_iter(0..=count));
    }
    let sample = samples(&gateway, "in").await.pop().unwrap();
    assert_eq!((&sample["topic"], &sample["clientId"]), (&json!("house/a"), &json!("admin")));

    put_input(&gateway, "in", &with_small_quota(spec("house/+"))).await.expect(200);
    append_record(&gateway, "house/bad", Some(blocker())).await;
    wait_until_blocked(&gateway, "in").await;
    append_readings(&gateway, 402..403).await;
    unblock_after_refusal(&gateway, "in").await;
    wait_for_values(&gateway, "a", 403).await;
    put_input(&gateway, "in", &spec("house/+")).await.expect(200);

    // Only another tenant may write now, and its record must not reach the input.
    let other = gateway.tenant("other").await;
    gateway.put(STREAM, &json!({"tenants": ["other"]})).await.expect(200);
    let record = json!({"key": "house/a", "payload": reading(1001)});
    gateway.post(&format!("{STREAM}/records"), &record).user(&other, PASSWORD).await.expect(201);
    wait_for_connection_error(&gateway, "in", "not open to the tenant").await;

    gateway.delete(STREAM).await.expect(204);
    wait_for_connection_error(&gateway, "in", "deleted").await;
    gateway.put(STREAM, &json!({})).await.expect(201);
    append_readings(&gateway, 403..404).await;
    assert_eq!(wait_for_values(&gateway, "a", 404).await, Vec::from_iter(0..404));
    wait_for_status(&gateway, "in", &json!({"connectionError": null})).await;
}
