//! What users who may only read see. `access/permissions/mod.rs` checks which requests their roles allow.

use std::net::TcpListener;

use serde_json::{Value, json};

use crate::compatibility::ngsi;
use crate::cumulocity::uplink::{create, text};
use crate::devices::inputs::{connect, create_input, publish, upload_script};
use crate::harness::{Gateway, MockBroker, MockEndpoint, MockReply, PASSWORD, TestCa, alarm, eventually};

/// Marks a secret in a field or a parameter that is known to hold one. Nobody gets to see it.
const DECLARED: &str = "declared-s3cret-0123";
/// Marks a secret in a field that administrators see, such as the path of a URL.
const EMBEDDED: &str = "embedded-s3cret-0123";
/// Marks a secret in the settings of a plugin. The plugin can write it to the log.
const SETTING: &str = "setting-s3cret-0123";
pub(crate) const CONFIG: &str =
    "[push]\nallowed_networks = '127.0.0.0/8'\nretry_seconds = 1\n[plugins]\nquarantine_faults = 1";
const OUTPUTS: &str = "/tidegate/v1/consumers";
const READER_ROLES: &str = "ROLE_TIDEGATE_CONFIG_READ,ROLE_TIDEGATE_METRICS_READ,ROLE_TENANT_STATISTICS_READ,\
    ROLE_INVENTORY_READ,ROLE_IDENTITY_READ,ROLE_MEASUREMENT_READ,ROLE_EVENT_READ,ROLE_ALARM_READ,\
    ROLE_DEVICE_CONTROL_READ,ROLE_TIDEGATE_AUDIT_READ";

/// Creates inputs that fail with a secret in the error.
async fn create_inputs(gateway: &Gateway, url: &str, broker: &str) {
    let headers = json!({"X-Key": DECLARED});
    let poll = json!({"url": format!("{url}&t={{token}}"), "token": DECLARED, "headers": headers,
        "user": EMBEDDED, "password": DECLARED});
    create_input(gateway, "poll", &json!({"poll": poll})).await;
    let script = "export function onMessage(message, context) { throw new Error(JSON.stringify(context.settings)); }";
    upload_script(gateway, "decoder&world=decoder", script).await.expect(201);
    let decoder = json!({"plugin": "decoder", "settings": {"name": SETTING}});
    create_input(gateway, "decoder", &json!({"topic": "raw", "decoder": decoder})).await;
    create_input(gateway, "webhook", &json!({"webhook": {"secret": DECLARED}, "decoder": decoder})).await;
    let broker = json!({"url": broker, "user": EMBEDDED, "password": DECLARED});
    create_input(gateway, "broker", &json!({"broker": broker, "topic": "a", "decoder": {"plugin": "json"}})).await;
}

/// Creates outputs of alarms, and returns their ids. Those to `endpoint` fail with a secret in the error.
async fn create_outputs(gateway: &Gateway, endpoint: &MockEndpoint, url: &str, proxy: &TcpListener) -> Vec<String> {
    let script = "(message, settings) => { throw new Error(JSON.stringify(settings)); }";
    upload_script(gateway, "filter&world=filter", script).await.expect(201);
    let filters = json!([{"plugin": "filter", "settings": {"topic": SETTING}}]);
    gateway
        .subscribe(&json!({"context": "tenant", "subscription": "held", "subscriptionFilter": {"apis": ["alarms"]},
        "tidegate": {"filters": filters}}))
        .await;
    let (certificate, key) = TestCa::new().client_pem("box");
    let chat = json!({"uri": url, "format": "template", "body": EMBEDDED, "headers": {"Name": DECLARED}});
    let mut refused = chat.clone();
    refused["uri"] = format!("{url}&refuse").into();
    let uplink = json!({"uri": endpoint.url(&format!("/{EMBEDDED}")), "format": "cumulocity", "gatewayId": "box",
        "user": "t/box", "password": DECLARED, "operationPollSeconds": 1});
    let proxy_url = format!("http://{}", proxy.local_addr().unwrap());
    let proxy = json!({"url": proxy_url, "user": EMBEDDED, "password": DECLARED});
    let tls = json!({"certificate": certificate, "key": key});
    let mqtt = json!({"uri": format!("mqtt://{EMBEDDED}:{DECLARED}@{}/{EMBEDDED}", endpoint.addr),
        "webSocket": format!("/{EMBEDDED}?token={DECLARED}"), "will": {"topic": "gone", "payload": EMBEDDED}});
    let mut ids = Vec::new();
    for (name, mut output) in [
        ("chat", json!({"push": chat})),
        ("refused", json!({"push": refused})),
        ("uplink", json!({"push": uplink})),
        ("proxied", json!({"push": {"uri": format!("https://{}/", endpoint.addr), "proxy": proxy, "tls": tls}})),
        ("mqtt", json!({"push": mqtt})),
        ("filtered", json!({"push": {"uri": url}, "filters": filters})),
    ] {
        output["subscriber"] = name.into();
        output["apis"] = json!(["alarms"]);
        ids.push(create(gateway, OUTPUTS, &output).await);
    }
    ids
}

