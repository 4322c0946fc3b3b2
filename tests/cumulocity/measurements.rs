//! Measurements (Cumulocity OpenAPI, "Measurements").

use serde_json::{Value, json};
use sqlx::Connection as _;

use crate::harness::{
    ADMIN_AUTH_HEADER, Body, Gateway, eventually, measurement, measurement_subscription, raw_request, value_of,
};
use crate::storage::database::run_check;

const PATH: &str = "/measurement/measurements";
const VENDOR_TYPE: &str = "application/vnd.com.nsn.cumulocity.measurement+json";
const VENDOR_BULK_TYPE: &str = "application/vnd.com.nsn.cumulocity.measurementcollection+json";

/// The values on a list page, in order.
fn values(page: &Value) -> Vec<u64> {
    page["measurements"].as_array().unwrap().iter().map(value_of).collect()
}

#[tokio::test]
async fn a_measurement_is_stored_and_found() {
    let gateway = Gateway::start().await;
    let device = gateway.device("pump").await;
    let response = gateway.post_measurement(&measurement(&device, "c8y_T", 21)).await.expect(201);
    let posted = response.json();
    let id = posted["id"].as_str().unwrap();
    let url = format!("http://{}{PATH}/{id}", gateway.addr);
    assert_eq!(response.header("location"), Some(url.as_str()));
    assert_eq!(posted["self"], url);
    assert_eq!((posted.get("creationTime"), posted["source"].get("name")), (None, None));
    assert_eq!(posted["source"]["id"], device);
    assert_eq!(posted["source"]["self"], format!("http://{}/inventory/managedObjects/{device}", gateway.addr));
    assert_eq!((&posted["type"], &posted["time"]), (&json!("c8y_T"), &json!("2026-03-01T12:00:00.000Z")));
    assert_eq!(posted["c8y_Reading"], json!({"R": {"value": 21, "unit": "C"}}));
    assert_eq!(gateway.get(&format!("{PATH}/{id}")).await.expect(200).json(), posted);
    let table = gateway.get(PATH).header("Accept", "text/csv").await.expect(200);
    let row = format!("2026-03-01T12:00:00.000Z,{device},pump,c8y_Reading.R,21,C");
    assert_eq!(table.text().lines().nth(1), Some(&*row));
    let list = gateway.get(&format!("{PATH}?source={device}")).await.expect(200).json();
    assert_eq!(list["measurements"], json!([posted]));

    for id in ["1", "abc", "0", "-1"] {
        let missing = gateway.get(&format!("{PATH}/{id}")).await;
        assert_eq!(missing.json()["error"], "measurement/Not Found");
        missing.expect_error(404, "Finding measurement from database failed");
    }
}

