//! The site file: `tidegate apply`, `tidegate export`, `tidegate serve --site` and `/tidegate/v1/site`.

mod first_start;
mod interruptions;
mod plugin_names;
mod restarts;
mod setup_hash;
mod table_changes;
mod variables;

use std::fs;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};

use crate::harness::{
    ChildProcess, Gateway, MockEndpoint, PASSWORD, TIME, TestCa, TestResponse, USER, component, eventually,
    measurement_subscription,
};

const SITE: &str = "/tidegate/v1/site";
const ALLOW_LOOPBACK: &str = "[push]\nallowed_networks = [\"127.0.0.0/8\"]";
const WEBHOOK_SECRET: &str = "a-secret-for-the-webhook";

/// A decoder that multiplies the payload by `factor`, and fails on `stuck` if `factor` is 1.
fn decoder(factor: u32) -> String {
    format!(
        r#"export function onMessage(message) {{
  const text = new TextDecoder().decode(message.payload);
  if (text === "stuck" && {factor} === 1) throw new Error("not a number");
  const value = (Number(text) || 7) * {factor};
  const payload = {{ type: "reading", time: message.time, power: {{ P: {{ value }} }} }};
  return [{{ cumulocityType: "measurement", externalSource: [{{ externalId: "m1", type: "c8y_Serial" }}], payload }}];
}}"#
    )
}

/// A site with a path from a webhook to `endpoint`.
fn meter_site(endpoint: &str, paused: bool, apis: &str) -> String {
    format!(
        r#"[plugins.meter]
file = "meter.js"

[inputs.meters]
webhook = {{ secret = {{ env = "HOOK" }} }}
decoder = {{ plugin = "meter" }}

[subscriptions.cloud]
apis = {apis}

[outputs.uplink]
subscription = "cloud"
uri = "{endpoint}"
format = "raw"
headers = {{ authorization = {{ file = "token.txt" }} }}
paused = {paused}
"#
    )
}

fn write(gateway: &Gateway, name: &str, content: &str) {
    fs::write(gateway.path(name), content).unwrap();
}

/// Runs `tidegate` with these variables. Returns its standard output, or its standard error if it fails.
fn run(gateway: &Gateway, arguments: &[&str], env: &[(&str, &str)]) -> Result<String, String> {
    let output =
        gateway.cli_command(arguments, "").env("HOOK", WEBHOOK_SECRET).envs(env.iter().copied()).output().unwrap();
    let text = |bytes| String::from_utf8(bytes).unwrap();
    if output.status.success() { Ok(text(output.stdout)) } else { Err(text(output.stderr)) }
}

/// Applies `site`, and returns the lines that the command prints.
#[track_caller]
fn apply(gateway: &Gateway, site: &str, options: &[&str]) -> Vec<String> {
    write(gateway, "site.toml", site);
    run(gateway, &[&["apply", "site.toml"], options].concat(), &[]).unwrap().lines().map(str::to_owned).collect()
}

async fn send_reading(gateway: &Gateway, payload: &str) {
    let request = gateway.call("POST", "/tidegate/v1/webhooks/edge/meters").bearer(WEBHOOK_SECRET);
    let status = request.body("text/plain", payload.to_owned()).await.status;
    assert!((200..300).contains(&status), "{status}");
}

async fn get(gateway: &Gateway, path: &str) -> Value {
    gateway.get(path).await.expect(200).json()
}

/// Each change of a report as `action kind name`.
fn changes(response: TestResponse) -> Vec<String> {
    let describe = |change: &Value| ["action", "kind", "name"].map(|field| change[field].as_str().unwrap()).join(" ");
    response.expect(200).json()["changes"].as_array().unwrap().iter().map(describe).collect()
}

/// Each error of a 422 as `path: message`.
fn errors(response: TestResponse) -> Vec<String> {
    let describe = |error: &Value| {
        let path: Vec<_> = error["path"].as_array().unwrap().iter().map(|name| name.as_str().unwrap()).collect();
        format!("{}: {}", path.join("."), error["message"].as_str().unwrap())
    };
    response.expect(422).json()["errors"].as_array().unwrap().iter().map(describe).collect()
}

#[track_caller]
fn assert_start_with(lines: &[impl AsRef<str>], expected: &[&str]) {
    let lines: Vec<_> = lines.iter().map(AsRef::as_ref).collect();
    let all_match = lines.iter().zip(expected).all(|(line, start)| line.starts_with(start));
    assert!(all_match && lines.len() == expected.len(), "{lines:#?} should start with {expected:#?}");
}

