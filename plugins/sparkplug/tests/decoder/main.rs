//! The decoder against a model of the gateway. Field numbers and type codes are those of the specification.
#![allow(clippy::unwrap_used, reason = "tests")]

mod limits;
mod metrics;
mod properties;
mod sessions;
mod templates;

use serde_json::{Value, json};
use sparkplug::protocol::wire::Field::{self, Bytes, Double, Float, Varint};
use sparkplug::protocol::wire::encode;
use sparkplug::testing::{ModelInput, NOW};
use sparkplug::wit::DiscreteValue;
use sparkplug::{Outcome, Report};

const INT32: u64 = 3;
const STRING: u64 = 12;
const TEMPLATE: u64 = 19;
const HISTORICAL: (u64, Field<'_>) = (5, Varint(1));

fn int(value: u64) -> (u64, Field<'static>) {
    (10, Varint(value))
}

fn ago(ms: i64) -> (u64, Field<'static>) {
    (3, Varint((NOW - ms).cast_unsigned()))
}

fn named(name: &str, alias: u64, datatype: u64, rest: &[(u64, Field<'_>)]) -> Vec<u8> {
    [encode(&[(1, Bytes(name.as_bytes())), (4, Varint(datatype))]), aliased(alias, rest)].concat()
}

fn aliased(alias: u64, rest: &[(u64, Field<'_>)]) -> Vec<u8> {
    [encode(&[(2, Varint(alias))]), encode(rest)].concat()
}

fn property(key: &str, value: (u64, Field<'_>)) -> Vec<u8> {
    let other = encode(&[(3, Varint(7))]);
    encode(&[(1, Bytes(b"engLow")), (1, Bytes(key.as_bytes())), (2, Bytes(&other)), (2, Bytes(&encode(&[value])))])
}

/// The value of a template, to append to a metric. `rest` has the template's other fields.
fn template(members: &[Vec<u8>], rest: &[(u64, Field<'_>)]) -> Vec<u8> {
    let fields: Vec<_> = members.iter().map(|member| (2, Bytes(member))).chain(rest.iter().copied()).collect();
    encode(&[(18, Bytes(&encode(&fields)))])
}

fn instance(name: &str, alias: u64, members: &[Vec<u8>]) -> Vec<u8> {
    [named(name, alias, TEMPLATE, &[]), template(members, &[(4, Bytes(b"Type")), (5, Varint(0))])].concat()
}

fn payload(seq: u64, metrics: &[Vec<u8>]) -> Vec<u8> {
    let mut fields: Vec<_> = metrics.iter().map(|metric| (2, Bytes(metric))).collect();
    fields.push((3, Varint(seq % 256)));
    encode(&fields)
}

fn bodies(outcome: &Outcome) -> Vec<Value> {
    outcome.objects.iter().map(|object| serde_json::from_str(&object.body.to_json()).unwrap()).collect()
}

/// The newest live values by name, without `online`. An unavailable one is `null`.
fn values(outcome: &Outcome) -> Value {
    let mut values = json!({});
    for body in bodies(outcome).iter().filter(|body| body["type"] == "telemetry") {
        for (fragment, all_series) in body.as_object().unwrap() {
            for (series, reading) in all_series.as_object().into_iter().flatten() {
                values[&*readings::measurement::selector(fragment, series)] = reading["value"].clone();
            }
        }
    }
    for report in outcome.reports.iter().filter(|report| !is_availability(report)) {
        report.unavailable.iter().for_each(|name| values[name] = Value::Null);
        for named in &report.values {
            values[&named.name] = match &named.value {
                DiscreteValue::OnOff(is_on) => json!(is_on),
                DiscreteValue::Text(text) => json!(text),
            };
        }
    }
    values
}

fn is_availability(report: &Report) -> bool {
    report.values.iter().any(|value| value.name == "online")
}

fn counts_as_dropped(outcome: &Outcome) -> bool {
    outcome.notices.iter().any(|(subject, _)| subject.starts_with("dropped:"))
}

/// `online` by device.
fn online(outcome: &Outcome) -> Value {
    let reports = outcome.reports.iter().filter(|report| is_availability(report));
    reports.map(|report| (&report.device, matches!(report.values[0].value, DiscreteValue::OnOff(true)))).collect()
}

fn unusable(outcome: &Outcome) -> Vec<&str> {
    outcome.announcement.as_ref().unwrap().unusable.iter().map(|entity| &*entity.name).collect()
}

fn asks_for_rebirth(outcome: &Outcome) -> bool {
    outcome.rebirth.as_ref().is_some_and(|request| request.is_needed && request.topic == "spBv1.0/g/NCMD/n")
}

#[track_caller]
fn assert_notice(outcome: &Outcome, part: &str) {
    assert!(outcome.notices.iter().any(|(_, text)| text.contains(part)), "{:?}", outcome.notices);
}
