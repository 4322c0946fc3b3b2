//! Drives the processor as the gateway does, with a simulated clock.
#![allow(clippy::unwrap_used, reason = "tests")]

use std::collections::BTreeMap;

use readings::time;
use serde_json::{Value, json};
use window::{Host, Message, Outcome, Window};

/// 2026-01-01T00:00:00Z.
const START: i64 = 1_767_225_600_000;
const YEAR: i64 = 365 * 86_400_000;
const HOUR: i64 = 3_600_000;
const HOST: Host = Host { site_offset: vectors::berlin_offset, convert: vectors::convert_unit };

struct Source {
    window: Window,
    now: i64,
    state: Vec<u8>,
    wake_after: Option<u32>,
    emitted: Vec<Value>,
}

impl Source {
    fn new(settings: &str) -> Self {
        // The gateway's clock disagrees with the device's.
        let now = START + YEAR + 1234;
        Self {
            window: Window::parse(settings, HOST).unwrap(),
            now,
            state: Vec::new(),
            wake_after: None,
            emitted: Vec::new(),
        }
    }

    /// Returns whether the message was late, and whether it passed.
    fn commit(&mut self, outcome: Outcome) -> (bool, bool) {
        assert!(outcome.state.len() <= 60 << 10);
        assert_eq!(outcome.state.is_empty(), outcome.wake_after.is_none());
        self.emitted.extend(outcome.aggregates.iter().map(|it| serde_json::from_str::<Value>(&it.body).unwrap()));
        (self.state, self.wake_after) = (outcome.state, outcome.wake_after);
        (outcome.late, outcome.passes)
    }

    fn process(&mut self, (api, action): (&str, &str), kind: &str, offset: i64, body: &Value) -> (bool, bool) {
        let (time, body) = (time::format(START + offset), body.to_string());
        let message = Message { api, action, kind: Some(kind), time: Some(&time), body: &body };
        self.commit(self.window.process(&message, "42", &self.state, self.now).unwrap())
    }

    fn measure(&mut self, kind: &str, offset: i64, body: &Value) -> (bool, bool) {
        self.process(("measurements", "CREATE"), kind, offset, body)
    }

    fn send(&mut self, offset: i64, value: f64) -> (bool, bool) {
        self.measure("t", offset, &json!({"f": {"s": {"value": value}}}))
    }

    fn wake(&mut self) {
        self.now += i64::from(self.wake_after.unwrap());
        self.commit(self.window.wake("42", &self.state, self.now).unwrap());
    }

    /// Returns the count and lateness of the aggregates since the last call.
    fn take(&mut self) -> Vec<(u64, bool)> {
        let summary = |it: Value| (it["f"]["s"]["count"].as_u64().unwrap(), it["tidegate_Window"]["late"] == true);
        self.emitted.drain(..).map(summary).collect()
    }
}

fn many_series(count: usize, prefix: &str) -> Value {
    json!({"f": (0..count).map(|index| (format!("{prefix}{index}"), json!({"value": 1}))).collect::<BTreeMap<_, _>>()})
}

