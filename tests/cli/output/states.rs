//! The format `values`, and the on/off values, texts and availability of `includeStates`.

use flowsdk::mqtt_serde::control_packet::MqttPacket;
use serde_json::{Value, json};

use super::own_queue::{OUTPUTS, create, expect_plain, get, start};
use super::{CONFIG, expect};
use crate::devices::drivers::PseudoTerminal;
use crate::devices::inputs::{connect, create_input, find_device, json_input, publish, upload_script};
use crate::harness::{
    Gateway, MockBroker, MockEndpoint, Mqtt5Client, PASSWORD, ReceivedPush, TIME, event, eventually, publication,
    tenant_subscription,
};
use crate::rules::put_rule;
use crate::storage::crash::switches::FaultSwitches;

/// Each gateway of the tests has its own loopback address.
const ALLOW_GATEWAYS: &str = "[push]\nallowed_networks = '127.0.0.0/8'";

/// Creates an input for `sensors/+`, and connects a device.
async fn connect_sensors(gateway: &Gateway) -> Mqtt5Client {
    let mut input = json_input("sensors/+");
    input["decoder"]["settings"]["units"] = json!({"temperature": "°C"});
    input["decoder"]["settings"]["time"] = json!("/ts");
    create_input(gateway, "sensors", &input).await;
    connect(gateway, "sensor").await
}

