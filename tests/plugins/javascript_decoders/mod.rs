//! What the script runner offers to JavaScript decoders, LoRaWAN codecs and JavaScript processors.

mod parallel;
mod plain_values;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};

use crate::devices::inputs::{
    assert_notice, connect, create_input, input_status, publish, put_input, register_device, upload_script,
    wait_for_measurements,
};
use crate::harness::{
    Consumer, Gateway, TIME, USER, eventually, measurement, own_tenant, tenant_subscription, value_of,
};

const SECRET: &str = "a-secret-of-sufficient-length";
const EUI: &str = "00aa11bb22cc33dd";

/// A gateway with a consumer of everything that its inputs create.
struct Site {
    gateway: Gateway,
    consumer: Consumer,
}

impl Site {
    async fn start() -> Self {
        Self::around(Gateway::start().await).await
    }

    async fn around(gateway: Gateway) -> Self {
        gateway.subscribe(&tenant_subscription("All", &["measurements", "events", "alarms"])).await;
        let consumer = gateway.consumer("All", "reader").await;
        Self { gateway, consumer }
    }

    /// Uploads a decoder, and creates a webhook of the same name that uses it.
    async fn add_decoder(&self, name: &str, script: &str, settings: Value) {
        upload_script(&self.gateway, &format!("{name}&world=decoder"), script).await.expect(201);
        create_input(&self.gateway, name, &webhook(name, &settings)).await;
    }

    /// Posts to a webhook, and returns the bodies of the decoded objects or the reason of the fault. `path` is the
    /// input's name, optionally followed by a topic and a query.
    async fn decode(&mut self, path: &str, payload: impl Into<Vec<u8>>) -> Result<Vec<Value>, String> {
        let name = path.split(['/', '?']).next().unwrap();
        let before = input_status(&self.gateway, name).await;
        let request = self.gateway.call("POST", &format!("/tidegate/v1/webhooks/{}/{path}", own_tenant()));
        request.body("application/octet-stream", payload.into()).bearer(SECRET).await.expect(202);
        let after = eventually(&format!("{name} decodes or drops a message"), async || {
            let status = input_status(&self.gateway, name).await;
            (status["decoded"] != before["decoded"] || status["dropped"] != before["dropped"]).then_some(status)
        })
        .await;
        if after["dropped"] != before["dropped"] {
            return Err(after["lastFault"]["reason"].as_str().unwrap().to_owned());
        }
        let mut bodies = Vec::new();
        for _ in before["objects"].as_u64().unwrap()..after["objects"].as_u64().unwrap() {
            bodies.push(self.consumer.receive().await.json());
        }
        Ok(bodies)
    }

    /// Like [`Self::decode`], for a message that gives exactly one object.
    async fn decode_one(&mut self, path: &str, payload: impl Into<Vec<u8>>) -> Value {
        let [body] = self.decode(path, payload).await.unwrap().try_into().unwrap();
        body
    }

    async fn assert_fault(&mut self, path: &str, payload: impl Into<Vec<u8>>, expected: &str) {
        let reason = self.decode(path, payload).await.expect_err(expected);
        assert!(reason.contains(expected), "{expected:?} is not in {reason:?}");
    }

    async fn assert_device(&self, body: &Value, id_type: &str, external_id: &str) {
        let identity = self.gateway.get(&format!("/identity/externalIds/{id_type}/{external_id}")).await.expect(200);
        assert_eq!(identity.json()["managedObject"]["id"], body["source"]["id"], "{body}");
    }
}

fn webhook(plugin: &str, settings: &Value) -> Value {
    json!({"webhook": {"secret": SECRET}, "decoder": {"plugin": plugin, "settings": settings}, "onFault": "drop"})
}

fn instant(time: &Value) -> jiff::Timestamp {
    time.as_str().unwrap().parse().unwrap()
}