#[tokio::test]
async fn bulk_is_atomic_and_ordered() {
    let gateway = Gateway::shared().await;
    let (pump, valve) = (gateway.device("pump").await, gateway.device("valve").await);
    for device in [&pump, &valve] {
        gateway.subscribe(&measurement_subscription("Sub1", device)).await;
    }
    let mut consumer = gateway.consumer("Sub1", "subA").await;
    let bulk = |values: &[u64]| -> Value {
        let both = [&pump, &valve].into_iter().cycle();
        let all: Vec<_> = both.zip(values).map(|(device, value)| measurement(device, "t", *value)).collect();
        json!({"measurements": all})
    };

    let mut bad_time = bulk(&[1, 2, 3]);
    bad_time["measurements"][2]["time"] = json!("noon");
    let mut unknown = bulk(&[1, 2]);
    unknown["measurements"][1]["source"]["id"] = json!("1");
    let mut single = bulk(&[1]);
    single["measurements"][0]["source"]["id"] = json!("1");
    for (body, status, text, index) in
        [(bad_time, 400, "measurements[2]", 2), (unknown, 422, "measurements[1]", 1), (single, 422, "source.id", 0)]
    {
        let refused = gateway.post(PATH, &body).await;
        assert_eq!(refused.json()["bulkRequest"], json!({"failedIndex": index}));
        refused.expect_error(status, text);
    }
    let one = gateway.post(PATH, &measurement("1", "t", 1)).await.expect(422).json();
    assert_eq!(one.get("bulkRequest"), None);
    assert_eq!(gateway.get(PATH).await.expect(200).json()["measurements"], json!([]));

    let posted = gateway.post(PATH, &bulk(&[10, 11, 12, 13])).await.expect(201).json();
    assert_eq!(values(&posted), [10, 11, 12, 13]);
    let vendor =
        gateway.call("POST", PATH).header("Accept", VENDOR_BULK_TYPE).body(VENDOR_BULK_TYPE, bulk(&[14]).to_string());
    let vendor = vendor.await.expect(201);
    assert!(vendor.header("content-type").unwrap().starts_with(VENDOR_BULK_TYPE));
    for value in 10..15 {
        let frame = consumer.receive().await;
        assert_eq!(value_of(&frame.json()), value, "the refused requests caused no notifications");
    }
    assert_eq!(values(&gateway.get(&format!("{PATH}?pageSize=100")).await.expect(200).json()).len(), 5);
}

#[tokio::test]
async fn lists_have_pages_and_filters() {
    let gateway = Gateway::shared().await;
    let (pump, valve) = (gateway.device("pump").await, gateway.device("valve").await);
    for value in 1..=7 {
        let mut one = measurement(&pump, if value % 2 == 0 { "even" } else { "odd" }, value);
        one["time"] = json!(format!("2026-03-0{value}T12:00:00Z"));
        gateway.post_measurement(&one).await.expect(201);
    }
    let mut other = measurement(&valve, "odd", 99);
    other["c8y_Extra"] = json!({"S": {"value": 1}});
    gateway.post_measurement(&other).await.expect(201);

    let list = async |query: &str| gateway.get(&format!("{PATH}?{query}")).await.expect(200).json();
    let pump_filter = format!("source={pump}");

    let first = list(&pump_filter).await;
    assert_eq!(values(&first), [7, 6, 5, 4, 3], "five per page, newest first");
    assert_eq!((&first["statistics"]["currentPage"], &first["statistics"]["pageSize"]), (&json!(1), &json!(5)));
    assert!(first.get("prev").is_none_or(Value::is_null), "{first}");
    let next = first["next"].as_str().unwrap().strip_prefix(&format!("http://{}", gateway.addr)).unwrap();
    let second = gateway.get(next).await.expect(200).json();
    assert_eq!(values(&second), [2, 1]);
    assert!(second.get("next").is_none_or(Value::is_null) && second["prev"].is_string(), "{second}");
    assert_eq!(list(&format!("{pump_filter}&currentPage=9")).await["measurements"], json!([]));

    let total = list(&format!("{pump_filter}&pageSize=2&withTotalPages=true&withTotalElements=true")).await;
    assert_eq!((&total["statistics"]["totalPages"], &total["statistics"]["totalElements"]), (&json!(4), &json!(7)));
    assert_eq!(values(&list("pageSize=2000").await), [7, 6, 5, 4, 3, 2, 99, 1], "by time, not by creation");

    for (query, expected) in [
        (format!("{pump_filter}&type=even"), &[6, 4, 2][..]),
        (format!("{pump_filter}&revert=false&pageSize=2"), &[7, 6]),
        (format!("{pump_filter}&dateFrom=2026-03-06T12:00:00Z"), &[7, 6]),
        (format!("{pump_filter}&dateFrom=2026-03-06T12:00:00Z&revert=false"), &[6, 7]),
        (format!("{pump_filter}&dateTo=2026-03-02T13:30:00%2B01:00&revert=False"), &[1, 2]),
        (format!("{pump_filter}&dateFrom=2026-03-03T00:00:00Z&dateTo=2026-03-04T23:00:00Z"), &[4, 3]),
        (format!("{pump_filter}&dateFrom=2026-03-05T00:00:00Z&revert=true"), &[7, 6, 5]),
        (format!("source={valve}"), &[99]),
        ("type=none".to_owned(), &[]),
        (format!("source={valve}&valueFragmentType=&valueFragmentSeries="), &[99]),
        ("type=odd,even".to_owned(), &[]),
        ("source=1".to_owned(), &[]),
        ("source=".to_owned(), &[]),
        ("source=pump".to_owned(), &[]),
        (format!("source={pump},{valve}"), &[]),
    ] {
        assert_eq!(values(&list(&query).await), expected, "{query}");
    }
    for (query, field) in
        [("pageSize=x", "pageSize"), ("dateFrom=noon", "dateFrom"), ("dateTo=2026-13-01T00:00:00Z", "dateTo")]
    {
        gateway.get(&format!("{PATH}?{query}")).await.expect_error(422, field);
    }
}

