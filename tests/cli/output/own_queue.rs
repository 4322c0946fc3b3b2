//! Outputs with their own queue, through the API, the site file and the commands.

use std::fs;

use serde_json::{Value, json};

use super::{CONFIG, expect, json_of};
use crate::harness::{
    Gateway, MockEndpoint, MockReply, PASSWORD, event, eventually, measurement, tenant_subscription, value_of,
};

pub(super) const OUTPUTS: &str = "/tidegate/v1/consumers";
const QUEUE: &str = "/tidegate/v1/topics/persistent/output.hook";
const SITE: &str = "/tidegate/v1/site";

pub(super) async fn start(config: &str) -> (Gateway, MockEndpoint) {
    let config = format!("{CONFIG}\n{config}");
    tokio::join!(Gateway::with_config(&config), MockEndpoint::start())
}

/// A request for the output `hook`, with further fields.
pub(super) fn request(endpoint: &MockEndpoint, fields: &Value) -> Value {
    let mut request = json!({"subscriber": "hook", "push": {"uri": endpoint.url("/in"), "format": "raw"}});
    request.as_object_mut().unwrap().extend(fields.as_object().unwrap().clone());
    request
}

/// Returns the output's id.
pub(super) async fn create(gateway: &Gateway, request: &Value) -> String {
    gateway.post(OUTPUTS, request).await.expect(201).json()["id"].as_str().unwrap().to_owned()
}

pub(super) async fn get(gateway: &Gateway, path: &str) -> Value {
    gateway.get(path).await.expect(200).json()
}

async fn named_device(gateway: &Gateway, id_type: &str, name: &str) -> String {
    let device = gateway.device(name).await;
    let path = format!("/identity/globalIds/{device}/externalIds");
    gateway.post(&path, &json!({"type": id_type, "externalId": name})).await.expect(201);
    device
}

/// The list has every topic with a subscription, a consumer or settings.
async fn assert_nothing_is_left(gateway: &Gateway) {
    assert_eq!(get(gateway, "/tidegate/v1/topics").await["topics"], json!([]));
    assert_eq!(get(gateway, OUTPUTS).await["consumers"], json!([]));
}

/// Like `expect`, and asserts that the command prints none of Cumulocity's terms.
#[track_caller]
pub(super) fn expect_plain(gateway: &Gateway, line: &str, code: i32, texts: &[&str]) -> String {
    let printed = expect(gateway, line, code, texts);
    for term in ["subscri", "topic", "fragment", "managed object"] {
        assert!(!printed.to_lowercase().contains(term), "{line} prints '{term}':\n{printed}");
    }
    printed
}

#[tokio::test]
async fn updates_and_a_kill_keep_waiting_messages() {
    let (mut gateway, mut endpoint) = start("").await;
    let device = gateway.device("pump").await;
    let id = create(&gateway, &request(&endpoint, &json!({"typeFilter": "a", "paused": true}))).await;
    let path = format!("{OUTPUTS}/{id}");
    let shown = get(&gateway, &path).await;
    assert_eq!((&shown["ownsQueue"], &shown["apis"]), (&json!(true), &json!(["measurements"])));
    assert_eq!(gateway.put(&path, &shown).await.expect(200).json(), shown);
    let policy = json!({"onFull": "refill", "gapMessages": true});
    assert_eq!(get(&gateway, QUEUE).await["policy"], policy);

    gateway.measure(&device, "a", 1).await;
    gateway.measure(&device, "b", 2).await;
    gateway.post("/event/events", &event(&device, "a", "not selected")).await.expect(201);
    assert_eq!(get(&gateway, &format!("{QUEUE}/messages")).await["messages"].as_array().unwrap().len(), 1);
    for (change, status, reason) in [
        (json!({"typeFilter": "b", "quotaBytes": 1}), 409, "quotaBytes: this value would drop waiting messages"),
        (json!({"typeFilter": "b", "push": {"uri": "stream:none/a"}}), 422, "there is no stream"),
        (json!({"paused": false, "ttlSeconds": 900, "filters": [{"plugin": "none"}]}), 422, "filters[0]"),
        (json!({"subscription": "other"}), 422, "subscription: cannot be changed"),
    ] {
        gateway.put(&path, &change).await.expect_error(status, reason);
        assert_eq!(get(&gateway, &path).await, shown);
    }
    gateway.put(&path, &json!({"typeFilter": null, "ttlSeconds": 900})).await.expect(200);
    gateway.kill9();
    gateway.start_process().await;
    gateway.measure(&device, "b", 3).await;
    assert_eq!(gateway.put(&path, &json!({"paused": false})).await.expect(200).json()["ttlSeconds"], 900);
    for value in [1, 3] {
        assert_eq!(value_of(&endpoint.next().await.json()), value);
    }

    gateway.put(QUEUE, &json!({"quotaBytes": 5000})).await.expect(200);
    assert_eq!(get(&gateway, &path).await["quotaBytes"], 5000);
    gateway.put(QUEUE, &json!({"onFull": "reject"})).await.expect_error(422, "Only quotaBytes and ttlSeconds");
    gateway.delete(QUEUE).await.expect(204);
    assert_eq!(get(&gateway, QUEUE).await["policy"], policy);
    gateway.delete(&path).await.expect(204);
    assert_nothing_is_left(&gateway).await;
}