/// Waits until the administrator sees `marker` in a part of a response.
async fn wait_for_echo(gateway: &Gateway, path: &str, pointer: &str, marker: &str) {
    let has_marker = async || {
        let body = gateway.get(path).await.expect(200).json();
        body.pointer(pointer)?.to_string().contains(marker).then_some(())
    };
    eventually(&format!("{pointer} of {path} has {marker}"), has_marker).await;
}

/// Every path of the OpenAPI document that takes a GET, with each of `names` for its parameter.
async fn readable_paths(gateway: &Gateway, names: &[String]) -> Vec<String> {
    let document = gateway.get("/openapi.json").await.expect(200).json();
    let mut paths = Vec::new();
    for (template, item) in document["paths"].as_object().unwrap() {
        // The response of the first one never ends.
        if template == "/tidegate/v1/live" || (item.get("get").is_none() && item.get("$ref").is_none()) {
            continue;
        }
        let known =
            [("{tenant}", "edge"), ("{namespace}", "relnotif"), ("{persistence}", "persistent"), ("{version}", "1")];
        let template = known.iter().fold(template.clone(), |path, (name, value)| path.replace(name, value));
        // These take no password, and each attempt would be delayed as a failed login.
        if template.starts_with("/data/") || template == "/notification2/consumer" {
            continue;
        }
        for name in names {
            let segments = template.split('/').map(|segment| if segment.starts_with('{') { name } else { segment });
            paths.push(segments.collect::<Vec<_>>().join("/") + "?pageSize=100");
        }
        paths.push(template.replace(['{', '}'], ""));
    }
    paths.dedup();
    paths
}

