//! Runs the test vectors natively, and the cases that they cannot express.
#![allow(clippy::unwrap_used, reason = "tests")]

use json::Json;
use readings::Object;

fn decode(settings: &str, payload: &str) -> Result<Vec<Object>, String> {
    Json::parse(settings).unwrap().decode(&vectors::raw_message(payload.as_bytes()))
}

fn array(element: &str, count: usize) -> String {
    format!("[{}]", vec![element; count].join(","))
}

#[test]
fn vectors() {
    vectors::decoder("json", Json::parse, Json::decode);
}

#[test]
fn numbers_keep_their_digits_and_fragments_are_not_repeated() {
    let body = &decode("{}", r#"{"a":{"x":1.50},"b":12345678901234567890123,"a":{"y":1E+2}}"#).unwrap()[0].body;
    let expected = r#""a":{"x":{"value":1.50},"y":{"value":1E+2}},"b":{"b":{"value":12345678901234567890123}}}"#;
    assert_eq!(*body, format!(r#"{{"type":"telemetry",{expected}"#));
}

#[test]
fn source_key_has_the_pointers_of_the_device() {
    let key = |settings| Json::parse(settings).unwrap().target().source_key();
    assert_eq!(key(r#"{"device":"{1}","type":"{/kind}"}"#), None);
    assert_eq!(key(r#"{"device":"{/a}-{/b/c}"}"#).unwrap(), "{topic} {/a} {/b/c}");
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
    let error = Json::parse("{}").unwrap().decode(&vectors::raw_message(&[0xff, 1])).unwrap_err();
    assert!(error.starts_with("the payload is not UTF-8 text"), "{error}");
}