#[tokio::test]
async fn device_is_followed_by_name_through_its_deletion() {
    let (gateway, mut endpoint) = start("").await;
    let id = create(&gateway, &request(&endpoint, &json!({"device": "inside"}))).await;
    let other = named_device(&gateway, "c8y_Serial", "outside").await;
    let explain = async |device: &str| {
        let path = format!("/tidegate/v1/subscriptions/{id}/explain");
        gateway.post(&path, &json!({"body": measurement(device, "t", 1)})).await.expect(200).json()
    };
    for (id_type, value) in [("c8y_Serial", 1), ("devEui", 2)] {
        let device = named_device(&gateway, id_type, "inside").await;
        gateway.measure(&other, "t", 9).await;
        gateway.measure(&device, "t", value).await;
        assert_eq!(value_of(&endpoint.next().await.json()), value);
        assert_eq!(explain(&device).await["outcome"], "forwarded");
        let trial = json!({"subscription": id, "settings": ["c8y_Reading"]});
        let tried =
            gateway.post("/tidegate/v1/plugins/fragments-to-copy/versions/latest/try", &trial).await.expect(200).json();
        assert_eq!(tried["messages"], 1, "the samples come from the device: {tried}");
        gateway.delete(&format!("/inventory/managedObjects/{device}")).await.expect(204);
    }
    let reason = "the output sends only the data of the device 'inside'";
    assert_eq!(explain(&other).await["index"], json!({"types": [], "reason": reason}));
    gateway.put(&format!("{OUTPUTS}/{id}"), &json!({"device": format!("id:{other}")})).await.expect(200);
    gateway.measure(&other, "t", 3).await;
    assert_eq!(value_of(&endpoint.next().await.json()), 3);
}

#[tokio::test]
async fn other_routes_cannot_take_the_output_apart() {
    const SUBSCRIPTIONS: &str = "/notification2/subscriptions";
    let (gateway, mut endpoint) = start("").await;
    let id = create(&gateway, &request(&endpoint, &json!({}))).await;
    gateway.post(OUTPUTS, &request(&endpoint, &json!({}))).await.expect_error(409, "'hook' already exists");
    assert_eq!(get(&gateway, SUBSCRIPTIONS).await["subscriptions"], json!([]));
    let path = format!("{SUBSCRIPTIONS}/{id}");
    for call in [
        gateway.get(&path),
        gateway.delete(&path),
        gateway.put(&format!("/tidegate/v1/subscriptions/{id}"), &json!({})),
    ] {
        call.await.expect_error(404, "Finding subscription");
    }
    gateway.delete(&format!("{SUBSCRIPTIONS}?context=tenant")).await.expect(204);
    gateway
        .post(SUBSCRIPTIONS, &tenant_subscription("output.hook", &["events"]))
        .await
        .expect_error(422, "must consist");
    let consumers =
        "/service/messaging-management/tenants/edge/namespaces/relnotif/topics/output.hook/types/persistent";
    gateway.delete(&format!("{consumers}/subscribers/other")).await.expect_error(404, "no subscriber 'other'");
    gateway.measure(&gateway.device("pump").await, "t", 1).await;
    assert_eq!(value_of(&endpoint.next().await.json()), 1);
    let topics = &get(&gateway, "/tidegate/v1/overview").await["topics"];
    assert_eq!((&topics["subscriptions"], &topics["items"][0]["output"]), (&json!(0), &json!("hook")));

    gateway.delete(&format!("{consumers}/subscribers/hook")).await.expect(204);
    assert_nothing_is_left(&gateway).await;
}