// Any series name and content is stored, notified and found by queries. Only an entry with a numeric value counts as a
// series.
#[tokio::test]
async fn unusual_names_and_values_are_stored_and_found() {
    let gateway = Gateway::shared().await;
    let device = gateway.device("pump").await;
    let dotted = "example.some.value";
    let mut copied = measurement_subscription("Copied", &device);
    copied["fragmentsToCopy"] = json!([dotted, "a/b ~*"]);
    gateway.subscribe(&copied).await;
    let mut converted = measurement_subscription("Converted", &device);
    let convert = |series: &str| {
        let settings = json!({"series": series, "factor": 10, "unit": "m"});
        json!({"plugin": "unit-conversion", "settings": settings})
    };
    converted["tidegate"] =
        json!({"transforms": [convert(&format!("/{dotted}/{dotted}")), convert("/a~1b ~0*/c,[1] (@$)")]});
    gateway.subscribe(&converted).await;
    let mut consumers = [gateway.consumer("Copied", "subA").await, gateway.consumer("Converted", "subA").await];

    let one = |second: u64, fragments: Value| {
        let mut one = measurement(&device, &format!("t{second}"), second);
        one.as_object_mut().unwrap().remove("c8y_Reading");
        one["time"] = json!(format!("2026-03-01T12:00:{second:02}.000Z"));
        one.as_object_mut().unwrap().extend(fragments.as_object().unwrap().clone());
        one
    };
    let all = [
        one(1, json!({"c8y_T": {"T": {"value": 1}}})),
        one(2, json!({dotted: {dotted: {"value": 12.0}}})),
        one(3, json!({"a/b ~*": {"c,[1] (@$)": {"value": 3, "unit": "km"}}, "other": {"T": {"value": 1}}})),
        one(4, json!({"empty": {"T": {}}, "true": {"T": {"value": true}}, "list": {"T": {"value": [1]}}, "text": "T"})),
        one(5, json!({"deep": {"T": {"value": {"value": 5}}, "U": {"unit": "C"}, "value": "x"}})),
    ];
    let posted = gateway.post(PATH, &json!({"measurements": all})).await.expect(201).json();
    for (stored, sent) in posted["measurements"].as_array().unwrap().iter().zip(&all) {
        for (name, value) in sent.as_object().unwrap().iter().filter(|(name, _)| *name != "source") {
            assert_eq!(&stored[name], value, "stored as sent");
        }
    }
    let [copied, converted] = &mut consumers;
    for second in 1..=5 {
        let (copy, conversion) = (copied.receive().await.json(), converted.receive().await.json());
        assert_eq!((&copy["type"], &conversion["type"]), (&json!(format!("t{second}")), &json!(format!("t{second}"))));
        match second {
            2 => {
                assert_eq!(copy[dotted][dotted]["value"], json!(12.0));
                assert_eq!(conversion[dotted][dotted]["value"].as_f64(), Some(120.0));
            }
            3 => {
                assert!(copy["a/b ~*"].is_object() && copy.get("other").is_none(), "{copy}");
                let converted = &conversion["a/b ~*"]["c,[1] (@$)"];
                assert_eq!((converted["value"].as_f64(), &converted["unit"]), (Some(30.0), &json!("m")));
            }
            _ => {}
        }
    }

    for (query, found) in [
        ("valueFragmentType=example.some.value", &["t2"][..]),
        ("valueFragmentType=a/b%20~*&valueFragmentSeries=c,[1]%20(@$)", &["t3"]),
        ("valueFragmentSeries=T", &["t3", "t1"]),
        ("fragmentType=other", &["t3"]),
        ("valueFragmentType=other&valueFragmentSeries=U", &[]),
        ("valueFragmentType=empty", &[]),
        ("valueFragmentType=true", &[]),
        ("valueFragmentType=list", &[]),
        ("valueFragmentType=text", &[]),
        ("fragmentType=deep", &[]),
        ("type=t4", &["t4"]),
    ] {
        let list = gateway.get(&format!("{PATH}?source={device}&{query}")).await.expect(200).json();
        let types: Vec<_> = list["measurements"].as_array().unwrap().iter().map(|one| one["type"].clone()).collect();
        assert_eq!(types, found, "{query}");
    }
}