/// Evaluates its payload as an expression, in which `event(x)` is a result that has `x` in the field `found`.
const EVALUATOR: &str = r#"const externalSource = [{ externalId: "probe", type: "mine" }];
const event = (found) => ({ cumulocityType: "event", externalSource, payload: { type: "t", text: "x", found } });

export const sourceKey = "{clientId}";

function check({ limit }) {
  if (typeof limit !== "number") throw new Error("limit: expected a number");
}

export async function onMessage(msg, context) {
  const text = new TextDecoder().decode(msg.payload);
  return text.startsWith("{") ? JSON.parse(text) : eval(text);
}

export { check as configure };"#;

#[tokio::test]
async fn decoders_get_the_message_and_the_context_of_data_preparation() {
    let mut site = Site::start().await;
    site.add_decoder("eval", EVALUATOR, json!({"limit": 3})).await;
    let refused = put_input(&site.gateway, "other", &webhook("eval", &json!({}))).await;
    refused.expect_error(422, "limit: expected a number");

    let fields = "event({ ...msg, payload: msg.payload.constructor.name, time: msg.time.getTime() === Date.now() })";
    let body = site.decode_one("eval/hall/door?rssi=-70", fields).await;
    let expected = json!({
        "payload": "Uint8Array", "topic": "hall/door", "wildcards": ["hall/door"], "clientID": "eval",
        "transportID": "webhook", "transportFields": {"contentType": "application/octet-stream", "rssi": "-70"},
        "time": true,
    });
    assert_eq!(body["found"], expected);
    site.assert_device(&body, "mine", "probe").await;

    for (expression, expected) in [
        ("[context.settings.limit, context.config.limit]", json!([3, 3])),
        ("[null, new Date(0)]", json!([null, "1970-01-01T00:00:00.000Z"])),
        ("'21 °C € 🌡'", json!("21 °C € 🌡")),
        ("[...new TextEncoder().encode('a€\\ud800')]", json!([97, 226, 130, 172, 239, 191, 189])),
        (
            "new TextDecoder('UTF-8').decode(new Uint8Array([239, 187, 191, 195, 164, 226, 130, 65, 255]).buffer)",
            json!("ä\u{fffd}A\u{fffd}"),
        ),
        ("new TextDecoder().decode(new Uint8Array(200000).fill(65)).length", json!(200_000)),
        ("(msg.payload[0] = 69, new TextDecoder().decode(msg.payload).slice(0, 5))", json!("Event")),
        ("[Base64.encode(new Uint8Array([251, 255])), [...Base64.decode('-_8')]]", json!(["+/8=", [251, 255]])),
        ("Base64.decodeStr(Base64.encodeStr('°C'))", json!("°C")),
    ] {
        assert_eq!(site.decode_one("eval", format!("event({expression})")).await["found"], expected, "{expression}");
    }

    let several = "[
        { cumulocityType: 'measurement', externalSource, payload: { type: 't', time: new Date(1e12), a: { b: { value: 1 } } } },
        { cumulocityType: 'alarm', externalSource, payload: { type: 't', text: 'hot', severity: 'MAJOR' } },
    ]";
    let bodies = site.decode("eval", several).await.unwrap();
    assert_eq!((instant(&bodies[0]["time"]).as_second(), &bodies[1]["text"]), (1_000_000_000, &json!("hot")));
    for nothing in ["[]", "null", "console.warn('nothing in', { a: 1 })"] {
        assert_eq!(site.decode("eval", nothing).await, Ok(vec![]));
    }
    eventually("the log line", async || site.gateway.stderr().contains("nothing in {").then_some(())).await;

    // Because of `sourceKey`, the topics share a state. It survives a call that ignores it and one that fails.
    let count = "event(context.state['n°'] = (context.state['n°'] ?? 0) + 1)";
    assert_eq!(site.decode_one("eval/a", count).await["found"], 1);
    site.decode("eval/a", "null").await.unwrap();
    site.assert_fault("eval/a", "context.state['n°'] = 50; null.x", "TypeError").await;
    assert_eq!(site.decode_one("eval/b", count).await["found"], 2);
    assert_eq!(input_status(&site.gateway, "eval").await["sourcesWithState"], 1);
    site.decode("eval/a", "delete context.state['n°']; null").await.unwrap();
    assert_eq!(input_status(&site.gateway, "eval").await["sourcesWithState"], 0);

    for (payload, expected) in [
        ("{oops", "SyntaxError: invalid JSON: "),
        ("{oops", "(line 12, column "),
        ("event({ H: { value: undefined, unit: '%' } })", "payload.found.H.value is undefined"),
        ("event({ a: [1, 0 / 0] })", "payload.found.a.1 is NaN"),
        ("event(-1 / 0)", "payload.found is -Infinity"),
        ("event(new Date('never'))", "payload.found is an invalid date"),
        ("context.state.min = Infinity; null", "context.state.min is Infinity"),
        ("context.state = 5", "context.state must be an object, not 5"),
        ("[event(1), 7]", "result[1] must be an object with device and values"),
        ("({ ...event(1), cumulocityType: 'operation' })", "a decoder cannot create operations"),
        ("({ ...event(1), cumulocityType: 'events' })", "must be measurement, event, alarm or managedObject, not"),
        ("({ ...event(1), payload: '{}' })", "result[0].payload must be an object"),
        ("({ ...event(1), externalSource: [] })", "result[0].externalSource must be [{externalId, type}]"),
        ("({ ...event(1), externalSource: [{ externalId: 7 }] })", "externalId must be a non-empty string, not 7"),
        ("Promise.resolve([])", "the function returned a promise"),
        ("new TextDecoder('utf-8', { fatal: true }).decode(new Uint8Array([255]))", "not valid UTF-8"),
        ("new TextDecoder('utf-16')", "TextDecoder supports only utf-8"),
        ("throw '\\ud800'", "the script threw \u{fffd}"),
    ] {
        site.assert_fault("eval", payload, expected).await;
    }

    for (world, script, expected) in [
        ("decoder", "function onMessage() {}", "the script does not export onMessage"),
        ("decoder", "export function onMessage() {\n  return 1 +;\n}", "(line 2, column 13)"),
        ("decoder", "export async function onMessage() { await 1 }", "`await` is not supported"),
        ("decoder", "import x from 'cbor2.js';\nexport function onMessage() {}", "can be imported, so bundle other"),
        ("decoder", "export const onMessage = 1", "onMessage must be a function"),
        ("decoder", "export const sourceKey = 1;\nexport function onMessage() {}", "sourceKey must be a string"),
        ("decoder", "function decodeUplink(input) {", "the script ends too early"),
        ("decoder", "// No decodeUplink\nfunction encodeDownlink() {}", "the script has no function to call"),
        ("processor", "export function onInterval() {}", "the script does not export onMessage"),
        ("processor", "export const intervalSeconds = 0;\nexport function onMessage() {}", "from 0.1 to 604800"),
    ] {
        upload_script(&site.gateway, &format!("bad&world={world}"), script).await.expect_error(422, expected);
    }
}

