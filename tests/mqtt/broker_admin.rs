//! Operating the MQTT broker: its REST API, `tidegate mqtt`, the status and the metrics, and what upgrades, recovery
//! and the removal of users and tenants do to its data.

use std::fs;

use flowsdk::mqtt_serde::control_packet::MqttPacket;
use flowsdk::mqtt_serde::mqttv3::connect::MqttConnect;
use flowsdk::mqtt_serde::mqttv3::publish::MqttPublish;
use rusqlite::Connection;
use serde_json::{Value, json};

use crate::harness::{Gateway, MqttClient, PASSWORD, eventually};
use crate::storage::recover::recover;
use crate::storage::upgrades::write_old_database;

const API: &str = "/tidegate/v1/mqtt";
const ADMIN: &str = "edge/admin";
const REFUSED: u8 = 0x80;

async fn connect(gateway: &Gateway, id: &str, user: &str) -> MqttClient {
    MqttClient::connect(gateway.listener_addr("mqtt"), id, user, PASSWORD).await.unwrap()
}

/// Connects with a persistent session.
async fn resume(gateway: &Gateway, id: &str, user: &str) -> MqttClient {
    let mut connect = MqttConnect::new(id.to_owned(), 0, false);
    (connect.username, connect.password) = (Some(user.to_owned()), Some(PASSWORD.into()));
    MqttClient::connect_as(gateway.listener_addr("mqtt"), &connect).await.unwrap()
}

/// Leaves an offline session that is subscribed to `filter`.
async fn leave_session(gateway: &Gateway, id: &str, user: &str, filter: &str) {
    let mut client = resume(gateway, id, user).await;
    assert_eq!(client.subscribe(filter, 1).await, 1);
    client.disconnect().await;
    eventually("the session is offline", async || {
        let response = gateway.get(&format!("{API}/clients?pageSize=100")).user(admin_of(user), PASSWORD).await;
        let clients = response.expect(200).json()["clients"].take();
        let name = user.split_once('/').unwrap().1;
        clients
            .as_array()
            .unwrap()
            .iter()
            .all(|client| client["clientId"] != id || client["user"] != name)
            .then_some(())
    })
    .await;
}

/// The users of other tenants in these tests are administrators themselves.
fn admin_of(user: &str) -> &str {
    if user.starts_with("edge/") { ADMIN } else { user }
}

/// Publishes with QoS 1, and waits for the acknowledgement.
async fn publish(client: &mut MqttClient, topic: &str, payload: impl Into<Vec<u8>>, retain: bool) {
    client.send(&MqttPublish::new(topic.to_owned(), 1, payload.into(), Some(999), retain, false)).await;
    assert!(matches!(client.next().await, Some(MqttPacket::PubAck3(_))), "{topic}");
}

async fn get(gateway: &Gateway, path: &str) -> Value {
    gateway.get(&format!("{API}/{path}")).await.expect(200).json()
}

/// One field of each element of a list.
fn column(list: &Value, field: &str) -> Value {
    list.as_array().unwrap().iter().map(|element| element[field].clone()).collect()
}

async fn add_user_with_all_topics(gateway: &Gateway, name: &str) {
    gateway.add_user("edge", name, "").await;
    gateway.put(&format!("{API}/permissions/{name}"), &json!({"publish": ["#"], "subscribe": ["#"]})).await.expect(200);
}

/// Runs `tidegate mqtt`, which must succeed. Returns its standard output and error, with runs of spaces collapsed.
#[track_caller]
fn mqtt(gateway: &Gateway, arguments: &[&str]) -> String {
    let (succeeded, output, errors) = gateway.run(&[&["mqtt"], arguments].concat(), "");
    assert!(succeeded, "{arguments:?}: {errors}");
    (output + &errors).split(' ').filter(|word| !word.is_empty()).collect::<Vec<_>>().join(" ")
}

#[track_caller]
fn assert_mqtt_fails(gateway: &Gateway, arguments: &[&str], expected: &str) {
    let (succeeded, _, errors) = gateway.run(&[&["mqtt"], arguments].concat(), "");
    assert!(!succeeded && errors.contains(expected), "{arguments:?}: {errors}");
}

#[track_caller]
fn assert_contains(text: &str, parts: &[&str]) {
    parts.iter().for_each(|part| assert!(text.contains(part), "{part:?} is not in:\n{text}"));
}

