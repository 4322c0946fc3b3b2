//! Runs the test vectors natively, and the cases that they cannot express.
#![allow(clippy::unwrap_used, reason = "tests")]

use senml::Senml;
use vectors::RecordingHost;

fn error(payload: &[u8]) -> String {
    Senml::parse("{}").unwrap().decode(&vectors::raw_message(payload, &RecordingHost::default())).unwrap_err()
}

#[test]
fn vectors() {
    vectors::decoder("senml", Senml::parse, Senml::decode);
}

#[test]
fn source_key_has_the_base_name_if_the_device_does() {
    let key = |settings| Senml::parse(settings).unwrap().target().source_key();
    assert_eq!(key("{}").unwrap(), "{topic} {/0/bn}");
    assert_eq!(key(r#"{"device":"{1}"}"#), None);
}

#[test]
fn cbor_is_an_error() {
    assert!(error(&[0x81, 0xa1, 0x02, 0x01]).contains("not in CBOR"));
}

#[test]
fn limits_give_errors() {
    let pack = |count, record: &dyn Fn(usize) -> String| {
        error(format!("[{}]", (0..count).map(record).collect::<Vec<_>>().join(",")).as_bytes())
    };
    let errors = [
        (pack(2001, &|_| "{}".into()), "the payload has more than 2000 records"),
        (pack(991, &|_| r#"{"v":1}"#.into()), "record 991: a measurement would have more than 990 series"),
        (pack(1001, &|t| format!(r#"{{"t":{t},"v":1}}"#)), "record 1001: the payload gives more than 1000 objects"),
        (pack(1, &|_| format!(r#"{{"bn":"{}"}}"#, "x".repeat(257))), "record 1: `bn` has more than 256 bytes"),
        (pack(1, &|_| format!(r#"{{"bv":{}}}"#, "1".repeat(65))), "record 1: `bv` has more than 64 characters"),
        (
            pack(1, &|_| format!(r#"{{"vs":"{}"}}"#, "x".repeat(600_000))),
            "record 1: the decoded objects have more than 512 KiB",
        ),
    ];
    for (actual, expected) in errors {
        assert_eq!(actual, expected);
    }
}