/// Needs sloppy mode and a plain array, and keeps values in an undeclared and in a top-level variable.
const TANK_CODEC: &str = "
var decoded = {};

function decodeUplink(input) {
  if (input.fPort == 9) return { data: { level: 1 }, errors: ['unknown port', 'try 2'] };
  if (input.fPort == 2) decoded.alarm = offset = 010;
  bytes = [].concat(input.bytes);
  decoded.level = Buffer.from(bytes).readInt16BE(0) * (input.variables.factor || 1);
  decoded.offset = typeof offset == 'undefined' ? 0 : offset;
  decoded.clock = { uplink: input.recvTime.getTime(), now: Date.now(), port: input.fPort };
  return { data: decoded, warnings: input.fPort == 2 ? ['the tank is tilted'] : [], errors: [] };
}

exports.decodeUplink = decodeUplink;";

fn chirpstack_uplink(port: u8, bytes: &[u8]) -> String {
    json!({"time": TIME, "deviceInfo": {"devEui": EUI}, "fPort": port, "data": STANDARD.encode(bytes)}).to_string()
}

#[tokio::test]
async fn lorawan_codecs_decode_the_uplinks_of_chirpstack_and_ttn() {
    let mut site = Site::start().await;
    site.add_decoder("tank", TANK_CODEC, json!({"variables": {"factor": 0.5}, "idType": "lora"})).await;
    let value = |body: &Value, fragment: &str, series: &str| body[fragment][series]["value"].as_f64();

    let body = site.decode_one("tank", chirpstack_uplink(2, &[0xff, 0xf5])).await;
    assert_eq!((value(&body, "level", "level"), value(&body, "offset", "offset")), (Some(-5.5), Some(8.0)), "{body}");
    assert_eq!(instant(&body["time"]), instant(&json!(TIME)));
    for series in ["uplink", "now"] {
        assert_eq!(body["clock"][series]["value"], instant(&json!(TIME)).as_millisecond(), "{body}");
    }
    site.assert_device(&body, "lora", EUI).await;
    let warning = format!("{EUI}: the tank is tilted");
    eventually("the warning", async || site.gateway.stderr().contains(&warning).then_some(())).await;

    // Nothing is left over from the other device.
    let ids = json!({"device_id": "tank-2", "dev_eui": "00AA00000000FFEE"});
    let time = "2026-11-02T08:00:00.123456789Z";
    let uplink = json!({"f_port": 1, "frm_payload": "AAM="});
    let ttn = json!({"end_device_ids": ids, "received_at": time, "uplink_message": uplink});
    let body = site.decode_one("tank", ttn.to_string()).await;
    let found = [("level", "level"), ("clock", "port"), ("offset", "offset"), ("alarm", "alarm")];
    assert_eq!(found.map(|(fragment, series)| value(&body, fragment, series)), [Some(1.5), Some(1.0), Some(0.0), None]);
    assert_eq!(instant(&body["time"]), instant(&json!("2026-11-02T08:00:00.123Z")));
    site.assert_device(&body, "lora", "00aa00000000ffee").await;

    for (event, device) in [
        (json!({"devEUI": "AKoRuyLMM90=", "fPort": 1, "data": "AAM=", "publishedAt": TIME}), EUI),
        (json!({"end_device_ids": {"device_id": "abp"}, "uplink_message": uplink}), "abp"),
    ] {
        let body = site.decode_one("tank", event.to_string()).await;
        site.assert_device(&body, "lora", device).await;
    }
    for event in [
        json!({"deviceInfo": {"devEui": EUI}, "devAddr": "01020304"}),
        json!({"deviceInfo": {"devEui": EUI}, "fPort": 0, "data": ""}),
        json!({"devEui": EUI, "fPort": 2, "data": "AAM="}),
        json!({"end_device_ids": ids, "join_accept": {}}),
        // Network servers omit the port 0, which carries MAC commands.
        json!({"end_device_ids": ids, "uplink_message": {"frm_payload": "Awc="}}),
        json!({"deviceInfo": {"devEui": EUI}, "data": "Awc="}),
        json!({"end_device_ids": ids, "uplink_message": {"f_cnt": 3}}),
    ] {
        assert_eq!(site.decode("tank", event.to_string()).await, Ok(vec![]), "{event}");
    }
    for (payload, expected) in [
        (chirpstack_uplink(9, &[1]), "the codec reported: unknown port; try 2"),
        (chirpstack_uplink(1, &[1]), "(line 8, column "),
        (chirpstack_uplink(1, &[1]).replace("AQ==", "?"), "the uplink's payload is not Base64"),
        (chirpstack_uplink(1, &[1]).replace(EUI, "xyz"), "device EUI must be 16 hexadecimal digits"),
        (chirpstack_uplink(1, &[1]).replace(TIME, "noon"), "the uplink's time is not"),
        ("{}".to_owned(), "not an event of ChirpStack or TTN"),
        ("Online".to_owned(), "the payload is not JSON"),
    ] {
        site.assert_fault("tank", payload, expected).await;
    }
    let misspelled = put_input(&site.gateway, "other", &webhook("tank", &json!({"variable": {}}))).await;
    misspelled.expect_error(422, "variables");

    let ttn2 = "function Decoder(bytes, port) {
      var buffer = Buffer.concat([Buffer.from('fe', 'hex'), Buffer.from(bytes)]);
      return { a: port + buffer.slice(1).readUInt8(0) + buffer.readIntLE(0, 3) + buffer.toString('base64').length };
    }";
    let chirpstack3 = "function Decode(port, bytes, variables) { return { a: port + bytes[0] + variables.add++ } }";
    for (name, script, expected) in [("ttn2", ttn2, 2 + 255 - 2 + 4), ("chirpstack3", chirpstack3, 2 + 255 + 100)] {
        site.add_decoder(name, script, json!({"variables": {"add": 100}})).await;
        for _ in 0..2 {
            assert_eq!(site.decode_one(name, chirpstack_uplink(2, &[255, 255])).await["a"]["a"]["value"], expected);
        }
    }

    assert_series_match_the_json_decoder(&mut site).await;

    // A held uplink does not hold back other devices, although all uplinks of a webhook have the same topic.
    let mut holding = webhook("tank", &json!({}));
    holding["onFault"] = json!("hold");
    put_input(&site.gateway, "tank", &holding).await.expect(200);
    let request = site.gateway.call("POST", "/tidegate/v1/webhooks/edge/tank");
    request.body("application/json", chirpstack_uplink(9, &[1])).bearer(SECRET).await.expect(202);
    site.decode_one("tank", ttn.to_string()).await;
    assert_eq!(input_status(&site.gateway, "tank").await["heldMessages"], 1);
}