/// The `mqtt` lines of the status that `user` sees, each as its state and description.
async fn status(gateway: &Gateway, user: &str) -> String {
    let status = gateway.get("/tidegate/v1/status").user(user, PASSWORD).await.expect(200).json();
    let lines = status["parts"].as_array().unwrap().iter().filter(|line| line["part"] == "mqtt");
    let format = |line: &Value| [&line["state"], &line["about"]].map(|cell| cell.as_str().unwrap()).join(": ");
    lines.map(format).collect::<Vec<_>>().join("\n")
}

/// Opens the database of a stopped gateway.
fn open_database(gateway: &Gateway) -> Connection {
    Connection::open(gateway.data_dir().join("tidegate.db")).unwrap()
}

#[tokio::test]
async fn clients_and_sessions_are_listed_disconnected_and_removed() {
    // The id needs escaping in a path.
    const ID: &str = "hall/lamp 1?";
    const ENCODED_ID: &str = "hall%2Flamp%201%3F";
    let gateway = Gateway::start().await;
    assert_eq!(mqtt(&gateway, &["clients"]), "no clients are connected\n");
    add_user_with_all_topics(&gateway, "devices").await;
    leave_session(&gateway, "logger", ADMIN, "hall/#").await;
    let mut own = resume(&gateway, ID, ADMIN).await;
    let mut device = resume(&gateway, ID, "edge/devices").await;
    assert_eq!(device.subscribe("hall/temp", 1).await, 1);
    let with_will = MqttClient::connect_packet(("MQIsdp", 3), 0xc6, &["sensor", "gone/sensor", "bye", ADMIN, PASSWORD]);
    let mut sensor = MqttClient::connect_with_bytes(gateway.listener_addr("mqtt"), &with_will).await.unwrap();
    publish(&mut sensor, "hall/temp", "21.5", false).await;
    device.message().await;

    let clients = get(&gateway, "clients").await["clients"].take();
    assert_eq!(column(&clients, "clientId"), json!([ID, ID, "sensor"]));
    assert_eq!(column(&clients, "user"), json!(["admin", "devices", "admin"]));
    assert_eq!(column(&clients, "protocol"), json!(["3.1.1", "3.1.1", "3.1"]));
    assert_eq!(column(&clients, "persistent"), json!([true, true, false]));
    assert_eq!(column(&clients, "subscriptions"), json!([0, 1, 0]));
    assert_eq!(column(&clients, "inFlight"), json!([0, 1, 0]));
    assert!(clients[0]["address"].as_str().unwrap().starts_with("127."), "{clients}");
    let page = get(&gateway, "clients?pageSize=2&currentPage=2&withTotalElements=true").await;
    assert_eq!((&page["clients"], &page["statistics"]["totalElements"]), (&json!([clients[2]]), &json!(3)));
    let sessions = get(&gateway, "sessions").await["sessions"].take();
    assert_eq!(column(&sessions, "connected"), json!([true, true, false]));
    let logger = &sessions[2];
    assert_eq!((&logger["filters"], &logger["queued"], &logger["dropped"]), (&json!(["hall/#"]), &json!(1), &json!(0)));
    assert!(logger["queuedBytes"].as_u64().unwrap() > 128 && sessions[0]["expiresAt"].is_null(), "{sessions}");
    assert!(logger["expiresAt"].as_str().unwrap() > clients[2]["connectedSince"].as_str().unwrap(), "{logger}");
    assert_contains(&mqtt(&gateway, &["clients"]), &["CLIENT USER ADDRESS", "\nsensor admin 127.", " clean 0 0 0\n"]);
    assert_contains(&mqtt(&gateway, &["sessions"]), &["? devices yes - hall/temp 1 ", "\nlogger admin no 20"]);
    assert_eq!(mqtt(&gateway, &["sessions", "--json"]).parse::<Value>().unwrap()["sessions"], sessions);
    assert_eq!(gateway.metric("tidegate_mqtt_clients").await, 3.0);
    assert_eq!(gateway.metric("tidegate_mqtt_sessions").await, 3.0);
    assert_eq!(gateway.metric("tidegate_mqtt_subscriptions").await, 2.0);

    let foreign = gateway.tenant("plant1").await;
    for list in ["clients", "sessions"] {
        let response = gateway.get(&format!("{API}/{list}")).user(&foreign, PASSWORD).await.expect(200);
        assert_eq!(response.json()[list], json!([]));
        let path = format!("{API}/{list}/{ENCODED_ID}");
        gateway.delete(&path).user(&foreign, PASSWORD).await.expect(404);
        gateway.delete(&path).await.expect_error(409, "'admin' and 'devices'");
        gateway.delete(&format!("{path}?user=nobody")).await.expect(404);
        gateway.delete(&format!("{path}?usr=admin")).await.expect_error(422, "usr");
    }
    assert_mqtt_fails(&gateway, &["disconnect", ID], "--client-user");
    assert_mqtt_fails(&gateway, &["disconnect", "logger"], "No such client is connected");
    assert_mqtt_fails(&gateway, &["delete-session", "sensor"], "no such persistent session");

    assert_eq!(own.subscribe("gone/#", 0).await, 0);
    mqtt(&gateway, &["disconnect", "sensor"]);
    assert_eq!(sensor.next().await, None);
    assert_eq!(own.message().await.payload, b"bye");
    mqtt(&gateway, &["delete-session", ID, "--client-user", "devices"]);
    assert_eq!(device.next().await, None);
    mqtt(&gateway, &["delete-session", "logger"]);
    gateway.delete(&format!("{API}/clients/{ENCODED_ID}?user=admin")).await.expect(204);
    assert_eq!(own.next().await, None);
    let sessions = get(&gateway, "sessions").await["sessions"].take();
    assert_eq!(column(&sessions, "filters"), json!([["gone/#"]]), "only the disconnected client keeps its session");
}

