//! `tidegate import mosquitto` and `/tidegate/v1/import`. `peers/mosquitto_import.rs` compares with the real Mosquitto.

use std::fs;

use serde_json::{Value, json};

use crate::harness::{Gateway, MockBroker, Mqtt5Login, PASSWORD, TestResponse, eventually};

const PATH: &str = "/tidegate/v1/import";
const DEVICE_PASSWORD: &str = "shelly1";
/// What `mosquitto_passwd` 2.0 wrote for [`DEVICE_PASSWORD`].
const HASH: &str =
    "$7$101$3TM61u6vmLZgTfiV$NtEUvxAvM56EubQ5yIJwUR2j6T7viWsSb2HK6zLIftVazqBXVM1O2krRhYg5JiEO6eS1aljPmHHj2ApIKIxt+A==";

/// Imports `mosquitto.conf`, and checks the exit status and the report.
#[track_caller]
pub(crate) fn import(gateway: &Gateway, options: &[&str], is_complete: bool, expected: &[&str]) {
    let (succeeded, report, errors) = gateway.run(&[&["import", "mosquitto", "mosquitto.conf"], options].concat(), "");
    assert_eq!(succeeded, is_complete, "{report}{errors}");
    for text in expected {
        assert!(report.contains(text), "{text:?} is missing:\n{report}{errors}");
    }
    assert!(!report.contains(PASSWORD) && !report.contains(HASH), "{report}");
}

fn device(user: &str) -> Mqtt5Login {
    Mqtt5Login::new(user).user(user, DEVICE_PASSWORD)
}

#[tokio::test]
async fn home_setup_moves_in_with_its_bridge_and_a_device_named_admin() {
    let gateway = Gateway::start().await;
    let mqtt = gateway.listener_addr("mqtt");
    // Another tenant stands in for the other broker.
    let office_user = gateway.tenant("office").await;
    let mut office = Mqtt5Login::new("office").user(&office_user, PASSWORD).connect(mqtt).await;
    office.subscribe("home/#", 1).await;
    let unavailable = MockBroker::start().await;
    unavailable.refuse_logins(0x88);
    let down = unavailable.addr;
    let config = format!(
        "listener 1883\npassword_file passwords\nmax_queued_messages 5\nconnection office\naddresses {down} {mqtt}\n\
         remote_username {office_user}\nremote_password {PASSWORD}\ntopic tele/# out 1 \"\" home/\n\
         notification_topic home/online\n"
    );
    fs::write(gateway.path("mosquitto.conf"), config).unwrap();
    fs::write(gateway.path("passwords"), format!("admin:{HASH}\nplug:{HASH}\n")).unwrap();
    let expected = [
        "create user plug: all topics",
        &format!("create bridge office: allows connections to {down}; allows connections to {mqtt}"),
        "port 1883: needs no setting if the gateway runs with --lan",
        "mosquitto.conf:3: skipped 'max_queued_messages'",
        "user admin: an administrator of the gateway has this name",
    ];

    import(&gateway, &["--dry-run"], false, &expected);
    assert!(device("plug").try_connect(mqtt).await.is_err());
    import(&gateway, &[], false, &expected);
    assert_eq!(office.receive().await.topic_name, "home/online");
    device("plug").connect(mqtt).await.publish("tele/plug", 1, "on").await;
    assert_eq!(office.receive().await.topic_name, "home/tele/plug");
    gateway.get("/user/currentUser").user("plug", DEVICE_PASSWORD).await.expect(401);
    assert!(device("admin").try_connect(mqtt).await.is_err());

    gateway.add_user("edge", "operator", "*").await;
    gateway.delete("/user/edge/users/admin").user("operator", PASSWORD).await.expect(204);
    let as_operator = ["--user", "operator"];
    import(&gateway, &as_operator, true, &["create user admin", "users: 1 new, 1 unchanged", "open the console"]);
    device("admin").connect(mqtt).await.publish("tele/admin", 1, "on").await;
    assert_eq!(office.receive().await.topic_name, "home/tele/admin");
    gateway.get("/user/currentUser").user("admin", DEVICE_PASSWORD).await.expect(401);
    import(&gateway, &as_operator, true, &["users: 0 new, 2 unchanged", "bridges: 0 new, 1 unchanged"]);

    // Release 0.3.0 imported a bridge without its notifications.
    let cloud = format!("connection cloud\naddress {down}\ntopic stat/# out\n");
    fs::write(gateway.path("mosquitto.conf"), format!("{cloud}notifications false\n")).unwrap();
    import(&gateway, &as_operator, true, &["create bridge cloud"]);
    fs::write(gateway.path("mosquitto.conf"), cloud).unwrap();
    import(&gateway, &as_operator, true, &["bridges: 0 new, 1 unchanged", "it has no notifications"]);

    // Without a password file, Mosquitto accepts any login, such as Tasmota's default one.
    fs::write(gateway.path("mosquitto.conf"), "listener 1883\nallow_anonymous true\n").unwrap();
    import(&gateway, &as_operator, true, &["create user (anonymous)", "create user (unknown)"]);
    for login in [device("DVES_USER"), Mqtt5Login::new("esphome").anonymous()] {
        login.connect(mqtt).await.publish("tele/guest", 1, "on").await;
        assert_eq!(office.receive().await.topic_name, "home/tele/guest");
    }
    import(&gateway, &as_operator, true, &["users: 0 new, 2 unchanged"]);
}

