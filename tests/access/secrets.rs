//! Secrets that stand inside other fields: in URIs, PEM text and the settings of plugins.

use std::fs;

use serde_json::{Value, json};

use super::read_only::CONFIG;
use crate::compatibility::ngsi;
use crate::cumulocity::uplink::{create, text};
use crate::devices::inputs::{create_input, upload_script};
use crate::harness::{Gateway, MockEndpoint, PASSWORD, TestCa};

const SECRET: &str = "s3cret-0123";
const SITE: &str = "/tidegate/v1/site";

/// Creates two inputs, a bridge, a rule, an output and a subscription. Returns their paths, and their secrets by the end
/// of the name that an export gives them.
async fn create_items(gateway: &Gateway, endpoint: &MockEndpoint) -> (Vec<String>, Value) {
    let url = endpoint.url(&format!("/write?db=site&p={SECRET}"));
    let (certificate, key) = TestCa::new().client_pem("box");
    let tls = json!({"certificate": format!("{certificate}{key}"), "key": key});
    let plugin = |name: &str| json!({"plugin": name, "settings": {"limit": 1, "apiKey": SECRET, "urls": [url]}});
    for (world, script) in [
        ("filter", "() => true"),
        ("decoder", "export function onMessage() { return []; }"),
        ("rule", "export function decide() { return []; }"),
    ] {
        upload_script(gateway, &format!("{world}&world={world}"), script).await.expect(201);
    }
    let push = json!({"uri": url});
    let filters = json!([plugin("filter")]);
    let output = json!({"subscriber": "influx", "apis": ["events"], "push": push, "filters": filters});
    let output = create(gateway, "/tidegate/v1/consumers", &output).await;
    let poll = json!({"url": url.replace("http:", "https:"), "tls": tls});
    create_input(gateway, "poll", &json!({"poll": poll, "enabled": false})).await;
    create_input(gateway, "raw", &json!({"topic": "raw", "decoder": plugin("decoder")})).await;
    let bridge = json!({"uri": format!("mqtts://{}", endpoint.addr), "out": ["far/#"], "enabled": false, "tls": tls,
        "webSocket": format!("/?token={SECRET}")});
    gateway.put("/tidegate/v1/bridges/far", &bridge).await.expect(201);
    let rule = json!({"values": {"t": "hall/t"}, "actions": {"note": {"event": "warm"}}, "plugin": plugin("rule")});
    gateway.put("/tidegate/v1/rules/note", &rule).await.expect(201);
    let subscription = json!({"context": "tenant", "subscription": "all", "subscriptionFilter": {"apis": ["alarms"]},
        "tidegate": {"filters": filters}});
    let subscription = gateway.post("/notification2/subscriptions", &subscription).await.expect(201).json();
    let mut paths = ["inputs/poll", "inputs/raw", "bridges/far", "rules/note"].map(str::to_owned).to_vec();
    paths.push(format!("consumers/{output}"));
    let mut paths: Vec<_> = paths.iter().map(|path| format!("/tidegate/v1/{path}")).collect();
    paths.push(format!("/notification2/subscriptions/{}", text(&subscription["id"])));
    (
        paths,
        json!({"URI": url, "URL": poll["url"], "URLS_0": url, "APIKEY": SECRET, "WEBSOCKET": bridge["webSocket"],
        "TLS_CERTIFICATE": tls["certificate"], "TLS_KEY": key}),
    )
}

#[tokio::test]
async fn no_response_shows_them_and_an_edit_or_an_export_keeps_them() {
    let gateway = Gateway::with_config(CONFIG).await;
    let mut endpoint = MockEndpoint::start().await;
    let (paths, secrets) = create_items(&gateway, &endpoint).await;
    let key_line = secrets["TLS_KEY"].as_str().unwrap().lines().nth(1).unwrap();
    let assert_hidden = |shown: &str| assert!(!shown.contains(SECRET) && !shown.contains(key_line), "{shown}");
    for path in &paths {
        let shown = gateway.get(path).await.expect(200);
        assert_hidden(&shown.text());
        assert!(shown.text().contains("***"), "{path}");
        let path = &path.replace("/notification2", "/tidegate/v1");
        assert_hidden(&gateway.put(path, &shown.json()).await.expect(200).text());
    }
    for path in [SITE, "/tidegate/v1/audit?limit=100", "/tidegate/v1/status", "/tidegate/v1/plugins/filter"] {
        assert_hidden(&gateway.get(path).await.expect(200).text());
    }
    gateway.call("POST", &format!("{}/test", paths[4])).await.expect(200);
    assert_eq!(endpoint.next().await.path, format!("/write?db=site&p={SECRET}"));

    let other = MockEndpoint::start().await;
    let mut output = gateway.get(&paths[4]).await.json();
    output["push"]["uri"] = other.url("/write?db=site&p=***").into();
    gateway.put(&paths[4], &output).await.expect_error(422, "uri: cannot keep its secret");
    let input = gateway.get(&paths[1]).await.json();
    let copy = json!({"topic": "copy", "decoder": input["decoder"]});
    gateway.put("/tidegate/v1/inputs/copy", &copy).await.expect_error(422, "decoder.settings.apiKey: has ***");

    // Applying compares secrets, so it would find one that an edit has lost.
    assert!(gateway.run(&["export", "--output", "site.toml"], "").0);
    let exported = fs::read_to_string(gateway.path("site.toml")).unwrap();
    assert_hidden(&exported);
    let mut apply = gateway.cli_command(&["apply", "site.toml"], "");
    for variable in exported.lines().filter_map(|line| line.strip_prefix("#   ")) {
        let (name, _digest) = variable.rsplit_once('_').unwrap();
        let (_, secret) = secrets.as_object().unwrap().iter().find(|(field, _)| name.ends_with(*field)).unwrap();
        apply.env(variable, secret.as_str().unwrap());
    }
    let applied = apply.output().unwrap();
    let printed = String::from_utf8([applied.stdout, applied.stderr].concat()).unwrap();
    assert!(applied.status.success() && printed.contains("no changes"), "{printed}");
    assert_hidden(&gateway.stderr());
}

