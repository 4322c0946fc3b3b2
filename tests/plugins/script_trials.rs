//! Trying scripts that have not been uploaded (`docs/reference/plugins.md#try-a-script-without-uploading-it`).

use serde_json::{Value, json};

use crate::devices::inputs::{create_input, upload_script};
use crate::harness::{Gateway, PASSWORD, measurement, measurement_subscription, value_of};

const PATH: &str = "/tidegate/v1/script-trials";

async fn try_script(gateway: &Gateway, request: Value) -> Value {
    gateway.post(PATH, &request).await.expect(200).json()
}

fn readings(values: &[u64]) -> Vec<Value> {
    values.iter().map(|value| json!({"body": measurement("7", "t", *value)})).collect()
}

fn verdicts(report: &Value) -> Vec<&str> {
    report["results"].as_array().unwrap().iter().map(|result| result["verdict"].as_str().unwrap()).collect()
}

#[tokio::test]
async fn scripts_of_every_world_run_and_leave_nothing_behind() {
    let gateway = Gateway::start().await;
    let filter = "export default function filter({ body }, { limit }) {
        console.log('only in the response', body.c8y_Reading.R.value);
        return body.c8y_Reading.R.value > limit;
    }";
    let request = json!({"script": filter, "settings": {"limit": 20}, "messages": readings(&[10, 30])});
    let report = try_script(&gateway, request).await;
    assert_eq!((verdicts(&report), &report["world"]), (vec!["drop", "pass"], &json!("filter")));
    assert_eq!(report["results"][1]["log"], json!([{"level": "info", "text": "only in the response 30"}]));
    assert!(report.get("plugin").is_none() && report["results"][0]["message"].get("body").is_none(), "{report}");

    // Each trial must run its own text, although all drafts have the same id.
    for factor in [2, 3] {
        let script = format!("({{ body }}) => ({{ scaled: body.c8y_Reading.R.value * {factor} }})");
        let request = json!({"script": script, "world": "transform", "messages": readings(&[10])});
        assert_eq!(try_script(&gateway, request).await["results"][0]["body"], json!({"scaled": 10 * factor}));
    }

    let counter = "export function onMessage(message, { state }) { state.count = (state.count ?? 0) + 1; }
        export function onInterval(time, { state }) { return { type: 'count', time, count: state.count }; }";
    let report = try_script(&gateway, json!({"script": counter, "messages": readings(&[1, 2])})).await;
    assert_eq!(report["timers"][0]["messages"][0]["body"]["count"], 2, "{report}");

    let decoder = "export const onMessage = (msg) => ({ cumulocityType: 'event', payload: { type: 't', text: 'x' },
        externalSource: [{ externalId: msg.wildcards[0] }] });";
    let request = json!({"script": decoder, "topic": "rooms/+", "messages": [{"topic": "rooms/hall", "payload": "1"}]});
    assert_eq!(try_script(&gateway, request).await["results"][0]["objects"][0]["externalId"], "hall");

    let codec = "function decodeUplink({ bytes }) { return { data: { level: bytes[0] } }; }";
    let uplink = json!({"deviceInfo": {"devEui": "00aa11bb22cc33dd"}, "fPort": 1, "data": "Kg=="});
    let report = try_script(&gateway, json!({"script": codec, "messages": [{"topic": "up", "payload": uplink}]})).await;
    assert_eq!(report["results"][0]["objects"][0]["body"]["level"]["level"]["value"], 42, "{report}");

    gateway.get("/identity/externalIds/c8y_Serial/hall").await.expect(404);
    let plugins = gateway.get("/tidegate/v1/plugins?pageSize=100").await.expect(200).json();
    assert!(plugins["plugins"].as_array().unwrap().iter().all(|plugin| plugin["builtIn"] == true), "{plugins}");
    assert!(!gateway.get("/metrics").await.expect(200).text().contains("draft"));
    assert!(!gateway.stderr().contains("only in the response"));
    let embedded = include_str!(concat!(repository_root!(), "/gateway/components/DIGESTS"));
    for file in gateway.compiled_files().iter().filter(|file| file.ends_with(".cwasm")) {
        assert!(embedded.contains(file.split('-').next().unwrap()), "{file}");
    }
}

