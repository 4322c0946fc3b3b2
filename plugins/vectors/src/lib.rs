//! Runs the test cases in `tests/vectors` against native builds of the example plugins. The gateway's tests run the
//! same cases against the components.
#![allow(clippy::unwrap_used, reason = "tests")]

use std::fs;

use readings::{Object, RawMessage};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::value::RawValue;
use serde_json::{Value, json};

#[derive(Deserialize)]
struct TestCase<M> {
    name: String,
    settings: Box<RawValue>,
    error: Option<String>,
    #[serde(default = "Vec::new")]
    messages: Vec<M>,
}

/// An input message in a filter's test case.
#[derive(Debug, Deserialize)]
pub struct Message {
    /// The id of the message's source.
    #[serde(default)]
    pub source: String,
    /// The message's timestamp, if it has one.
    pub time: Option<String>,
    #[serde(default)]
    body: Value,
    passes: bool,
}

impl Message {
    /// Returns the number at `pointer`, as the gateway would pass it.
    #[must_use]
    pub fn number(&self, pointer: &str) -> Option<f64> {
        self.body.pointer(pointer)?.as_f64()
    }

    /// Returns the JSON text at `pointer`.
    #[must_use]
    pub fn json(&self, pointer: &str) -> Option<String> {
        self.body.pointer(pointer).map(Value::to_string)
    }
}

#[derive(Deserialize)]
struct TransformMessage {
    body: String,
    expected: Option<String>,
    error: Option<String>,
}

/// The time at which the messages of a decoder's test cases arrive: 2026-10-25T01:10:00Z.
pub const ARRIVAL: i64 = 1_792_890_600_000;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct DecoderMessage {
    topic: Option<String>,
    #[serde(default)]
    wildcards: Vec<String>,
    payload: String,
    expected: Option<Vec<Value>>,
    error: Option<String>,
}

/// Returns a message from the client `client` on the topic `hall/temp`.
#[must_use]
pub fn raw_message(payload: &[u8]) -> RawMessage<'_> {
    RawMessage { topic: "hall/temp", wildcards: &[], client_id: "client", payload, time: ARRIVAL }
}

/// Runs a decoder's test cases.
///
/// # Panics
/// Panics if a case fails.
pub fn decoder<D>(
    name: &str,
    parse: impl Fn(&str) -> Result<D, String>,
    decode: impl Fn(&D, &RawMessage<'_>) -> Result<Vec<Object>, String>,
) {
    run_cases(name, parse, |case, decoder, DecoderMessage { topic, wildcards, payload, expected, error }| {
        let default = raw_message(payload.as_bytes());
        let message = RawMessage { topic: topic.as_deref().unwrap_or(default.topic), wildcards, ..default };
        let to_json = |Object { api, device, body }| {
            let body: Value = serde_json::from_str(&body).unwrap();
            json!({"api": api, "device": device, "body": body})
        };
        let actual = decode(decoder, &message).map(|objects| objects.into_iter().map(to_json).collect::<Vec<_>>());
        assert_eq!(actual, expected.clone().ok_or_else(|| error.clone().unwrap()), "{case}: {payload}");
    });
}

/// Runs a filter's test cases. Each case creates a new filter and evaluates its messages in order.
///
/// # Panics
/// Panics if a case fails.
pub fn filter<F>(name: &str, parse: impl Fn(&str) -> Result<F, String>, passes: impl Fn(&mut F, &Message) -> bool) {
    run_cases(name, parse, |case, filter, message: &Message| {
        assert_eq!(passes(filter, message), message.passes, "{case}: {message:?}");
    });
}

/// Runs a transform's test cases.
///
/// # Panics
/// Panics if a case fails.
pub fn transform<T>(
    name: &str,
    parse: impl Fn(&str) -> Result<T, String>,
    apply: impl Fn(&mut T, &str) -> Result<String, String>,
) {
    run_cases(name, parse, |case, transform, TransformMessage { body, expected, error }| {
        let expected = expected.clone().ok_or_else(|| error.clone().unwrap());
        assert_eq!(apply(transform, body), expected, "{case}: {body}");
    });
}

fn run_cases<M: DeserializeOwned, P>(
    name: &str,
    parse: impl Fn(&str) -> Result<P, String>,
    check: impl Fn(&str, &mut P, &M),
) {
    let file = format!("{}/../../tests/vectors/{name}.json", env!("CARGO_MANIFEST_DIR"));
    let cases: Vec<TestCase<M>> = serde_json::from_slice(&fs::read(file).unwrap()).unwrap();
    for TestCase { name, settings, error, messages } in cases {
        assert!(error.is_some() || !messages.is_empty(), "{name}: the case has neither an error nor messages");
        match parse(settings.get()) {
            Ok(mut plugin) => {
                assert_eq!(None, error, "{name}");
                messages.iter().for_each(|message| check(&name, &mut plugin, message));
            }
            Err(text) => assert_eq!(Some(text), error, "{name}"),
        }
    }
}