/// Its data is the JavaScript expression in the uplink.
const LITERAL_CODEC: &str = "function Decoder(bytes) { return eval('(' + Buffer.from(bytes).toString() + ')') }";

#[tokio::test]
async fn codecs_skip_reserved_ports_and_refuse_encrypted_payloads() {
    let mut site = Site::start().await;
    site.add_decoder("literal", LITERAL_CODEC, json!({})).await;
    for port in [0, 200, 202, 203, 224, 226] {
        assert_eq!(site.decode("literal", chirpstack_uplink(port, b"{ a: 1 }")).await, Ok(vec![]), "{port}");
    }
    assert_notice(&site.gateway, "literal", "port:202", "`extraPorts`").await;
    put_input(&site.gateway, "literal", &webhook("literal", &json!({"extraPorts": [200]}))).await.expect(200);
    for port in [199, 200, 204, 223] {
        site.decode_one("literal", chirpstack_uplink(port, b"{ a: 1 }")).await;
    }

    let data = STANDARD.encode("{ a: 1 }");
    let chirpstack = json!({"deviceInfo": {"devEui": EUI}, "fPort": 1, "data": data, "joinServerContext": {}});
    let uplink = json!({"f_port": 1, "frm_payload": data, "app_s_key": {"kek_label": "a", "encrypted_key": "AA=="}});
    let ttn = json!({"end_device_ids": {"dev_eui": EUI}, "uplink_message": uplink});
    for event in [chirpstack, ttn] {
        site.assert_fault("literal", event.to_string(), "encrypted end to end").await;
    }
}