async fn next_values(endpoint: &mut MockEndpoint) -> Value {
    endpoint.next().await.json()["values"].take()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn changes_reach_only_the_outputs_that_ask_for_them() {
    let (mut gateway, mut endpoint) = start("").await;
    let mut released = MockEndpoint::start().await;
    let push = json!({"uri": released.url("/"), "format": "raw"});
    let apis = ["measurements", "events"];
    create(&gateway, &json!({"subscriber": "released", "apis": apis, "includeStates": false, "push": push})).await;
    gateway.subscribe(&tenant_subscription("All", &["*"])).await;
    let named = gateway.post("/notification2/subscriptions", &tenant_subscription("Named", &["states"])).await;
    named.expect_error(422, "'states' is not a known API");
    let mut consumer = gateway.consumer("All", "reader").await;
    let mut client = connect_sensors(&gateway).await;
    publish(&mut client, "sensors/inside", r#"{"temperature":20,"mode":"eco"}"#).await;

    // A new output gets each value once, even if it has not changed.
    let uri = endpoint.url("/{api}");
    expect_plain(&gateway, &format!("output create hook --uri {uri} --format values"), 0, &[]);
    expect_plain(&gateway, "output list", 0, &["measurements,states"]);
    expect(&gateway, "export", 0, &["includeStates = true", "format = \"values\""]);
    publish(&mut client, "sensors/inside", r#"{"temperature":21.50,"mode":"eco"}"#).await;
    let first = endpoint.next().await;
    let fields = r#""values":{"temperature":21.50,"mode":"eco"},"units":{"temperature":"°C"}"#;
    assert_eq!(first.text(), format!(r#"{{"device":"inside","time":{},{fields}}}"#, first.json()["time"]));

    let rule =
        json!({"values": {"t": "inside/temperature"}, "when": "t > 90", "then": [{"store": "inside/hot", "to": true}]});
    put_rule(&gateway, "hot", &rule).await.expect(201);
    let payloads = [
        json!({"temperature": 22, "mode": "eco"}),
        json!({"temperature": null, "humidity": 40, "mode": "eco"}),
        json!({"temperature": 23, "mode": "fault", "door": true}),
        json!({"door": true}),
        json!({"action": "single"}),
        json!({"action": "single"}),
        json!({"temperature": 99}),
    ];
    gateway.wait_for_backlog("output.hook", "hook", 0).await;
    // These wait on disk through a crash.
    expect_plain(&gateway, "output disable hook", 0, &[]);
    for payload in payloads {
        publish(&mut client, "sensors/inside", payload.to_string()).await;
    }
    let (device, last) = (find_device(&gateway, "inside").await.unwrap(), json!(99));
    eventually("the other output has all readings", async || {
        let body = released.next().await.json();
        assert!(body["type"] == "telemetry" && body.get("tidegate_States").is_none(), "{body}");
        (body["temperature"]["temperature"]["value"] == last).then_some(())
    })
    .await;
    gateway.post("/event/events", &event(&device, "end", "end")).await.expect(201);
    assert_eq!(consumer.receive().await.json()["id"], *device);
    assert_eq!(consumer.receive().await.json()["type"], "end");
    gateway.kill9();
    gateway.start_process().await;
    expect_plain(&gateway, "output enable hook", 0, &[]);
    for expected in [
        json!({"temperature": 22}),
        json!({"temperature": null, "humidity": 40}),
        json!({"temperature": 23, "mode": "fault", "door": true}),
        json!({"action": "single"}),
        json!({"action": "single"}),
    ] {
        assert_eq!(next_values(&mut endpoint).await, expected);
    }
    // The rule's value joins the reading if both have the same millisecond.
    let mut values = next_values(&mut endpoint).await;
    if values.get("hot").is_none() {
        values["hot"] = next_values(&mut endpoint).await["hot"].take();
    }
    assert_eq!(values, json!({"temperature": 99, "hot": true}));

    let monitored = json!({"c8y_RequiredAvailability": {"responseInterval": 0.01}});
    gateway.put(&format!("/inventory/managedObjects/{device}"), &monitored).await.expect(200);
    let offline = endpoint.next().await;
    assert_eq!((offline.path.as_str(), &offline.json()["values"]), ("/states", &json!({"online": false})));
    let monitored = json!({"c8y_RequiredAvailability": {"responseInterval": 60}});
    gateway.put(&format!("/inventory/managedObjects/{device}"), &monitored).await.expect(200);
    assert_eq!(next_values(&mut endpoint).await, json!({"online": true}));

    expect_plain(&gateway, "output update hook --include-states false", 0, &[]);
    let mut client = connect(&gateway, "sensor").await;
    publish(&mut client, "sensors/inside", r#"{"temperature":95,"mode":"eco"}"#).await;
    assert_eq!(next_values(&mut endpoint).await, json!({"temperature": 95}));
}

#[tokio::test]
#[cfg_attr(not(debug_assertions), ignore = "needs the fault switches of a debug build")]
async fn a_new_output_gets_an_unchanged_value_after_a_failed_commit() {
    let switches = FaultSwitches::new();
    let (gateway, mut endpoint) = tokio::join!(switches.gateway().config(CONFIG).start(), MockEndpoint::start());
    let payload = r#"{"temperature":20,"mode":"eco"}"#;
    publish(&mut connect_sensors(&gateway).await, "sensors/inside", payload).await;
    let push = json!({"uri": endpoint.url("/"), "format": "values"});
    create(&gateway, &json!({"subscriber": "hook", "includeStates": true, "push": push})).await;
    let is_stored = async || {
        let mut client = connect(&gateway, "sensor").await;
        client.start_publishing(publication("sensors/inside", 1, payload)).await;
        matches!(client.response().await, Some(MqttPacket::PubAck5(_)))
    };

    switches.fail_commits();
    assert!(!is_stored().await);
    switches.allow_commits();
    eventually("the store takes the message", async || is_stored().await.then_some(())).await;
    assert_eq!(next_values(&mut endpoint).await, json!({"temperature": 20, "mode": "eco"}));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn states_pass_built_in_plugins_and_fit_each_format() {
    let (gateway, mut filtered) = start("").await;
    let (mut influx, mut phone, mut scripted) =
        tokio::join!(MockEndpoint::start(), MockEndpoint::start(), MockEndpoint::start());
    let mut broker = MockBroker::start().await;
    let script = "(message) => message.values.temperature > 25 || message.values.mode === 'fault'";
    upload_script(&gateway, "hot&world=filter", script).await.expect(201);
    let plugin = |name: &str, settings: Value| json!({"plugin": name, "settings": settings});
    let circle = json!({"lat": 0, "lng": 0, "meters": 1});
    let topic = format!("mqtt://{}/{{device}}/{{api}}", broker.addr);
    let outputs = [
        json!({
            "subscriber": "filtered", "push": {"uri": filtered.url("/"), "format": "values"},
            "device": "inside", "typeFilter": "other",
            "filters": [
                plugin("threshold", json!({"value": "temperature", "above": 50})),
                plugin("deadband", json!({"value": "temperature", "band": 1})),
                plugin("rate-limit", json!({"seconds": 3600})),
                plugin("sampling", json!({"every": 10})),
                plugin("geofence", json!({"latitude": "lat", "longitude": "lon", "circle": circle, "pass": "inside"})),
            ],
            "transforms": [
                plugin("unit-conversion", json!({"value": "temperature", "factor": 2, "unit": "x"})),
                plugin("window", json!({})),
            ],
        }),
        json!({"subscriber": "influx", "push": {"uri": influx.url("/write?precision=s"), "format": "influx"}}),
        json!({
            "subscriber": "phone", "apis": ["alarms"],
            "push": {"uri": phone.url("/"), "format": "template", "body": "{device} {text}"},
        }),
        json!({
            "subscriber": "scripted", "filters": [{"plugin": "hot"}],
            "push": {"uri": scripted.url("/"), "format": "raw"},
        }),
        json!({"subscriber": "mqtt", "push": {"uri": topic, "format": "values"}}),
    ];
    for mut output in outputs {
        output["includeStates"] = true.into();
        let id = create(&gateway, &output).await;
        assert_eq!(get(&gateway, &format!("{OUTPUTS}/{id}")).await["includeStates"], true);
    }
    let mut client = connect_sensors(&gateway).await;
    for (device, mut payload) in [
        ("outside", json!({"mode": true})),
        ("inside", json!({"temperature": 20, "mode": "a \"b\""})),
        ("inside", json!({"temperature": 30, "mode": "fault", "probe": null})),
    ] {
        payload["ts"] = json!(TIME);
        publish(&mut client, &format!("sensors/{device}"), payload.to_string()).await;
    }

    assert_eq!(next_values(&mut filtered).await, json!({"mode": "a \"b\""}));
    let last_states = json!({"mode": "fault", "probe": null});
    assert_eq!(next_values(&mut filtered).await, last_states);
    let texts: Vec<_> = phone.take(3).await.iter().map(ReceivedPush::text).collect();
    assert_eq!(texts, ["outside mode: true", "inside mode: a \"b\"", "inside mode: fault, probe: unavailable"]);
    assert_eq!(scripted.next().await.json()["temperature"]["temperature"]["value"], 30);
    assert_eq!(next_values(&mut scripted).await, last_states);
    let published: Vec<_> =
        broker.take(2).await.into_iter().map(|mut sent| (sent.topic, sent.message["values"].take())).collect();
    let expected = [
        ("outside/states".to_owned(), json!({"mode": true})),
        ("inside/measurements".to_owned(), json!({"temperature": 20, "mode": "a \"b\""})),
    ];
    assert_eq!(published, expected);

    let mut lines = String::new();
    while lines.lines().count() < 6 {
        lines.push_str(&influx.next().await.text());
    }
    let points: Vec<_> = lines.lines().map(|line| line.rsplit_once(' ').unwrap().0).collect();
    let expected = [
        "tidegate_States,device=outside,value_name=mode is_on=true",
        "temperature,device=inside,type=telemetry temperature=20",
        r#"tidegate_States,device=inside,value_name=mode text="a \"b\"""#,
        "temperature,device=inside,type=telemetry temperature=30",
        r#"tidegate_States,device=inside,value_name=mode text="fault""#,
        "tidegate_States,device=inside,value_name=probe unavailable=true",
    ];
    assert_eq!(points, expected);
}

#[tokio::test]
async fn uplink_sends_states_as_events() {
    let (gateway, cloud) = tokio::join!(Gateway::with_config(ALLOW_GATEWAYS), Gateway::start());
    cloud.add_user("edge", "box1", "ROLE_INVENTORY_CREATE").await;
    let push = json!({
        "uri": format!("http://{}", cloud.addr), "format": "cumulocity", "gatewayId": "box1",
        "user": "edge/box1", "password": PASSWORD,
    });
    create(&gateway, &json!({"subscriber": "cloud", "includeStates": true, "push": push})).await;
    let mut client = connect_sensors(&gateway).await;
    publish(&mut client, "sensors/inverter", r#"{"dc":{"state":"fault"},"online":true,"power":null}"#).await;
    let event = eventually("the event is in the cloud", async || {
        get(&cloud, "/event/events?type=tidegate_States").await["events"].get(0).cloned()
    })
    .await;
    let values = json!([
        {"name": "dc.state", "value": "fault"}, {"name": "online", "value": true}, {"name": "power", "value": null},
    ]);
    assert_eq!(event["tidegate_States"], values);
    assert_eq!(event["text"], "dc.state: fault, online: true, power: unavailable");
    assert_eq!(event["source"]["id"].as_str(), find_device(&cloud, "box1:device:inverter").await.as_deref());
}

#[tokio::test]
async fn device_of_a_driver_goes_offline_with_its_connection() {
    let (gateway, mut endpoint) = start("").await;
    let push = json!({"uri": endpoint.url("/"), "format": "values"});
    create(&gateway, &json!({"subscriber": "hook", "includeStates": true, "push": push})).await;
    let script = "export function onOpen({ report }) { report('inverter', { state: 'fault', power: NaN }) }
        export function onLine() {}";
    upload_script(&gateway, "inverter", script).await.expect(201);
    let port = PseudoTerminal::open();
    create_input(&gateway, "inverter", &json!({"connect": port.url(), "driver": {"plugin": "inverter"}})).await;
    assert_eq!(next_values(&mut endpoint).await, json!({"online": true, "state": "fault", "power": null}));
    drop(port);
    assert_eq!(next_values(&mut endpoint).await["online"], false);
}

#[tokio::test]
async fn loop_of_states_ends() {
    let gateway = Gateway::with_config(ALLOW_GATEWAYS).await;
    let input = json!({"webhook": {"secret": "a-secret-of-sufficient-length"}, "decoder": {"plugin": "echo"}});
    let script = "export function onMessage({ payload }) {
        const { device, values } = JSON.parse(new TextDecoder().decode(payload));
        return { device, values };
    }";
    upload_script(&gateway, "echo", script).await.expect(201);
    create_input(&gateway, "echo", &input).await;
    let path = "/tidegate/v1/webhooks/edge/echo";
    let push = json!({
        "uri": format!("http://{}{path}", gateway.addr), "format": "values",
        "headers": {"Authorization": "Bearer a-secret-of-sufficient-length"},
    });
    let id = create(&gateway, &json!({"subscriber": "back", "includeStates": true, "push": push})).await;
    let press = json!({"device": "button", "values": {"action": "single"}});
    gateway.post(path, &press).bearer("a-secret-of-sufficient-length").await.expect(202);
    let output = format!("{OUTPUTS}/{id}");
    eventually("the output skips the press", async || (get(&gateway, &output).await["skipped"] == 1).then_some(()))
        .await;
}

#[tokio::test]
async fn new_items_have_states_and_existing_ones_keep_their_choice() {
    const SITE: &str = "/tidegate/v1/site";
    let (gateway, endpoint) = start("").await;
    let uri = endpoint.url("/");
    // Cumulocity's API stores a subscription as earlier versions did.
    gateway.subscribe(&tenant_subscription("old", &["measurements"])).await;
    for line in [
        "subscription create new".to_owned(),
        "subscription create typed --type-filter power".to_owned(),
        format!("output create old --uri {uri} --format values --include-states false"),
        format!("output create new --uri {uri} --format values"),
        format!("output create phone --uri {uri} --apis alarms"),
    ] {
        let (succeeded, _, error) = gateway.run(&line.split(' ').collect::<Vec<_>>(), "");
        assert!(succeeded, "{line}: {error}");
    }
    let site = json!({
        "subscriptions": {"old": {"apis": ["measurements", "events"]}, "file": {"apis": ["measurements"]}},
        "outputs": {"old": {"uri": uri, "format": "raw"}, "file": {"uri": uri}},
    });
    gateway.put(SITE, &site).await.expect(200);

    let exported = get(&gateway, SITE).await;
    let choice = |section: &str, name: &str| exported[section][name]["includeStates"].as_bool();
    let expected = [Some(false), Some(true), Some(true), None];
    assert_eq!(["old", "new", "file", "typed"].map(|name| choice("subscriptions", name)), expected, "{exported}");
    assert_eq!(["old", "new", "file", "phone"].map(|name| choice("outputs", name)), expected, "{exported}");

    for noun in ["subscription", "output"] {
        assert!(gateway.run(&[noun, "update", "old", "--reset", "includeStates"], "").0);
        assert_eq!(get(&gateway, SITE).await[format!("{noun}s")]["old"]["includeStates"], true);
    }
}