#[tokio::test]
async fn denials_that_cannot_be_carried_over_fail_the_import() {
    let gateway = Gateway::start().await;
    let write = |name: &str, text: &str| fs::write(gateway.path(name), text).unwrap();
    write("mosquitto.conf", "listener 1883\nallow_anonymous true\nacl_file acl\n");
    write("acl", "pattern readwrite home/#\npattern deny home/%u/lock\nuser kid\ntopic deny home/door\n");
    let expected = ["Not imported:", "acl:2: this denial depends on the user name", "acl:4: this denial"];
    import(&gateway, &[], false, &expected);
    assert!(device("kid").try_connect(gateway.listener_addr("mqtt")).await.is_err());

    write("mosquitto.conf", "listener 1883\npassword_file passwords\nacl_file acl\n");
    write("passwords", &format!("kid:{HASH}\n"));
    import(&gateway, &[], true, &["create user kid"]);
    // An import never changes an existing user.
    write("acl", "pattern readwrite home/#\nuser kid\ntopic deny home/oven\n");
    import(&gateway, &[], false, &["user kid: it keeps its current permissions, which lack a denial"]);
}

fn user(name: &str, filter: &str) -> Value {
    json!({"name": name, "passwordHash": HASH, "permissions": {"subscribe": [filter]}})
}

fn message(topic: &str, payload_base64: &str) -> Value {
    json!({"topic": topic, "payloadBase64": payload_base64, "qos": 1})
}

/// Checks that the outcome or the note of each item contains its expected text.
#[track_caller]
fn assert_results(response: TestResponse, expected: &[&str]) {
    let body = response.expect(200).json();
    let lists = ["retained", "users", "bridges"].map(|field| body[field].as_array().unwrap().as_slice());
    let results = lists.concat();
    assert_eq!(results.len(), expected.len(), "{body}");
    for (result, expected) in results.iter().zip(expected) {
        assert!(result.to_string().contains(expected), "{expected:?} is not in {result}");
    }
}

#[tokio::test]
async fn items_are_imported_separately_within_limits_and_survive_a_kill() {
    let mut gateway = Gateway::with_config("[limits]\nusers_per_tenant = 2\n[mqtt]\nretained_bytes = 8192\n").await;
    Mqtt5Login::new("live").connect(gateway.listener_addr("mqtt")).await.retain("live", "newer").await;
    let request = json!({
        "retained": [
            message("bad", "?"),
            message("saved", "b24="),
            message("live", "b24="),
            message("s/us", "b24="),
            message("large", &"AAAA".repeat(4_000)),
            {"topic": "x", "payloadBase64": "b24=", "qos": 0, "propertiesBase64": "Bf8="},
        ],
        "users": [user("bad", "a/#/b"), user("(anonymous)", "#"), user("plug", "#"), user("plug", "#"), user("x", "#")],
    });
    let retained = ["not Base64", "created", "unchanged", "reserved", "mqtt.retained_bytes", "malformed"];
    let users = ["subscribe[0]", "reserved", "created", "twice", "limits.users_per_tenant"];
    for query in ["?dryRun=true", ""] {
        assert_results(gateway.post(&format!("{PATH}{query}"), &request).await, &[&retained[..], &users].concat());
    }
    gateway.kill9();
    gateway.start_process().await;

    let narrower = json!({"users": [user("plug", "other")]});
    assert_results(gateway.post(PATH, &narrower).await, &["keeps its current permissions"]);
    let mut plug = device("plug").connect(gateway.listener_addr("mqtt")).await;
    for (topic, payload) in [("saved", "on"), ("live", "newer")] {
        plug.subscribe(topic, 1).await;
        assert_eq!(plug.receive().await.payload, payload.as_bytes());
    }

    let too_many = json!({"retained": vec![message("a", "b24="); 1_001]});
    gateway.post(PATH, &too_many).await.expect_error(422, "1000 items");
    let misspelled = json!({"users": [{"name": "x", "passwordHash": HASH, "permissions": {"denny": ["#"]}}]});
    gateway.post(PATH, &misspelled).await.expect_error(422, "denny");
}

#[tokio::test]
async fn import_needs_the_roles_for_what_it_creates() {
    let gateway = Gateway::start().await;
    gateway.add_user("edge", "broker", "ROLE_TIDEGATE_MQTT_ADMIN").await;
    gateway.add_user("edge", "accounts", "ROLE_TIDEGATE_MQTT_ADMIN,ROLE_USER_MANAGEMENT_ADMIN").await;
    let uri = format!("mqtt://{}", gateway.listener_addr("mqtt"));
    let bridge = |filter: &str| json!({"name": "office", "definition": {"uri": uri, "out": [filter]}});
    let request = json!({
        "users": [user("plug", "#"), user("broker", "#"), {"name": "(anonymous)", "permissions": {}}],
        "bridges": [bridge("a"), bridge("b")],
    });
    gateway.post(PATH, &request).user("broker", PASSWORD).await.expect_error(403, "ROLE_USER_MANAGEMENT_ADMIN");
    let expected = ["created", "conflict", "ROLE_TIDEGATE_OPERATOR", "cannot connect until", "conflict"];
    assert_results(gateway.post(PATH, &request).user("accounts", PASSWORD).await, &expected);
    eventually("the bridge is refused its address", async || {
        let bridge = gateway.get("/tidegate/v1/bridges/office").await.expect(200).json();
        bridge["status"]["error"].as_str()?.contains("allow").then_some(())
    })
    .await;
}