#[tokio::test]
async fn refusals_leave_nothing_behind() {
    let (gateway, endpoint) = start("").await;
    for (fields, reason) in [
        (json!({"apis": []}), "apis: must not be empty"),
        (json!({"apis": ["*"]}), "apis[0]: must be 'measurements', "),
        (json!({"typeFilter": "'a' or"}), "typeFilter: "),
        (json!({"deviceIdType": "a"}), "deviceIdType: needs 'device'"),
        (json!({"filters": vec![json!({"plugin": "a"}); 9]}), "filters: must have at most 8"),
        (json!({"transforms": [{"plugin": "none"}]}), "transforms[0]"),
        (json!({"quotaBytes": 0}), "quotaBytes: must be a whole number from 1 to"),
        (json!({"nonPersistent": true}), "nonPersistent: is not for an output with its own queue"),
        (json!({"subscription": "a", "apis": ["events"]}), "apis: cannot be combined with 'subscription'"),
    ] {
        let error = gateway.post(OUTPUTS, &request(&endpoint, &fields)).await.expect(422).json();
        assert!(error["message"].as_str().unwrap().starts_with(reason), "{error}");
    }
    assert_nothing_is_left(&gateway).await;
}

#[tokio::test]
async fn each_limit_on_counts_applies() {
    for setting in ["push_consumers", "topics_per_tenant", "subscriptions_per_tenant"] {
        let (gateway, endpoint) = start(&format!("[limits]\n{setting} = 1")).await;
        let id = create(&gateway, &request(&endpoint, &json!({}))).await;
        gateway.post(OUTPUTS, &request(&endpoint, &json!({"subscriber": "second"}))).await.expect_error(422, setting);
        let site = json!({"outputs": {"second": {"uri": endpoint.url("/in")}}});
        gateway.put(&format!("{SITE}?dryRun=true"), &site).await.expect_error(422, setting);
        gateway.delete(&format!("{OUTPUTS}/{id}")).await.expect(204);
        assert_nothing_is_left(&gateway).await;
    }
}

#[tokio::test]
async fn only_an_operator_exceeds_the_limits_of_the_tenant() {
    let (gateway, endpoint) = start("").await;
    gateway.add_user("edge", "ann", "ROLE_NOTIFICATION_2_ADMIN").await;
    let limits = json!({"quotaBytes": 25 << 20, "ttlSeconds": 3_600});
    gateway.put("/tidegate/v1/tenants/edge/backlog", &limits).await.expect(200);
    for field in ["quotaBytes", "ttlSeconds"] {
        let site = json!({"outputs": {"hook": {"uri": endpoint.url("/in"), field: 1 << 29}}});
        for call in [gateway.post(OUTPUTS, &request(&endpoint, &json!({field: 1 << 29}))), gateway.put(SITE, &site)] {
            call.user("ann", PASSWORD).await.expect_error(403, &format!("Raising {field} above"));
        }
    }
    let created = gateway.post(OUTPUTS, &request(&endpoint, &json!({}))).user("ann", PASSWORD).await.expect(201).json();
    assert_eq!(created["quotaBytes"], 25 << 20);
    let path = format!("{OUTPUTS}/{}", created["id"].as_str().unwrap());
    let granted = gateway.put(&path, &json!({"quotaBytes": 1 << 29})).await.expect(200).json();
    assert_eq!(gateway.put(&path, &granted).user("ann", PASSWORD).await.expect(200).json()["quotaBytes"], 1 << 29);
    let more = json!({"quotaBytes": 1 << 30});
    gateway.put(&path, &more).user("ann", PASSWORD).await.expect_error(403, "ROLE_TIDEGATE_OPERATOR");
}