#[tokio::test]
async fn a_trial_gets_a_stored_secret_only_for_a_user_who_may_change_the_item() {
    let gateway = Gateway::with_config(CONFIG).await;
    let endpoint = MockEndpoint::start().await;
    create_items(&gateway, &endpoint).await;
    let roles = "ROLE_TIDEGATE_PLUGIN_ADMIN,ROLE_NOTIFICATION_2_ADMIN,ROLE_TIDEGATE_INPUT_ADMIN,\
                 ROLE_TIDEGATE_RULE_ADMIN,ROLE_MEASUREMENT_READ";
    gateway.add_user("edge", "ann", roles).await;
    let archive = json!({"uri": "stream:archive/all", "subscription": "all"});
    gateway.put(SITE, &json!({"streams": {"archive": {}}, "outputs": {"archive": archive}})).await.expect(200);
    upload_script(&gateway, "driver&world=driver", "export function onData() {}").await.expect(201);
    let driver = json!({"plugin": "driver", "settings": {"apiKey": SECRET}});
    create_input(&gateway, "plc", &json!({"enabled": false, "connect": "tcp://127.0.0.1:502", "driver": driver})).await;

    let script = "(message, settings) => ({ key: settings.apiKey })";
    let of_step = |subscription: &str, key: &str| {
        let trial = json!({"script": script, "world": "transform", "subscription": subscription, "place": "filters[0]",
            "settings": {"apiKey": key}, "messages": [{"body": {}}]});
        gateway.post("/tidegate/v1/script-trials", &trial)
    };
    assert!(of_step("influx", "***").user("ann", PASSWORD).await.expect(200).text().contains(SECRET));
    assert!(of_step("all", "***").await.expect(200).text().contains(SECRET));
    of_step("all", "***").user("ann", PASSWORD).await.expect_error(403, "ROLE_TIDEGATE_STREAM_DATA");
    of_step("all", "own").user("ann", PASSWORD).await.expect(200);

    let of_input = json!({"script": "export function onMessage() { return []; }", "world": "decoder", "input": "plc"});
    let of_input = || gateway.post("/tidegate/v1/script-trials", &of_input);
    of_input().user("ann", PASSWORD).await.expect_error(403, "ROLE_TIDEGATE_OPERATOR");
    of_input().await.expect(200);

    let plugin = json!({"plugin": "rule", "settings": {"apiKey": "***"}});
    let rule = json!({"values": {"t": "hall/t"}, "actions": {"note": {"event": "warm"}}, "plugin": plugin});
    let of_rule = gateway.post("/tidegate/v1/rule-trials", &json!({"name": "note", "rule": rule}));
    of_rule.user("ann", PASSWORD).await.expect_error(403, "ROLE_EVENT_ADMIN");
}

#[tokio::test]
async fn an_ngsi_ld_endpoint_keeps_them_through_an_update_for_the_same_host() {
    let gateway = Gateway::with_config(CONFIG).await;
    let mut endpoint = MockEndpoint::start().await;
    let info = json!([{"key": "Authorization", "value": SECRET}, {"key": "Site", "value": "Lyon"}]);
    let url = endpoint.url(&format!("/in?key={SECRET}"));
    ngsi::subscribe(&gateway, &url, &json!({"notification": {"endpoint": {"receiverInfo": info}}})).await;
    let mut shown = gateway.get(ngsi::SUBSCRIPTION).await.expect(200).json()["notification"]["endpoint"].take();
    assert_eq!(shown["uri"], endpoint.url("/in?key=***"));
    assert_eq!(shown["receiverInfo"], json!([{"key": "Authorization", "value": "***"}, info[1]]));
    let update =
        |shown: &Value| gateway.call("PATCH", ngsi::SUBSCRIPTION).json(&json!({"notification": {"endpoint": shown}}));
    update(&shown).await.expect(204);
    ngsi::upsert(&gateway, [1], 20).await;
    let received = endpoint.next().await;
    assert_eq!((received.header("authorization"), &received.path), (SECRET, &format!("/in?key={SECRET}")));

    let other = MockEndpoint::start().await;
    shown["uri"] = other.url("/in").into();
    update(&shown).await.expect_error(400, "receiverInfo: has ***");
}

#[tokio::test]
async fn an_error_does_not_quote_the_beginning_of_a_long_secret() {
    let gateway = Gateway::start().await;
    fs::write(gateway.path("site.toml"), "site.timeZone = { env = 'KEY' }").unwrap();
    let applied = gateway.cli_command(&["apply", "site.toml"], "").env("KEY", SECRET.repeat(8)).output().unwrap();
    let error = String::from_utf8(applied.stderr).unwrap();
    assert!(error.contains("site.timeZone: ") && !error.contains("s3cret"), "{error}");
}
