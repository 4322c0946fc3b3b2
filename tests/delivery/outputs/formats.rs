//! The formats `raw` and `influx`, and placeholders in topics and URLs.

use percent_encoding::percent_decode_str;

use super::*;
use crate::devices::inputs::upload_script;
use crate::harness::{MockBroker, event, tenant_subscription};
use crate::storage::upgrades::write_old_database;

const STREAM: &str = "/tidegate/v1/streams/weather";
/// The newest migration of the last release without placeholders in URLs and MQTT topics.
const FORMAT_WITHOUT_PLACEHOLDERS: i64 = 28;

async fn start_with_stream() -> Gateway {
    let gateway = Gateway::with_config(&settings("")).await;
    gateway.put(STREAM, &json!({"partitions": 1})).await.expect(201);
    gateway
}

async fn stream_records(gateway: &Gateway, count: usize) -> Vec<Value> {
    eventually("the records are in the stream", async || {
        let page = describe(gateway, &format!("{STREAM}/records?max=1000")).await;
        page["records"].as_array().filter(|records| records.len() >= count).cloned()
    })
    .await
}

async fn add_external_id(gateway: &Gateway, device: &str, external_id: &str) {
    let identity = json!({"type": "c8y_Serial", "externalId": external_id});
    gateway.post(&format!("/identity/globalIds/{device}/externalIds"), &identity).await.expect(201);
}

fn decode(text: &str) -> String {
    percent_decode_str(text).decode_utf8().unwrap().into_owned()
}

#[tokio::test]
async fn raw_format_sends_the_body_alone() {
    let gateway = start_with_stream().await;
    let device = gateway.device("pump").await;
    gateway.subscribe(&measurement_subscription("Sub1", &device)).await;
    let (mut default_type, mut own_type) = (MockEndpoint::start().await, MockEndpoint::start().await);
    let mut broker = MockBroker::start().await;
    create_output(&gateway, "default", json!({"uri": default_type.url("/"), "format": "raw"})).await;
    let content_type = "application/vnd.plant+json; v=2";
    let push = json!({"uri": own_type.url("/"), "format": "raw", "contentType": content_type, "gzip": true});
    create_output(&gateway, "own", push).await;
    let push = json!({"uri": format!("mqtt://{}/t", broker.addr), "format": "raw", "retained": true});
    create_output(&gateway, "mqtt", push).await;
    create_output(&gateway, "stream", json!({"uri": "stream:weather/t", "format": "raw"})).await;

    let posted = gateway.measure(&device, "t", 1).await;
    let pushed = default_type.next().await;
    assert_eq!((&pushed.json(), pushed.header("content-type")), (&posted, "application/json"));
    let pushed = own_type.next().await;
    assert_eq!((&pushed.json(), pushed.header("content-type")), (&posted, content_type));
    assert_eq!((pushed.header("content-encoding"), pushed.headers.get_all("content-type").iter().count()), ("gzip", 1));
    let published = broker.next().await;
    assert_eq!((&published.message, published.retain), (&posted, true));
    let records = stream_records(&gateway, 1).await;
    assert_eq!(serde_json::from_str::<Value>(records[0]["payload"].as_str().unwrap()).unwrap(), posted);
}