#[tokio::test]
async fn a_reader_finds_no_secret_in_any_response_and_the_log_has_none() {
    let gateway = Gateway::with_config(CONFIG).await;
    gateway.add_user("edge", "viewer", READER_ROLES).await;
    let (endpoint, broker) = (MockEndpoint::start().await, MockBroker::start().await);
    endpoint.respond_with(|request| {
        let status = if request.path.contains("refuse") { 400 } else { 404 };
        let key = request.headers.get("x-key").or(request.headers.get("name"));
        MockReply::Text(status, format!("Cannot serve {} with {key:?} and {}", request.path, request.text()))
    });
    broker.refuse_logins(0x86);
    let url = endpoint.url(&format!("/api/{EMBEDDED}/lights?apikey={DECLARED}"));
    let broker_url = format!("mqtt://{}", broker.addr);
    create_inputs(&gateway, &url, &broker_url).await;
    let silent_proxy = TcpListener::bind("127.0.0.1:0").unwrap();
    let outputs = create_outputs(&gateway, &endpoint, &url, &silent_proxy).await;
    let bridge = json!({"uri": format!("mqtt://{}", endpoint.addr), "out": ["far/#"], "user": EMBEDDED,
        "password": DECLARED, "webSocket": format!("/{EMBEDDED}?token={DECLARED}"),
        "will": {"topic": "gone", "payload": EMBEDDED}});
    gateway.put("/tidegate/v1/bridges/bridge", &bridge).await.expect(201);
    let script = "export function decide(values, context) { throw new Error(JSON.stringify(context.settings)); }";
    upload_script(&gateway, "rule&world=rule", script).await.expect(201);
    let decoder = json!({"plugin": "json", "settings": {"device": "hall"}});
    create_input(&gateway, "hall", &json!({"topic": "hall", "decoder": decoder})).await;
    let rule = json!({"values": {"url": "hall/t"}, "actions": {"note": {"event": "warm"}},
        "plugin": {"plugin": "rule", "settings": {"name": SETTING}}});
    gateway.put("/tidegate/v1/rules/rule", &rule).await.expect(201);
    let receiver = json!([{"key": "X-Key", "value": EMBEDDED}]);
    ngsi::subscribe(&gateway, &url, &json!({"notification": {"endpoint": {"receiverInfo": receiver}}})).await;

    ngsi::upsert(&gateway, [1], 20).await;
    let device = gateway.device("pump").await;
    create(&gateway, "/alarm/alarms", &alarm(&device, "hot", "MAJOR")).await;
    let mut client = connect(&gateway, "sensor").await;
    publish(&mut client, "raw", "1").await;
    publish(&mut client, "hall", r#"{"t":20}"#).await;
    let output = |index: usize| format!("{OUTPUTS}/{}", outputs[index]);
    for (path, pointer, marker) in [
        ("/tidegate/v1/inputs/poll", "/status/connectionError", EMBEDDED),
        ("/tidegate/v1/inputs/decoder", "/status/lastFault/reason", SETTING),
        ("/tidegate/v1/plugins/decoder", "/versions/0/usage", SETTING),
        ("/tidegate/v1/plugins/filter", "/versions/0/usage", SETTING),
        ("/tidegate/v1/rules/rule", "/status/problem", SETTING),
        ("/tidegate/v1/bridges/bridge", "/status/state", "failing"),
        (&output(0), "/lastError", EMBEDDED),
        (&format!("{}/dead-letters", output(1)), "/deadLetters/0/error", EMBEDDED),
        (&output(2), "/operationsError", EMBEDDED),
    ] {
        wait_for_echo(&gateway, path, pointer, marker).await;
    }
    ngsi::wait_for_failures(&gateway, ngsi::SUBSCRIPTION, 1).await;

    let subscriptions = gateway.get("/notification2/subscriptions").await.expect(200).json();
    let names = ["poll", "decoder", "webhook", "broker", "bridge", "rule", "filter", "held"].map(str::to_owned);
    let ids = [device, text(&subscriptions["subscriptions"][0]["id"]), "urn:ngsi-ld:Subscription:S".to_owned()];
    for path in readable_paths(&gateway, &[&names[..], &ids, &outputs].concat()).await {
        let seen = gateway.get(&path).user("viewer", PASSWORD).await.text();
        assert!(!seen.contains("s3cret") && !seen.contains("PRIVATE KEY"), "{path}: {seen}");
    }
    let log = gateway.stderr();
    assert!(log.contains("answered 404") && !log.contains(DECLARED) && !log.contains(EMBEDDED), "{log}");
    for path in ["site", "inputs", "consumers?pageSize=100", "bridges", "status"] {
        let seen = gateway.get(&format!("/tidegate/v1/{path}")).await.expect(200).text();
        assert!(!seen.contains(DECLARED) && !seen.contains("PRIVATE KEY"), "{path}: {seen}");
    }

    let list = gateway.get("/user/roles?pageSize=100").await.expect(200).json();
    let role = list["roles"].as_array().unwrap().iter().find(|role| role["id"] == "ROLE_TIDEGATE_CONFIG_READ").unwrap();
    assert!(role["description"].as_str().unwrap().contains("without their secrets"), "{role}");

    // The reader still sees what each item is, and that it fails.
    let hidden_reason = json!("only administrators can see the reason");
    let host = Value::from(endpoint.url("/***"));
    for (path, pointer, expected) in [
        ("/tidegate/v1/inputs/poll", "/poll/url", &host),
        ("/tidegate/v1/inputs/poll", "/status/connectionError", &hidden_reason),
        ("/tidegate/v1/inputs/decoder", "/decoder/plugin", &json!("decoder")),
        ("/tidegate/v1/bridges/bridge", "/out", &json!(["far/#"])),
        ("/tidegate/v1/audit", "/hasMore", &json!(false)),
        ("/tidegate/v1/audit?name=proxied", "/entries/0/action", &json!("create")),
        ("/tidegate/v1/rules/rule", "/values/url", &json!("hall/t")),
        (&output(0), "/push/uri", &host),
        (&output(0), "/subscriber", &json!("chat")),
        (&output(0), "/lastError", &hidden_reason),
    ] {
        let seen = gateway.get(path).user("viewer", PASSWORD).await.expect(200).json();
        assert_eq!(seen.pointer(pointer), Some(expected), "{seen}");
    }
    for command in ["input show poll", "output show chat", "bridge show bridge", "rule show rule", "plugin list"] {
        let arguments: Vec<_> = command.split(' ').chain(["--user", "viewer"]).collect();
        let (succeeded, _, errors) = gateway.run(&arguments, "");
        assert!(succeeded, "{command}: {errors}");
    }
}
