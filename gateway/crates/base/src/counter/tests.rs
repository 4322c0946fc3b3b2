//! Each kind of glitch. The end-to-end tests draw random ones.

use super::*;

const MINUTE_MS: i64 = 60_000;

/// The total and the doubts, for readings at these minutes.
fn count_at(readings: impl IntoIterator<Item = (i64, f64)>) -> (f64, Vec<CounterDoubt>) {
    let mut counter = Counter::default();
    let mut verdicts = Vec::new();
    for (minute, number) in readings {
        verdicts.extend(counter.add(minute * MINUTE_MS, number).iter());
    }
    verdicts.extend(counter.provisional().iter());
    let total: f64 = verdicts.iter().map(CounterVerdict::amount).sum();
    ((total * 1e6).round() / 1e6, verdicts.iter().filter_map(|verdict| verdict.doubt).collect())
}

fn count(readings: &str) -> (f64, Vec<CounterDoubt>) {
    count_at((0..).zip(readings.split(' ').map(|text| text.parse().expect("a number"))))
}

#[track_caller]
fn assert_totals(cases: &[(&str, f64)]) {
    for (readings, total) in cases {
        assert_eq!(count(readings), (*total, Vec::new()), "{readings}");
    }
}

#[test]
fn single_wrong_readings_are_left_out() {
    assert_totals(&[
        ("2400 2400.5 4200.5 2401 2401.5", 1.5),
        ("50000 50001 7 50002 50003", 3.0),
        ("50000 50001 4294967295 50002 50003", 3.0),
        ("50000 50001 65535 50002 50003", 3.0),
        ("50000 50001 -1 50002 50003", 3.0),
        ("50000 7 50002 50003", 3.0),
        ("2400 2400.5 4200 2400.4 2401", 1.0),
        ("50000 50001 7 50000.9 50002", 2.0),
        ("100 99.5 100 99.5 101", 1.0),
        ("100 101 4000000 1 2", 3.0),
        ("100 101 40 1 2", 3.0),
        ("100 101 1 4000000 2 3", 4.0),
    ]);
}

#[test]
fn two_wrong_readings_in_a_row_are_left_out() {
    for first in ["9000", "9001", "4294967295", "540", "400", "7", "-1"] {
        for second in ["9000", "9001", "4294967295", "540", "400", "7", "-1"] {
            assert_totals(&[(&format!("500 501 502 {first} {second} 505 506"), 6.0)]);
        }
    }
    let twice = [(0, 500.0), (1, 501.0), (2, 9000.0), (3, 9000.0), (3, 9000.0), (4, 503.0)];
    assert_eq!(count_at(twice), (3.0, Vec::new()));
    let doubt = CounterDoubt::Unconfirmed { level: 3.0, reading: 100.0 };
    assert_eq!(count("1 2 3 100 100 4 5"), (4.0, vec![doubt]), "it may have been used, and then reset");
}

#[test]
fn more_wrong_readings_in_a_row_get_a_notice() {
    for (wrong, level) in
        [("9000 9000 9000 9000", 9000.0), ("9000 9001 9001", 9001.0), ("9000 9001 9002", 9002.0), ("7 7 7", 7.0)]
    {
        let doubt = CounterDoubt::NewLevel { level, reading: 505.0 };
        assert_eq!(count(&format!("500 501 502 {wrong} 505 506 507")).1, [doubt], "{wrong}");
    }
}

#[test]
fn a_wrong_reading_that_is_delivered_twice_is_left_out() {
    let readings = [(0, 500.0), (1, 501.0), (2, 502.0), (3, 9000.0), (3, 9000.0), (4, 503.0), (5, 504.0)];
    assert_eq!(count_at(readings), (4.0, Vec::new()));
}

#[test]
fn stray_zeros_are_left_out() {
    assert_totals(&[
        ("500 0 501", 1.0),
        ("1000 0 1002 0 0 0 1007", 7.0),
        ("50000 50001 0 7 50002", 2.0),
        ("3.1 3.2 0 3.3 3.4", 0.3),
        ("1 2 3 0 4 5", 4.0),
        ("500 501 0", 1.0),
    ]);
}