#[tokio::test]
async fn formats_skip_and_count_what_they_cannot_express() {
    let gateway = Gateway::with_config(&settings("")).await;
    let device = gateway.device("pump").await;
    add_external_id(&gateway, &device, "pump 1").await;
    gateway.subscribe(&tenant_subscription("Sub1", &["measurements", "events", "managedobjects"])).await;
    let topic = json!({"quotaBytes": 4000, "onFull": "evict-oldest", "gapMessages": true});
    gateway.put("/tidegate/v1/topics/persistent/Sub1", &topic).await.expect(200);
    let mut outputs = Vec::new();
    for (subscriber, mut push) in [
        ("plain", json!({})),
        ("raw", json!({"format": "raw"})),
        ("batch", json!({"batch": {"maxDelayMs": 0}})),
        ("influx", json!({"format": "influx", "batch": {"maxDelayMs": 0}})),
    ] {
        let endpoint = MockEndpoint::start().await;
        push["uri"] = endpoint.url("/write?db=a&precision=s").into();
        outputs.push((subscriber, create_paused_output(&gateway, subscriber, push).await, endpoint));
    }
    // The second message evicts the first.
    measure_padded(&gateway, &device, 1, 2000).await;
    measure_padded(&gateway, &device, 2, 2000).await;
    gateway.device("valve").await;
    let created = gateway.post("/event/events", &event(&device, "door", "open")).await.expect(201).json();
    gateway.delete(&format!("/event/events/{}", created["id"].as_str().unwrap())).await.expect(204);

    let mut received = Vec::new();
    for ((subscriber, path, endpoint), skipped) in outputs.iter_mut().zip([0, 1, 1, 3]) {
        set_paused(&gateway, path, false).await;
        gateway.wait_for_backlog("Sub1", subscriber, 0).await;
        assert_eq!(describe(&gateway, path).await["skipped"], skipped, "{subscriber}");
        received.push(endpoint.drain());
    }
    let reasons = describe(&gateway, &outputs[3].1).await["skipReasons"].take();
    let reasons = reasons.as_array().unwrap();
    let names: Vec<_> = reasons.iter().map(|skips| skips["reason"].as_str().unwrap()).collect();
    assert_eq!(names, ["unsupported-kind", "deletion", "gap"]);
    assert!(reasons.iter().all(|skips| skips["needsAttention"] == false), "{reasons:?}");
    let [plain, raw, batch, influx] = &received[..] else { unreachable!() };
    assert_eq!((plain.len(), plain[0].header("tidegate-notification")), (5, "/edge/gap/plain"));
    let bodies: Vec<_> = plain[1..].iter().map(ReceivedPush::json).collect();
    assert_eq!(raw.iter().map(ReceivedPush::json).collect::<Vec<_>>(), bodies);
    assert_eq!(batch.iter().map(ReceivedPush::json).collect::<Vec<_>>(), [json!(bodies)]);
    let [influx] = &influx[..] else { panic!("{influx:?}") };
    assert_eq!((&*influx.path, influx.header("content-encoding")), ("/write?db=a&precision=s", "gzip"));
    let lines = [
        r"c8y_Reading,device=pump\ 1,type=t R=2 1772366400",
        r#"events,device=pump\ 1,type=door text="open" 1793534400"#,
    ];
    assert_eq!(influx.text().lines().collect::<Vec<_>>(), lines);
}

#[tokio::test]
async fn transform_result_that_the_format_cannot_use_is_reported() {
    let gateway = Gateway::with_config(&settings("")).await;
    let device = gateway.device("pump").await;
    let script = "export default function transform(message) {
        return message.body.type === 'flat' ? { temperature: 21 } : { ...message.body, site: 'north' };
    }";
    upload_script(&gateway, "reshape&world=transform", script).await.expect(201);
    let mut request = measurement_subscription("Sub1", &device);
    request["tidegate"] = json!({"transforms": [{"plugin": "reshape"}]});
    let id = gateway.subscribe(&request).await["id"].as_str().unwrap().to_owned();
    let endpoint = MockEndpoint::start().await;
    let path = create_output(&gateway, "cloud", json!({"uri": endpoint.url("/"), "format": "values"})).await;
    create_output(&gateway, "archive", json!({"uri": endpoint.url("/"), "format": "raw"})).await;

    let explain_path = format!("/tidegate/v1/subscriptions/{id}/explain");
    let losses = async |kind: &str| {
        let sample = json!({"body": measurement(&device, kind, 1)});
        gateway.post(&explain_path, &sample).await.expect(200).json()["formatLosses"].take()
    };
    assert_eq!(losses("t").await, json!([{"output": "cloud", "skippedFrames": 0, "droppedFields": ["site"]}]));
    assert_eq!(losses("flat").await[0]["skipped"]["reason"], "no-values");
    assert_eq!(describe(&gateway, &path).await["skipped"], 0, "an explanation counts nothing");

    gateway.measure(&device, "flat", 1).await;
    eventually("the skip", async || (describe(&gateway, &path).await["skipped"] == 1).then_some(())).await;
    let (is_healthy, status, _) = gateway.run(&["status"], "");
    let words = status.split_whitespace().collect::<Vec<_>>().join(" ");
    let problem = "1 message skipped since startup because the format finds nothing to send in the body";
    assert!(!is_healthy && words.contains(problem) && words.contains("use the format raw"), "{status}");
    crate::delivery::losses::wait_for_losses(&gateway, json!([["cloud", "skipped", 1]])).await;
    let (_, table, notes) = gateway.run(&["output", "list"], "");
    assert!(table.contains("skipping") && notes.contains("cloud: 1 skipped since startup because"), "{table}{notes}");

    gateway.put(&path, &json!({"push": {"uri": endpoint.url("/"), "format": "raw"}})).await.expect(200);
    assert_eq!(describe(&gateway, &path).await["skipReasons"][0]["needsAttention"], false);
}