#[tokio::test]
async fn codecs_store_readings_at_their_own_time() {
    let mut site = Site::start().await;
    site.add_decoder("literal", LITERAL_CODEC, json!({"root": "/history", "time": "/ts"})).await;
    let uplink = |data: &str| chirpstack_uplink(1, data.as_bytes());
    let body = site.decode_one("literal", uplink("{ history: [{ TS: 1, a: 1 }] }")).await;
    assert_eq!(instant(&body["time"]), instant(&json!(TIME)));
    assert_notice(&site.gateway, "literal", "time", "`/TS`").await;
    let body = site.decode_one("literal", uplink("{ history: [{ ts: new Date(17e11), a: 1 }] }")).await;
    assert_eq!((instant(&body["time"]).as_second(), body.get("ts")), (1_700_000_000, None));

    for group in
        serde_json::from_str::<Vec<Value>>(include_str!(concat!(repository_root!(), "/tests/vectors/times.json")))
            .unwrap()
    {
        let mut settings = group["settings"].clone();
        settings["time"] = json!("/ts");
        put_input(&site.gateway, "literal", &webhook("literal", &settings)).await.expect(200);
        let times = group["times"].as_array().unwrap();
        let readings: Vec<_> = times.iter().map(|time| json!({"ts": time, "a": 1})).collect();
        if let Some(error) = group["error"].as_str() {
            for reading in readings {
                site.assert_fault("literal", uplink(&reading.to_string()), error).await;
            }
            continue;
        }
        let expected = if group["expected"] == "arrival" { json!(TIME) } else { group["expected"].clone() };
        let bodies = site.decode("literal", uplink(&json!(readings).to_string())).await.unwrap();
        assert_eq!(bodies.len(), times.len());
        for (body, time) in bodies.iter().zip(times) {
            assert_eq!(instant(&body["time"]), instant(&expected), "{time}");
        }
    }
}