#[tokio::test]
async fn kill_during_creation_or_deletion_leaves_nothing_behind() {
    let endpoint = MockEndpoint::start().await;
    let request = request(&endpoint, &json!({}));
    for point in ["output-queue-created", "consumer-create", "output-unsubscribed"] {
        let mut gateway =
            Gateway::builder().config(CONFIG).env("TIDEGATE_FAULT", &format!("kill-at:{point}")).start().await;
        let call = match point {
            "output-unsubscribed" => gateway.delete(&format!("{OUTPUTS}/{}", create(&gateway, &request).await)),
            _ => gateway.post(OUTPUTS, &request),
        };
        assert!(call.send().await.is_err(), "{point}");
        gateway.wait_for_failure().await;
        gateway.set_env("TIDEGATE_FAULT", "");
        gateway.start_process().await;
        assert_nothing_is_left(&gateway).await;
        create(&gateway, &request).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn site_file_applies_exports_and_prunes_one_item() {
    let (gateway, mut endpoint) = start("").await;
    let uri = endpoint.url("/in");
    let write_site = |fields: &str| {
        let plugin = "[plugins.above]\nfile = 'above.js'\nworld = 'filter'";
        let filters = "filters = [{ plugin = 'above', settings = { limit = 1 } }]";
        let site = format!("{plugin}\n[outputs.hook]\nuri = '{uri}'\nformat = 'raw'\n{filters}\n{fields}");
        fs::write(gateway.path("site.toml"), site).unwrap();
    };
    let script = "export default (message, settings) => message.body.c8y_Reading.R.value > settings.limit";
    fs::write(gateway.path("above.js"), script).unwrap();
    write_site("apis = ['readings']\nttlSeconds = 0\ntypeFilter = \"'a' or\"");
    expect_plain(
        &gateway,
        "apply site.toml",
        1,
        &["hook.apis[0]: must be", "hook.ttlSeconds: must", "hook.typeFilter: "],
    );
    write_site("paused = true\ndevice = 'inside'\nttlSeconds = 900");
    expect_plain(&gateway, "apply site.toml --dry-run", 0, &["create output hook", "dry run: 2 changes"]);
    assert_nothing_is_left(&gateway).await;
    expect_plain(&gateway, "apply site.toml", 0, &["2 changes"]);
    assert_eq!(expect_plain(&gateway, "apply site.toml --prune", 0, &[]), "no changes, 2 unchanged\n");
    gateway.delete("/tidegate/v1/plugins/above").await.expect_error(409, "used by outputs: hook");

    let exported = get(&gateway, SITE).await;
    let output = json!({
        "uri": uri, "format": "raw", "paused": true, "apis": ["measurements"], "device": "inside", "ttlSeconds": 900,
        "filters": [{"plugin": "above", "settings": {"limit": 1}}], "includeStates": true,
    });
    assert_eq!(exported, json!({"plugins": exported["plugins"], "outputs": {"hook": output}}));
    fs::write(gateway.path("empty.toml"), "[mqtt.permissions]").unwrap();
    expect_plain(&gateway, "apply empty.toml --prune", 0, &["delete output hook\n", "delete plugin above"]);
    assert_nothing_is_left(&gateway).await;
    gateway.put(SITE, &exported).await.expect(200);
    expect_plain(&gateway, "apply site.toml", 0, &["no changes"]);

    let device = named_device(&gateway, "c8y_Serial", "inside").await;
    gateway.measure(&device, "t", 1).await;
    gateway.measure(&device, "t", 2).await;
    write_site("quotaBytes = 1");
    expect_plain(&gateway, "apply site.toml", 0, &["update output hook", "keeps quotaBytes for now"]);
    assert_eq!(value_of(&endpoint.next().await.json()), 2);
    assert_eq!(get(&gateway, QUEUE).await["policy"]["ttlSeconds"], Value::Null);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn commands_need_only_a_uri_and_a_format() {
    let (gateway, mut endpoint) = start("").await;
    let device = named_device(&gateway, "c8y_Serial", "inside").await;
    let uri = endpoint.url("/write");
    expect_plain(&gateway, &format!("output create in.flux --uri {uri} --format influx"), 1, &["name: must consist"]);
    expect_plain(&gateway, &format!("output create influx --uri {uri} --format influx"), 0, &["created the output"]);
    gateway.measure(&device, "t", 21).await;
    assert!(endpoint.next().await.text().contains("device=inside"));
    let (_, trace, error) = gateway.run(&["explain"], &json!({"body": measurement(&device, "t", 1)}).to_string());
    assert!(trace.starts_with("output influx:") && trace.contains("queue of influx: stored"), "{trace}{error}");
    expect_plain(&gateway, "output list", 0, &["SENDS", "measurements"]);
    expect_plain(&gateway, "export", 0, &["[outputs.influx]"]);
    let status = get(&gateway, "/tidegate/v1/status").await.to_string();
    assert!(status.contains("\"1 output\""), "{status}");
    expect_plain(&gateway, "output disable influx", 0, &[]);
    expect_plain(&gateway, "status", 1, &["1 queue, ", "output influx: messages wait"]);

    expect_plain(&gateway, "output update influx --device insdie", 0, &["there is no device insdie yet"]);
    expect_plain(&gateway, r#"output update influx --reset device --transform window={"seconds":3600}"#, 0, &[]);
    let shown = expect_plain(&gateway, "output show influx", 0, &["window", "state: paused"]);
    assert!(!shown.contains("insdie"), "{shown}");
    gateway.measure(&device, "t", 22).await;
    expect_plain(&gateway, "output update influx --reset transforms", 1, &["with --discard-state"]);
    expect_plain(&gateway, "output update influx --reset transforms --discard-state", 0, &[]);
    expect_plain(&gateway, "output delete influx", 0, &["deleted the output influx"]);
    assert_nothing_is_left(&gateway).await;

    let options = "--format cumulocity --gateway-id box --endpoint-user t/box --disabled";
    let uplink = json_of(&gateway, &format!("output create cloud --uri {} {options}", endpoint.url("")));
    assert_eq!(uplink["apis"], json!(["measurements", "events", "alarms", "managedobjects"]));
    gateway.put(&format!("/inventory/managedObjects/{device}"), &json!({"name": "renamed"})).await.expect(200);
    expect_plain(&gateway, "output show cloud", 0, &["waitingMessages: 1"]);
}

#[tokio::test]
async fn overflow_is_reported_and_is_no_recovery_of_the_endpoint() {
    let (gateway, mut endpoint) = start("").await;
    endpoint.set_default(MockReply::Status(503));
    let device = gateway.device("pump").await;
    let id = create(&gateway, &request(&endpoint, &json!({"quotaBytes": 1000}))).await;
    // History cannot give these back.
    let send = async |value| {
        let request = gateway.post_measurement(&measurement(&device, "t", value));
        request.header("X-Cumulocity-Processing-Mode", "TRANSIENT").await.expect(201);
    };
    send(1).await;
    endpoint.next().await;
    for value in 2..=12 {
        send(value).await;
    }
    let path = format!("{OUTPUTS}/{id}");
    eventually("a gap message is skipped", async || (get(&gateway, &path).await["skipped"] != 0).then_some(())).await;
    endpoint.drain();
    endpoint.next().await;
    assert!(!gateway.stderr().contains("recovered"), "{}", gateway.stderr());

    let kept = get(&gateway, &format!("{QUEUE}/messages")).await["messages"].as_array().unwrap().len();
    let drops = format!("output hook lost {} messages from ", 12 - kept);
    expect_plain(&gateway, "status", 1, &[&drops, "failing"]);
    expect_plain(&gateway, "output update hook --set quotaBytes=5000", 1, &["use its own option"]);
}