#[tokio::test]
async fn placeholders_cannot_add_a_level_wildcard_or_query() {
    let gateway = start_with_stream().await;
    let names = ["plain-1", "a/b", "+", "#", "a?b=c&d", "$SYS", "a%2Fb", "50% é", "{type}", "a\\b;c"];
    let mut devices = Vec::new();
    for name in names {
        let device = gateway.device("pump").await;
        add_external_id(&gateway, &device, name).await;
        devices.push((name.to_owned(), name, device));
    }
    // Without an external id, `{device}` is the source id.
    let device = gateway.device("pump").await;
    devices.push((device.clone(), "a\r\nb: c", device));
    gateway.subscribe(&tenant_subscription("Sub1", &["measurements", "managedobjects"])).await;
    let (mut endpoint, mut broker) = (MockEndpoint::start().await, MockBroker::start().await);
    let template = "{device}/{type}/{api}/{source}";
    create_push_consumer(&gateway, "http", &endpoint.url(&format!("/{template}?d={{device}}&t={{type}}"))).await;
    create_push_consumer(&gateway, "mqtt", &format!("mqtt://{}/{template}", broker.addr)).await;
    create_push_consumer(&gateway, "stream", &format!("stream:weather/{template}")).await;
    let mut batched = MockEndpoint::start().await;
    let push = json!({"uri": batched.url("/{device}"), "batch": {"maxDelayMs": 0}});
    let batched_path = create_paused_output(&gateway, "batched", push).await;

    let mut expected = Vec::new();
    for (value, (name, kind, device)) in (0..).zip(&devices) {
        gateway.measure(device, kind, value).await;
        expected.push([name, *kind, "measurements", device].map(str::to_owned));
    }
    let untyped = gateway.device("valve").await;
    expected.push([&untyped, "none", "managedobjects", &untyped].map(str::to_owned));

    let records = stream_records(&gateway, expected.len()).await;
    for (expected, record) in expected.iter().zip(records) {
        let pushed = endpoint.next().await;
        let (path, query) = pushed.path.split_once('?').unwrap();
        assert_eq!(path.split('/').skip(1).map(decode).collect::<Vec<_>>(), expected, "{path}");
        let parameters: Vec<_> = form_urlencoded::parse(query.as_bytes()).collect();
        assert_eq!(parameters, [("d".into(), (&expected[0]).into()), ("t".into(), (&expected[1]).into())]);
        for topic in [&broker.next().await.topic, record["key"].as_str().unwrap()] {
            assert_eq!(topic.split('/').map(decode).collect::<Vec<_>>(), expected, "{topic}");
            assert!(!topic.contains(['+', '#', '\r', '\n']) && !topic.starts_with('$'), "{topic}");
        }
    }

    // A batch has only messages for the same URL.
    set_paused(&gateway, &batched_path, false).await;
    for (value, (name, ..)) in (0..).zip(&devices) {
        let pushed = batched.next().await;
        assert_eq!((decode(&pushed.path), values_in(&pushed)), (format!("/{name}"), vec![value]));
    }

    // RFC 3986, section 6.2.2: servers decode `%2E`, and then resolve dot segments.
    for kind in [".", ".."] {
        gateway.measure(&untyped, kind, 0).await;
        let path = endpoint.next().await.path;
        let segment = decode(path.split('/').nth(2).unwrap());
        assert!(!["", ".", ".."].contains(&&*segment), "{path}");
    }
}

#[tokio::test]
async fn consumers_of_earlier_releases_keep_literal_braces() {
    let mut gateway = Gateway::with_config(&settings("")).await;
    let mut broker = MockBroker::start().await;
    gateway.stop().await;
    let uri = format!("mqtt://{}/{{device}}/{{other}}", broker.addr);
    write_old_database(&gateway, &uri, FORMAT_WITHOUT_PLACEHOLDERS).await;
    gateway.start_process().await;
    for published in broker.take(2).await {
        assert_eq!(published.topic, "{device}/{other}");
        assert_eq!(published.message["metadata"]["x-plant"], "north");
    }

    // Pausing stores the consumer again, which must not turn the braces into placeholders.
    let path = format!("{PATH}/1007");
    gateway.wait_for_backlog("Sub1", "pushed", 0).await;
    set_paused(&gateway, &path, true).await;
    gateway.restart().await;
    set_paused(&gateway, &path, false).await;
    let mut hot = measurement("1000", "c8y_Temperature", 0);
    hot["c8y_Temperature"] = json!({"T": {"value": 30}});
    gateway.post_measurement(&hot).await.expect(201);
    assert_eq!(broker.next().await.topic, "{device}/{other}");
}