#[tokio::test]
async fn retained_messages_are_listed_in_bounded_pages() {
    let gateway = Gateway::start().await;
    let mut client = connect(&gateway, "sensor", ADMIN).await;
    for (topic, payload) in [("hall/a", &b"21.5\n"[..]), ("hall/b &", b"\xff\x00"), ("hall/c", b"\x1b[2J")] {
        publish(&mut client, topic, payload, true).await;
    }
    for number in 1..=5 {
        publish(&mut client, &format!("large/{number}"), "x".repeat(1 << 20), true).await;
    }
    let first = get(&gateway, "retained?filter=hall/%23&limit=2").await;
    let messages = &first["messages"];
    assert_eq!(column(messages, "payload"), json!(["21.5\n", null]));
    assert_eq!(column(messages, "payloadBase64"), json!([null, "/wA="]));
    assert_eq!((column(messages, "bytes"), column(messages, "qos")), (json!([5, 2]), json!([1, 1])));
    assert_eq!(first["next"], "hall/b &");
    let last = get(&gateway, "retained?filter=hall/%2B&after=hall/b%20%26").await;
    assert_eq!((column(&last["messages"], "payloadBase64"), last.get("next")), (json!(["G1sySg=="]), None));
    assert_eq!(get(&gateway, "retained").await["next"], "large/4", "a page ends at 4 MiB");
    for (query, expected) in [("filter=a/%23/b", "filter"), ("limit=0", "1 to 1000"), ("limit=1001", "1 to 1000")] {
        gateway.get(&format!("{API}/retained?{query}")).await.expect_error(422, expected);
    }
    let foreign = gateway.get(&format!("{API}/retained")).user(&gateway.tenant("plant1").await, PASSWORD).await;
    assert_eq!(foreign.expect(200).json(), json!({"messages": []}));

    let table = mqtt(&gateway, &["retained"]);
    assert_contains(&table, &["\nhall/a 20", " 1 5 21.5\n", " 1 4 (binary)\n", "\nlarge/5 20", "xxx…\n"]);
    assert!(table.lines().count() == 9 && table.len() < 2_000, "{table}");
    let listed: Value = mqtt(&gateway, &["retained", "+/a", "--json"]).parse().unwrap();
    assert_eq!(listed["messages"], json!([messages[0]]));
    assert_eq!(mqtt(&gateway, &["retained", "other/#"]), "no retained messages match\n");
    assert_eq!(gateway.metric("tidegate_mqtt_retained_messages").await, 8.0);
    assert!(gateway.metric("tidegate_mqtt_retained_bytes").await > 5e6);
}