#[tokio::test]
async fn scripts_and_codecs_know_the_user_and_report_notices() {
    let mut site = Site::start().await;
    site.add_decoder("eval", EVALUATOR, json!({"limit": 3})).await;
    let code = "context.notice('battery', 'the battery is low'); event(typeof msg.user)";
    assert_eq!(site.decode_one("eval", code).await["found"], "undefined");
    assert_notice(&site.gateway, "eval", "battery", "the battery is low").await;

    let unset_clock = "({ ...event(1), payload: { type: 't', text: 'x', time: new Date(12000) } })";
    let before = jiff::Timestamp::now() - jiff::SignedDuration::from_secs(1);
    assert!(instant(&site.decode_one("eval", unset_clock).await["time"]) > before);
    assert_notice(&site.gateway, "eval", "time:implausible", "trustTime").await;
    site.add_decoder("trusting", &format!("{EVALUATOR}\nexport const trustTime = true;"), json!({"limit": 3})).await;
    assert_eq!(instant(&site.decode_one("trusting", unset_clock).await["time"]).as_second(), 12);

    let settings = json!({"device": "{user}-{devEui}"});
    site.add_decoder("literal", LITERAL_CODEC, settings.clone()).await;
    let uplink = chirpstack_uplink(1, b"{ a: 1 }");
    site.assert_fault("literal", uplink.clone(), "device: the message has no user").await;
    for (name, plugin, settings) in [("script", "eval", json!({"limit": 3})), ("codec", "literal", settings)] {
        let input = json!({"topic": name, "decoder": {"plugin": plugin, "settings": settings}});
        create_input(&site.gateway, name, &input).await;
    }
    let mut client = connect(&site.gateway, "pump").await;
    let user = USER.rsplit('/').next().unwrap();
    publish(&mut client, "script", "event(msg.user)").await;
    assert_eq!(site.consumer.receive().await.json()["found"], user);
    publish(&mut client, "codec", uplink).await;
    wait_for_measurements(&site.gateway, &format!("{user}-{EUI}"), 1).await;
}