#[tokio::test]
async fn errors_have_their_line_and_column() {
    let gateway = Gateway::with_config("[plugins]\nconfigure_ms = 500\n").await;
    let picky = "export function configure() { throw new Error('limit: is missing'); }\nexport default () => true";
    for (world, script, field, reason, position) in [
        ("filter", "(m) =>\n  m.a ==== 3", "script", "SyntaxError", json!([2, 10])),
        ("transform", "(m) => {\n  if (m.a) {", "script", "ends too early", json!([2, 13])),
        ("decoder", "export function onMessage() {\n  return 1 +;\n}", "script", "SyntaxError", json!([2, 13])),
        ("processor", "", "script", "does not export onMessage", json!([null, null])),
        ("filter", "for (;;);\nexport default () => true", "script", "time limit", json!([null, null])),
        ("filter", picky, "settings", "limit: is missing", json!([null, null])),
    ] {
        let report = try_script(&gateway, json!({"script": script, "world": world, "messages": []})).await;
        let error = &report["error"];
        assert!(error["field"] == field && error["reason"].as_str().unwrap().contains(reason), "{report}");
        assert_eq!(json!([error["line"], error["column"]]), position, "{report}");
    }

    let script = "({ body }) => {\n  while (body.loop);\n  return body.a.b;\n}";
    let messages = json!([{"body": {}}, {"body": {"loop": true}}, {"body": {"a": {"b": 1}}}]);
    let report = try_script(&gateway, json!({"script": script, "world": "filter", "messages": messages})).await;
    assert_eq!(verdicts(&report), ["fault", "fault", "pass"]);
    let (exception, endless) = (&report["results"][0]["fault"], &report["results"][1]["fault"]);
    assert!(exception["line"] == 3 && exception["column"].is_u64(), "{exception}");
    assert!(endless["kind"] == "deadline" && endless.get("line").is_none(), "{endless}");

    // An uploaded script reports the same position.
    upload_script(&gateway, "uploaded&world=filter", script).await.expect(201);
    let uploaded = gateway.post("/tidegate/v1/plugins/uploaded/versions/1/try", &json!({"messages": [{"body": {}}]}));
    assert_eq!(&uploaded.await.expect(200).json()["results"][0]["fault"], exception);

    let decoder = "export function onMessage(msg) {\n  return JSON.parse(new TextDecoder().decode(msg.payload));\n}";
    let request = json!({"script": decoder, "world": "decoder", "messages": [{"topic": "t", "payload": "{oops"}]});
    assert_eq!(try_script(&gateway, request).await["results"][0]["fault"]["line"], 2);
}

#[tokio::test]
async fn real_messages_need_the_role_of_their_owner() {
    let gateway = Gateway::start().await;
    let device = gateway.device("pump").await;
    let subscription = gateway.subscribe(&measurement_subscription("Sub1", &device)).await;
    gateway.measure(&device, "t", 21).await;
    let stored =
        json!({"script": "() => true", "world": "filter", "subscription": subscription["id"], "withBodies": true});
    assert_eq!(value_of(&try_script(&gateway, stored.clone()).await["results"][0]["message"]["body"]), 21);

    let secret = "a-secret-of-sufficient-length";
    let decoder = json!({"plugin": "json", "settings": {"device": "from-settings"}});
    create_input(&gateway, "meters", &json!({"webhook": {"secret": secret}, "decoder": decoder})).await;
    gateway.post("/tidegate/v1/webhooks/edge/meters", &json!({"power": 5})).bearer(secret).await.expect(202);
    let script = "export function onMessage(msg, { settings }) { console.log(settings.device, msg.topic); }";
    let samples = json!({"script": script, "world": "decoder", "input": "meters"});
    assert_eq!(try_script(&gateway, samples.clone()).await["results"][0]["log"][0]["text"], "from-settings meters");

    gateway.add_user("edge", "author", "ROLE_TIDEGATE_PLUGIN_ADMIN").await;
    gateway.add_user("edge", "operator", "ROLE_TIDEGATE_INPUT_ADMIN,ROLE_NOTIFICATION_2_ADMIN").await;
    let stranger = gateway.tenant("other").await;
    let pasted = json!({"script": "() => true", "world": "filter", "messages": []});
    gateway.post(PATH, &pasted).user("author", PASSWORD).await.expect(200);
    gateway.post(PATH, &pasted).user("operator", PASSWORD).await.expect(403);
    for request in [stored, samples] {
        gateway.post(PATH, &request).user("author", PASSWORD).await.expect(403);
        gateway.post(PATH, &request).user(&stranger, PASSWORD).await.expect(404);
    }
}

#[tokio::test]
async fn invalid_requests_name_their_field() {
    let gateway = Gateway::with_config("[plugins]\nconfigure_ms = 30000\n").await;
    let padded = |bytes: usize| format!("() => true //{}", "x".repeat(bytes - 13));
    let longest = json!({"script": padded(1 << 20), "world": "filter", "messages": []});
    assert_eq!(try_script(&gateway, longest).await["tried"], 0);
    for (field, value, expected) in [
        ("script", Value::Null, "script: is required"),
        ("script", json!(5), "script: must be a string"),
        ("script", json!(padded((1 << 20) + 1)), "script: is longer than 1048576 bytes"),
        ("world", Value::Null, "world: must say whether"),
        ("messages", Value::Null, "messages: is missing"),
        ("messages", json!(vec![json!({"body": {}}); 1001]), "has more than 1000 elements"),
        ("withBodies", json!("yes"), "withBodies"),
        ("topic", json!("a/+"), "topic: is only for decoders"),
        ("name", json!("hot"), "name: is not a known field"),
    ] {
        let mut request = json!({"script": "() => true", "world": "filter", "messages": []});
        request[field] = value;
        gateway.post(PATH, &request).await.expect_error(422, expected);
    }
}
