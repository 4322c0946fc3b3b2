//! Runs the test vectors natively, and the cases that they cannot express.
#![allow(clippy::unwrap_used, reason = "tests")]

use json::Json;
use readings::{Object, RawMessage, time};
use serde_json::{Value, json};
use vectors::RecordingHost;

fn objects(decoder: &Json, message: &RawMessage<'_>) -> Result<Vec<Object>, String> {
    decoder.decode(message).map(|decoded| decoded.objects)
}

fn decode(settings: &str, payload: &str) -> Result<Vec<Object>, String> {
    objects(&Json::parse(settings).unwrap(), &vectors::raw_message(payload.as_bytes(), &RecordingHost::default()))
}

fn array(element: &str, count: usize) -> String {
    format!("[{}]", vec![element; count].join(","))
}

#[test]
fn vectors() {
    vectors::decoder("json", Json::parse, objects);
}

#[test]
fn numbers_keep_their_digits_and_fragments_are_not_repeated() {
    let body =
        &decode("{}", r#"{"a":{"x":1.50},"b":12345678901234567890123,"a":{"y":1E+2}}"#).unwrap()[0].body.to_json();
    let expected = r#""a":{"x":{"value":1.50},"y":{"value":1E+2}},"b":{"b":{"value":12345678901234567890123}}}"#;
    assert_eq!(*body, format!(r#"{{"type":"telemetry",{expected}"#));
}

#[test]
fn source_key_has_the_pointers_of_the_device() {
    let key = |settings| Json::parse(settings).unwrap().target().source_key();
    assert_eq!(key(r#"{"device":"{1}","type":"{/kind}"}"#), None);
    assert_eq!(key(r#"{"device":"{/a}-{/b/c}"}"#).unwrap(), "{topic} {/a} {/b/c}");
    assert_eq!(key(r#"{"device":"{/a}-{user}"}"#).unwrap(), "{topic} {user} {/a}");
}

#[test]
fn limits_give_errors() {
    assert!(decode("{}", &array("1", 990)).is_ok());
    assert_eq!(decode("{}", &array(r#"{"a":1}"#, 1000)).unwrap().len(), 1000);
    let long_names = format!(r#"{{"{}":{}}}"#, "x".repeat(10_000), array("1", 900));
    for (settings, payload, error) in [
        ("{}", "[".repeat(1 << 20), "the payload is nested more than 32 levels deep"),
        ("{}", array("1", 100_000), "the payload has more than 25000 JSON values"),
        ("{}", array("1", 991), "a measurement would have more than 990 series"),
        ("{}", array(r#"{"a":1}"#, 1001), "the payload gives more than 1000 objects"),
        ("{}", array(&long_names, 3), "the decoded objects have more than 512 KiB"),
        (r#"{"include":[]}"#, array("1", 10_001), "the payload has more than 10000 numbers"),
    ] {
        assert_eq!(decode(settings, &payload).unwrap_err(), error);
    }
}

#[test]
fn binary_payload_is_an_error() {
    let error =
        Json::parse("{}").unwrap().decode(&vectors::raw_message(&[0xff, 1], &RecordingHost::default())).unwrap_err();
    assert!(error.starts_with("the payload is not UTF-8 text"), "{error}");
}

#[test]
fn odd_payloads_are_read_or_reported() {
    vectors::decoder("odd-payloads", Json::parse, objects);
}

#[test]
fn objects_with_a_value_and_a_unit_are_read_or_reported() {
    vectors::decoder("value-objects", Json::parse, objects);
}

#[test]
fn defaults_read_what_is_unambiguous() {
    vectors::decoder("defaults", Json::parse, objects);
}

#[test]
fn families_read_the_usual_topics_of_their_devices() {
    vectors::decoder("families", Json::parse, objects);
}

#[test]
fn on_off_values_text_and_availability_are_reported() {
    vectors::decoder("discrete-values", Json::parse, objects);
}

#[test]
fn lack_of_a_value_is_reported() {
    vectors::decoder("unavailable-values", Json::parse, objects);
}

#[test]
fn nulls_are_limited_and_displace_no_text() {
    let host = RecordingHost::default();
    let payload = format!(r#"{{"a":{},"mode":"eco"}}"#, array("null", 5000));
    Json::parse("{}").unwrap().decode(&vectors::raw_message(payload.as_bytes(), &host)).unwrap();
    let values = host.values.take();
    assert_eq!((values.len(), &values["client/mode"]), (readings::discrete::MAX_VALUES + 1, &json!("eco")));
}

#[test]
fn byte_that_is_not_utf8_costs_no_value() {
    let host = RecordingHost::default();
    let message = vectors::raw_message(b"{\"t\":\"21.5 \xb0C\",\"unit\":\"\xb0C\",\"\xb5\":1}", &host);
    let body =
        &Json::parse(r#"{"numbersWithUnits":true}"#).unwrap().decode(&message).unwrap().objects[0].body.to_json();
    assert_eq!(body, r#"{"type":"telemetry","t":{"t":{"value":21.5,"unit":"°C"}},"µ":{"µ":{"value":1}}}"#);
}

#[test]
fn times_are_read_replaced_or_refused() {
    let groups: Vec<Value> = serde_json::from_str(include_str!("../../../tests/vectors/times.json")).unwrap();
    for group in groups {
        let mut settings = group["settings"].clone();
        settings["time"] = json!("/ts");
        for text in group["times"].as_array().unwrap() {
            let result = decode_time(&settings, text, vectors::ARRIVAL);
            match group["expected"].as_str() {
                Some("arrival") => assert_eq!(result, Ok((time::format(vectors::ARRIVAL), true)), "{text}"),
                Some(expected) => assert_eq!(result, Ok((expected.to_owned(), false)), "{text}"),
                None => assert!(
                    result.as_ref().is_err_and(|error| error.contains(group["error"].as_str().unwrap())),
                    "{text}: {result:?}"
                ),
            }
        }
    }
}

/// Returns the measurement's time, and whether there is a notice.
fn decode_time(settings: &Value, text: &Value, arrival: i64) -> Result<(String, bool), String> {
    let host = RecordingHost::default();
    let payload = json!({"ts": text, "t": 1}).to_string();
    let message = RawMessage { time: arrival, ..vectors::raw_message(payload.as_bytes(), &host) };
    let objects = Json::parse(&settings.to_string()).unwrap().decode(&message)?.objects;
    let body: Value = serde_json::from_str(&objects[0].body.to_json()).unwrap();
    Ok((body["time"].as_str().unwrap().to_owned(), !host.notices.take().is_empty()))
}

#[test]
fn right_time_is_kept_if_the_gateways_clock_is_wrong() {
    let right = "2027-06-01T12:00:00.000Z";
    for arrival in ["1970-01-01T00:01:00Z", "2019-02-14T10:12:00Z", "2026-12-01T00:00:00Z", "2099-01-01T00:00:00Z"] {
        let result = decode_time(&json!({"time": "/ts"}), &json!(right), time::parse(arrival).unwrap());
        assert_eq!(result, Ok((right.to_owned(), true)), "{arrival}");
    }
}

#[test]
fn only_settings_that_match_are_confirmed() {
    let settings = json!({
        "root": "/data", "time": "/ts", "include": ["a", "b.x"], "exclude": ["note", "c"], "units": {"a": "V", "y": "A"},
    });
    let decoder = Json::parse(&settings.to_string()).unwrap();
    let host = RecordingHost::default();
    decoder.decode(&vectors::raw_message(br#"{"data":{"a":1,"note":"x","b":{"z":1}}}"#, &host)).unwrap();
    let confirmed = host.confirmed.take();
    let mut unconfirmed: Vec<_> = decoder.expectations().into_iter().map(|expected| expected.subject).collect();
    unconfirmed.retain(|subject| !confirmed.contains(subject));
    assert_eq!(unconfirmed, ["time", "include:b.x", "exclude:c", "units:y"]);
    assert_eq!(host.notices.take().len(), 0, "values that are left out on purpose need no notice");
}

#[test]
fn notices_about_values_do_not_displace_others() {
    let host = RecordingHost::default();
    let payload = format!(r#"{{"ts":0,"t":1,"on":{}}}"#, array("true", 5000));
    Json::parse(r#"{"time":"/ts"}"#).unwrap().decode(&vectors::raw_message(payload.as_bytes(), &host)).unwrap();
    let notices = host.notices.take();
    assert_eq!((notices.len(), notices.contains_key("time:implausible")), (11, true));
}

/// A panic would be a trap in the gateway.
#[test]
fn no_small_change_of_a_message_panics() {
    let settings = [
        r#"{"time":"/ts","numericStrings":true,"numbersWithUnits":true,"exclude":["A"]}"#,
        r#"{"time":"/ts","timeFormat":"%a, %d %b %y %T %z","family":"tasmota"}"#,
    ];
    let payload = r#"{"ts":"Wed, 4 Mar 2026 08:15:30.5 +01:00","a":"-1.234,5e1 °C","b":[+1,2,5]}"#.as_bytes();
    let insertions = ["", "\"", "\\", ",", ":", ".", "-", " ", "9", "99999999999", "é", "−", "}", "(", "\0"];
    for decoder in settings.map(|settings| Json::parse(settings).unwrap()) {
        for offset in 0..payload.len() {
            for (inserted, removed) in insertions.iter().flat_map(|inserted| [(inserted, 0), (inserted, 1)]) {
                let changed = [&payload[..offset], inserted.as_bytes(), &payload[offset + removed..]].concat();
                let host = RecordingHost::default();
                let message = RawMessage { topic: "tele/a/SENSOR", ..vectors::raw_message(&changed, &host) };
                for object in decoder.decode(&message).unwrap_or_default().objects {
                    serde_json::from_str::<Value>(&object.body.to_json()).unwrap();
                }
            }
        }
    }
}