#[test]
fn later_message_of_the_same_type_closes_the_window() {
    let mut source = Source::new(r#"{"seconds":60}"#);
    source.measure("t", 5000, &json!({"f": {"s": {"value": 1, "unit": "°C"}, "note": "x"}, "g": {"\"": {"value": 7}}}));
    source.measure("t", 59_999, &json!({"f": {"s": {"value": 4, "unit": "°C"}}}));
    source.measure("other", 60_000, &json!({"f": {"s": {"value": 9}}}));
    assert_eq!(source.take(), []);
    source.send(60_000, 9.0);
    let expected = json!({
        "source": {"id": "42"}, "type": "t", "time": "2026-01-01T00:00:00.000Z",
        "f": {"s": {"value": 2.5, "min": 1, "max": 4, "count": 2, "unit": "°C"}},
        "g": {"\"": {"value": 7, "min": 7, "max": 7, "count": 1}},
        "tidegate_Window": {"seconds": 60, "late": false},
    });
    assert_eq!(source.emitted, [expected]);
}

#[test]
fn timer_closes_the_window_and_then_empties_the_state() {
    let mut source = Source::new("{}");
    source.send(5000, 1.0);
    assert_eq!(source.wake_after, Some(65_000));
    source.now += 1000;
    source.send(50_000, 1.0);
    assert_eq!(source.wake_after, Some(20_000));
    source.wake();
    assert_eq!((source.take(), source.wake_after), (vec![(2, false)], Some(30 * 86_400_000)));
    source.wake();
    assert!(source.state.is_empty());
}

#[test]
fn other_messages_pass_and_keep_the_timer() {
    let mut source = Source::new("{}");
    source.send(0, 1.0);
    source.now += 1000;
    let series = many_series(1, "s");
    for (api, body) in [
        (("events", "CREATE"), &series),
        (("measurements", "DELETE"), &series),
        (("measurements", "CREATE"), &json!({"f": {"s": 1}})),
        (("measurements", "CREATE"), &many_series(1001, "s")),
        (("measurements", "CREATE"), &many_series(1, &"s".repeat(256 << 10))),
    ] {
        assert_eq!(source.process(api, "t", 90_000, body), (false, true));
        assert_eq!((source.take(), source.wake_after), (vec![], Some(69_000)));
    }
}

#[test]
fn late_messages_follow_the_setting() {
    for (late, passes, expected) in [("separate", false, &[(2, true)][..]), ("drop", false, &[]), ("pass", true, &[])] {
        let mut source = Source::new(&format!(r#"{{"late":"{late}"}}"#));
        source.send(0, 1.0);
        source.send(60_000, 1.0);
        assert_eq!(source.take(), [(1, false)]);
        assert_eq!([source.send(1, 1.0), source.send(2, 1.0)], [(true, passes); 2]);
        source.send(60_001, 1.0);
        assert_eq!(source.take(), expected);
    }
}

#[test]
fn rest_of_a_window_is_late_after_a_long_outage() {
    let mut source = Source::new("{}");
    source.send(0, 1.0);
    source.wake();
    assert_eq!(source.take(), [(1, false)]);
    source.now += 3 * 86_400_000;
    source.commit(source.window.wake("42", &source.state, source.now).unwrap());
    source.send(30_000, 1.0);
    source.send(60_000, 1.0);
    source.send(120_000, 1.0);
    assert_eq!(source.take(), [(1, true), (1, false)]);
}

#[test]
fn times_from_the_future_do_not_make_later_messages_late() {
    let mut source = Source::new(r#"{"late":"drop"}"#);
    for second in 0..3600 {
        source.now += 1000;
        assert_eq!(source.send(second * 1000, 1.0), (false, false), "{second}");
        if second % 120 == 59 {
            source.send((73 + second / 120) * YEAR, 1.0);
        }
    }
    assert_eq!(source.take().iter().filter(|(count, _)| *count == 60).count(), 59);
    assert!(source.state.len() < 300, "the ranges should be limited");
}

#[test]
fn sparse_windows_are_remembered() {
    let mut source = Source::new("{}");
    (0..20).for_each(|index| assert_eq!(source.send(index * 300_000, 1.0), (false, false)));
    (0..19).for_each(|index| assert_eq!(source.send(index * 300_000, 1.0), (true, false)));
}

#[test]
fn wrong_clocks_do_not_keep_a_window_open() {
    let mut source = Source::new("{}");
    for _ in 0..=21 {
        source.send(0, 1.0);
        source.now += 10_000;
    }
    assert_eq!(source.take(), [(22, false)], "the device's clock has stopped");
    source.send(60_000, 1.0);
    source.now -= YEAR;
    source.wake();
    assert_eq!(source.take(), [(1, false)], "the gateway's clock went back");
}

#[test]
fn a_jump_of_the_clock_splits_no_window() {
    for jump in [3_600_000, YEAR, -YEAR] {
        let mut source = Source::new("{}");
        let other = json!({"f": {"s": {"value": 1}}});
        for offset in [0, 10_000, 20_000] {
            source.send(offset, 1.0);
            source.measure("other", offset, &other);
            source.now += if offset == 0 { jump } else { 10_000 };
        }
        assert_eq!(source.take(), [], "{jump}");
        source.now -= 10_000;
        source.wake();
        assert_eq!(source.take(), [(3, false), (3, false)], "{jump}");
    }
}

#[test]
fn mean_does_not_overflow_or_leave_the_range() {
    for (values, mean) in [(&[f64::MAX; 3][..], f64::MAX), (&[1e308, 1e308, -1e308, -1e308], 0.0), (&[0.1; 3], 0.1)] {
        let mut source = Source::new("{}");
        values.iter().for_each(|value| _ = source.send(0, *value));
        source.wake();
        assert_eq!(source.emitted[0]["f"]["s"]["value"].as_f64(), Some(mean));
    }
}

#[test]
fn limits_and_inconvertible_units_close_windows_early() {
    let early = |messages: Vec<(String, Value)>| {
        let mut source = Source::new(r#"{"late":"drop"}"#);
        messages.iter().for_each(|(kind, body)| assert_eq!(source.measure(kind, 0, body), (false, false)));
        assert!(source.emitted.iter().all(|aggregate| aggregate["tidegate_Window"]["early"] == true));
        source.emitted.iter().map(|aggregate| aggregate["type"].as_str().unwrap().to_owned()).collect::<Vec<_>>()
    };
    let types = |count, body: Value| (0..count).map(|index: usize| (index.to_string(), body.clone())).collect();
    assert_eq!(early(types(65, many_series(1, "s"))), ["0"]);
    assert_eq!(early(types(200, many_series(1, "s"))).len(), 136);
    assert_eq!(early(types(2, many_series(1000, "s"))), ["0"]);
    assert_eq!(early(vec![("t".into(), many_series(1000, &"s".repeat(100))); 2]), ["t", "t"]);
    assert_eq!(
        early(["A", "V"].map(|unit| ("t".into(), json!({"f": {"s": {"value": 1, "unit": unit}}}))).into()),
        ["t"]
    );
}

#[test]
fn readings_are_converted_to_the_first_unit_of_their_window() {
    let mut source = Source::new("{}");
    for (value, unit) in [(2, "kW"), (4000, "W"), (9, "kW")] {
        source.measure("t", 0, &json!({"f": {"s": {"value": value, "unit": unit}}}));
    }
    source.wake();
    let series: Vec<_> = source.emitted.iter().map(|aggregate| &aggregate["f"]["s"]).collect();
    assert_eq!(series, [&json!({"value": 5, "min": 2, "max": 9, "count": 3, "unit": "kW"})]);
}

#[test]
fn a_reading_without_a_unit_splits_no_window() {
    let mut source = Source::new("{}");
    for (value, unit) in [(2, None), (4, Some("kW")), (5, None), (9000, Some("W"))] {
        source.measure("t", 0, &json!({"f": {"s": {"value": value, "unit": unit}}}));
    }
    source.wake();
    let series: Vec<_> = source.emitted.iter().map(|aggregate| &aggregate["f"]["s"]).collect();
    assert_eq!(series, [&json!({"value": 5, "min": 2, "max": 9, "count": 4, "unit": "kW"})]);
}

#[test]
fn windows_of_whole_hours_follow_the_sites_clocks() {
    for (hours, inside, start, length_hours) in [
        (24, "2026-01-10T23:30:00Z", "2026-01-10T23:00:00.000Z", 24),
        (24, "2026-03-29T21:59:59Z", "2026-03-28T23:00:00.000Z", 23),
        (24, "2026-07-01T21:59:59Z", "2026-06-30T22:00:00.000Z", 24),
        (24, "2026-10-24T22:00:00Z", "2026-10-24T22:00:00.000Z", 25),
        (8, "2026-10-25T06:59:00Z", "2026-10-24T22:00:00.000Z", 9),
        (2, "2026-03-29T01:30:00Z", "2026-03-29T01:00:00.000Z", 1),
        (2, "2026-10-25T01:30:00Z", "2026-10-25T00:00:00.000Z", 3),
        (1, "2026-10-25T01:30:00Z", "2026-10-25T01:00:00.000Z", 1),
    ] {
        let mut source = Source::new(&json!({"seconds": hours * 3600}).to_string());
        let first = time::parse(start).unwrap() - START;
        let end = first + length_hours * HOUR;
        for offset in [first, time::parse(inside).unwrap() - START, end - 1, end] {
            source.send(offset, 1.0);
        }
        let aggregate = &source.emitted[0];
        assert_eq!(aggregate["time"], start, "{inside}");
        assert_eq!(aggregate["tidegate_Window"]["seconds"], length_hours * 3600, "{inside}");
        assert_eq!(source.take(), [(3, false)], "{inside}");
    }
}

#[test]
fn bad_settings_and_states_are_errors() {
    for (settings, error) in [
        (r#"{"seconds":0}"#, "seconds: must be a whole number from 1 to 604800"),
        (r#"{"graceSeconds":0.5}"#, "graceSeconds: must be a whole number from 0 to 86400"),
        (r#"{"late":"keep"}"#, "late: must be `separate`, `drop` or `pass`"),
        (r#"{"second":1}"#, "second: unknown setting; the settings are seconds, graceSeconds, late"),
    ] {
        assert_eq!(Window::parse(settings, HOST).unwrap_err(), error);
    }
    let mut source = Source::new("{}");
    source.send(0, 1.0);
    (1..source.state.len()).for_each(|end| assert!(source.window.wake("42", &source.state[..end], 0).is_err()));
    source.state[0] += 1;
    assert!(source.window.wake("42", &source.state, 0).is_err());
}

/// A linear congruential generator.
struct Random(u64);

impl Random {
    fn below(&mut self, limit: i64) -> i64 {
        self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (self.0 >> 24).cast_signed() % limit
    }
}

/// Each reading has a series of its own, which identifies it, and a shared one, which checks the sums.
#[test]
fn every_reading_is_in_exactly_one_aggregate() {
    for seed in 0..12 {
        let mut random = Random(seed);
        let mut source = Source::new(r#"{"seconds":10}"#);
        let types = [1, 3, 300][seed as usize % 3];
        let (mut clock, mut sent) = (0, BTreeMap::new());
        for index in 0..200 {
            match random.below(40) {
                0..4 if source.wake_after.is_some() && types < 300 => source.wake(),
                4 if types < 300 => source.now += random.below(2_000_000) - 1_000_000,
                5 => {
                    source.window = Window::parse(&format!(r#"{{"seconds":{}}}"#, 1 + random.below(30)), HOST).unwrap();
                }
                _ => source.now += random.below(200),
            }
            clock += random.below(2000);
            let offset = match random.below(20) {
                0 => (random.below(100) - 50) * YEAR,
                1..5 => clock - random.below(60_000),
                _ => clock,
            };
            let kind = random.below(types).to_string();
            let name = format!("{index}{}", "x".repeat(if random.below(40) == 0 { 25_000 } else { 0 }));
            let unit = if random.below(30) == 0 { "a" } else { "b" };
            let body = json!({"own": {&name: {"value": index}}, "f": {"s": {"value": index, "unit": unit}}});
            assert!(!source.measure(&kind, offset, &body).1);
            sent.insert(name, (kind, START + offset));
        }
        while source.wake_after.is_some() {
            source.wake();
        }
        for aggregate in &source.emitted {
            let start = time::parse(aggregate["time"].as_str().unwrap()).unwrap();
            let length = aggregate["tidegate_Window"]["seconds"].as_i64().unwrap() * 1000;
            let (own, mut sum) = (aggregate["own"].as_object().unwrap(), 0.0);
            for (name, series) in own {
                let (kind, time) = sent.remove(name).unwrap_or_else(|| panic!("seed {seed}: a reading is repeated"));
                assert!(aggregate["type"] == kind && series["count"] == 1, "seed {seed}");
                assert!(start % length == 0 && (start..start + length).contains(&time), "seed {seed}");
                sum += series["value"].as_f64().unwrap();
            }
            let shared = &aggregate["f"]["s"];
            assert_eq!(shared["count"], own.len(), "seed {seed}");
            assert!((shared["value"].as_f64().unwrap() - sum / own.len() as f64).abs() < 1e-9, "seed {seed}");
        }
        assert!(sent.is_empty(), "seed {seed}: readings are missing");
    }
}
