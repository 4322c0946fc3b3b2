//! Compares typed measurements with the same ones in JSON.
#![allow(clippy::unwrap_used, reason = "tests")]

use std::sync::Arc;

use proptest::collection::btree_map;
use proptest::option;
use proptest::prelude::*;
use serde_json::json;
use tidegate_base::config::Config;
use tidegate_base::json::InvalidInput;
use tidegate_base::reading::ReadingValue;
use tidegate_base::time::timestamps::{END_MS, format_ms};
use tidegate_base::typed_measurement::{ReadingSpans, TypedMeasurement};

use crate::parsed_object::{ObjectLimits, ParsedObject};

const ARRIVAL_MS: i64 = 1_630_672_141_664;
/// With each kind of escape, and characters of each length.
const NAME: &str = "[abA1_ ./\"\\\\\\x00\\x08-\\x0d\\x1f\\x7f\\x85°\u{2028}€😀]{1,6}";
const NUMBER: &str = "-?(0|[1-9][0-9]{0,24})(\\.[0-9]{1,4})?([eE][+-]?[0-9]{1,2})?";

/// The fragment, the series, the number and the unit.
type Parts<'a> = (&'a str, &'a str, &'a str, Option<&'a str>);

fn limits() -> ObjectLimits {
    ObjectLimits::from(&Config::default())
}

fn render(kind: &str, time_ms: Option<i64>, readings: &[Parts<'_>]) -> Result<ParsedObject, InvalidInput> {
    let mut text = String::new();
    let mut push = |part: &str| {
        let start = text.len() as u32;
        text.push_str(part);
        start..text.len() as u32
    };
    let mut spans = Vec::new();
    for (fragment, series, number, unit) in readings {
        spans.push(ReadingSpans {
            fragment: push(fragment),
            series: push(series),
            number: push(number),
            unit: unit.map(&mut push),
        });
    }
    let typed = TypedMeasurement::new(kind.to_owned(), time_ms, text, spans.into_iter())?;
    ParsedObject::from_typed(&Arc::new(typed), ARRIVAL_MS, limits())
}

/// Everything that is stored, and everything that rules see.
fn describe(object: ParsedObject) -> Vec<String> {
    let ParsedObject::Measurement(new) = object else { panic!("not a measurement") };
    let mut lines = vec![format!("{:?}", (&new.body, &new.kind, &new.time, new.time_ms, new.series_hash))];
    new.readings().for_each(|reading| {
        let ReadingValue::Number(value) = reading.value else { panic!("not a number") };
        lines.push(format!("{:?}", (value.name, value.number, value.text, &value.unit)));
    });
    lines
}

proptest! {
    #[test]
    fn the_body_has_the_same_bytes_as_from_json(
        kind in NAME,
        time_ms in option::of(0..END_MS),
        fragments in btree_map(NAME, btree_map(NAME, (NUMBER, option::of(prop_oneof!["", NAME])), 1..4), 0..4),
    ) {
        let mut fields = vec![format!(r#""type":{}"#, json!(kind))];
        fields.extend(time_ms.map(|time_ms| format!(r#""time":"{}""#, format_ms(time_ms))));
        let mut readings: Vec<Parts<'_>> = Vec::new();
        // Drivers do not sort their readings.
        for (fragment, all_series) in fragments.iter().rev() {
            let mut written = Vec::new();
            for (series, (number, unit)) in all_series {
                readings.push((fragment, series, number, unit.as_deref()));
                let unit = unit.as_ref().map(|unit| format!(r#","unit":{}"#, json!(unit))).unwrap_or_default();
                written.push(format!(r#"{}:{{"value":{number}{unit}}}"#, json!(series)));
            }
            fields.push(format!("{}:{{{}}}", json!(fragment), written.join(",")));
        }
        let parsed = ParsedObject::parse("measurements", &format!("{{{}}}", fields.join(",")), ARRIVAL_MS, limits());
        prop_assert_eq!(describe(render(&kind, time_ms, &readings).unwrap()), describe(parsed.unwrap()));
    }
}

#[test]
fn only_finite_json_numbers_reach_the_body() {
    let error = |number| render("t", None, &[("f", "s", number, None)]).err().unwrap().to_string();
    for number in ["", "-", "01", "1.", "+1", "1 ", "-inf", "NaN", "null", r#"1},"x":{"value":2"#] {
        assert_eq!(error(number), "f.s.value: must be a number", "{number}");
    }
    assert_eq!(error("1e999"), "f.s.value: is out of range");
}

#[test]
fn the_rules_of_the_api_apply() {
    let long = "x".repeat(257);
    let huge = "x".repeat(Config::default().limits.body_bytes);
    let names: Vec<_> = (0..1000).map(|index| index.to_string()).collect();
    let named = |fragment, series| (fragment, series, "1", None);
    let many: Vec<_> = names.iter().map(|name| named(name.as_str(), "s")).collect();
    assert!(render("t", None, &many[1..]).is_ok());
    for (result, reason) in [
        (render(&long, None, &[]), "type: is longer than 256 characters"),
        (render("t", Some(-1), &[]), "time: must be in the years"),
        (render("t", Some(END_MS), &[]), "time: must be in the years"),
        (render("t", None, &[named("", "s")]), "is empty"),
        (render("t", None, &[named("f", &long)]), "the name is longer"),
        (render("t", None, &[named("source", "id")]), "source: the name is reserved"),
        (render("t", None, &[named("id", "s")]), "id: the name is reserved"),
        (render("t", None, &[named("f", "a"), named("g", "a"), named("f", "b")]), "f: occurs twice"),
        (render("t", None, &[named("f", "a"), named("f", "a")]), "f.a: occurs twice"),
        (render("t", None, &many), "has more than 1000 fields"),
        (render("t", None, &[("f", "s", "1", Some(&huge))]), "limits.body_bytes"),
    ] {
        let error = result.err().unwrap().to_string();
        assert!(error.contains(reason), "{error}");
    }
}