// The newest measurements are listed in `measurement_recent`, and move to the index by source in batches.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lists_are_complete_and_ordered_during_indexing() {
    const BULK: u64 = 1000;
    let mut gateway = Gateway::start().await;
    let devices = [gateway.device("pump").await, gateway.device("valve").await, gateway.device("fan").await];
    // The timestamps are unordered, and most occur twice.
    let second = |value: u64| value * 7919 % 9000;
    let post = async |values: std::ops::Range<u64>| {
        let one = |value: u64| {
            let mut one = measurement(&devices[value as usize % devices.len()], "t", value);
            one["time"] = json!(format!(
                "2026-03-01T{:02}:{:02}:{:02}Z",
                second(value) / 3600,
                second(value) / 60 % 60,
                second(value) % 60
            ));
            one
        };
        let all: Vec<Value> = values.map(one).collect();
        gateway
            .post(PATH, &json!({"measurements": all}))
            .header("x-cumulocity-processing-mode", "QUIESCENT")
            .await
            .expect(201);
    };
    let list_all = async |device: &str, extra_query: &str| {
        let mut all = Vec::new();
        for page in 1.. {
            let path = format!("{PATH}?source={device}&pageSize=2000&currentPage={page}{extra_query}");
            let values = values(&gateway.get(&path).await.expect(200).json());
            if values.is_empty() {
                break;
            }
            all.extend(values);
        }
        all
    };
    let expected = |device: usize, values: std::ops::Range<u64>| {
        let mut expected: Vec<u64> = values.filter(|value| *value as usize % devices.len() == device).collect();
        expected.sort_by_key(|value| (second(*value), *value));
        expected
    };
    let index_counts = async || -> (i64, i64) {
        let counts = "SELECT (SELECT count(*) FROM measurement_recent), (SELECT count(*) FROM measurement_by_source)";
        let mut database = gateway.database().await;
        let counts = sqlx::query_as(counts).fetch_one(&mut database).await.unwrap();
        // A dropped connection closes in the background. After the kill below, it would remove the write-ahead log.
        database.close().await.unwrap();
        counts
    };
    let mut posted = 0;
    while index_counts().await.1 == 0 {
        post(posted..posted + BULK).await;
        posted += BULK;
    }
    // One move takes all rows of so few devices.
    post(posted..posted + BULK).await;
    posted += BULK;
    let (recent, indexed) = index_counts().await;
    assert!(
        recent > 0 && recent <= 16_384 && (recent + indexed).cast_unsigned() == posted,
        "{recent} and {indexed} of {posted}"
    );
    for (number, device) in devices.iter().enumerate() {
        let mut expected = expected(number, 0..posted);
        assert_eq!(list_all(device, "&dateFrom=2026-03-01&revert=false").await, expected);
        expected.reverse();
        assert_eq!(list_all(device, "").await, expected);
    }
    let cutoff = "2026-03-01T00:40:00Z";
    let (before, after): (Vec<u64>, Vec<u64>) =
        expected(0, 0..posted).into_iter().rev().partition(|value| second(*value) < 2400);
    assert_eq!(list_all(&devices[0], &format!("&dateTo={cutoff}")).await, before);
    let totals = gateway
        .get(&format!("{PATH}?source={}&dateFrom={cutoff}&withTotalElements=true", devices[0]))
        .await
        .expect(200);
    assert_eq!(totals.json()["statistics"]["totalElements"], after.len());

    gateway.delete(&format!("{PATH}?source={}&dateTo={cutoff}", devices[0])).await.expect(204);
    gateway.delete(&format!("/inventory/managedObjects/{}", devices[1])).await.expect(204);
    assert_eq!(list_all(&devices[0], "").await, after);
    assert!(list_all(&devices[1], "").await.is_empty());
    let remaining = (after.len() + expected(2, 0..posted).len()) as i64;
    eventually("the index entries of deleted measurements are removed", async || {
        let (recent, indexed) = index_counts().await;
        (recent + indexed == remaining).then_some(())
    })
    .await;
    gateway.kill9();
    let data = gateway.data_dir().into_os_string().into_string().unwrap();
    let (valid, found, _) = run_check(&gateway, &["--data", &data]).await;
    assert!(valid, "{found}");
}