#[tokio::test]
async fn permissions_and_roles_apply_to_open_connections() {
    let mut gateway = Gateway::start().await;
    let path = format!("{API}/permissions/devices");
    assert_mqtt_fails(&gateway, &["allow", "devices", "--publish", "#"], "404");
    gateway.add_user("edge", "devices", "").await;
    assert_eq!(get(&gateway, "permissions/devices").await, json!({"user": "devices", "publish": [], "subscribe": []}));
    let too_many: Vec<_> = (0..=100).map(|number| format!("a/{number}")).collect();
    for (body, expected) in [
        (json!({"publish": "#"}), "must be an array"),
        (json!({"subscribe": [1]}), "must be an array"),
        (json!({"subscribe": ["a/#/b"]}), "subscribe"),
        (json!({"publish": too_many}), "100"),
        (json!({"publish": ["tele/%c/#"]}), "{client}"),
        (json!({"publish": ["t/#"]}), "reserved"),
        (json!({"read": ["#"]}), "read"),
        (json!({"user": "admin"}), "user"),
    ] {
        gateway.put(&path, &body).await.expect_error(422, expected);
    }
    assert_mqtt_fails(&gateway, &["allow", "devices"], "--publish");
    assert_mqtt_fails(&gateway, &["allow", "edge/devices", "--publish", "#"], "omit the tenant");

    let mut device = connect(&gateway, "lamp", "devices").await;
    assert_eq!(device.subscribe("cmnd/lamp/#", 0).await, REFUSED);
    mqtt(&gateway, &["allow", "devices", "--publish", "a/#", "--publish", "b", "--publish", "old"]);
    mqtt(&gateway, &["allow", "devices", "--publish", "b", "--subscribe", "cmnd/{client}/#"]);
    mqtt(&gateway, &["revoke", "devices", "--publish", "old"]);
    assert_mqtt_fails(&gateway, &["revoke", "devices", "--subscribe", "b"], "does not have the filter");
    assert_eq!(device.subscribe("cmnd/lamp/#", 0).await, 0);
    assert_eq!(device.subscribe("cmnd/heater/#", 0).await, REFUSED);
    let roles = |roles: Value| gateway.put("/user/edge/users/devices", &json!({"roles": roles}));
    roles(json!(["ROLE_TIDEGATE_MQTT_ADMIN"])).await.expect(200);
    assert_eq!(device.subscribe("cmnd/heater/#", 0).await, 0);
    roles(json!([])).await.expect(200);
    let mut admin = connect(&gateway, "panel", ADMIN).await;
    publish(&mut admin, "cmnd/heater/power", "on", false).await;
    publish(&mut admin, "cmnd/lamp/power", "on", false).await;
    assert_eq!(device.message().await.topic_name, "cmnd/lamp/power");

    gateway.restart().await;
    assert_eq!(mqtt(&gateway, &["permissions"]), "USER PUBLISH SUBSCRIBE\ndevices a/# b cmnd/{client}/#\n");
    let mut edited = get(&gateway, "permissions/devices").await;
    edited["publish"] = Value::Null;
    let stored = gateway.put(&path, &edited).await.expect(200).json();
    assert_eq!(stored, json!({"user": "devices", "publish": [], "subscribe": ["cmnd/{client}/#"]}));
    assert_eq!(get(&gateway, "permissions").await, json!({"permissions": [stored]}));
    let foreign = gateway.tenant("plant1").await;
    gateway.delete(&path).user(&foreign, PASSWORD).await.expect(404);
    let mut device = connect(&gateway, "lamp", "devices").await;
    mqtt(&gateway, &["revoke", "devices"]);
    assert_eq!(device.subscribe("cmnd/lamp/#", 0).await, REFUSED);
    assert_contains(&mqtt(&gateway, &["permissions"]), &["no user has topic permissions"]);
}

