//! Runs the test cases in `tests/vectors` against native builds of the example plugins. The gateway's tests run the
//! same cases against the components.
#![allow(clippy::unwrap_used, reason = "tests")]

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fs;

use readings::discrete::{DiscreteValue, NamedValues};
use readings::notices::Host;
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
    passes: Option<bool>,
    error: Option<String>,
}

impl Message {
    /// Returns the number at `pointer`, as the gateway would pass it.
    #[must_use]
    pub fn number(&self, pointer: &str) -> Option<f64> {
        self.body.pointer(pointer)?.as_f64()
    }

    /// Returns the string at `pointer`.
    #[must_use]
    pub fn text(&self, pointer: &str) -> Option<&str> {
        self.body.pointer(pointer)?.as_str()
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

/// The offset of Berlin in 2026, whose summer time lasts from March 29 to October 25, each at 01:00 UTC.
#[must_use]
pub fn berlin_offset(time: i64) -> i32 {
    if (1_774_746_000_000..1_792_890_000_000).contains(&time) { 7200 } else { 3600 }
}

/// Stands in for the gateway's conversion of units, with the units that the test cases use.
#[must_use]
pub fn convert_unit(number: f64, unit: &str, target: &str) -> Option<f64> {
    match (unit, target) {
        _ if unit.is_empty() || target.is_empty() => None,
        _ if unit == target => Some(number),
        ("°C" | "C", "°F") => Some(number * 1.8 + 32.0),
        ("°F", "°C") => Some((number - 32.0) / 1.8),
        ("C", "°C") => Some(number),
        ("W", "kW") => Some(number / 1000.0),
        ("kW", "W") | ("MW", "kW") => Some(number * 1000.0),
        _ => None,
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct DecoderMessage {
    topic: Option<String>,
    #[serde(default)]
    wildcards: Vec<String>,
    user: Option<String>,
    payload: String,
    /// A part of the text of each notice, by subject.
    #[serde(default)]
    notices: BTreeMap<String, String>,
    /// The on/off and text values by `DEVICE/NAME`, if the case checks them. `null` is an unavailable value.
    values: Option<BTreeMap<String, Value>>,
    expected: Option<Vec<Value>>,
    error: Option<String>,
}

/// Stands in for the gateway during one message.
#[derive(Debug, Default)]
pub struct RecordingHost {
    /// The user of the message.
    pub user: Option<String>,
    /// The text of each notice, by subject.
    pub notices: RefCell<BTreeMap<String, String>>,
    /// The confirmed subjects.
    pub confirmed: RefCell<Vec<String>>,
    /// The on/off and text values, by `DEVICE/NAME`.
    pub values: RefCell<BTreeMap<String, Value>>,
    /// Returns the offset of the site's zone at a time. Without it, the site is in UTC.
    pub site_zone: Option<fn(i64) -> i32>,
    /// The state of the message's source.
    pub state: RefCell<Vec<u8>>,
}

impl Host for RecordingHost {
    fn report(&self, subject: &str, text: &str) {
        self.notices.borrow_mut().entry(subject.to_owned()).or_insert_with(|| text.to_owned());
    }

    fn confirm(&self, subject: &str) {
        self.confirmed.borrow_mut().push(subject.to_owned());
    }

    fn user(&self) -> Option<String> {
        self.user.clone()
    }

    fn site_offset(&self, time: i64) -> i32 {
        self.site_zone.map_or(0, |offset_at| offset_at(time))
    }

    fn state(&self) -> &RefCell<Vec<u8>> {
        &self.state
    }

    /// The gateway's own tests cover hubs, because it is the gateway that follows them.
    fn report_hub(&self, _name: &str, _is_online: Option<bool>) {}

    fn report_values(&self, device: &str, _id_type: Option<&str>, _time: Option<i64>, values: NamedValues) {
        for (name, value) in values {
            let value = match value {
                DiscreteValue::OnOff(is_on) => json!(is_on),
                DiscreteValue::Text(text) => json!(text),
                DiscreteValue::Unavailable => Value::Null,
            };
            self.values.borrow_mut().insert(format!("{device}/{name}"), value);
        }
    }
}

/// Returns a message from the client `client` on the topic `hall/temp`.
#[must_use]
pub fn raw_message<'a>(payload: &'a [u8], host: &'a RecordingHost) -> RawMessage<'a> {
    RawMessage { topic: "hall/temp", wildcards: &[], client_id: "client", payload, time: ARRIVAL, host }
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
    run_cases(
        name,
        parse,
        |case, decoder, DecoderMessage { topic, wildcards, user, payload, notices, values, expected, error }| {
            let host = RecordingHost { user: user.clone(), ..RecordingHost::default() };
            let default = raw_message(payload.as_bytes(), &host);
            let message = RawMessage { topic: topic.as_deref().unwrap_or(default.topic), wildcards, ..default };
            let to_json = |Object { api, device, body }| {
                let body: Value = serde_json::from_str(&body.to_json()).unwrap();
                json!({"api": api, "device": device, "body": body})
            };
            let actual = decode(decoder, &message).map(|objects| objects.into_iter().map(to_json).collect::<Vec<_>>());
            assert_eq!(actual, expected.clone().ok_or_else(|| error.clone().unwrap()), "{case}: {payload}");
            if let Some(values) = values {
                assert_eq!(host.values.take(), *values, "{case}: {payload}");
            }
            let reported = if actual.is_ok() { host.notices.take() } else { BTreeMap::new() };
            assert!(reported.keys().eq(notices.keys()), "{case}: {payload}: {reported:?}");
            for (subject, part) in notices {
                assert!(reported[subject].contains(part), "{case}: {payload}: {reported:?}");
            }
        },
    );
}

/// Runs a filter's test cases. Each case creates a new filter and evaluates its messages in order.
///
/// # Panics
/// Panics if a case fails.
pub fn filter<F, S>(
    name: &str,
    parse: impl Fn(&str) -> Result<F, String>,
    passes: impl Fn(&F, &mut Option<S>, &Message) -> bool,
) {
    fallible_filter(name, parse, |filter, state, message| Ok(passes(filter, state, message)));
}

/// Like [`filter`], for a filter that can fail on a message.
///
/// # Panics
/// Panics if a case fails.
pub fn fallible_filter<F, S>(
    name: &str,
    parse: impl Fn(&str) -> Result<F, String>,
    passes: impl Fn(&F, &mut Option<S>, &Message) -> Result<bool, String>,
) {
    let parse = |settings: &str| Ok((parse(settings)?, BTreeMap::new()));
    run_cases(name, parse, |case, (filter, states), message: &Message| {
        let state = states.entry(message.source.clone()).or_default();
        let expected = message.passes.ok_or_else(|| message.error.clone().unwrap());
        assert_eq!(passes(filter, state, message), expected, "{case}: {message:?}");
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