#[tokio::test]
async fn no_media_type_is_refused() {
    let gateway = Gateway::shared().await;
    let device = gateway.device("pump").await;
    let body = measurement(&device, "t", 1).to_string();
    for content_type in
        [VENDOR_TYPE, "application/json;charset=UTF-8;ver=0.9", "text/plain", "application/octet-stream"]
    {
        for accept in [VENDOR_TYPE, "application/json", "*/*", "image/png"] {
            let call = gateway.call("POST", PATH).header("Accept", accept);
            let response = call.body(content_type, body.clone()).await.expect(201);
            let expected = if accept == VENDOR_TYPE { VENDOR_TYPE } else { "application/json" };
            assert!(response.header("content-type").unwrap().starts_with(expected), "{accept}");
        }
    }
}

// Covers malformed JSON, wrong types, missing fields, unknown ids, deep nesting and invalid UTF-8. Each gets the
// documented status and an error that names the field, and leaves the store unchanged.
#[tokio::test]
async fn invalid_measurement_errors_name_the_field() {
    let gateway = Gateway::shared().await;
    let device = gateway.device("pump").await;
    gateway.subscribe(&measurement_subscription("Sub1", &device)).await;
    let mut consumer = gateway.consumer("Sub1", "subA").await;
    let valid = measurement(&device, "t", 1);
    let with = |name: &str, value: Value| -> Vec<u8> {
        let mut bad = valid.clone();
        bad[name] = value;
        bad.to_string().into_bytes()
    };
    // Unparsable input gets 400. Input that parses but is invalid gets 422.
    for (body, status, field) in [
        (with("time", json!("noon")), 400, "time"),
        (with("c8y_Reading", json!({"R": {"value": "21"}})), 422, "c8y_Reading.R.value"),
        (with("source", json!({"id": "1"})), 422, "source"),
    ] {
        let shown = String::from_utf8_lossy(&body[..body.len().min(120)]).into_owned();
        let refused = gateway.call("POST", PATH).body("application/json", body).await;
        assert_eq!(refused.status, status, "{shown}: {}", refused.text());
        let errors = if status == 400 {
            &["Failed to parse JSON string"][..]
        } else {
            &["undefined/validationError", "measurement/Unprocessable Entity"]
        };
        assert!(errors.iter().any(|error| refused.json()["error"] == *error), "{shown}: {}", refused.text());
        refused.expect_error(status, field);
    }
    assert_eq!(gateway.get(PATH).await.expect(200).json()["measurements"], json!([]));
    gateway.measure(&device, "t", 2).await;
    assert_eq!(value_of(&consumer.receive().await.json()), 2, "the invalid requests caused no notifications");
}