#[tokio::test]
async fn site_is_created_updated_in_place_and_pruned() {
    let (gateway, mut endpoint) = (Gateway::with_config(ALLOW_LOOPBACK).await, MockEndpoint::start().await);
    write(&gateway, "meter.js", &decoder(1));
    write(&gateway, "token.txt", "Bearer one\n");
    let site = meter_site(&endpoint.url("/old"), true, r#"["measurements"]"#);
    let created = [
        "create plugin meter",
        "create topic cloud",
        "create output uplink",
        "create subscription cloud",
        "create input meters",
    ];
    assert_start_with(&apply(&gateway, &site, &["--dry-run"]), &[&created[..], &["dry run: 5 changes"]].concat());
    assert_eq!(get(&gateway, SITE).await, json!({}));
    assert_start_with(&apply(&gateway, &site, &[]), &[&created[..], &["5 changes"]].concat());
    assert_eq!(apply(&gateway, &site, &["--prune"]), ["no changes, 4 unchanged"]);
    let from_windows = format!("\u{feff}{}", site.replace('\n', "\r\n"));
    write(&gateway, "token.txt", "\u{feff}Bearer one\r\n");
    assert_eq!(apply(&gateway, &from_windows, &[]), ["no changes, 4 unchanged"]);
    let policy = json!({"onFull": "refill", "gapMessages": true});
    assert_eq!(get(&gateway, "/tidegate/v1/topics/persistent/cloud").await["policy"], policy);

    // Two messages wait at the output, and one is held by the input.
    for payload in ["1", "2", "stuck"] {
        send_reading(&gateway, payload).await;
    }
    gateway.wait_for_backlog("cloud", "uplink", 2).await;
    eventually("a held message", async || {
        (get(&gateway, "/tidegate/v1/inputs/meters").await["status"]["heldMessages"] == 1).then_some(())
    })
    .await;
    let small_quota = format!("{site}[topics.cloud]\nquotaBytes = 1\n");
    assert_start_with(&apply(&gateway, &small_quota, &[]), &["update topic cloud: quotaBytes (keeps quotaBytes", "1 "]);
    assert_eq!(get(&gateway, "/tidegate/v1/topics/persistent/cloud").await["policy"], policy);

    write(&gateway, "meter.js", &decoder(10));
    write(&gateway, "token.txt", "Bearer two");
    let site = meter_site(&endpoint.url("/new"), false, r#"["measurements", "alarms"]"#);
    let updated = [
        "update plugin meter: file",
        "update output uplink: headers, paused, uri",
        "update subscription cloud: apis",
        "update input meters: decoder",
        "4 changes",
    ];
    assert_start_with(&apply(&gateway, &site, &[]), &updated);
    send_reading(&gateway, "3").await;
    for (push, value) in endpoint.take(4).await.iter().zip([1, 2, 70, 30]) {
        assert_eq!((push.header("authorization"), &push.json()["power"]["P"]["value"]), ("Bearer two", &json!(value)));
    }

    // The earlier file rolls back to its version.
    write(&gateway, "meter.js", &decoder(1));
    let site = site.replace("paused = false", "paused = true");
    assert_start_with(&apply(&gateway, &site, &[]), &["update output uplink: paused", "update input meters", "2 "]);
    assert_eq!(get(&gateway, "/tidegate/v1/inputs/meters").await["decoder"]["version"], 1);
    assert_eq!(get(&gateway, "/tidegate/v1/plugins/meter").await["versions"].as_array().unwrap().len(), 2);
    gateway.wait_for_backlog("cloud", "uplink", 0).await;
    send_reading(&gateway, "4").await;
    gateway.wait_for_backlog("cloud", "uplink", 1).await;

    // The input still needs the plugin.
    let only_input = &site[site.find("[inputs").unwrap()..site.find("[subscriptions").unwrap()];
    let report = apply(&gateway, &only_input.replace(r#""meter" }"#, r#""meter", version = 1 }"#), &[]);
    assert!(report[0].contains("output uplink (cloud), subscription cloud, topic cloud, plugin meter"), "{report:?}");
    let pruned = [
        "update input meters: decoder",
        "delete subscription cloud",
        "delete output uplink (cloud) (deletes 1 waiting message)",
        "delete topic cloud",
        "not in the file",
        "4 changes",
    ];
    assert_start_with(&apply(&gateway, only_input, &["--prune"]), &pruned);
    assert_start_with(
        &apply(&gateway, "[inputs]", &["--prune"]),
        &["delete input meters", "delete plugin meter", "2 changes"],
    );
    assert_eq!(get(&gateway, SITE).await, json!({}));
}

#[tokio::test]
async fn all_errors_are_reported_with_their_lines_and_nothing_changes() {
    let gateway = Gateway::with_config(ALLOW_LOOPBACK).await;
    write(&gateway, "broken.js", "export default function filter( {");
    fs::write(gateway.path("convert.wasm"), component("unit-conversion")).unwrap();
    let site = r##"[plugins.broken]
file = "broken.js" # plugins.broken.file: The plugin cannot be used
[plugins.convert]
file = "convert.wasm"
[inputs.fine]
topic = "fine/#"
decoder = { plugin = "json" }
[inputs.plugs]
topic = "a/#/b" # inputs.plugs.topic: is not a valid MQTT filter
onFault = "retry" # inputs.plugs.onFault: must be 'set-aside', 'hold' or 'drop'
"max.Devices" = 1 # inputs.plugs."max.Devices": is not a known field
decoder = { plugin = "convert" } # inputs.plugs.decoder.plugin: 'convert' is a transform
[inputs.hook]
webhook = {} # inputs.hook.webhook: needs a secret
decoder = { plugin = "jsno" } # inputs.hook.decoder.plugin: There is no plugin 'jsno'
[inputs.weather]
stream = "weather" # inputs.weather.stream: there is no stream 'weather'
decoder = { plugin = "json" }
[[subscriptions.cloud]]
apis = ["audits"] # subscriptions.cloud[0].apis: 'audits' is not a known API
filters = [{ plugin = "broken" }]
[[subscriptions.cloud]]
device = "pump"
typeFilter = "'a' and" # subscriptions.cloud[1].typeFilter:
transforms = [
  { plugin = "window" },
  { plugin = "convert", settings = { factor = "two" } }, # subscriptions.cloud[1].transforms[1].settings:
]
[[subscriptions.cloud]] # subscriptions.cloud[2]: has the same queue and device
[subscriptions._topic] # subscriptions._topic: the name must begin with a letter
nonPersistent = true
transforms = [{ plugin = "window" }] # subscriptions._topic.transforms[0].plugin: is a processor
[topics.cloud]
onFull = "block" # topics.cloud.onFull: must be reject
[outputs.uplink]
subscription = "clouds" # outputs.uplink.subscription: there is no persistent subscription 'clouds'
uri = "http://127.0.0.1:9/{devise}" # outputs.uplink.uri:
[outputs.secure]
subscription = "cloud"
uri = "https://127.0.0.1:9/"
maxPerSecond = "ten" # outputs.secure.maxPerSecond:
headers = { authorization = { env = "SITE_TEST_UNSET" } } # outputs.secure.headers.authorization: the environment
[streams.rain]
partitions = 0 # streams.rain.partitions: must be a whole number
[mqtt.permissions.device_7] # mqtt.permissions.device_7: there is no such user
publish = ["a"]
[mqtt.permissions.plugs]
publish = ["a", "b/%u"] # mqtt.permissions.plugs.publish[1]: has an unknown placeholder
[output.typo] # output: is not a section
"##;
    write(&gateway, "site.toml", site);
    let printed = run(&gateway, &["apply", "site.toml"], &[]).unwrap_err();
    let expected: Vec<_> = (1..)
        .zip(site.lines())
        .filter_map(|(number, line)| Some(format!("site.toml:{number}: {}", line.split_once(" # ")?.1)))
        .collect();
    let lines: Vec<_> = printed.lines().filter(|line| line.starts_with("site.toml:")).collect();
    assert_start_with(&lines, &expected.iter().map(String::as_str).collect::<Vec<_>>());
    assert_eq!(get(&gateway, SITE).await, json!({}));
    assert_eq!(get(&gateway, "/inventory/managedObjects").await["managedObjects"], json!([]));

    let many: Value = (0..300).map(|number| (format!("s{number}"), json!(1))).collect();
    assert_eq!(errors(gateway.put(SITE, &json!({"streams": many})).await).len(), 200);
    gateway.put(&format!("{SITE}?dry-run=true"), &json!({})).await.expect_error(422, "dry-run");
    gateway.put(&format!("{SITE}?prune=yes"), &json!({})).await.expect_error(422, "prune: must be true or false");
}

#[tokio::test]
async fn roles_tenants_and_limits_apply() {
    let limits = "[limits]\ninputs_per_tenant = 1\nconsumers_per_topic = 1\nbulk_bytes = 4096";
    let gateway = Gateway::builder().config(ALLOW_LOOPBACK).config(limits).start().await;
    let input = json!({"topic": "a/#", "decoder": {"plugin": "json"}});
    let refused = errors(gateway.put(SITE, &json!({"inputs": {"a": input, "b": input}})).await);
    assert_eq!(refused, ["inputs.b: would exceed the limit of 1 (limits.inputs_per_tenant)"]);
    let script =
        STANDARD.encode(format!("// {}\nexport default function filter() {{ return true; }}", "x".repeat(5000)));
    let large_plugin = json!({"plugins": {"all": {"file": "all.js", "contentBase64": script}}});
    assert_eq!(changes(gateway.put(SITE, &large_plugin).await), ["create plugin all"]);
    gateway.put(SITE, &json!({"plugins": {"all": {"file": script}}})).await.expect_error(413, "limits.bulk_bytes");

    let endpoint = MockEndpoint::start().await;
    let output = json!({"subscription": "cloud", "uri": endpoint.url("/")});
    let site = json!({"streams": {"rain": {}}, "subscriptions": {"cloud": {}}, "outputs": {"uplink": output}});
    let token = gateway.token("cloud", "other").await;
    let _consumer = gateway.consumer_with_token(&token).await.unwrap();
    let refused = errors(gateway.put(SITE, &site).await);
    assert_eq!(refused, ["outputs.uplink: would exceed the limit of 1 (limits.consumers_per_topic)"]);
    gateway.unsubscribe(&token).await.expect(200);
    let rest = ["create topic cloud", "create output uplink", "create subscription cloud"];
    let (first, second) = tokio::join!(gateway.put(SITE, &site).into_future(), gateway.put(SITE, &site).into_future());
    let all = [&["create stream rain"][..], &rest].concat();
    assert_eq!([changes(first), changes(second)].concat(), all, "concurrent runs make each change once");
    assert_eq!(get(&gateway, "/tidegate/v1/streams/rain").await["tenants"], json!(["edge"]));

    gateway.add_user("edge", "ann", "ROLE_NOTIFICATION_2_ADMIN,ROLE_TIDEGATE_MQTT_ADMIN").await;
    let as_ann = |path: &str, site: &Value| gateway.put(path, site).user("ann", PASSWORD);
    for (site, role) in [
        (json!({"subscriptions": {"more": {}}, "inputs": {"a": input}}), "ROLE_TIDEGATE_INPUT_ADMIN"),
        (json!({"topics": {"cloud": {}}}), "ROLE_TIDEGATE_OPERATOR"),
        (json!({"streams": {"rain": {}}}), "ROLE_TIDEGATE_STREAM_ADMIN"),
        (json!({"outputs": {"a": {"subscription": "cloud", "uri": "stream:rain/a"}}}), "ROLE_TIDEGATE_STREAM_DATA"),
        (json!({"subscriptions": {"more": {"device": "new"}}}), "ROLE_INVENTORY_ADMIN"),
        (json!({"mqtt": {"permissions": {"new": {"publish": ["a"]}}}}), "ROLE_USER_MANAGEMENT_ADMIN"),
        (large_plugin, "limits.bulk_bytes"),
    ] {
        let status = if role.starts_with("ROLE") { 403 } else { 413 };
        as_ann(SITE, &site).await.expect_error(status, role);
    }
    write(&gateway, "site.toml", "[plugins.all]\nfile = \"all.js\"");
    write(&gateway, "all.js", "() => true");
    let printed = run(&gateway, &["apply", "site.toml"], &[("TIDEGATE_USER", "ann")]).unwrap_err();
    assert!(printed.contains("ROLE_TIDEGATE_PLUGIN_ADMIN"), "{printed}");
    gateway.get(SITE).user("ann", PASSWORD).await.expect_error(403, "ROLE_TIDEGATE_PLUGIN_ADMIN");
    let pruned = changes(as_ann(&format!("{SITE}?prune=true&dryRun=true"), &json!({})).await);
    assert_eq!(pruned, ["delete subscription cloud", "delete output uplink (cloud)"]);

    // Another tenant has a site of its own.
    let (before, keeper) = (get(&gateway, SITE).await, gateway.tenant("plant").await);
    let site = json!({"subscriptions": {"cloud": {"includeStates": true}}, "outputs": {"uplink": output}});
    assert_eq!(changes(gateway.put(&format!("{SITE}?prune=true"), &site).user(&keeper, PASSWORD).await), rest);
    assert_eq!(gateway.get(SITE).user(&keeper, PASSWORD).await.expect(200).json(), site);
    let topic = get(&gateway, "/tidegate/v1/topics/persistent/cloud?tenant=plant").await;
    assert_eq!(topic["settings"], json!({"origin": "tidegate"}));
    assert_eq!(get(&gateway, SITE).await, before);

    let shared = json!({"streams": {"rain": {"tenants": ["edge", "plant"]}, "snow": {}}});
    assert_eq!(changes(gateway.put(SITE, &shared).await), ["update stream rain", "create stream snow"]);
    let pruned = changes(gateway.put(&format!("{SITE}?prune=true"), &site).await);
    assert_eq!(pruned, ["delete stream snow", "delete plugin all"]);
}

#[tokio::test]
async fn export_of_every_kind_gives_the_same_export_on_an_empty_gateway() {
    let (first, mut second) = tokio::join!(Gateway::with_config(ALLOW_LOOPBACK), Gateway::with_config(ALLOW_LOOPBACK));
    let endpoint = MockEndpoint::start().await;
    let (broker, https) = (first.listener_addr("mqtt"), endpoint.url("/").replace("http:", "https:"));
    let (ca, mqtt_uri) = (TestCa::new(), format!("mqtt://admin:{}@{broker}/copy", PASSWORD.replace(' ', "%20")));
    let [certificate, key] = ["cert.pem", "key.pem"].map(|name| fs::read_to_string(ca.file(name)).unwrap());

    // Everything is created through the single routes, with their defaults.
    for version in 1..=3 {
        let upload = first.call("POST", "/tidegate/v1/plugins?name=meter");
        upload.body("text/javascript", decoder(version)).await.expect(201);
    }
    let upload = first.call("POST", "/tidegate/v1/plugins?name=any&world=filter");
    upload.body("text/javascript", "(message) => true".to_owned()).await.expect(201);
    let upload = first.call("POST", "/tidegate/v1/plugins?name=convert");
    upload.body("application/wasm", component("unit-conversion")).await.expect(201);
    first.put("/tidegate/v1/streams/rain", &json!({"partitions": 2, "tenants": ["edge", "plant"]})).await.expect(201);
    let meter = |version: u32| json!({"plugin": "meter", "version": version, "settings": {"unit": null}});
    let remote = json!({"url": format!("mqtt://{broker}"), "user": USER, "password": PASSWORD, "version": "mqtt5.0"});
    for (name, input) in [
        ("a-b", json!({"webhook": {"secret": WEBHOOK_SECRET}, "decoder": meter(2), "onFault": "drop"})),
        ("a_b", json!({"webhook": {}, "decoder": meter(3), "quotaBytes": 4096, "onFull": "reject"})),
        ("remote", json!({"topic": "far/#", "broker": remote, "decoder": {"plugin": "json"}, "maxDevices": 5})),
        ("rain", json!({"stream": "rain", "decoder": {"plugin": "json", "settings": {"device": "{topic}"}}})),
    ] {
        first.put(&format!("/tidegate/v1/inputs/{name}"), &input).await.expect(201);
    }
    let device = first.device("pump").await;
    let external_id = json!({"type": "asset", "externalId": "pump 1"});
    first.post(&format!("/identity/globalIds/{device}/externalIds"), &external_id).await.expect(201);
    first.subscribe(&measurement_subscription("cloud", &device)).await;
    let filter = json!({"apis": ["measurements", "managedobjects"], "typeFilter": "'a' or 'b'"});
    let plugins = json!({
        "filters": [{"plugin": "any"}],
        "transforms": [
            {"plugin": "convert", "settings": {"series": "/a/b", "factor": 1.8, "unit": "F"}},
            {"plugin": "window", "settings": {"graceSeconds": 3600}},
        ],
        "inventoryUpdates": true,
    });
    let mut subscription = json!({"context": "tenant", "subscription": "cloud", "subscriptionFilter": filter});
    (subscription["fragmentsToCopy"], subscription["tidegate"]) = (json!(["a"]), plugins);
    let tenant_wide = first.subscribe(&subscription).await;
    first.subscribe(&json!({"context": "tenant", "subscription": "live", "nonPersistent": true})).await;
    first.put("/tidegate/v1/topics/persistent/spare", &json!({"ttlSeconds": 60})).await.expect(200);
    let tls = json!({"certificate": certificate, "key": key});
    for (subscription, subscriber, push) in [
        ("cloud", "up", json!({"uri": https, "headers": {"x-key": "header-secret"}, "tls": tls, "batch": {}})),
        ("live", "up", json!({"uri": "stream:rain/{source}"})),
        ("orphan", "copy", json!({"uri": mqtt_uri, "qos": 0})),
    ] {
        let mut consumer = json!({"subscription": subscription, "subscriber": subscriber, "push": push});
        (consumer["nonPersistent"], consumer["paused"]) = (json!(subscription == "live"), json!(true));
        first.post("/tidegate/v1/consumers", &consumer).await.expect(201);
    }
    first.add_user("edge", "plugs", "").await;
    first.put("/tidegate/v1/mqtt/permissions/plugs", &json!({"publish": ["tele/{user}/#"]})).await.expect(200);

    run(&first, &["export", "--output", "out/site.toml"], &[]).unwrap();
    let exported = fs::read_to_string(first.path("out/site.toml")).unwrap();
    for secret in [WEBHOOK_SECRET, "header-secret", "battery", "PRIVATE KEY"] {
        assert!(!exported.contains(secret), "{secret} in {exported}");
    }
    let download = first.get(SITE).header("accept", "application/toml").await.expect(200);
    assert_eq!(download.header("content-type"), Some("application/toml"));
    assert_eq!(download.text(), exported);
    assert_eq!(fs::read_to_string(first.path("out/meter.js")).unwrap(), decoder(3));
    assert_eq!(fs::read_to_string(first.path("out/meter.1.js")).unwrap(), decoder(2));
    let variables = variables_of(&exported);
    let values = [
        ("INPUT_A_B_WEBHOOK_SECRET_", WEBHOOK_SECRET),
        ("INPUT_A_B_WEBHOOK_SECRET_", "not-the-generated-secret"),
        ("INPUT_REMOTE_BROKER_PASSWORD_", PASSWORD),
        ("OUTPUT_COPY_URI_", &mqtt_uri),
        ("OUTPUT_UP_HEADERS_X_KEY_", "header-secret"),
        ("OUTPUT_UP_TLS_KEY_", &key),
    ];
    assert_start_with(&variables, &values.map(|(prefix, _)| prefix));
    let secrets: Vec<_> = variables.into_iter().zip(values.map(|(_, value)| value)).collect();
    let file = first.path("out/site.toml").into_os_string().into_string().unwrap();
    let on_first = run(&first, &["apply", &file, "--prune", "--dry-run"], &secrets).unwrap();
    assert_start_with(&on_first.lines().collect::<Vec<_>>(), &["update input a_b: webhook", "dry run: 1 change"]);
    run(&second, &["apply", &file], &secrets).unwrap();
    second.restart().await;
    assert_eq!(run(&second, &["export"], &[]).unwrap(), exported);
    assert_eq!(get(&second, SITE).await, get(&first, SITE).await);
    assert!(run(&second, &["apply", &file, "--prune"], &secrets).unwrap().starts_with("no changes"));
    for topic in ["cloud", "spare", "orphan"] {
        let path = format!("/tidegate/v1/topics/persistent/{topic}");
        assert_eq!(get(&second, &path).await["policy"], get(&first, &path).await["policy"], "{topic}");
    }
    second.get("/user/currentUser").user("plugs", PASSWORD).await.expect(401);

    // Updates that would affect what is running are refused, or have a note.
    first
        .post_measurement(&json!({"source": {"id": device}, "type": "a", "time": TIME, "a": {"b": {"value": 1}}}))
        .await
        .expect(201);
    let removal = json!({"subscriptions": {"cloud": {"filters": [{"plugin": "any"}]}}});
    eventually("a note about the open window", async || {
        let report = first.put(&format!("{SITE}?dryRun=true&prune=true"), &removal).await.expect(200).json();
        report["changes"].to_string().contains("deletes the state of the processor 'window'").then_some(())
    })
    .await;
    let refused = errors(first.put(SITE, &removal).await);
    assert_start_with(&refused, &["subscriptions.cloud.transforms: this change deletes the state"]);
    let canary = json!({"plugin": "any", "settings": {"new": true}, "share": 0.5});
    first.put(&format!("/tidegate/v1/subscriptions/{}/canary", tenant_wide["id"].as_str().unwrap()), &canary).await;
    let conflicting = json!({"subscriptions": {"cloud": {}}, "streams": {"rain": {}}});
    let refused = errors(first.put(SITE, &conflicting).await);
    assert_start_with(
        &refused,
        &["streams.rain.partitions: cannot change", "subscriptions.cloud: A canary is running"],
    );
}

#[tokio::test]
async fn serve_applies_the_site_before_it_is_ready() {
    let (mut gateway, mut endpoint) = (Gateway::with_config(ALLOW_LOOPBACK).await, MockEndpoint::start().await);
    gateway.subscribe(&json!({"context": "tenant", "subscription": "other"})).await;
    gateway.stop().await;
    write(&gateway, "meter.js", &decoder(1));
    write(&gateway, "token.txt", "Bearer one");
    let site = meter_site(&endpoint.url("/"), false, r#"["measurements"]"#);
    let arguments = [gateway.serve_arguments(), vec!["--site".to_owned(), "site.toml".to_owned()]].concat();
    let env = [("HOOK", WEBHOOK_SECRET), ("TIDEGATE_STARTUP__ON_SITE_ERROR", "stop")];
    let env = env.map(|(name, value)| (name.to_owned(), value.to_owned()));
    let serve = |site: &str| {
        write(&gateway, "site.toml", site);
        let _ = fs::remove_file(gateway.path("ready.json"));
        ChildProcess::spawn(&arguments, &env, &gateway.path("."), "with-site")
    };

    let mut refused = serve(&site.replace("measurements", "measurement"));
    assert!(!refused.wait().await.success());
    assert!(refused.stderr().contains("site.toml:9: subscriptions.cloud.apis: "), "{}", refused.stderr());
    assert!(!gateway.path("ready.json").exists());

    let mut process = serve(&site);
    eventually("the ready file", async || {
        assert!(process.exit_status().is_none(), "{}", process.stderr());
        gateway.path("ready.json").exists().then_some(())
    })
    .await;
    send_reading(&gateway, "5").await;
    assert_eq!(endpoint.next().await.json()["power"]["P"]["value"], 5);
    assert_eq!(
        get(&gateway, SITE).await["subscriptions"]["other"],
        json!({"includeStates": false}),
        "nothing is pruned"
    );
    assert!(!process.stderr().contains("Bearer one") && !process.stderr().contains(WEBHOOK_SECRET));
}

#[tokio::test]
async fn second_input_for_a_topic_filter_gets_a_warning() {
    let gateway = Gateway::start().await;
    let create = |name| gateway.run(&["input", "create", name, "--topic", "tele/+/SENSOR", "--decoder", "json"], "");
    let (succeeded, _, stderr) = create("tasmota");
    assert!(succeeded && !stderr.contains("warning"), "{stderr}");
    write(&gateway, "site.toml", "[inputs.plugs]\ntopic = 'tele/+/SENSOR'\ndecoder = { plugin = 'json' }");
    let (succeeded, _, stderr) = gateway.run(&["apply", "site.toml"], "");
    assert!(succeeded && stderr.contains(r#"the inputs plugs, tasmota all read "tele/+/SENSOR""#), "{stderr}");
    assert!(create("third").2.contains("the inputs plugs, tasmota, third all read"));
}

/// The environment variables that a site file refers to, in its order.
fn variables_of(site: &str) -> Vec<&str> {
    site.split("env = \"").skip(1).map(|rest| rest.split('"').next().unwrap()).collect()
}

#[tokio::test]
async fn a_variable_of_an_export_always_means_the_same_secret() {
    let gateway = Gateway::with_config(ALLOW_LOOPBACK).await;
    let uri = format!("http://{}/unused", gateway.addr);
    let mut known: Vec<(String, Value)> = Vec::new();
    for (topic, name) in [("cloud", "uplink"), ("cloud", "Uplink"), ("another", "uplink")] {
        let push = json!({"uri": uri, "user": "ann", "password": "a-password"});
        let output = json!({"subscription": topic, "subscriber": name, "push": push, "paused": true});
        gateway.post("/tidegate/v1/consumers", &output).await.expect(201);
        let site = get(&gateway, SITE).await;
        let variable_of = |key: &str| {
            let (topic, name) = key.split_once('/').unwrap();
            let outputs = &site["outputs"][name];
            let mut outputs = outputs.as_array().map_or(std::slice::from_ref(outputs), Vec::as_slice).iter();
            outputs.find(|output| output["subscription"] == topic).unwrap()["password"]["env"].clone()
        };
        let new = format!("{topic}/{name}");
        for (key, variable) in &known {
            assert_eq!(variable_of(key), *variable, "{key} after adding {new}");
            assert_ne!(variable_of(&new), *variable, "{new} has the variable of {key}");
        }
        known.push((new.clone(), variable_of(&new)));
    }
}

#[tokio::test]
async fn quoted_numbers_and_trailing_commas_are_named() {
    let gateway = Gateway::with_config(ALLOW_LOOPBACK).await;
    let site = r#"
[inputs.plugs]
topic = "tele/+"
decoder = { plugin = "json" }
maxDevices = "2500"
[subscriptions.cloud]
apis = ["measurements"]
nonPersistent = "false"
[subscriptions.means]
apis = ["measurements"]
transforms = [{ plugin = "window", settings = { seconds = "60" } }]
[topics.spare]
ttlSeconds = "60"
gapMessages = "true"
[streams.rain]
partitions = "2"
[outputs.up]
subscription = "means"
uri = "mqtt://127.0.0.1/a"
paused = "true"
qos = "1"
keepAliveSeconds = "30"
"#;
    fs::write(gateway.path("site.toml"), site).unwrap();
    let (_, _, errors) = gateway.run(&["apply", "site.toml"], "");
    let errors: Vec<_> = errors.lines().filter(|line| line.starts_with("site.toml:")).collect();
    assert!(errors.len() >= 9, "{errors:#?}");
    assert!(errors.iter().all(|line| line.ends_with("; remove the quotes around the value")), "{errors:#?}");

    let site = "[inputs.a]\ntopic = 'a'\ndecoder = { plugin = 'json', settingsJson = '{\"device\":\"a\",}' }";
    fs::write(gateway.path("site.toml"), site).unwrap();
    for command in [
        r#"input create a --topic a --decoder json --settings {"device":"{1}",}"#,
        r#"output create a --subscription a --uri http://127.0.0.1/ --options {"alpn":[1,]}"#,
        "apply site.toml",
    ] {
        let (_, _, error) = gateway.run(&command.split(' ').collect::<Vec<_>>(), "");
        assert!(error.contains("does not allow a comma before a closing bracket"), "{command}: {error}");
    }
    for (method, path) in [("POST", "/notification2/subscriptions"), ("PUT", SITE), ("PUT", "/tidegate/v1/inputs/a")] {
        let response = gateway.call(method, path).body("application/json", r#"{"a":[1,]}"#.to_owned()).await;
        assert!(response.text().contains("a comma before a closing bracket"), "{path}: {}", response.text());
    }
}

#[tokio::test]
async fn an_export_applies_whatever_names_the_user_has_chosen() {
    let gateway = Gateway::with_config(ALLOW_LOOPBACK).await;
    let endpoint = MockEndpoint::start().await;
    let script = "(message) => message";
    let settings = json!({"a": {"file": "x"}, "b": [{"env": "NOT_A_SECRET"}]});
    let webhook = json!({"webhook": {"secret": WEBHOOK_SECRET}, "decoder": {"plugin": "json"}});
    let output = |headers: Value| {
        let transforms = json!([{"plugin": "file", "settings": settings}]);
        json!({"uri": endpoint.url("/"), "apis": ["events"], "headers": headers, "transforms": transforms})
    };
    let rule = |alias: &str| json!({"values": {alias: "printer/job"}, "on": alias, "then": [{"event": "printed"}]});
    let site = json!({
        "plugins": {"file": {"file": "file.js", "world": "transform", "contentBase64": STANDARD.encode(script)}},
        "inputs": {"plugin": webhook, "settings": webhook},
        "outputs": {
            "env": output(json!({"env": WEBHOOK_SECRET})),
            "file": output(json!({"file": WEBHOOK_SECRET})),
            "plugin": output(json!({})),
            "settings": output(json!({"plugin": WEBHOOK_SECRET, "settings": WEBHOOK_SECRET})),
        },
        "rules": {"env": rule("env"), "file": rule("file")},
    });
    gateway.put(SITE, &site).await.expect(200);

    run(&gateway, &["export", "--output", "site.toml"], &[]).unwrap();
    let exported = fs::read_to_string(gateway.path("site.toml")).unwrap();
    let variables = exported.lines().filter_map(|line| line.strip_prefix("#   "));
    let variables: Vec<_> = variables.map(|name| (name, WEBHOOK_SECRET)).collect();
    assert_eq!(variables.len(), 6, "{exported}");
    run(&gateway, &["apply", "site.toml"], &variables).unwrap();
    assert_eq!(gateway.put(&format!("{SITE}?dryRun=true"), &site).await.expect(200).json()["changes"], json!([]));
}

#[tokio::test]
async fn an_exported_subscription_never_selects_another_device_with_the_same_id() {
    let gateway = Gateway::start().await;
    let other = Gateway::start().await;
    let device = json!({"name": "pump", "c8y_IsDevice": {}});
    let id = gateway.post("/inventory/managedObjects", &device).await.expect(201).json()["id"].clone();
    let subscription = json!({"context": "mo", "source": {"id": id}, "subscription": "pump"});
    gateway.post("/notification2/subscriptions", &subscription).await.expect(201);
    let mut site = get(&gateway, SITE).await;
    assert_eq!(changes(gateway.put(SITE, &site).await), [""; 0]);

    let refusal = ["subscriptions.pump.source: is a device of the gateway that exported the file"];
    assert_start_with(&errors(other.put(SITE, &site).await), &refusal);
    let other_id = other.post("/inventory/managedObjects", &device).await.expect(201).json()["id"].clone();
    site["subscriptions"]["pump"]["source"] = other_id;
    assert_start_with(&errors(other.put(SITE, &site).await), &refusal);
}