#[test]
fn resets_count_from_zero_also_for_small_counters() {
    assert_totals(&[
        ("100 105 2 3", 8.0),
        ("500 0 2", 2.0),
        ("1 0 1", 1.0),
        ("0 1 0 1 0 1", 3.0),
        ("0 1 2 0 1 2 0 1 2", 6.0),
        ("0 0 1 1 0 0 2 2 0 0 3 3", 6.0),
        ("0 0.3 0.3 0 0.3 0.6 0 0 0.9", 1.8),
        ("0 5 0 7 0 6", 18.0),
        ("1 2 3 1 2 3", 5.0),
    ]);
}

#[test]
fn registers_wrap() {
    assert_totals(&[
        ("65520 65530 4 14", 30.0),
        ("65534 65535 0 1 2", 4.0),
        ("4294967000 4294967200 104 304", 600.0),
        ("32750 32760 -32766 -32756", 30.0),
        ("60000 60001 1 2", 3.0),
    ]);
}

#[test]
fn a_wrong_first_reading_is_not_counted() {
    for (first, level) in [("0", 0.0), ("7", 7.0), ("4200.5", 4200.5), ("2500", 2500.0), ("4294967295", 4294967295.0)] {
        let doubt = CounterDoubt::NewLevel { level, reading: 2401.0 };
        assert_eq!(count(&format!("{first} 2401 2401.5 2402")), (1.0, vec![doubt]));
    }
    assert_totals(&[("0 1 2", 2.0), ("0 500 1000", 1000.0), ("1000 1090", 90.0)]);
}

#[test]
fn an_unusual_last_reading_waits_for_the_next() {
    for reading in [4200.5, 2420.0, 7.0] {
        let doubt = CounterDoubt::Unconfirmed { level: 2400.5, reading };
        assert_eq!(count(&format!("2400 2400.5 {reading}")), (0.5, vec![doubt]));
    }
    let doubt = CounterDoubt::Unconfirmed { level: 2400.5, reading: 4200.5 };
    assert_eq!(count("2400 2400.5 4200.5 4201"), (0.5, vec![doubt]));
    assert_totals(&[("2400 2400.5 4200.5 4201 4201", 1801.0), ("2400 2400.5 2500 2600", 200.0)]);
    assert_eq!(count_at([(0, 1.0), (60, 2.0), (120, 3.0), (6000, 100.0)]), (99.0, Vec::new()), "after an outage");
}

#[test]
fn a_replaced_meter_and_a_falling_value_get_a_notice() {
    let doubt = CounterDoubt::NewLevel { level: 50_001.0, reading: 12_000.0 };
    assert_eq!(count("50000 50001 12000 12001"), (2.0, vec![doubt]));
    assert_eq!(count("100 99 98 97 97"), (-3.0, vec![CounterDoubt::KeepsFalling]));
    assert_eq!(count("80 80 60 40 20").1[0], CounterDoubt::KeepsFalling);
}

#[test]
fn the_stored_form_is_stable_and_does_not_change_while_the_counter_stands_still() {
    let stored = r#"{"level":5.0,"is_confirmed":true,"pending":null,"steps":[1.0,2.0],"zeros":0,"falls":0}"#;
    let mut counter: Counter = serde_json::from_str(stored).expect("valid");
    counter.add(MINUTE_MS, 5.0);
    assert_eq!(serde_json::to_string(&counter).expect("serializable"), stored);

    let mut forms = Vec::new();
    for reading in 2..7 {
        counter.add(reading * MINUTE_MS + reading * reading, 5.0);
        forms.push(serde_json::to_string(&counter).expect("serializable"));
    }
    assert!(forms[1..].iter().all(|form| *form == forms[1]), "{forms:?}");
}

#[test]
fn a_restart_changes_no_verdict() {
    let mut running = Counter::default();
    running.add(0, 73.0);
    running.add(MINUTE_MS, 65.0);
    let stored = serde_json::to_string(&running).expect("serializable");
    let mut restarted: Counter = serde_json::from_str(&stored).expect("valid");
    restarted.resume_at(MINUTE_MS);
    for (minute, number) in [(33, 62.0), (64, 63.0)] {
        assert_eq!(restarted.add(minute * MINUTE_MS, number), running.add(minute * MINUTE_MS, number));
        assert_eq!(restarted.provisional(), running.provisional());
    }
}