#[tokio::test]
async fn status_reports_drops_limits_and_a_missing_anonymous_user() {
    let config =
        "[mqtt]\nanonymous_user = 'guest'\nqueue_bytes = 1024\nretained_bytes = 10000\nsessions_per_tenant = 5";
    let gateway = Gateway::with_config(config).await;
    assert_contains(&status(&gateway, ADMIN).await, &["missing: the user guest does not exist"]);
    let plant = gateway.tenant("plant1").await;
    let idle = "ok: 0 clients, 0 persistent sessions, 0 queued messages (0 bytes), 0 retained messages (0 bytes)";
    assert_eq!(status(&gateway, &plant).await, idle, "the anonymous user is in another tenant");
    gateway.add_user("edge", "guest", "ROLE_TIDEGATE_METRICS_READ").await;
    assert_eq!(status(&gateway, ADMIN).await, idle);

    // Messages that a user may no longer read are counted, but are not a problem.
    add_user_with_all_topics(&gateway, "devices").await;
    leave_session(&gateway, "lamp", "edge/devices", "old/#").await;
    let mut sensor = connect(&gateway, "sensor", ADMIN).await;
    publish(&mut sensor, "old/news", "1", false).await;
    assert_eq!(gateway.metric("tidegate_mqtt_queued_messages").await, 1.0);
    assert!(gateway.metric("tidegate_mqtt_queued_bytes").await > 128.0);
    gateway.delete(&format!("{API}/permissions/devices")).await.expect(204);
    let _lamp = resume(&gateway, "lamp", "edge/devices").await;
    let summary = eventually("the drop is counted", async || {
        Some(status(&gateway, ADMIN).await).filter(|summary| summary.ends_with("dropped since startup: 1 forbidden"))
    })
    .await;
    assert_contains(&summary, &["ok: 2 clients, 1 persistent session, 0 queued messages"]);

    for id in ["logger", "a", "b"] {
        leave_session(&gateway, id, &plant, &format!("{id}/#")).await;
    }
    assert!(status(&gateway, &plant).await.starts_with("ok: 0 clients, 3 persistent sessions"));
    leave_session(&gateway, "d", &plant, "d/#").await;
    let mut sensor = connect(&gateway, "sensor", &plant).await;
    for _ in 0..3 {
        publish(&mut sensor, "logger/big", [b'x'; 600], false).await;
    }
    publish(&mut sensor, "state", [b'x'; 8_000], true).await;
    assert_contains(
        &status(&gateway, &plant).await,
        &["filling: 4 of 5 persistent sessions are in use", "filling: the retained messages use 8"],
    );
    let lost = gateway.wait_for_status("losses", "lost").await;
    assert_contains(&lost, &["MQTT client \"logger\"", "of tenant plant1 lost 2 messages", "raise mqtt.queue_bytes"]);
    for path in ["/tidegate/v1/status", "/tidegate/v1/losses"] {
        let without_clients = gateway.get(path).user("edge/guest", PASSWORD).await.expect(200).text();
        assert!(
            without_clients.contains("lost 2 messages") && !without_clients.contains("logger"),
            "{without_clients}"
        );
    }
    gateway.add_user("edge", "watcher", "ROLE_TENANT_STATISTICS_READ").await;
    assert_eq!(status(&gateway, "edge/watcher").await, summary, "other tenants are hidden");
    assert_contains(
        &gateway.get("/metrics").await.expect(200).text(),
        &[
            "tidegate_mqtt_sessions{tenant=\"edge\"} 1\n",
            "tidegate_mqtt_sessions{tenant=\"plant1\"} 4\n",
            "tidegate_mqtt_sessions_limit 5\n",
            "tidegate_mqtt_retained_limit_bytes 10000\n",
            "tidegate_mqtt_messages_dropped_total{reason=\"queue_full\"} 2\n",
        ],
    );
}

#[tokio::test]
async fn removed_users_and_tenants_leave_nothing_behind() {
    let mut gateway = Gateway::start().await;
    let mut clients = Vec::new();
    for (user, tenant) in [("online", "online1"), ("offline", "offline1")] {
        add_user_with_all_topics(&gateway, user).await;
        for login in [format!("edge/{user}"), gateway.tenant(tenant).await] {
            leave_session(&gateway, "logger", &login, "queued/#").await;
            let mut client = connect(&gateway, "sensor", &login).await;
            publish(&mut client, "queued/a", "1", false).await;
            publish(&mut client, user, "1", true).await;
            clients.push(client);
        }
    }
    gateway.delete("/user/edge/users/online").await.expect(204);
    gateway.delete("/tidegate/v1/tenants/online1").await.expect(204);
    for client in &mut clients[..2] {
        assert_eq!(client.next().await, None);
    }
    gateway.add_user("edge", "online", "").await;
    assert_eq!(column(&get(&gateway, "permissions").await["permissions"], "user"), json!(["offline"]));
    assert_eq!(column(&get(&gateway, "sessions").await["sessions"], "user"), json!(["offline"]));
    assert_eq!(connect(&gateway, "logger", "online").await.subscribe("#", 0).await, REFUSED);
    assert_eq!(gateway.metric("tidegate_mqtt_sessions").await, 2.0);
    assert_eq!(gateway.metric("tidegate_mqtt_retained_messages").await, 3.0);

    gateway.stop().await;
    for [kind, name] in [["user", "offline"], ["tenant", "offline1"]] {
        let (succeeded, _, errors) = gateway.command(&[kind, "delete", name, "--data", "data"], &[], "remove").await;
        assert!(succeeded, "{errors}");
    }
    gateway.start_process().await;
    assert_eq!(column(&get(&gateway, "retained").await["messages"], "topic"), json!(["offline", "online"]));
    gateway.stop().await;
    let database = open_database(&gateway);
    for (table, expected) in [("session", 0), ("subscription", 0), ("message", 0), ("permission", 0), ("retained", 2)] {
        let count = database.query_row(&format!("SELECT count(*) FROM mqtt_{table}"), [], |row| row.get(0));
        assert_eq!(count, Ok(expected), "{table}");
    }
}

