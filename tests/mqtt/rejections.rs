//! When the gateway acknowledges an MQTT publication, and how it reports rejected ones.

use std::fs::OpenOptions;
use std::os::unix::fs::FileExt as _;

use flowsdk::mqtt_serde::control_packet::MqttPacket;
use flowsdk::mqtt_serde::mqttv3::publish::MqttPublish;
use serde_json::{Value, json};
use sqlx::Connection as _;

use crate::harness::{
    Consumer, Gateway, MqttClient, PASSWORD, TIME, USER, eventually, operation, own_admin, tenant_subscription,
};

const TEMPERATURE: &str = "c8y_TemperatureMeasurement";

async fn connect(gateway: &Gateway, id: &str, user: &str) -> MqttClient {
    MqttClient::connect(gateway.listener_addr("mqtt"), id, user, PASSWORD).await.unwrap()
}

/// Publishes with QoS 1 and waits for the PUBACK.
async fn send(client: &mut MqttClient, topic: &str, payload: &str) {
    client.publish(topic, 1, payload).await;
    let answer = client.next().await;
    assert!(matches!(answer, Some(MqttPacket::PubAck3(_))), "{topic} {payload}: {answer:?}");
}

/// The value of one series, such as `name{label="value"}`.
async fn metric_value(gateway: &Gateway, name: &str) -> f64 {
    let text = gateway.get("/metrics").await.expect(200).text();
    let value = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
    value.unwrap_or_else(|| panic!("there is no series {name}")).parse().unwrap()
}

async fn rejected_count(gateway: &Gateway, reason: &str) -> f64 {
    metric_value(gateway, &format!("tidegate_publications_refused_total{{reason=\"{reason}\"}}")).await
}

/// Whether `tidegate status` succeeds, and what it prints.
fn run_status(gateway: &Gateway) -> (bool, String) {
    let (is_healthy, printed, _) = gateway.run(&["status"], "");
    (is_healthy, printed)
}

async fn first_id(gateway: &Gateway, path: &str, collection: &str) -> String {
    gateway.get(path).await.expect(200).json()[collection][0]["id"].as_str().unwrap().to_owned()
}

async fn device_id(gateway: &Gateway, serial: &str) -> String {
    let found = gateway.get(&format!("/identity/externalIds/c8y_Serial/{serial}")).await.expect(200).json();
    found["managedObject"]["id"].as_str().unwrap().to_owned()
}

/// Restarts the gateway, and then zeroes the pages of small tables and of their indexes in the file.
async fn damage_tables(gateway: &mut Gateway, tables: &[&str]) {
    gateway.restart().await;
    let mut database = gateway.database().await;
    let sql = "SELECT rootpage FROM sqlite_schema WHERE rootpage > 0 AND tbl_name IN (SELECT value FROM json_each(?))";
    let pages: Vec<i64> =
        sqlx::query_scalar(sql).bind(json!(tables).to_string()).fetch_all(&mut database).await.unwrap();
    assert!(pages.len() >= tables.len(), "{tables:?}");
    let file = OpenOptions::new().write(true).open(gateway.data_dir().join("tidegate.db")).unwrap();
    for page in pages {
        file.write_all_at(&[0; 4096], (page.cast_unsigned() - 1) * 4096).unwrap();
    }
    // A commit by another process makes the gateway drop the pages that it has cached.
    sqlx::query("INSERT INTO meta(k, v) VALUES ('test', 1)").execute(&mut database).await.unwrap();
    database.close().await.unwrap();
}

/// Sends each publication on its own connection, with QoS 1 and 2, and expects the connection to close without an
/// acknowledgement.
async fn assert_unacknowledged(gateway: &Gateway, user: &str, publications: &[(&str, &str)]) {
    let mut acknowledged = Vec::new();
    for (topic, payload) in publications {
        for qos in [1, 2] {
            let mut client = connect(gateway, "pump1", user).await;
            client.publish(topic, qos, *payload).await;
            acknowledged.extend(client.next().await.map(|_| format!("QoS {qos} {topic} {payload}")));
        }
    }
    assert!(acknowledged.is_empty(), "acknowledged but not stored: {acknowledged:#?}");
}