// `limits.body_bytes` and `limits.bulk_bytes`: an oversized body gets 413 before it is fully read, with or without
// `Content-Length`.
#[tokio::test]
async fn bodies_over_the_limit_are_413() {
    let gateway = Gateway::with_config("[limits]\nbody_bytes = 2000\nbulk_bytes = 8000").await;
    let device = gateway.device("pump").await;
    let sized = |bytes: usize| -> String {
        let mut one = measurement(&device, "t", 1);
        one["note"] = json!("");
        let missing = bytes - one.to_string().len();
        one["note"] = json!("x".repeat(missing));
        one.to_string()
    };
    let post = async |body: String| gateway.call("POST", PATH).body("application/json", body).await;
    post(sized(2000)).await.expect(201);
    post(sized(2001)).await.expect_error(413, "2000 bytes (limits.body_bytes)");
    post(sized(8001)).await.expect_error(413, "8000 bytes (limits.bulk_bytes)");
    let bulk = format!(r#"{{"measurements":[{},{},{}]}}"#, sized(2000), sized(2000), sized(2000));
    post(bulk).await.expect(201);
    post(format!(r#"{{"measurements":[{}]}}"#, vec![sized(2000); 4].join(","))).await.expect_error(413, "8000");
    let object = json!({"note": "x".repeat(2000)});
    gateway.post("/inventory/managedObjects", &object).await.expect_error(413, "2000");
    gateway.post("/notification2/subscriptions", &object).await.expect_error(413, "2000 bytes (limits.body_bytes)");

    let head = format!(
        "POST {PATH} HTTP/1.1\r\nHost: x\r\nConnection: close\r\nTransfer-Encoding: chunked\r\n\
         Authorization: Basic ZWRnZS9hZG1pbjpjb3JyZWN0IGhvcnNlIGJhdHRlcnkgc3RhcGxl\r\n\r\n"
    );
    let chunks = format!("1000\r\n{}\r\n", " ".repeat(0x1000)).repeat(4) + "0\r\n\r\n";
    let response = raw_request(gateway.addr, (head + &chunks).as_bytes()).await;
    assert!(response.starts_with("HTTP/1.1 413 "), "{response}");
}

// Many clients can be configured to compress JSON. The error must not call such a body malformed.
#[tokio::test]
async fn compressed_body_gets_415_with_accept_encoding() {
    let gateway = Gateway::start().await;
    let device = gateway.device("pump").await;
    let body = measurement(&device, "t", 1).to_string();
    for (headers, status) in [
        ("Content-Encoding: gzip\r\n", 415),
        ("Content-Encoding: identity\r\nContent-Encoding: deflate\r\n", 415),
        ("Content-Encoding: identity\r\n", 201),
        ("Content-Encoding: Identity\r\n", 201),
        ("", 201),
    ] {
        let head = format!("POST {PATH} HTTP/1.1\r\nHost: x\r\nConnection: close\r\n{ADMIN_AUTH_HEADER}{headers}");
        let request = format!("{head}Content-Length: {}\r\n\r\n{body}", body.len());
        let response = raw_request(gateway.addr, request.as_bytes()).await.to_ascii_lowercase();
        assert!(response.starts_with(&format!("http/1.1 {status} ")), "{headers}: {response}");
        assert_eq!(response.contains("\r\naccept-encoding: identity\r\n"), status == 415, "{headers}: {response}");
    }
    let list = gateway.get(&format!("{PATH}?source={device}")).await.expect(200).json();
    assert_eq!(values(&list), [1, 1, 1]);
}

// `limits.frame_bytes`.
#[tokio::test]
async fn oversized_frame_gets_413_and_stores_nothing() {
    let gateway = Gateway::with_config("[limits]\nframe_bytes = 1000").await;
    let device = gateway.device("pump").await;
    let mut large = measurement(&device, "t", 1);
    large["note"] = json!("x".repeat(1000));
    gateway.post_measurement(&large).await.expect(201);
    gateway.subscribe(&measurement_subscription("Sub1", &device)).await;
    let mut consumer = gateway.consumer("Sub1", "subA").await;
    gateway.post_measurement(&large).await.expect_error(413, "1000");
    gateway.measure(&device, "t", 2).await;
    assert_eq!(value_of(&consumer.receive().await.json()), 2);
    let list = gateway.get(&format!("{PATH}?source={device}")).await.expect(200).json();
    assert_eq!(values(&list), [2, 1]);
}

// `limits.fan_out_messages` and `limits.fan_out_bytes`.
#[tokio::test]
async fn excessive_fan_out_gets_413_and_stores_nothing() {
    let gateway = Gateway::with_config("[limits]\nfan_out_messages = 5\nfan_out_bytes = 2000").await;
    let device = gateway.device("pump").await;
    let mut consumers = Vec::new();
    for topic in ["Sub1", "Sub2", "Sub3"] {
        gateway.subscribe(&measurement_subscription(topic, &device)).await;
        consumers.push(gateway.consumer(topic, "subA").await);
    }
    let two = json!({"measurements": [measurement(&device, "t", 1), measurement(&device, "t", 2)]});
    gateway.post(PATH, &two).await.expect_error(413, "more than 5 messages");
    let mut large = measurement(&device, "t", 3);
    large["note"] = json!("x".repeat(700));
    gateway.post_measurement(&large).await.expect_error(413, "2000 bytes");
    gateway.measure(&device, "t", 4).await;
    for consumer in &mut consumers {
        assert_eq!(value_of(&consumer.receive().await.json()), 4);
    }
    let list = gateway.get(&format!("{PATH}?source={device}")).await.expect(200).json();
    assert_eq!(values(&list), [4]);
}

#[tokio::test]
async fn chunked_bodies_work_with_a_large_limit() {
    let gateway = Gateway::with_config("[limits]\nbulk_bytes = 268435456").await;
    let device = gateway.device("pump").await;
    let many: Vec<_> = (0..2000).map(|value| measurement(&device, "t", value)).collect();
    let body = json!({"measurements": many}).to_string().into_bytes();
    assert!(body.len() > 128 << 10);
    let chunks = Body::chunked(body.chunks(10_000).map(<[u8]>::to_vec).collect());
    let call = gateway.call("POST", PATH).body("application/json", chunks);
    call.await.expect(201);
}

#[tokio::test]
async fn unsupported_methods_get_405_with_allow() {
    let gateway = Gateway::shared().await;
    for (method, path, allowed) in [
        ("PUT", PATH, "GET, POST"),
        ("BREW", PATH, "GET, POST"),
        ("POST", "/measurement/measurements/1", "GET"),
        ("PATCH", "/inventory/managedObjects", "POST"),
        ("POST", "/inventory/managedObjects/1", "GET, PUT, DELETE"),
        ("PUT", "/notification2/subscriptions", "GET, POST, DELETE"),
        ("PUT", "/notification2/subscriptions/1", "GET, DELETE"),
        ("PUT", "/notification2/token", "GET, POST"),
        ("GET", "/notification2/unsubscribe", "POST"),
        ("POST", "/notification2/consumer/", "GET"),
    ] {
        let refused = gateway.call(method, path).await;
        let shown = refused.header("allow").map(str::to_owned);
        refused.expect_error(405, "not allowed here");
        let has = |name: &str| shown.as_deref().is_some_and(|shown| shown.split(", ").any(|one| one == name));
        assert!(allowed.split(", ").all(has), "{method} {path}: {shown:?}");
    }
    for path in ["/", "/measurements", "/measurement/measurements/1/2", "/inventory/managedobjects"] {
        gateway.get(path).await.expect_error(404, "nothing at this path");
    }
}

#[tokio::test]
async fn csv_text_is_never_a_formula() {
    let gateway = Gateway::shared().await;
    let device = gateway.device("=2*21").await;
    let reading = json!({
        "source": {"id": device}, "type": "t", "time": "2026-03-01T12:00:00Z",
        "@a": {"b": {"value": -2.5, "unit": "+1,2"}}, "c": {"-d": {"value": 1, "unit": " -1+1"}},
    });
    gateway.post_measurement(&reading).await.expect(201);
    let table = gateway.get(PATH).header("Accept", "text/csv").await.expect(200).text();
    let cells: Vec<_> = table.lines().skip(1).map(|row| row.splitn(3, ',').last().unwrap()).collect();
    assert_eq!(cells, [r#"'=2*21,'@a.b,-2.5,"'+1,2""#, "'=2*21,c.-d,1,' -1+1"]);

    // A spreadsheet that expects semicolons or tabs ignores the quotes, and starts a cell after each of them.
    let reading = json!({
        "source": {"id": device}, "type": "t", "time": "2026-03-01T12:01:00Z",
        "x;=1;": {"y\t @2": {"value": 1, "unit": "a;\"+3\n-4;b-5"}},
    });
    gateway.post_measurement(&reading).await.expect(201);
    let table = gateway.get(PATH).header("Accept", "text/csv").await.expect(200).text();
    assert!(table.contains(",\"x;'=1;.y\t '@2\",1,\"a;\"\"'+3\n'-4;b-5\"\n"), "{table}");
    let history = format!("/tidegate/v1/history?value=id:{device}/x%3B%3D1%3B.y%09%20%402&from=2026-03-01&format=csv");
    let table = gateway.get(&history).await.expect(200).text();
    assert!(table.contains("x;'=1;.y\t '@2\"\n"), "{table}");
}

#[tokio::test]
async fn csv_links_lead_to_every_row_once() {
    let gateway = Gateway::shared().await;
    let device = gateway.device("pump").await;
    let reading = |value: u64| {
        let mut reading = measurement(&device, "a b", value);
        // Three readings share each time.
        reading["time"] = json!(format!("2026-03-01T14:00:{:02}.250+02:00", value / 3));
        reading
    };
    gateway.post(PATH, &json!({"measurements": (0..12).map(reading).collect::<Vec<_>>()})).await.expect(201);
    let oldest_first = format!("source={device}&dateFrom=2026-03-01&dateTo=2026-03-01T12:00:30Z&revert=false");
    for (query, expected) in [("type=a%20b", (0..12).rev().collect()), (&*oldest_first, (0..12).collect::<Vec<u64>>())]
    {
        let mut page = gateway.get(&format!("{PATH}?{query}")).header("Accept", "text/csv").await.expect(200);
        let mut found: Vec<u64> = Vec::new();
        loop {
            found.extend(page.text().lines().skip(1).map(|row| row.split(',').nth(4).unwrap().parse::<u64>().unwrap()));
            let Some(link) = page.header("link") else { break };
            let url = link.strip_suffix(">; rel=\"next\"").unwrap();
            let path = url.strip_prefix(&format!("<http://{}", gateway.addr)).unwrap().to_owned();
            // A new reading would shift numbered pages.
            gateway.post_measurement(&reading(150)).await.expect(201);
            page = gateway.get(&path).await.expect(200);
            assert_eq!(page.header("content-type"), Some("text/csv"));
        }
        assert_eq!(found, expected, "{query}");
    }
    gateway.get(&format!("{PATH}?after=7")).await.expect_error(422, "after: must be the value from a Link header");
}