#[tokio::test]
async fn upgrade_gives_only_administrators_the_new_roles() {
    let mut gateway = Gateway::start().await;
    gateway.stop().await;
    write_old_database(&gateway, &format!("http://{}/unused", gateway.addr), 26).await;
    let reader =
        "INSERT INTO user(tenant, name, hash, roles) SELECT tenant, 'reader', hash, 'ROLE_ALARM_READ' FROM user";
    open_database(&gateway).execute_batch(reader).unwrap();
    gateway.start_process().await;
    let roles = async |user: &str| {
        let response = gateway.get("/user/currentUser").user(user, PASSWORD).await.expect(200);
        column(&response.json()["effectiveRoles"], "id")
    };
    let new_roles = [
        "ROLE_TIDEGATE_MQTT_ADMIN",
        "ROLE_TIDEGATE_NOTIFICATION_READ",
        "ROLE_TIDEGATE_INPUT_ADMIN",
        "ROLE_TIDEGATE_CONFIG_READ",
        "ROLE_TIDEGATE_AUDIT_READ",
        "ROLE_TIDEGATE_POINT_WRITE",
    ];
    assert_contains(&roles(ADMIN).await.to_string(), &new_roles);
    assert_eq!(roles("reader").await, json!(["ROLE_ALARM_READ"]));
    assert_eq!(connect(&gateway, "panel", ADMIN).await.subscribe("#", 1).await, 1);
    assert_eq!(connect(&gateway, "panel", "reader").await.subscribe("#", 1).await, REFUSED);
}

#[tokio::test]
async fn recovery_keeps_sessions_permissions_and_retained_messages() {
    const PAYLOAD: [u8; 3] = [0xff, 0, 0xfe];
    let mut gateway = Gateway::start().await;
    for user in ["devices", "lost"] {
        add_user_with_all_topics(&gateway, user).await;
        leave_session(&gateway, "logger", &format!("edge/{user}"), "hall/#").await;
    }
    let mut sensor = connect(&gateway, "sensor", ADMIN).await;
    publish(&mut sensor, "hall/temp", PAYLOAD, true).await;
    gateway.stop().await;
    // Recovery drops a user whose row is garbled.
    open_database(&gateway).execute_batch("UPDATE user SET hash = 'garbled' WHERE name = 'lost'").unwrap();
    let file = gateway.data_dir().join("tidegate.db");
    let mut content = fs::read(&file).unwrap();
    // The file header and the pointer map.
    content[..100].fill(0);
    content[4096..8192].fill(0);
    fs::write(&file, content).unwrap();
    assert_contains(
        &recover(&gateway).await,
        &[
            "retained MQTT messages 1 0",
            "queued MQTT messages 1 0",
            "MQTT permissions removed because their user is lost: 1",
            "MQTT sessions removed because their user is lost: 1",
        ],
    );

    gateway.start_process().await;
    assert_eq!(column(&get(&gateway, "permissions").await["permissions"], "user"), json!(["devices"]));
    assert_eq!(column(&get(&gateway, "sessions").await["sessions"], "user"), json!(["devices"]));
    assert_eq!(column(&get(&gateway, "retained").await["messages"], "payloadBase64"), json!(["/wD+"]));
    let mut logger = resume(&gateway, "logger", "devices").await;
    assert_eq!(logger.message().await.payload, PAYLOAD);
    publish(&mut connect(&gateway, "sensor", ADMIN).await, "hall/temp", "new", false).await;
    assert_eq!(logger.message().await.payload, b"new");
}
