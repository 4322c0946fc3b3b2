//! Fallback addresses, and the topic on which a bridge says whether it is connected.

use std::fs;

use jiff::Timestamp;
use serde_json::json;

use super::{CONFIG, edit_bridge, expect_messages, get_bridge, put_bridge, wait_for_bridge, wait_for_text};
use crate::devices::inputs::{connect, publish};
use crate::harness::{BrokerAction, Gateway, MockBroker, Mqtt5Client, Mqtt5Login, PASSWORD, eventually};

const USER: &str = "office/keeper";

fn uri_of(gateway: &Gateway) -> String {
    format!("mqtt://{}", gateway.listener_addr("mqtt"))
}

/// Creates the tenant that the bridge logs in to, and subscribes there.
async fn open_office(gateway: &Gateway) -> Mqtt5Client {
    gateway.tenant("office").await;
    let mut watcher = Mqtt5Login::new("watcher").user(USER, PASSWORD).connect(gateway.listener_addr("mqtt")).await;
    watcher.subscribe("up/#", 2).await;
    watcher
}

/// How long the broker keeps the session of a bridge that has left.
async fn session_hours(broker: &Gateway) -> f64 {
    let expiry: Timestamp = eventually("the session is offline", async || {
        let list = broker.get("/tidegate/v1/mqtt/sessions").user(USER, PASSWORD).await.expect(200).json();
        list["sessions"].as_array()?.iter().find_map(|session| session["expiresAt"].as_str()?.parse().ok())
    })
    .await;
    (expiry.duration_since(Timestamp::now()).as_secs_f64() / 3600.0).round()
}

/// The first broker refuses the login until it has the tenant. Another tenant of the site is the fallback.
#[tokio::test]
async fn bridge_falls_back_and_returns_and_tells_each_broker_its_state() {
    let (mut site, primary) = tokio::join!(Gateway::with_config(CONFIG), Gateway::start());
    let mut at_fallback = open_office(&site).await;
    let mut device = connect(&site, "device").await;
    let mut local = connect(&site, "local").await;
    local.subscribe("up/online", 1).await;
    local.subscribe("down/#", 1).await;
    let bridge = json!({
        "uri": uri_of(&primary), "fallbackUris": [uri_of(&site)], "user": USER, "password": PASSWORD,
        "out": ["up/#"], "in": ["down/#"], "notificationTopic": "up/online",
    });
    put_bridge(&site, "office", &bridge).await.expect(201);
    wait_for_bridge(&site, "office", json!({"activeUri": uri_of(&site), "subscribed": true, "error": null})).await;
    wait_for_text(&site, "office", "primaryError", "refused").await;
    assert!(site.get("/tidegate/v1/status").await.expect(200).text().contains("at a fallback address"));
    expect_messages(&mut at_fallback, &["up/online 1"]).await;
    device.publish("up/count", 2, "1").await;
    assert_eq!(at_fallback.receive().await.qos, 1);
    device.retain("up/mode", "eco").await;
    publish(&mut at_fallback, "down/fan", "fallback").await;
    expect_messages(&mut local, &["up/online 0", "up/online 1", "down/fan fallback"]).await;

    let mut at_primary = open_office(&primary).await;
    expect_messages(&mut at_primary, &["up/online 1", "up/mode eco"]).await;
    expect_messages(&mut at_fallback, &["up/mode eco", "up/online 0"]).await;
    let returned = json!({"activeUri": uri_of(&primary), "subscribed": true, "primaryError": null});
    wait_for_bridge(&site, "office", returned).await;
    assert_eq!(at_fallback.publish("down/fan", 1, "stale").await, 0x10, "the fallback still collects messages");
    publish(&mut at_primary, "down/fan", "primary").await;
    expect_messages(&mut local, &["down/fan primary"]).await;

    edit_bridge(&site, "office", json!({"enabled": false})).await;
    expect_messages(&mut local, &["up/online 0"]).await;
    expect_messages(&mut at_primary, &["up/online 0"]).await;
    assert_eq!([session_hours(&site).await, session_hours(&primary).await], [24.0, 720.0]);
    edit_bridge(&site, "office", json!({"enabled": true})).await;
    expect_messages(&mut at_primary, &["up/online 1", "up/mode eco"]).await;
    // This waits for the commit of the local notification too.
    device.retain("other", "1").await;
    site.kill9();
    expect_messages(&mut at_primary, &["up/online 0"]).await;

    primary.delete("/tidegate/v1/tenants/office").await.expect(204);
    site.start_process().await;
    edit_bridge(&site, "office", json!({"fallbackUris": null})).await;
    wait_for_bridge(&site, "office", json!({"state": "failing", "activeUri": null})).await;
    let mut local = connect(&site, "local").await;
    local.subscribe("up/online", 1).await;
    expect_messages(&mut local, &["up/online 0"]).await;
}

// The commands block their thread, and the mock brokers need another.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn each_address_must_be_allowed_and_round_robin_stays_where_it_is() {
    let gateway = Gateway::with_config("[push]\nretry_seconds = 1").await;
    let (mut first, mut second) = (MockBroker::start().await, MockBroker::start().await);
    let [first_uri, second_uri] = [&first, &second].map(|broker| format!("mqtt://{}", broker.addr));
    let state_topic = "$SYS/broker/connection/box/state";
    let apply = |allowed: &str| {
        let site = format!(
            "[destinations.'{}']\n{allowed}\n[bridges.office]\nuri = '{first_uri}'\nfallbackUris = ['{second_uri}']\n\
             roundRobin = true\nuser = 'u'\npassword = 'secret'\nout = ['a']\nnotificationTopic = '{state_topic}'\n\
             notificationsLocalOnly = true\n",
            first.addr
        );
        fs::write(gateway.path("site.toml"), site).unwrap();
        gateway.run(&["apply", "site.toml"], "")
    };
    let (is_applied, stdout, stderr) = apply("");
    assert!(!is_applied && format!("{stdout}{stderr}").contains("fallbackUris[0]"), "{stdout}{stderr}");
    let mut device = connect(&gateway, "device").await;
    device.subscribe("$SYS/broker/connection/#", 1).await;
    first.refuse_logins(0x88);
    assert!(apply(&format!("[destinations.'{}']", second.addr)).0);
    expect_messages(&mut device, &[&format!("{state_topic} 0"), &format!("{state_topic} 1")]).await;
    wait_for_bridge(&gateway, "office", json!({"activeUri": second_uri, "primaryError": null})).await;
    assert!(gateway.run(&["bridge", "list"], "").1.contains(&second_uri));

    // A broken connection does not lead back to the first address, but a refused login does.
    first.refuse_logins(0);
    second.script([BrokerAction::Close]);
    publish(&mut device, "a", "1").await;
    assert!(second.take(2).await.iter().all(|sent| sent.topic == "a"));
    second.refuse_logins(0x88);
    second.script([BrokerAction::Close]);
    publish(&mut device, "a", "2").await;
    assert_eq!(first.next().await.message, 2);

    // A new address must not get the stored password.
    let mut moved = get_bridge(&gateway, "office").await;
    moved["fallbackUris"] = json!([uri_of(&gateway)]);
    put_bridge(&gateway, "office", &moved).await.expect_error(422, "password: cannot keep its secret");
    moved["password"] = "secret".into();
    put_bridge(&gateway, "office", &moved).await.expect_error(422, "fallbackUris[0]");
}