#[tokio::test]
async fn nothing_is_acknowledged_when_device_data_tables_are_damaged() {
    let mut gateway = Gateway::start().await;
    // A device that owns its data and has no role for it.
    gateway.add_user("edge", "owner", "ROLE_INVENTORY_CREATE").await;
    let mut client = connect(&gateway, "pump1", "edge/owner").await;
    send(&mut client, "s/us", "211,1\n400,door,open\n301,fire").await;
    client.disconnect().await;
    gateway.post("/devicecontrol/operations", &operation(&device_id(&gateway, "pump1").await)).await.expect(201);
    let update = format!("event/events/update/{}", first_id(&gateway, "/event/events", "events").await);
    damage_tables(&mut gateway, &["measurement", "event", "alarm", "operation"]).await;

    let object = json!({"type": "t", "time": TIME, "text": "x", "severity": "MAJOR", "f": {"s": {"value": 1}}});
    let (one, bulk) = (object.to_string(), json!({"measurements": [object]}).to_string());
    let publications = [
        ("s/us", "211,2"),
        ("s/us", "400,door,closed"),
        ("s/us", "301,flood"),
        ("s/us", "306,fire"),
        ("s/us", "500"),
        ("s/us", "501,c8y_Restart"),
        ("measurement/measurements/create", &*one),
        ("measurement/measurements/createBulk", &*bulk),
        ("event/events/create", &*one),
        ("alarm/alarms/create", &*one),
        (&*update, r#"{"text":"y"}"#),
    ];
    assert_unacknowledged(&gateway, "edge/owner", &publications).await;

    // A QoS 0 publication is never resent, so its loss is counted.
    let mut client = connect(&gateway, "pump1", USER).await;
    client.publish("s/us", 0, "211,3").await;
    assert_eq!(client.next().await, None);
    eventually("the loss is counted", async || (rejected_count(&gateway, "interrupted").await == 1.0).then_some(()))
        .await;
}

#[tokio::test]
async fn nothing_is_acknowledged_when_the_inventory_is_damaged() {
    for table in ["managed_object", "external_id"] {
        let mut gateway = Gateway::start().await;
        send(&mut connect(&gateway, "pump1", USER).await, "s/us", "100").await;
        damage_tables(&mut gateway, &[table]).await;
        let publications = [
            ("s/us", "110,serial,model,1"),
            ("s/us", "117,60"),
            ("s/us", "101,child"),
            ("s/us/child", "211,1"),
            ("inventory/managedObjects/update", r#"{"name":"new"}"#),
            ("inventory/managedObjects/create", r#"{"externalIds":[{"type":"t","externalId":"x"}]}"#),
        ];
        assert_unacknowledged(&gateway, USER, &publications).await;
    }
}

/// Creates the stream `s` and returns the token of a client that may use it.
async fn stream_token(gateway: &Gateway) -> String {
    gateway.put("/tidegate/v1/streams/s", &json!({})).await.expect(201);
    let key = gateway.api_client("plant", &["s/#"], &["s/#"]).await;
    gateway.mqtt_token("plant", &key, "sensor").await
}

async fn stream_client(gateway: &Gateway, token: &str) -> MqttClient {
    MqttClient::connect(gateway.listener_addr("mqtt"), "sensor", "anybody", token).await.unwrap()
}

#[tokio::test]
async fn nothing_is_acknowledged_when_a_stream_log_is_damaged() {
    let mut gateway = Gateway::start().await;
    let token = stream_token(&gateway).await;
    damage_tables(&mut gateway, &["stream_record"]).await;
    let mut client = stream_client(&gateway, &token).await;
    client.publish("/tt/s/a", 1, "1").await;
    assert_eq!(client.next().await, None);
}

/// Creates the topic `full` with a disconnected consumer, and returns a connected consumer of the topic `live`.
async fn full_and_live_topic(gateway: &Gateway, apis: &[&str], settings: &Value) -> Consumer {
    gateway.subscribe(&tenant_subscription("full", apis)).await;
    gateway.subscribe(&tenant_subscription("live", apis)).await;
    gateway.consumer("full", "away").await.close().await;
    gateway.put("/tidegate/v1/topics/persistent/full", settings).await.expect(200);
    gateway.consumer("live", "dashboard").await
}

fn temperature_rows(values: std::ops::Range<u64>) -> String {
    values.map(|value| format!("211,{value}\n")).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn full_topic_does_not_block_100_000_rows_for_a_live_consumer() {
    const ROWS: u64 = 100_000;
    const PER_PUBLICATION: u64 = 1_000;
    let gateway = Gateway::start().await;
    let mut live = full_and_live_topic(&gateway, &["measurements"], &json!({"quotaBytes": 100_000})).await;
    let mut client = connect(&gateway, "pump1", USER).await;
    for first in (0..ROWS).step_by(PER_PUBLICATION as usize) {
        let values = first..first + PER_PUBLICATION;
        send(&mut client, "s/us", &temperature_rows(values.clone())).await;
        let frames = live.take(PER_PUBLICATION as usize).await;
        for (frame, value) in frames.iter().zip(values) {
            assert!(frame.body.contains(&format!("\"value\":{value},")), "{value}: {}", frame.body);
        }
        live.ack_all(&frames).await;
    }
    let queued =
        metric_value(&gateway, r#"tidegate_topic_messages{tenant="edge",topic="full",persistent="true"}"#).await;
    let missed = ROWS as f64 - queued;
    assert!(queued > 0.0 && missed > 99_000.0, "{queued}");
    assert_eq!(metric_value(&gateway, r#"tidegate_messages_dropped_total{reason="full"}"#).await, missed);
    assert_eq!(rejected_count(&gateway, "topic_full").await, missed);
    let (is_healthy, printed) = run_status(&gateway);
    assert!(!is_healthy && printed.contains("payload '211,99999': the backlog quota of queue 'full'"), "{printed}");
    eventually("the full topic has its alarm", async || {
        gateway.get("/alarm/alarms").await.expect(200).text().contains("tidegate_BacklogQuota_full").then_some(())
    })
    .await;
}

#[tokio::test]
async fn full_topic_causes_no_loss_in_other_topics() {
    let gateway = Gateway::start().await;
    let apis = ["managedobjects", "measurements", "events", "alarms", "operations"];
    let mut live = full_and_live_topic(&gateway, &apis, &json!({"quotaBytes": 1})).await;
    let mut client = connect(&gateway, "pump1", own_admin()).await;
    // Skips unrelated notifications, such as the alarm about the full topic.
    let mut send_and_expect = async |topic: &str, payload: &str, api: &str, action: &str, text: &str| {
        send(&mut client, topic, payload).await;
        loop {
            let frame = live.receive().await;
            if frame.description.contains(api) && frame.action == action && frame.body.contains(text) {
                return frame.json()["id"].as_str().unwrap().to_owned();
            }
        }
    };
    // The first row also creates the device.
    send_and_expect("s/us", "211,1", "measurements", "CREATE", TEMPERATURE).await;
    send_and_expect("s/us", "101,child1,Valve", "managedobjects", "CREATE", "Valve").await;
    send_and_expect("s/us/child2", "400,door,opened", "events", "CREATE", "opened").await;
    send_and_expect("s/us", "301,fire", "alarms", "CREATE", "fire").await;
    send_and_expect("s/us", "306,fire", "alarms", "UPDATE", "CLEARED").await;
    // This row causes two requests. The full topic missing the first does not stop the second.
    send_and_expect("s/us", "402,50.5,6.5", "events", "CREATE", "50.5").await;
    let device = device_id(&gateway, "pump1").await;
    assert!(gateway.get(&format!("/inventory/managedObjects/{device}")).await.text().contains("50.5"));
    let object = json!({"type": "json", "time": TIME, "text": "x", "severity": "MAJOR"});
    send_and_expect("alarm/alarms/create", &object.to_string(), "alarms", "CREATE", "json").await;
    send_and_expect("event/events/createBulk", &json!({"events": [object]}).to_string(), "events", "CREATE", "json")
        .await;
    let event = send_and_expect("event/events/create", &object.to_string(), "events", "CREATE", "json").await;
    send_and_expect(&format!("event/events/update/{event}"), r#"{"text":"new"}"#, "events", "UPDATE", "new").await;
    send_and_expect(&format!("event/events/delete/{event}"), "", "events", "DELETE", &event).await;
    // Over HTTP the object is stored, the response is 500, and no topic gets a message.
    gateway.post("/devicecontrol/operations", &operation(&device)).await.expect(500);
    let id = first_id(&gateway, "/devicecontrol/operations", "operations").await;
    send(&mut client, "s/us", &format!("504,{id}")).await;
    let operation_frame = loop {
        let frame = live.receive().await;
        if frame.description.contains("operations") {
            break frame;
        }
    };
    assert_eq!((&*operation_frame.action, &operation_frame.json()["status"]), ("UPDATE", &json!("EXECUTING")));
}

#[tokio::test]
async fn gap_message_follows_the_backlog_and_survives_a_restart() {
    let mut gateway = Gateway::start().await;
    let settings = json!({"quotaBytes": 200_000, "gapMessages": true});
    full_and_live_topic(&gateway, &["measurements"], &settings).await.close().await;
    let mut client = connect(&gateway, "pump1", USER).await;
    send(&mut client, "s/us", &temperature_rows(1_000..2_000)).await;
    send(&mut client, "s/us", &temperature_rows(2_000..2_200)).await;
    gateway.restart().await;

    let mut consumer = gateway.consumer("full", "away").await;
    let queued =
        metric_value(&gateway, r#"tidegate_topic_messages{tenant="edge",topic="full",persistent="true"}"#).await;
    let mut frames = consumer.take(queued as usize + 1).await;
    consumer.ack_all(&frames).await;
    let gap = frames.last().unwrap();
    assert_eq!(gap.description, "/edge/gap/away");
    assert_eq!((&gap.json()["missed"], &gap.json()["reason"]), (&json!(1_200 - queued as u64), &json!("full")));
    gateway.wait_for_backlog("full", "away", 0).await;

    // A connected consumer gets its gap without waiting for a later message.
    let mut client = connect(&gateway, "pump1", USER).await;
    gateway.put("/tidegate/v1/topics/persistent/full", &json!({"quotaBytes": 1})).await.expect(200);
    send(&mut client, "s/us", "211,1").await;
    frames.push(consumer.receive().await);
    assert_eq!(frames.last().unwrap().json()["missed"], 1);
    gateway.put("/tidegate/v1/topics/persistent/full", &settings).await.expect(200);
    send(&mut client, "s/us", "211,2").await;
    frames.push(consumer.receive().await);
    assert!(frames.is_sorted_by(|one, next| one.message_id() < next.message_id()), "ids must grow");
}

#[tokio::test]
async fn rejections_are_counted_by_reason_and_shown_in_status() {
    let gateway = Gateway::start().await;
    let mut client = connect(&gateway, "pump1", USER).await;
    // Neither a repeated row 100 nor a warning makes `status` fail.
    send(&mut client, "s/us", "100\n100\n200,c8y_Temperature,T,21,1").await;
    let (is_healthy, printed) = run_status(&gateway);
    assert!(is_healthy && printed.contains("'1' was stored as the unit"), "{printed}");

    client.publish("s/temp", 0, "20.5").await;
    send(&mut client, "s/temp", "21.5").await;
    send(&mut client, "s/us", &"999\n".repeat(200)).await;
    send(&mut client, "s/us", "211,1\n211,warm\n211,2").await;
    send(&mut client, "s/us", &temperature_rows(0..30_000)).await;
    send(&mut client, "measurement/measurements/create", "{\"a\":\x1b[2J,\"password\":\"hunter2\"}").await;
    gateway.add_user("edge", "reader", "ROLE_INVENTORY_READ,ROLE_IDENTITY_READ").await;
    send(&mut connect(&gateway, "pump1", "edge/reader").await, "s/us", "211,3").await;

    let (is_healthy, printed) = run_status(&gateway);
    assert!(!is_healthy && !printed.contains("hunter2"), "{printed}");
    for (reason, count, example) in [
        ("unknown_topic", 2, "client 'pump1', topic 's/temp', payload '21.5': Devices cannot publish to"),
        ("invalid_row", 201, "topic 's/us', payload '211,warm': temperature: 'warm' is not a number"),
        ("too_large", 1, "topic 's/us': the payload is longer than 131072 bytes"),
        ("invalid_json", 1, r#"payload '{"a":\u001b[2J,"pass…'"#),
        ("forbidden", 1, "payload '211,3': Access is denied"),
    ] {
        assert_eq!(rejected_count(&gateway, reason).await, f64::from(count), "{reason}");
        let start = format!(" {count} {reason} since startup, most recently ");
        assert!(printed.lines().any(|line| line.contains(&start) && line.contains(example)), "{reason}: {printed}");
    }
}

#[tokio::test]
async fn rejections_are_visible_only_with_access_to_the_tenant() {
    let gateway = Gateway::start().await;
    let (plant1, plant2) = (gateway.tenant("plant1").await, gateway.tenant("plant2").await);
    gateway.add_user("edge", "watcher", "ROLE_TIDEGATE_METRICS_READ").await;
    gateway.add_user("plant1", "watcher", "ROLE_TENANT_STATISTICS_READ").await;
    send(&mut connect(&gateway, "pump1", &plant1).await, "s/recipes", "sugar").await;
    for (user, sees_count, sees_example) in [
        (USER, true, true),
        (&*plant1, true, true),
        ("edge/watcher", true, false),
        ("plant1/watcher", true, false),
        (&*plant2, false, false),
    ] {
        let text = gateway.get("/tidegate/v1/status").user(user, PASSWORD).await.expect(200).text();
        assert_eq!(text.contains("1 unknown_topic"), sees_count, "{user}: {text}");
        for part in ["pump1", "recipes", "sugar"] {
            assert_eq!(text.contains(part), sees_example, "{user}: {text}");
        }
    }
}

#[tokio::test]
async fn status_shows_full_latest_values_and_their_rejections() {
    let gateway = Gateway::with_config("[dsh]\nmessages_per_second = 1000000\nlatest_bytes = 1048576\n").await;
    let token = stream_token(&gateway).await;
    let (is_healthy, printed) = run_status(&gateway);
    assert!(is_healthy && printed.contains("latest-value memory (limit 1.0 MiB per stream): s 0 %"), "{printed}");
    let mut client = stream_client(&gateway, &token).await;
    let retained = |key, qos, id| MqttPublish::new(format!("/tt/s/{key}"), qos, vec![b'x'; 100_000], id, true, false);
    for key in 0..10 {
        client.send(&retained(key, 1, Some(1))).await;
        assert!(matches!(client.next().await, Some(MqttPacket::PubAck3(_))));
    }
    client.send(&retained(10, 0, None)).await;
    assert_eq!(client.next().await, None);
    assert_eq!(rejected_count(&gateway, "latest_full").await, 1.0);
    assert!(metric_value(&gateway, r#"tidegate_stream_latest_bytes{stream="s"}"#).await > 1_000_000.0);
    let (is_healthy, printed) = run_status(&gateway);
    assert!(!is_healthy && printed.contains("stream s uses 9"), "{printed}");
    assert!(printed.contains("client 'plant/sensor', topic '/tt/s/10', payload 'xxx"), "{printed}");
}

#[tokio::test]
async fn status_forecasts_a_full_store_from_the_recorded_growth() {
    let gateway = Gateway::start().await;
    assert_eq!(metric_value(&gateway, "tidegate_store_full_in_seconds").await, f64::INFINITY);
    // Twelve hours in each of which a fiftieth of the free space was used.
    let free =
        gateway.metric("tidegate_store_capacity_bytes").await - gateway.metric("tidegate_store_used_bytes").await;
    let mut database = gateway.database().await;
    let sql = "WITH RECURSIVE n(n) AS (SELECT 0 UNION ALL SELECT n + 1 FROM n WHERE n < 11)
               INSERT INTO meta(k, v) SELECT 'growth_' || n, ? FROM n";
    sqlx::query(sql).bind(free as i64 / 50).execute(&mut database).await.unwrap();
    database.close().await.unwrap();
    gateway.measure(&gateway.device("pump").await, "t", 1).await;
    let hours = metric_value(&gateway, "tidegate_store_full_in_seconds").await / 3_600.0;
    assert!((40.0..60.0).contains(&hours), "{hours}");
    let (is_healthy, printed) = run_status(&gateway);
    assert!(!is_healthy && printed.contains("full in about ") && printed.contains("delete-oldest"), "{printed}");
}

#[tokio::test]
async fn client_cannot_forge_log_lines_or_control_the_terminal() {
    const FORGED: &str = "1\nERROR forged\n\x1b[2J\u{9b}\u{202e}";
    for format in ["text", "json"] {
        let gateway = Gateway::with_config(&format!("[log]\nformat = '{format}'\n")).await;
        let mut client = connect(&gateway, "pump1", USER).await;
        send(&mut client, "s/us", &format!("200,a,b,\"{FORGED}\"")).await;
        // Another call site, which logs the client id.
        let mut client = connect(&gateway, "bidi\u{202e}", USER).await;
        assert_eq!(client.subscribe("notification2/#", 1).await, 0x80);
        let log = eventually("both are logged", async || {
            Some(gateway.stderr())
                .filter(|log| log.contains("ERROR forged") && log.contains("subscription was refused"))
        })
        .await;
        assert!(!log.contains("\nERROR forged") && !log.contains(['\x1b', '\u{9b}', '\u{202e}']), "{log:?}");
        if format == "json" {
            assert!(log.lines().all(|line| serde_json::from_str::<Value>(line).is_ok()), "{log}");
        }
    }
}

#[tokio::test]
async fn removing_subscriptions_by_topic_spares_other_topics() {
    let gateway = Gateway::shared().await;
    gateway.subscribe(&tenant_subscription("pumps", &["measurements"])).await;
    gateway.subscribe(&tenant_subscription("valves", &["measurements"])).await;
    let remove = || gateway.run(&["subscription", "delete", "--queue", "pumps"], "");
    assert!(remove().0);
    let remaining = gateway.get("/notification2/subscriptions").await.expect(200).text();
    assert!(remaining.contains("valves") && !remaining.contains("pumps"), "{remaining}");
    let (succeeded, _, error) = remove();
    assert!(!succeeded && error.contains("there is no subscription 'pumps'"), "{error}");
}