/// Runs those test cases of the `json` decoder that apply to codecs, with a codec whose data is the case's payload.
async fn assert_series_match_the_json_decoder(site: &mut Site) {
    site.add_decoder("literal", LITERAL_CODEC, json!({})).await;
    let uplink = |payload: &str| chirpstack_uplink(1, payload.as_bytes());
    let added = ["id", "self", "source", "time", "creationTime", "lastUpdated"];
    let mut compared = 0;
    let files = [
        include_str!(concat!(repository_root!(), "/tests/vectors/json.json")),
        include_str!(concat!(repository_root!(), "/tests/vectors/odd-payloads.json")),
        include_str!(concat!(repository_root!(), "/tests/vectors/value-objects.json")),
        include_str!(concat!(repository_root!(), "/tests/vectors/defaults.json")),
    ];
    for case in files.into_iter().flat_map(|file| serde_json::from_str::<Vec<Value>>(file).unwrap()) {
        let mut settings = case["settings"].clone();
        if let Some(fields) = settings.as_object_mut().filter(|fields| fields.get("device") == Some(&json!("{1}"))) {
            fields.remove("device");
        }
        let is_for_codecs = ["family", "device", "deviceFromTopic", "root", "time", "timeZone"]
            .iter()
            .all(|name| settings.get(name).is_none());
        let skipped = [
            "values without quotes",
            "a device for each match of the wildcards",
            // The topic of an uplink names no value.
            "the outermost value is named like a bare number",
            "Victron without the family",
        ];
        if !is_for_codecs || skipped.iter().any(|name| case["name"] == *name) {
            continue;
        }
        let response = put_input(&site.gateway, "literal", &webhook("literal", &settings)).await;
        if let Some(error) = case["error"].as_str() {
            response.expect_error(422, error.split(':').next().unwrap());
            continue;
        }
        response.expect(200);
        for message in case["messages"].as_array().unwrap() {
            let payload = message["payload"].as_str().unwrap();
            // A JavaScript object cannot have the same key twice.
            let is_literal = payload.starts_with(['{', '[']) && payload.matches(r#""f":"#).count() < 2;
            let Some(expected) = message["expected"].as_array().filter(|_| is_literal) else { continue };
            let mut found = site.decode("literal/hall/temp", uplink(payload)).await.unwrap();
            for body in &mut found {
                body.as_object_mut().unwrap().retain(|name, _| !added.contains(&&**name));
            }
            assert_eq!(found, expected.iter().map(|object| object["body"].clone()).collect::<Vec<_>>(), "{payload}");
            let notices = message["notices"].as_object().into_iter().flatten();
            for (subject, text) in notices.filter(|(subject, _)| *subject != "family") {
                assert_notice(&site.gateway, "literal", subject, text.as_str().unwrap()).await;
            }
            compared += 1;
        }
    }
    assert!(compared >= 20, "only {compared} cases apply");

    let settings = json!({"type": "{clientId}-{1}-{/kind}"});
    put_input(&site.gateway, "literal", &webhook("literal", &settings)).await.expect(200);
    let body = site.decode_one("literal/hall", uplink("{ kind: 7, a: 1 }")).await;
    assert_eq!((&body["type"], body.get("kind")), (&json!("literal-hall-7"), None), "{body}");
    for (data, expected) in [
        ("{ a: 1 }", "type: the decoded data has no string or number at /kind"),
        ("{ kind: 7, a: Array(991).fill(0) }", "more than 990 series"),
        ("a = {}, a.a = a", "nested more than 32 levels deep"),
    ] {
        site.assert_fault("literal/hall", uplink(data), expected).await;
    }
}

/// Evaluates the field `code` of a measurement, or else counts the measurement.
const PROCESSOR: &str = "
export const intervalSeconds = 3600;

export function onMessage(message, context) {
  if (message.type === 'plain') return message;
  if (message.type === 'code') return eval(message.body.code);
  context.state.count = (context.state.count ?? 0) + 1;
}

export function onInterval(time, context) {
  const { count } = context.state;
  context.state = count > 0 ? { count: 0 } : {};
  return { type: 'count', time, clock: Date.now() === context.now, c8y_Reading: { R: { value: count } } };
}";

#[tokio::test]
async fn processors_emit_bodies_and_are_called_at_intervals() {
    let gateway = Gateway::start().await;
    let pump = register_device(&gateway, "Pump 1", "p-1").await;
    upload_script(&gateway, "mine&world=processor", PROCESSOR).await.expect(201);
    // Runs after the processor, and shows the metadata of its results.
    let stamp = "(message) => message.type === 'plain' ? message : { ...message.body, meta: { ...message } }";
    upload_script(&gateway, "stamp&world=transform", stamp).await.expect(201);
    let with_interval = |seconds: Value| {
        let mut subscription = tenant_subscription("Sub1", &["measurements"]);
        let processor = json!({"plugin": "mine", "settings": {"intervalSeconds": seconds}});
        subscription["tidegate"] = json!({"transforms": [processor, {"plugin": "stamp"}], "onFault": "drop"});
        subscription
    };
    let refused = gateway.post("/notification2/subscriptions", &with_interval(json!("1m"))).await;
    refused.expect_error(422, "intervalSeconds must be a number");
    let created = gateway.subscribe(&with_interval(json!(1))).await;
    let usage = format!("/tidegate/v1/subscriptions/{}/usage", created["id"].as_str().unwrap());
    let mut consumer = gateway.consumer("Sub1", "reader").await;
    let run = async |code: &str| {
        let mut body = measurement(&pump, "code", 1);
        body["code"] = json!(code);
        gateway.post("/measurement/measurements", &body).await.expect(201);
    };

    // A message that is returned unread keeps digits that a JavaScript number would lose.
    gateway.measure(&pump, "plain", u64::MAX >> 1).await;
    assert_eq!(value_of(&consumer.receive().await.json()), u64::MAX >> 1);

    run("message.body.type = 'changed'; context.late = true;
        [message, { time: new Date(0), of: [context.source, message.externalId, message.sourceName] },
         { api: 'alarms', body: { type: 'hot' } }]")
    .await;
    let meta = |api: &str, kind: Value, time: Value| json!({"api": api, "source": pump, "type": kind, "action": "CREATE", "time": time});
    let changed = consumer.receive().await.json();
    assert_eq!(changed["meta"], meta("measurements", json!("changed"), changed["time"].clone()));
    let bare = consumer.receive().await.json();
    assert_eq!(bare["meta"], meta("measurements", Value::Null, json!("1970-01-01T00:00:00.000Z")));
    assert_eq!((&bare["of"], &bare["source"]), (&json!([pump, "p-1", "Pump 1"]), &json!({"id": pump})));
    assert_eq!(consumer.receive().await.json()["meta"], meta("alarms", json!("hot"), Value::Null));

    for (code, expected) in [
        ("({ mean: 0 / 0 })", "body.mean is NaN"),
        ("true", "the body of an emitted message must be an object, not true"),
        ("({ ...message })", "must be an object, not undefined"),
        ("({ api: 'alarm', body: {} })", "api must be one of measurements, "),
        ("({ time: 5 })", "body.time must be a string or a Date, not 5"),
    ] {
        run(code).await;
        eventually(expected, async || {
            let usage = gateway.get(&usage).await.json();
            usage["plugins"][0]["lastFault"]["reason"].as_str()?.contains(expected).then_some(())
        })
        .await;
    }
    assert_eq!(gateway.get(&usage).await.json()["plugins"][0]["late"], 1);

    // Messages that arrive more often than the interval do not postpone it.
    let mut sent = 0;
    let mut reports = eventually("onInterval is called", async || {
        gateway.measure(&pump, "counted", 1).await;
        sent += 1;
        Some(consumer.drain().await).filter(|frames| !frames.is_empty())
    })
    .await;
    // The calls continue without messages, until the state is empty.
    while value_of(&reports.last().unwrap().json()) > 0 {
        reports.push(consumer.receive().await);
    }
    assert_eq!(reports.iter().map(|frame| value_of(&frame.json())).sum::<u64>(), sent);
    let last = reports.last().unwrap().json();
    assert_eq!(last["meta"], meta("measurements", json!("count"), last["time"].clone()));
    assert_eq!(last["clock"], true);
    run("({ state: context.state })").await;
    assert_eq!(consumer.receive().await.json()["state"], json!({}));
}
